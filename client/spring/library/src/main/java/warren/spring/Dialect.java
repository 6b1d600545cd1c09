package warren.spring;

/** The kinds of database, as far as their SQL differs. */
enum Dialect {
  POSTGRES,
  SQLITE,
  /** MySQL and MariaDB. */
  MYSQL,
  /** Any other database. It gets PostgreSQL's statements if the application creates the tables. */
  OTHER;

  /** The dialect for a JDBC product name. */
  static Dialect of(String product) {
    return switch (product) {
      case "PostgreSQL" -> POSTGRES;
      case "SQLite" -> SQLITE;
      case "MySQL", "MariaDB" -> MYSQL;
      default -> OTHER;
    };
  }

  /** A query that returns 0 on a read-only server, and otherwise 1. */
  String writableQuery() {
    return switch (this) {
      case POSTGRES -> "select (current_setting('transaction_read_only') = 'off')::int";
      case MYSQL -> "select @@read_only in ('0', 'OFF')";
      case SQLITE, OTHER -> "select 1";
    };
  }
}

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
}

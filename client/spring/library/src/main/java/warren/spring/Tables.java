package warren.spring;

import java.sql.Connection;
import org.springframework.core.io.ClassPathResource;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;

/** Creates and checks the tables of {@code client/schema}, which the Rust library also uses. */
final class Tables {

  /** The advisory lock that serializes table creation. The Rust library takes the same lock. */
  private static final long CREATION_LOCK = 0x7761_7272_656eL;

  private static final String POSTGRES_EXIST =
      "select to_regclass('warren_outbox') is not null and to_regclass('warren_inbox') is not null";

  private static final String MYSQL_TABLES =
      "select count(*) = 2 from information_schema.tables where table_schema = database()"
          + " and table_name in ('warren_outbox', 'warren_inbox')";

  private static final String MYSQL_KEYS =
      "select count(*) = 3 from information_schema.columns where table_schema = database()"
          + " and table_name in ('warren_outbox', 'warren_inbox')"
          + " and column_name in ('outbox', 'consumer', 'message_id')"
          + " and data_type = 'varbinary' and character_maximum_length >= 255";

  private Tables() {}

  /**
   * Creates missing tables. It looks for them first, because even {@code create … if not exists}
   * needs a privilege that applications may lack, and blocks behind open transactions.
   */
  static void create(Database database) {
    String product = database.product();
    switch (Dialect.of(product)) {
      case POSTGRES -> {
        if (!holds(database, POSTGRES_EXIST)) {
          database.write(
              () -> {
                database.sql("select pg_advisory_xact_lock(?)").param(CREATION_LOCK).query(r -> {});
                return run(database, "postgres");
              });
        }
      }
      case MYSQL -> {
        if (!holds(database, MYSQL_TABLES)) {
          run(database, "mysql");
        }
        verifyMySql(database);
      }
      case SQLITE -> database.write(() -> run(database, "sqlite"));
      case OTHER ->
          throw new IllegalStateException(
              "the outbox and @Idempotent listeners need PostgreSQL, MySQL, MariaDB or SQLite, not "
                  + product
                  + ": with warren.outbox.enabled=false the application does without them");
    }
  }

  /** Rejects the MySQL setups in which messages would be lost or sent after a rollback. */
  static void verifyMySql(Database database) {
    if (!holds(database, MYSQL_TABLES + " and engine = 'InnoDB'") || !holds(database, MYSQL_KEYS)) {
      throw new IllegalStateException(
          "warren_outbox and warren_inbox must be InnoDB tables with varbinary(255) keys: see"
              + " warren/schema/mysql.sql");
    }
    if (database.withConnection(Connection::getTransactionIsolation)
        == Connection.TRANSACTION_READ_UNCOMMITTED) {
      throw new IllegalStateException(
          "the DataSource uses READ UNCOMMITTED, so the outbox would send uncommitted messages");
    }
  }

  private static boolean holds(Database database, String condition) {
    return database.sql(condition).query(Boolean.class).single();
  }

  private static Void run(Database database, String script) {
    return database.withConnection(
        connection -> {
          new ResourceDatabasePopulator(new ClassPathResource("warren/schema/" + script + ".sql"))
              .populate(connection);
          return null;
        });
  }
}

package warren.spring;

import java.sql.Connection;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Rejects the tables and server settings with which the outbox cannot keep its guarantee. */
final class SetupCheck {

  private static final List<String> TEXT = List.of("text", "varchar");
  private static final List<String> INTEGER = List.of("int8", "int4", "int2");

  /** The columns of every release, and the types that they may have in PostgreSQL. */
  private static final Map<String, List<String>> COLUMNS =
      Map.of(
          "number", INTEGER,
          "outbox", TEXT,
          "exchange", TEXT,
          "routing_key", TEXT,
          "properties", TEXT,
          "body", List.of("bytea"),
          "status", INTEGER,
          "attempts", INTEGER,
          "next_attempt", List.of("int8"),
          "reason", TEXT);

  private static final String MYSQL_TABLES =
      "select count(*) = 2 from information_schema.tables where table_schema = database()"
          + " and table_name in ('warren_outbox', 'warren_inbox') and engine = 'InnoDB'";

  private static final String MYSQL_KEYS =
      "select count(*) = 3 from information_schema.columns where table_schema = database()"
          + " and table_name in ('warren_outbox', 'warren_inbox')"
          + " and column_name in ('outbox', 'consumer', 'message_id')"
          + " and data_type = 'varbinary' and character_maximum_length >= 255";

  private static final Logger log = LoggerFactory.getLogger(SetupCheck.class);

  private record Column(String type, boolean hasDefault) {}

  private SetupCheck() {}

  /** Throws an {@link IllegalStateException} with the cause and the remedy. */
  static void verify(Database database) {
    switch (database.dialect()) {
      case POSTGRES -> {
        verifyColumns(
            database,
            "select attname, typname, atthasdef from pg_attribute join pg_type t"
                + " on t.oid = atttypid where attrelid = 'warren_outbox'::regclass");
        verifyPostgresDurability(database);
      }
      case MYSQL -> {
        verifyColumns(
            database,
            "select column_name, data_type, coalesce(column_default, 'NULL') <> 'NULL'"
                + " from information_schema.columns"
                + " where table_schema = database() and table_name = 'warren_outbox'");
        verifyMySqlDurability(database);
      }
      case SQLITE ->
          verifyColumns(
              database,
              "select name, type, dflt_value is not null from pragma_table_info('warren_outbox')");
      case OTHER -> {}
    }
  }

  private static void verifyColumns(Database database, String query) {
    Map<String, Column> found = new HashMap<>();
    database
        .sql(query)
        .query(
            row -> {
              found.put(
                  row.getString(1).toLowerCase(Locale.ROOT),
                  new Column(row.getString(2), row.getBoolean(3)));
            });
    COLUMNS.forEach(
        (name, types) -> {
          Column column = found.get(name);
          if (column == null) {
            throw new IllegalStateException(
                "warren_outbox has no column " + name + ": add it as in the jar's warren/schema");
          }
          if (database.dialect() == Dialect.POSTGRES && !types.contains(column.type())) {
            throw new IllegalStateException(
                "warren_outbox.%s has the type %s: run `alter table warren_outbox alter %s type %s`"
                    .formatted(name, column.type(), name, types.get(0)));
          }
        });
    if (!found.get("status").hasDefault()) {
      throw new IllegalStateException(
          "warren_outbox.status has no default, so new rows would not be sent: set its default to 0");
    }
  }

  private static void verifyPostgresDurability(Database database) {
    if (holds(
        database,
        "select relpersistence = 'u' from pg_class where oid = 'warren_outbox'::regclass")) {
      throw new IllegalStateException(
          "warren_outbox is unlogged, so a crash would empty it:"
              + " run `alter table warren_outbox set logged`");
    }
    if (holds(database, "select current_setting('fsync') = 'off'")) {
      log.warn("fsync is off, so a power failure can lose transactions whose messages were sent");
    }
  }

  private static void verifyMySqlDurability(Database database) {
    int flush =
        database.sql("select @@innodb_flush_log_at_trx_commit").query(Integer.class).single();
    String risk =
        "innodb_flush_log_at_trx_commit is "
            + flush
            + ", so a crash can lose transactions whose messages were sent: set it to 1";
    if (flush == 0) {
      throw new IllegalStateException(risk);
    }
    if (flush == 2) {
      log.warn(risk);
    }
  }

  /** Rejects the MySQL setups in which messages would be lost or sent after a rollback. */
  static void verifyMySql(Database database) {
    if (!holds(database, MYSQL_TABLES) || !holds(database, MYSQL_KEYS)) {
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
}

package warren.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.dao.DataAccessException;

/** Rejects the tables and server settings with which the outbox cannot keep its guarantee. */
final class SetupCheck {

  private static final List<String> TEXT = List.of("text");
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

  private static final String POSTGRES_ACCESS_DENIED = "42501";
  private static final int MYSQL_ACCESS_DENIED = 1142;
  private static final int MYSQL_UNSAFE_UPDATE = 1175;

  private static final Logger log = LoggerFactory.getLogger(SetupCheck.class);

  private record Column(String type, boolean hasDefault) {}

  private SetupCheck() {}

  /** Throws an {@link IllegalStateException} with the cause and the remedy. */
  static void verify(Database database) {
    switch (database.dialect()) {
      case POSTGRES -> {
        verifyColumns(
            database,
            "select attname, case when t.typcategory = 'S' then 'text'"
                + " else coalesce(base.typname, t.typname) end, atthasdef"
                + " from pg_attribute join pg_type t on t.oid = atttypid"
                + " left join pg_type base on base.oid = t.typbasetype"
                + " where attrelid = 'warren_outbox'::regclass");
        verifyPostgresDurability(database);
        verifyDeletion(database);
      }
      case MYSQL -> {
        verifyColumns(
            database,
            "select column_name, data_type, coalesce(column_default, 'NULL') <> 'NULL'"
                + " from information_schema.columns"
                + " where table_schema = database() and table_name = 'warren_outbox'");
        verifyMySqlDurability(database);
        verifyDeletion(database);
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

  /** Rejects a user who can claim rows but not delete them, and would send them endlessly. */
  private static void verifyDeletion(Database database) {
    String claim = "update warren_outbox set attempts = 0 where number = -1 and outbox = ''";
    // The caller's transaction must not get the probes' locks or errors. An application that uses
    // only the inbox needs neither privilege.
    if (!database.isBounded() || errorOf(database, claim) != null) {
      return;
    }
    String delete =
        database.isMySql()
            ? "delete t from " + Database.joinByKey("warren_outbox", "number", List.of("-1", "-2"))
            : "delete from warren_outbox where number = -1";
    if (errorOf(database, delete + " and outbox = ''") instanceof SQLException error) {
      String cause = "cannot delete from warren_outbox: ";
      if (POSTGRES_ACCESS_DENIED.equals(error.getSQLState())
          || error.getErrorCode() == MYSQL_ACCESS_DENIED) {
        throw new IllegalStateException(cause + "grant DELETE on it");
      }
      if (error.getErrorCode() == MYSQL_UNSAFE_UPDATE) {
        throw new IllegalStateException(cause + "set sql_safe_updates to 0");
      }
    }
  }

  /** Runs a statement, and returns the cause of its failure or null. */
  private static Throwable errorOf(Database database, String statement) {
    try {
      database.sql(statement).update();
      return null;
    } catch (DataAccessException error) {
      return error.getMostSpecificCause();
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

package warren.spring;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.Locale;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.core.io.ClassPathResource;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;

/** Creates and upgrades the tables of {@code client/schema}, which the Rust library also uses. */
final class Tables {

  /** The advisory lock that serializes table creation. The Rust library takes the same lock. */
  private static final long CREATION_LOCK = 0x7761_7272_656eL;

  private static final String POSTGRES_SCHEMA =
      "select count(to_regclass('warren_outbox')), count(to_regclass('warren_inbox')),"
          + " count(to_regclass('warren_state')), (select count(*) from pg_attribute"
          + " where attrelid = to_regclass('warren_outbox') and attname = 'message_group')";

  private static final String COUNTS =
      "select count(nullif(%1$s = 'warren_outbox', 0)), count(nullif(%1$s = 'warren_inbox', 0)),"
          + " count(nullif(%1$s = 'warren_state', 0)), (select count(*) from ";

  private static final String SQLITE_SCHEMA =
      COUNTS.formatted("name")
          + "pragma_table_info('warren_outbox') where name = 'message_group') from sqlite_master";

  private static final String MYSQL_SCHEMA =
      COUNTS.formatted("table_name")
          + "information_schema.columns where table_schema = database()"
          + " and table_name = 'warren_outbox' and column_name = 'message_group')"
          + " from information_schema.tables where table_schema = database()";

  /** Finds the trigger function of 0.5.0, which misses a row that its transaction has updated. */
  private static final String OUTDATED_TRIGGER =
      "select 1 from pg_trigger t join pg_proc p on p.oid = t.tgfoid"
          + " where t.tgrelid = to_regclass('warren_outbox')"
          + " and p.proname = 'warren_outbox_renumber' and p.prosrc not like '%new.number%'";

  /** An upgrade may have to index a large table. */
  private static final Duration UPGRADE_TIMEOUT = Duration.ofMinutes(30);

  private static final Logger log = LoggerFactory.getLogger(Tables.class);

  private Tables() {}

  /**
   * Which tables a database has.
   *
   * @param hasTables whether the outbox and the inbox exist
   * @param lacksColumn whether the outbox exists without the column {@code message_group}
   * @param hasState whether {@code warren_state} exists, which the scripts create last
   */
  record Schema(boolean hasTables, boolean lacksColumn, boolean hasState) {

    boolean isCurrent() {
      return hasTables && !lacksColumn && hasState;
    }
  }

  static Schema read(Database database) {
    Dialect dialect = Dialect.of(database.product());
    return dialect == Dialect.OTHER
        ? new Schema(true, true, false)
        : database.withConnection(connection -> read(connection, dialect));
  }

  private static Schema read(Connection connection, Dialect dialect) throws SQLException {
    String query =
        dialect == Dialect.MYSQL
            ? MYSQL_SCHEMA
            : dialect == Dialect.SQLITE ? SQLITE_SCHEMA : POSTGRES_SCHEMA;
    try (Statement statement = connection.createStatement();
        ResultSet counts = statement.executeQuery(query)) {
      counts.next();
      return new Schema(
          counts.getInt(1) > 0 && counts.getInt(2) > 0,
          counts.getInt(1) > counts.getInt(4),
          counts.getInt(3) > 0);
    }
  }

  /**
   * Creates or upgrades the tables. It looks for them first, because even {@code create … if not
   * exists} needs a privilege that applications may lack, and blocks behind open transactions.
   */
  static void create(Database database) {
    String product = database.product();
    Dialect dialect = Dialect.of(product);
    if (dialect == Dialect.OTHER) {
      throw new IllegalStateException(
          "the outbox and @Idempotent listeners need PostgreSQL, MySQL, MariaDB or SQLite, not "
              + product
              + ": with warren.outbox.enabled=false the application does without them");
    }
    Schema schema = read(database);
    try {
      if (!schema.isCurrent() || database.withConnection(it -> hasOutdatedTrigger(it, dialect))) {
        database.write(
            () -> database.withoutStatementTimeout(UPGRADE_TIMEOUT, it -> runScripts(it, dialect)));
      }
    } catch (DataAccessException e) {
      if (!schema.hasTables()) {
        throw e;
      }
      log.warn("cannot upgrade the tables: apply the scripts in the jar's warren/schema", e);
    }
  }

  private static Void runScripts(Connection connection, Dialect dialect) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      if (dialect == Dialect.POSTGRES) {
        // The server releases the locks if this process freezes.
        statement.execute("set local idle_in_transaction_session_timeout = '10s'");
        statement.execute("select pg_advisory_xact_lock(" + CREATION_LOCK + ")");
        statement.execute("set local lock_timeout = '5s'");
      } else if (dialect == Dialect.MYSQL) {
        statement.execute("do get_lock('warren.schema', 60)");
        statement.execute("set lock_wait_timeout = 5");
      }
      try {
        Schema schema = read(connection, dialect);
        String script = dialect.name().toLowerCase(Locale.ROOT) + ".sql";
        if (schema.lacksColumn()) {
          run(connection, "upgrade/" + script);
        }
        if (!schema.isCurrent() || hasOutdatedTrigger(connection, dialect)) {
          run(connection, script);
        }
        return null;
      } finally {
        if (dialect == Dialect.MYSQL) {
          statement.execute("set lock_wait_timeout = default");
          statement.execute("do release_lock('warren.schema')");
        }
      }
    }
  }

  private static void run(Connection connection, String script) {
    new ResourceDatabasePopulator(new ClassPathResource("warren/schema/" + script))
        .populate(connection);
  }

  private static boolean hasOutdatedTrigger(Connection connection, Dialect dialect)
      throws SQLException {
    if (dialect != Dialect.POSTGRES) {
      return false;
    }
    try (Statement statement = connection.createStatement();
        ResultSet found = statement.executeQuery(OUTDATED_TRIGGER)) {
      return found.next();
    }
  }
}

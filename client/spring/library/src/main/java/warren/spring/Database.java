package warren.spring;

import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.jdbc.core.ConnectionCallback;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The database that holds the outbox and inbox tables. */
final class Database {

  /** The maximum number of rows that one statement addresses by primary key. */
  static final int KEYS_PER_STATEMENT = 200;

  /** A PostgreSQL expression that makes the current transaction's commit wait for the disk. */
  static final String SYNCHRONOUS_COMMIT =
      "set_config('synchronous_commit',"
          + " replace(current_setting('synchronous_commit'), 'off', 'local'), true)";

  /** The size of MySQL's key columns in bytes. */
  private static final int MYSQL_KEY = 255;

  private final JdbcTemplate template;
  private final JdbcClient client;
  private final LocalTransactions local;
  private final TransactionTemplate transactions;
  private volatile Dialect dialect;

  /**
   * @param manager the application's transaction manager, or null. It may manage another resource,
   *     so it is used only with JTA, whose connections may not allow local transactions.
   */
  Database(DataSource source, PlatformTransactionManager manager) {
    template = new JdbcTemplate(source);
    client = JdbcClient.create(template);
    local = new LocalTransactions(source);
    transactions =
        new TransactionTemplate(manager instanceof JtaTransactionManager ? manager : local);
  }

  /** The same database through a {@link BoundedDataSource}. With JTA, the pool's settings apply. */
  Database bounded(BoundedDataSource.Server server) {
    if (transactions.getTransactionManager() instanceof JtaTransactionManager) {
      return this;
    }
    Database bounded = new Database(new BoundedDataSource(template.getDataSource(), server), null);
    bounded.template.setQueryTimeout((int) BoundedDataSource.STATEMENT_TIMEOUT.toSeconds());
    return bounded;
  }

  boolean isBounded() {
    return template.getDataSource() instanceof BoundedDataSource;
  }

  JdbcClient.StatementSpec sql(String sql) {
    return client.sql(sql);
  }

  <T> T withConnection(ConnectionCallback<T> work) {
    return template.execute(work);
  }

  /** Runs slow statements. A bounded connection may be silent for the given time. */
  <T> T withoutStatementTimeout(Duration networkTimeout, ConnectionCallback<T> work) {
    ConnectionCallback<T> slow =
        connection -> {
          if (isBounded()) {
            BoundedDataSource.replaceNetworkTimeout(connection, networkTimeout);
          }
          return work.doInConnection(connection);
        };
    return new JdbcTemplate(template.getDataSource()).execute(slow);
  }

  String product() {
    return withConnection(connection -> connection.getMetaData().getDatabaseProductName());
  }

  /** Detected on first use, so that an application can start while its database is down. */
  Dialect dialect() {
    if (dialect == null) {
      Dialect detected = Dialect.of(product());
      if (detected == Dialect.MYSQL) {
        SetupCheck.verifyMySql(this);
      }
      dialect = detected;
    }
    return dialect;
  }

  boolean isMySql() {
    return dialect() == Dialect.MYSQL;
  }

  /** False for a read replica. */
  boolean isWritable() {
    return sql(dialect().writableQuery()).query(Integer.class).single() == 1;
  }

  /** Makes the current transaction durable in spite of PostgreSQL's {@code synchronous_commit}. */
  void commitSynchronously() {
    if (dialect() == Dialect.POSTGRES) {
      template.execute("select " + SYNCHRONOUS_COMMIT);
    }
  }

  /** A value in {@code warren_state}, which the processes of this database share. */
  Optional<String> state(String name) {
    return sql("select value from warren_state where name = ?")
        .param(name)
        .query(String.class)
        .optional();
  }

  /** Sets such a value if it still is {@code old}, or missing for null. Returns whether it was. */
  boolean replaceState(String name, String old, String value) {
    String insert = " into warren_state values (?, ?)";
    JdbcClient.StatementSpec change =
        old == null
            ? sql(isMySql()
                    ? "insert ignore" + insert
                    : "insert" + insert + " on conflict do nothing")
                .params(name, value)
            : sql("update warren_state set value = ? where name = ? and value = ?")
                .params(value, name, old);
    return update(change) == 1;
  }

  /** A name or message ID as a parameter for a key column. */
  Object key(String text) {
    if (!isMySql()) {
      return text;
    }
    byte[] bytes = text.getBytes(StandardCharsets.UTF_8);
    // MySQL would truncate the value, and different keys would become equal.
    if (bytes.length > MYSQL_KEY) {
      throw new IllegalArgumentException(
          "'" + text + "' has " + bytes.length + " bytes; the limit with MySQL is " + MYSQL_KEY);
    }
    return bytes;
  }

  /**
   * A MySQL table expression for the rows {@code t} whose key column equals one of the SQL values.
   * Callers can append conditions with {@code and}.
   *
   * <p>With {@code in (…)}, the optimizer scans a small table in spite of index hints, and so waits
   * for open transactions. The join forces a lookup per key.
   */
  static String joinByKey(String table, String column, List<String> keys) {
    return "(select %s as id) as k straight_join %s as t force index (primary) on t.%s = k.id"
        .formatted(String.join(" as id union all select ", keys), table, column);
  }

  /** Like {@link #write}, for one statement. Returns the number of affected rows. */
  int update(JdbcClient.StatementSpec statement) {
    return isBounded() ? statement.update() : write(statement::update);
  }

  /** Writes in the caller's transaction or in a new one. The pool may have auto-commit off. */
  <T> T write(Supplier<T> work) {
    return transactionalConnection() != null ? work.get() : transactions.execute(it -> work.get());
  }

  /** Throws unless a write to this database commits or rolls back with the caller's transaction. */
  void requireTransaction() {
    Transactions.require();
    if (!isInTransaction()) {
      throw new IllegalTransactionStateException(
          "the current transaction does not include the DataSource of the outbox and inbox: use"
              + " the transaction manager of the primary DataSource");
    }
  }

  /** Whether the caller's transaction, which must exist, includes this database. */
  boolean isInTransaction() {
    TrackedTransaction tracked = TrackedTransaction.current().orElse(null);
    if (tracked != null && tracked.isJta()) {
      return !withConnection(Connection::getAutoCommit);
    }
    ConnectionHolder holder = transactionalConnection();
    return holder != null && (tracked == null || !tracked.inherits(holder));
  }

  /** The connection that a transaction manager has bound to this thread, or null. */
  private ConnectionHolder transactionalConnection() {
    // Spring also binds a connection that is merely used during another resource's transaction,
    // and marks it as synchronized. JPA does not mark its connection.
    return TransactionSynchronizationManager.getResource(local.getResourceFactory())
                instanceof ConnectionHolder holder
            && (local.isActive() || !holder.isSynchronizedWithTransaction())
        ? holder
        : null;
  }

  private static final class LocalTransactions extends JdbcTransactionManager {

    private static final long serialVersionUID = 1L;

    LocalTransactions(DataSource source) {
      super(source);
    }

    /** Whether any JDBC transaction manager has a transaction on the DataSource. */
    boolean isActive() {
      return isExistingTransaction(doGetTransaction());
    }
  }
}

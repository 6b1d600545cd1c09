package warren.spring;

import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.util.Collections;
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

  JdbcClient.StatementSpec sql(String sql) {
    return client.sql(sql);
  }

  <T> T withConnection(ConnectionCallback<T> work) {
    return template.execute(work);
  }

  String product() {
    return withConnection(connection -> connection.getMetaData().getDatabaseProductName());
  }

  /** Detected on first use, so that an application can start while its database is down. */
  Dialect dialect() {
    if (dialect == null) {
      Dialect detected = Dialect.of(product());
      if (detected == Dialect.MYSQL) {
        Tables.verifyMySql(this);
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
    return switch (dialect()) {
      case POSTGRES -> !sql("select pg_is_in_recovery()").query(Boolean.class).single();
      case MYSQL -> sql("select @@read_only in ('0', 'OFF')").query(Boolean.class).single();
      case SQLITE, OTHER -> true;
    };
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
    return write(change::update) == 1;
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
   * A MySQL statement that deletes the rows whose key column equals one of so many parameters.
   * Callers can append conditions with {@code and}.
   *
   * <p>With {@code in (…)}, the optimizer scans a small table in spite of index hints, and so waits
   * for open transactions. The join forces a lookup per key.
   */
  static String deleteByKey(String table, String column, int keys) {
    return "delete t from (%s) as k straight_join %s as t force index (primary) on t.%s = k.id"
        .formatted(
            String.join(" union all ", Collections.nCopies(keys, "select ? as id")), table, column);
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

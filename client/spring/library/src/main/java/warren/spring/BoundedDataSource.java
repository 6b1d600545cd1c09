package warren.spring;

import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import javax.sql.DataSource;
import org.springframework.aop.support.AopUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.support.JdbcUtils;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Lends the application's connections to the starter's own work, and restores their settings
 * afterwards.
 *
 * <p>Reads time out, because a connection can go silent. Statements commit automatically, so that a
 * frozen process holds no lock. Statements are unnamed, because behind a pooler a name can refer to
 * another client's statement.
 */
final class BoundedDataSource extends DelegatingDataSource {

  /** The time after which the server cancels a statement. */
  static final Duration STATEMENT_TIMEOUT = Duration.ofSeconds(10);

  private static final Duration NETWORK_TIMEOUT = STATEMENT_TIMEOUT.plusSeconds(2);
  private static final String POSTGRES_DRIVER = "org.postgresql.PGConnection";
  private static final Class<?> POSTGRES_CONNECTION =
      ClassUtils.isPresent(POSTGRES_DRIVER, null)
          ? ClassUtils.resolveClassName(POSTGRES_DRIVER, null)
          : null;

  /** SQLite's {@code synchronous = full}. */
  private static final int SYNCHRONOUS_FULL = 2;

  /** The servers that are acceptable. */
  enum Server {
    ANY,
    /** A connection to a read-only server is closed, so that the pool opens another. */
    PRIMARY
  }

  private interface Undo {
    void run() throws SQLException;
  }

  private final Server server;

  BoundedDataSource(DataSource source, Server server) {
    super(source);
    this.server = server;
  }

  @Override
  public Connection getConnection() throws SQLException {
    Connection connection = super.getConnection();
    Deque<Undo> changes = new ArrayDeque<>();
    try {
      configure(connection, changes);
    } catch (SQLException | RuntimeException e) {
      release(connection, changes);
      throw e;
    }
    return (Connection)
        Proxy.newProxyInstance(
            getClass().getClassLoader(),
            new Class<?>[] {Connection.class},
            (proxy, method, arguments) -> {
              if (method.getName().equals("close")) {
                release(connection, changes);
                return null;
              }
              return AopUtils.invokeJoinpointUsingReflection(connection, method, arguments);
            });
  }

  private void configure(Connection connection, Deque<Undo> changes) throws SQLException {
    Duration timeout = replaceNetworkTimeout(connection, NETWORK_TIMEOUT);
    changes.push(() -> replaceNetworkTimeout(connection, timeout));
    Dialect dialect = Dialect.of(connection.getMetaData().getDatabaseProductName());
    if (dialect == Dialect.POSTGRES
        && POSTGRES_CONNECTION != null
        && connection.isWrapperFor(POSTGRES_CONNECTION)) {
      Object driver = connection.unwrap(POSTGRES_CONNECTION);
      int threshold = replacePrepareThreshold(driver, 0);
      changes.push(() -> replacePrepareThreshold(driver, threshold));
    }
    if (!connection.getAutoCommit()) {
      connection.setAutoCommit(true);
      changes.push(() -> connection.setAutoCommit(false));
    }
    if (server == Server.PRIMARY && query(connection, dialect.writableQuery()) == 0) {
      connection.abort(Runnable::run);
      // A pool evicts a connection only when a statement fails.
      changes.push(() -> execute(connection, "select 1"));
      throw new SQLException("the database server is read-only", "25006");
    }
    if (dialect == Dialect.SQLITE) {
      int level = query(connection, "pragma synchronous");
      if (level < SYNCHRONOUS_FULL) {
        execute(connection, "pragma synchronous = " + SYNCHRONOUS_FULL);
        changes.push(() -> execute(connection, "pragma synchronous = " + level));
      }
    }
  }

  private static void release(Connection connection, Deque<Undo> changes) {
    try {
      while (!changes.isEmpty()) {
        changes.pop().run();
      }
    } catch (SQLException e) {
      // The connection is broken, so its settings no longer matter.
    } finally {
      JdbcUtils.closeConnection(connection);
    }
  }

  /** Returns the previous timeout. */
  static Duration replaceNetworkTimeout(Connection connection, Duration timeout)
      throws SQLException {
    try {
      Duration previous = Duration.ofMillis(connection.getNetworkTimeout());
      connection.setNetworkTimeout(Runnable::run, (int) timeout.toMillis());
      return previous;
    } catch (SQLFeatureNotSupportedException e) {
      // An embedded database has no network.
      return Duration.ZERO;
    }
  }

  private static int replacePrepareThreshold(Object driver, int threshold) {
    Object previous =
        ReflectionUtils.invokeMethod(
            ReflectionUtils.findMethod(POSTGRES_CONNECTION, "getPrepareThreshold"), driver);
    ReflectionUtils.invokeMethod(
        ReflectionUtils.findMethod(POSTGRES_CONNECTION, "setPrepareThreshold", int.class),
        driver,
        threshold);
    return (Integer) previous;
  }

  private static int query(Connection connection, String sql) throws SQLException {
    try (Statement statement = connection.createStatement();
        ResultSet result = statement.executeQuery(sql)) {
      result.next();
      return result.getInt(1);
    }
  }

  private static void execute(Connection connection, String sql) throws SQLException {
    try (Statement statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }
}

package warren.support;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;

/** A database server on a free loopback port. */
public interface DatabaseServer extends AutoCloseable {

  /** The port on which it listens. */
  int port();

  /** The JDBC URL of a database, at the server's port or a proxy's. An empty name means any. */
  String jdbcUrl(int port, String database);

  /** The same for the Rust library. */
  String url(int port, String database);

  /** Creates an empty database, and returns its JDBC URL. */
  default String create(String database) {
    try (Connection connection = DriverManager.getConnection(jdbcUrl(port(), ""));
        Statement statement = connection.createStatement()) {
      statement.execute("create database " + database);
      return jdbcUrl(port(), database);
    } catch (SQLException e) {
      throw new IllegalStateException(e);
    }
  }

  /** Stops the server and deletes its data. */
  @Override
  void close();
}

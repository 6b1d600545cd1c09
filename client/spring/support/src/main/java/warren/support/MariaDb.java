package warren.support;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;

/**
 * A MariaDB server. If the environment variable {@code MYSQLD} names MySQL's server program, that
 * server and MySQL's JDBC driver are used instead.
 */
public final class MariaDb implements DatabaseServer {

  private static final String MYSQLD = System.getenv("MYSQLD");
  private static final Duration STARTUP = Duration.ofMinutes(2);

  /** Debian installs the server outside of an ordinary user's PATH. */
  private static final Path DEBIAN = Path.of("/usr/sbin/mariadbd");

  private final Path directory;
  private final int port;
  private final Process server;

  private MariaDb(Path directory, int port, Process server) {
    this.directory = directory;
    this.port = port;
    this.server = server;
  }

  /** Starts a server and waits until it accepts connections. */
  public static MariaDb start() {
    try {
      Path directory = Files.createTempDirectory("warren-mariadb");
      int port = Programs.freePort();
      List<String> serve;
      if (MYSQLD == null) {
        Programs.run(
            command("mariadb-install-db", directory, "--auth-root-authentication-method=normal"));
        serve = command(Files.exists(DEBIAN) ? DEBIAN.toString() : "mariadbd", directory);
      } else {
        Programs.run(command(MYSQLD, directory, "--initialize-insecure"));
        serve = command(MYSQLD, directory, "--mysqlx=off");
      }
      serve.addAll(List.of("--bind-address=127.0.0.1", "--port=" + port, "--socket=socket"));
      Process server =
          new ProcessBuilder(serve)
              .redirectErrorStream(true)
              .redirectOutput(directory.resolve("log").toFile())
              .start();
      MariaDb started = new MariaDb(directory, port, server);
      started.awaitConnection();
      return started;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new IllegalStateException(e);
    }
  }

  private static List<String> command(String program, Path directory, String... options) {
    List<String> command = new ArrayList<>(List.of(program, "--no-defaults"));
    command.add("--datadir=" + directory.resolve("data"));
    // The data need not survive a crash of this machine.
    command.addAll(List.of("--innodb-flush-method=nosync", "--innodb-flush-log-at-trx-commit=2"));
    if (MYSQLD == null) {
      command.add("--innodb-log-file-size=8M");
    }
    if ("root".equals(System.getProperty("user.name"))) {
      command.add("--user=root");
    }
    command.addAll(List.of(options));
    return command;
  }

  private void awaitConnection() throws IOException, InterruptedException {
    long deadline = System.nanoTime() + STARTUP.toNanos();
    while (true) {
      try {
        DriverManager.getConnection(jdbcUrl(port, "")).close();
        return;
      } catch (SQLException e) {
        if (server.waitFor(100, TimeUnit.MILLISECONDS) || System.nanoTime() - deadline > 0) {
          String log = Files.readString(directory.resolve("log"));
          close();
          throw new IllegalStateException("the server has not started: " + log, e);
        }
      }
    }
  }

  @Override
  public int port() {
    return port;
  }

  @Override
  public String jdbcUrl(int port, String database) {
    return (MYSQLD == null
            ? "jdbc:mariadb://127.0.0.1:%d/%s?user=root"
            : "jdbc:mysql://127.0.0.1:%d/%s?user=root&sslMode=DISABLED")
        .formatted(port, database);
  }

  @Override
  public String url(int port, String database) {
    return "mysql://root@127.0.0.1:%d/%s".formatted(port, database);
  }

  @Override
  public void close() {
    server.destroyForcibly().onExit().join();
    Programs.run(List.of("rm", "-rf", directory.toString()));
  }
}

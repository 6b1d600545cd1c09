package warren.support;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.stream.Stream;

/** A PostgreSQL server on a free port. */
public final class Postgres implements DatabaseServer {

  private static final Path DEBIAN = Path.of("/usr/lib/postgresql");

  private final Path data;
  private final int port;

  private Postgres(Path data, int port) {
    this.data = data;
    this.port = port;
  }

  /** Makes a database and waits until it serves. */
  public static Postgres start() {
    try {
      int port = Programs.freePort();
      Path data = Path.of(run("mktemp", "-d", "/tmp/postgres.XXXXXX").trim());
      run(program("initdb"), "-D", data.toString(), "-U", "shop", "-A", "trust", "--no-sync");
      // It dies with the test: nothing has to survive a crash of this machine.
      String options =
          "-p %d -h 127.0.0.1 -k '' -c fsync=off -c max_connections=200".formatted(port);
      String log = data.resolve("log").toString();
      run(program("pg_ctl"), "-D", data.toString(), "-l", log, "-o", options, "-w", "start");
      return new Postgres(data, port);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Override
  public int port() {
    return port;
  }

  /** Without server-side prepared statements, a proxy can recognize every COMMIT. */
  @Override
  public String jdbcUrl(int port, String database) {
    return "jdbc:postgresql://127.0.0.1:%d/%s?user=shop&prepareThreshold=0"
        .formatted(port, database.isEmpty() ? "postgres" : database);
  }

  @Override
  public String url(int port, String database) {
    return "postgres://shop@127.0.0.1:%d/%s".formatted(port, database);
  }

  @Override
  public void close() {
    run(program("pg_ctl"), "-D", data.toString(), "-m", "immediate", "-w", "stop");
    run("rm", "-rf", data.toString());
  }

  /** Debian has the newest version's programs in a folder of their own. */
  private static String program(String name) {
    if (!Files.isDirectory(DEBIAN)) {
      return name;
    }
    try (Stream<Path> versions = Files.list(DEBIAN)) {
      return versions
          .map(version -> version.resolve("bin").resolve(name))
          .filter(Files::isExecutable)
          .max(Comparator.naturalOrder())
          .map(Path::toString)
          .orElse(name);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Runs a program, not as root, whom PostgreSQL refuses. */
  private static String run(String... arguments) {
    List<String> command = new ArrayList<>();
    if ("root".equals(System.getProperty("user.name"))) {
      command.addAll(List.of("runuser", "-u", "postgres", "--"));
    }
    command.addAll(List.of(arguments));
    return Programs.run(command);
  }
}

package warren.support;

import java.io.IOException;
import java.io.UncheckedIOException;

/**
 * A Redis server without persistence, on a free loopback port. It serves shortly after its start.
 */
public final class Redis implements AutoCloseable {

  private final int port;
  private final Process server;

  /** Starts the server. */
  public Redis() {
    try {
      port = Programs.freePort();
      server =
          new ProcessBuilder(
                  "redis-server", "--bind", "127.0.0.1", "--port", "" + port, "--save", "")
              .redirectOutput(ProcessBuilder.Redirect.DISCARD)
              .start();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** The port on which it listens. */
  public int port() {
    return port;
  }

  /** Kills the server. */
  public void kill() {
    server.destroyForcibly().onExit().join();
  }

  @Override
  public void close() {
    kill();
  }
}

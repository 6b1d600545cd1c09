package warren.support;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.regex.Pattern;

/** A TCP proxy on the loopback interface that injects connection failures. */
public final class Proxy implements AutoCloseable {

  /** The COMMIT statement in the PostgreSQL and MySQL protocols. */
  public static final Pattern COMMIT = Pattern.compile("(?i)[\\x00-\\x1f]commit(\\x00|$)");

  /** What happens to a request. */
  public enum Fault {
    NONE,
    /** The connection is cut, and the server does not receive the request. */
    LOSE_REQUEST,
    /** The server receives the request, and the connection is cut when it responds. */
    LOSE_RESPONSE
  }

  private final ServerSocket listener;
  private final int target;
  private final Set<Socket> sockets = ConcurrentHashMap.newKeySet();
  private final AtomicInteger cuts = new AtomicInteger();
  private volatile Function<String, Fault> faults = request -> Fault.NONE;

  private Proxy(ServerSocket listener, int target) {
    this.listener = listener;
    this.target = target;
  }

  /** Starts a proxy for a loopback port. */
  public static Proxy to(int port) {
    try {
      Proxy proxy = new Proxy(new ServerSocket(0, 0, InetAddress.getLoopbackAddress()), port);
      background(proxy::accept);
      return proxy;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** The port on which the proxy listens. */
  public int port() {
    return listener.getLocalPort();
  }

  /** The number of connections that were cut. */
  public int cuts() {
    return cuts.get();
  }

  /** Chooses the fault for each request, which is decoded as ISO 8859-1. */
  public void inject(Function<String, Fault> faults) {
    this.faults = faults;
  }

  /** Injects a fault into the first COMMIT that follows a request with this text. */
  public void cutCommitAfter(String text, Fault fault) {
    AtomicBoolean isSpent = new AtomicBoolean();
    // Each connection has a thread of its own.
    Set<Thread> armed = ConcurrentHashMap.newKeySet();
    inject(
        request -> {
          if (request.contains(text)) {
            armed.add(Thread.currentThread());
          }
          boolean isDue = armed.contains(Thread.currentThread()) && COMMIT.matcher(request).find();
          return isDue && !isSpent.getAndSet(true) ? fault : Fault.NONE;
        });
  }

  private void accept() throws IOException {
    while (!listener.isClosed()) {
      Socket client = listener.accept();
      background(() -> serve(client));
    }
  }

  private void serve(Socket client) throws IOException {
    sockets.add(client);
    try (client;
        Socket server = new Socket(InetAddress.getLoopbackAddress(), target)) {
      client.setTcpNoDelay(true);
      server.setTcpNoDelay(true);
      AtomicBoolean losesResponse = new AtomicBoolean();
      background(() -> respond(server, client, losesResponse));
      byte[] buffer = new byte[1 << 16];
      for (int length; (length = client.getInputStream().read(buffer)) > 0; ) {
        Fault fault = faults.apply(new String(buffer, 0, length, StandardCharsets.ISO_8859_1));
        if (fault != Fault.NONE) {
          cuts.incrementAndGet();
          losesResponse.set(true);
        }
        if (fault == Fault.LOSE_REQUEST) {
          return;
        }
        server.getOutputStream().write(buffer, 0, length);
      }
    } finally {
      sockets.remove(client);
    }
  }

  private static void respond(Socket server, Socket client, AtomicBoolean losesResponse)
      throws IOException {
    try (client) {
      byte[] buffer = new byte[1 << 16];
      for (int length; (length = server.getInputStream().read(buffer)) > 0; ) {
        if (losesResponse.get()) {
          return;
        }
        client.getOutputStream().write(buffer, 0, length);
      }
    }
  }

  private interface Task {
    void run() throws IOException;
  }

  private static void background(Task task) {
    Thread thread =
        new Thread(
            () -> {
              try {
                task.run();
              } catch (IOException e) {
                // One side has closed its socket, which ends the task.
              }
            });
    thread.setDaemon(true);
    thread.start();
  }

  @Override
  public void close() throws IOException {
    listener.close();
    for (Socket socket : sockets) {
      socket.close();
    }
  }
}

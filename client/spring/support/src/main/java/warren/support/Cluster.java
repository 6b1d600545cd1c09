package warren.support;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Comparator;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * Three nodes of Warren on free ports of this machine. The program is the one that the environment
 * variable {@code WARREN} names.
 */
public final class Cluster implements AutoCloseable {

  private static final int NODES = 3;

  private final HttpClient http = HttpClient.newHttpClient();
  private final String program;
  private final Path data;

  private Cluster(String program, Path data) {
    this.program = program;
    this.data = data;
  }

  /** Starts the nodes and waits until they serve. */
  public static Cluster start() {
    return start("policy = []");
  }

  /** The same with the text of a policy file. */
  public static Cluster start(String policies) {
    String program = System.getenv("WARREN");
    if (program == null) {
      throw new IllegalStateException("the environment variable WARREN must name the program");
    }
    try {
      Path data = Files.createTempDirectory("warren-spring");
      Cluster cluster = new Cluster(program, data);
      Path file = Files.writeString(data.resolve("policies.toml"), policies);
      // Nodes of tests that run at the same time stay apart by the cluster's name.
      String name = "cluster.name=" + data.getFileName();
      cluster.run(
          "up", "--detach", "--amqp-port=0", "--http-port=0", "--policy=" + file, "--set=" + name);
      return cluster;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Starts the nodes that do not run. */
  public void up() {
    run("up", "--detach");
  }

  /** Where clients connect, as {@code spring.rabbitmq.addresses} has it. */
  public String addresses() {
    return nodes().map(node -> listen(node, "amqp")).collect(Collectors.joining(","));
  }

  /** The AMQP port of the first node. */
  public int port() {
    return URI.create("amqp://" + listen(data.resolve("node-1"), "amqp")).getPort();
  }

  /** Creates a virtual host that the user {@code guest} may use. */
  public void createVhost(String name) {
    request("PUT", "/api/vhosts/" + name, "{}");
    request(
        "PUT",
        "/api/permissions/" + name + "/guest",
        "{\"configure\":\".*\",\"write\":\".*\",\"read\":\".*\"}");
  }

  /** The logs of all nodes. */
  public String logs() {
    StringBuilder logs = new StringBuilder();
    try {
      for (Path node : nodes().toList()) {
        logs.append(Files.readString(node.resolve("log")));
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    return logs.toString();
  }

  private Path leader(String vhost, String queue) {
    String answer = get("/api/queues/" + vhost + "/" + queue);
    Matcher leader = Pattern.compile("\"leader\":\"([^\"]+)\"").matcher(answer);
    if (!leader.find()) {
      throw new IllegalStateException("no leader of " + queue + ": " + answer);
    }
    return data.resolve(leader.group(1));
  }

  /** Kills the node that leads a queue. */
  public void killLeader(String queue) {
    killLeader("%2F", queue);
  }

  /** The same in another virtual host. */
  public void killLeader(String vhost, String queue) {
    Path leader = leader(vhost, queue);
    if (!kill(leader)) {
      throw new IllegalStateException(leader + " does not run");
    }
  }

  /** Returns whether the node was running. */
  private static boolean kill(Path node) {
    try {
      long pid = Long.parseLong(Files.readString(node.resolve("pid")).trim());
      ProcessHandle process = ProcessHandle.of(pid).orElse(null);
      // Long after a node has died, another process may have its number.
      if (process == null || !process.info().commandLine().orElse("").contains(node.toString())) {
        return false;
      }
      process.destroyForcibly();
      process.onExit().join();
      return true;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** What the first node that answers says to a request of its management API. */
  public String get(String path) {
    return request("GET", path, "");
  }

  private String request(String method, String path, String body) {
    List<String> errors = new ArrayList<>();
    for (Path node : nodes().toList()) {
      String guest =
          Base64.getEncoder().encodeToString("guest:guest".getBytes(StandardCharsets.UTF_8));
      HttpRequest request =
          HttpRequest.newBuilder(URI.create("http://" + listen(node, "http") + path))
              .method(method, HttpRequest.BodyPublishers.ofString(body))
              .header("Content-Type", "application/json")
              .header("Authorization", "Basic " + guest)
              .build();
      try {
        return http.send(request, HttpResponse.BodyHandlers.ofString()).body();
      } catch (IOException e) {
        errors.add(node + ": " + e);
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
        throw new IllegalStateException(e);
      }
    }
    throw new IllegalStateException("no node answers: " + errors);
  }

  /** Ends the nodes and deletes their data. Fails if a node has panicked. */
  @Override
  public void close() {
    // Nobody needs what is in the queues.
    nodes().forEach(Cluster::kill);
    String logs = logs();
    try (Stream<Path> files = Files.walk(data)) {
      for (Path file : files.sorted(Comparator.reverseOrder()).toList()) {
        Files.delete(file);
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    int panic = logs.indexOf("panicked at");
    if (panic >= 0) {
      throw new IllegalStateException("a node has " + logs.substring(panic));
    }
  }

  private Stream<Path> nodes() {
    return Stream.iterate(1, number -> number + 1)
        .limit(NODES)
        .map(number -> data.resolve("node-" + number));
  }

  /** The address in a section of a node's configuration. */
  private static String listen(Path node, String section) {
    try {
      String configuration = Files.readString(node.resolve("config.toml"));
      Matcher listen =
          Pattern.compile("(?ms)^\\[" + section + "\\]$.*?^listen = \"([^\"]+)\"")
              .matcher(configuration);
      if (!listen.find()) {
        throw new IllegalStateException(node + " has no address for " + section);
      }
      return listen.group(1);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  private void run(String action, String... options) {
    List<String> command = new ArrayList<>(List.of(program, "cluster", action, "--data=" + data));
    command.addAll(List.of(options));
    Programs.run(command);
  }
}

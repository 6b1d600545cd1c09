package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import java.io.File;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.EnumMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.core.io.ClassPathResource;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import servers.Servers;
import warren.support.Cluster;
import warren.support.DatabaseServer;
import warren.support.Proxy;
import warren.support.Proxy.Fault;

/**
 * Processes in Java and Rust place orders in one outbox and pack them from one queue, and are
 * killed in random order, the leader of the queue with them. Some of their database connections are
 * cut during COMMIT. Every order whose transaction was committed must be packed exactly once.
 *
 * <p>The environment variable {@code WARREN_SHOP} names the Rust program, {@code
 * client/examples/shop.rs}. The system property {@code rounds} sets how often each process is
 * killed.
 */
class TogetherTest {

  private static final Duration LONG = Duration.ofMinutes(3);

  /** Of this many commits, one is cut before it reaches the server, and one after. */
  private static final int PERIOD = 20;

  /** In which a process is written that places orders and packs them. */
  private enum Language {
    JAVA,
    RUST
  }

  private final Map<Language, Process> processes = new EnumMap<>(Language.class);
  private final Cluster cluster = Servers.cluster();
  private DatabaseServer server;
  private Proxy proxy;
  private JdbcClient database;
  private String vhost;

  private void prepare(String product) {
    vhost = product;
    cluster.createVhost(vhost);
    server = product.equals("postgres") ? Servers.postgres() : Servers.mariaDb();
    DriverManagerDataSource source = new DriverManagerDataSource(server.create("together"));
    new ResourceDatabasePopulator(new ClassPathResource("schema.sql")).execute(source);
    database = JdbcClient.create(source);
    proxy = Proxy.to(server.port());
  }

  @AfterEach
  void stop() throws IOException {
    processes.values().forEach(process -> process.destroyForcibly().onExit().join());
    proxy.close();
    cluster.up();
  }

  private void cutCommits() {
    AtomicInteger commits = new AtomicInteger();
    proxy.inject(
        request ->
            switch (Proxy.COMMIT.matcher(request).find()
                ? commits.getAndIncrement() % PERIOD
                : -1) {
              case 0 -> Fault.LOSE_REQUEST;
              case PERIOD / 2 -> Fault.LOSE_RESPONSE;
              default -> Fault.NONE;
            });
  }

  @ParameterizedTest
  @ValueSource(strings = {"postgres", "mariadb"})
  void everyOrderIsPackedOnce(String product) throws Exception {
    prepare(product);
    start(Language.JAVA, java());
    start(Language.RUST, rust("both"));
    // The tables exist from here on, so no process commits during its startup.
    awaitWorkOfAll();
    cutCommits();
    long seed = System.nanoTime();
    Random random = new Random(seed);
    List<Language> victims = new ArrayList<>();
    for (int round = 0; round < Integer.getInteger("rounds", 1); round++) {
      victims.addAll(List.of(Language.values()));
    }
    Collections.shuffle(victims, random);
    for (Language language : victims) {
      awaitWorkOfAll();
      Thread.sleep(random.nextInt(100));
      kill(language);
      start(language, language == Language.JAVA ? java() : rust("both"));
    }
    awaitWorkOfAll();
    // Both languages use one lease.
    assertThat(count("warren_state where name like 'relay:%'")).isOne();
    cluster.killLeader(vhost, "orders");
    awaitWorkOfAll();
    await().atMost(LONG).until(() -> proxy.cuts() >= 10);
    kill(Language.JAVA);
    kill(Language.RUST);
    // It sends and packs what they have left.
    start(Language.RUST, rust("pack"));

    await()
        .atMost(LONG)
        .untilAsserted(
            () -> {
              assertThat(count("placed where id not in (select id from packed)"))
                  .as("orders not packed, with seed %d", seed)
                  .isZero();
              assertThat(count("warren_outbox")).as("messages left, with seed %d", seed).isZero();
            });
    assertThat(count("(select id from packed group by id having count(*) > 1) as twice")).isZero();
    assertThat(count("packed where id not in (select id from placed)")).isZero();
    assertThat(count("packed where packer = 'java' and id like 'rust-%'")).isPositive();
    assertThat(count("packed where packer = 'rust' and id like 'java-%'")).isPositive();
    System.out.printf(
        "%s: %d orders committed and packed once, %d commits cut%n",
        product, count("placed"), proxy.cuts());
  }

  /** Waits until each process has placed and packed something from now on. */
  private void awaitWorkOfAll() {
    List<String> works =
        List.of(
            "placed where id like 'java-%'",
            "placed where id like 'rust-%'",
            "packed where packer = 'java'",
            "packed where packer = 'rust'");
    List<Long> before = works.stream().map(this::count).toList();
    await()
        .atMost(LONG)
        .untilAsserted(
            () -> {
              for (int place = 0; place < works.size(); place++) {
                assertThat(count(works.get(place)))
                    .as(works.get(place))
                    .isGreaterThan(before.get(place));
              }
            });
  }

  private long count(String rows) {
    return database.sql("select count(*) from " + rows).query(Long.class).single();
  }

  private void start(Language language, List<String> command) throws IOException {
    processes.put(
        language,
        new ProcessBuilder(command)
            .redirectErrorStream(true)
            .redirectOutput(ProcessBuilder.Redirect.appendTo(log(language)))
            .start());
  }

  private static File log(Language language) {
    return new File("target", language + ".log");
  }

  /** As {@code kill -9} does it. */
  private void kill(Language language) throws InterruptedException {
    Process process = processes.remove(language);
    assertThat(process.isAlive()).as("%s runs; see %s", language, log(language)).isTrue();
    process.destroyForcibly().waitFor();
  }

  private List<String> java() {
    String classes =
        System.getProperty("surefire.test.class.path", System.getProperty("java.class.path"));
    return List.of(
        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-Xmx256m",
        "-cp",
        classes,
        ShopApplication.class.getName(),
        "--shop.place=true",
        "--shop.pack=true",
        "--spring.main.web-application-type=none",
        // Proxies that only know an interface.
        "--spring.aop.proxy-target-class=false",
        "--spring.rabbitmq.addresses=" + cluster.addresses(),
        "--spring.rabbitmq.virtual-host=" + vhost,
        "--spring.datasource.url=" + server.jdbcUrl(proxy.port(), "together"));
  }

  private List<String> rust(String task) {
    String program = System.getenv("WARREN_SHOP");
    assertThat(program).as("the environment variable WARREN_SHOP").isNotNull();
    String uris = cluster.addresses().replaceAll("[^,]+", "amqp://guest:guest@$0/" + vhost);
    return List.of(program, uris, server.url(proxy.port(), "together"), task);
  }
}

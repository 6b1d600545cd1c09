package shop;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.awaitility.Awaitility.await;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.awaitility.Awaitility;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.core.AmqpAdmin;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueInformation;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.SmartLifecycle;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;
import servers.Servers;
import warren.spring.MessageSender;
import warren.spring.NotSentException;
import warren.spring.Outbox;
import warren.spring.OutgoingMessage;
import warren.support.Cluster;

/** The outbox, sending and idempotent listeners. */
@ShopTest
class ReliableMessagesTest {

  private static final Duration LONG = Duration.ofMinutes(1);

  private final Cluster cluster = Servers.cluster();

  @Value("${spring.datasource.url}")
  private String url;

  @Autowired private RabbitTemplate template;
  @Autowired private AmqpAdmin admin;
  @Autowired private Outbox outbox;
  @Autowired private MessageSender sender;
  @Autowired private Orders orders;
  @Autowired private PlatformTransactionManager manager;
  @Autowired private SmartLifecycle outboxRelay;
  @Autowired private Environment environment;

  private JdbcClient database;
  private TransactionTemplate transactions;
  private Operator operator;

  @BeforeAll
  static void expectClosedChannels() {
    // A thread of Spring AMQP throws when the broker closes a channel that publishes.
    Awaitility.doNotCatchUncaughtExceptionsByDefault();
  }

  @BeforeEach
  void prepare() {
    // The application's own connections do not commit by themselves.
    database = JdbcClient.create(new DriverManagerDataSource(url));
    transactions = new TransactionTemplate(manager);
    operator = new Operator(environment);
  }

  @Test
  void aMessageIsSentIfItsTransactionCommits() {
    assertThatThrownBy(() -> orders.place("unwanted", false))
        .isInstanceOf(Orders.ChangedMindException.class);
    // The commit sends the message, without the relay.
    outboxRelay.stop();
    try {
      orders.place("wanted", true);
      await().atMost(LONG).until(() -> packed("wanted") == 1);
    } finally {
      outboxRelay.start();
    }
    assertThat(packed("unwanted")).isZero();
    TransactionTemplate nested = new TransactionTemplate(manager);
    nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
    transactions.executeWithoutResult(
        transaction -> {
          nested.executeWithoutResult(
              part -> {
                orders.place("rolled back to a savepoint", true);
                part.setRollbackOnly();
              });
          orders.place("after a savepoint", true);
        });
    await().atMost(LONG).until(() -> packed("after a savepoint") == 1);
    assertThat(packed("rolled back to a savepoint")).isZero();
    await().atMost(LONG).until(() -> outbox.count().get(Outbox.Status.SENDING) == 0);
    assertThatThrownBy(() -> outbox.save(OutgoingMessage.toQueue("orders")))
        .isInstanceOf(IllegalTransactionStateException.class);
  }

  /** One that the broker does not take ends the channel that all of them are sent on. */
  @Test
  void whatCannotBeSentKeepsNobodyFromIt() throws Exception {
    List<String> ids = IntStream.range(0, 50).mapToObj(number -> "beside " + number).toList();
    transactions.executeWithoutResult(
        transaction -> {
          for (String id : ids) {
            outbox.save(OutgoingMessage.toQueue("orders").json(id));
            if (id.equals("beside 20")) {
              outbox.save(OutgoingMessage.to("no-such-exchange", "").json(id));
              outbox.save(OutgoingMessage.toQueue("later").id("early").json(id));
            }
          }
        });
    await().atMost(LONG).until(() -> ids.stream().allMatch(id -> packed(id) == 1));
    await()
        .atMost(LONG)
        .untilAsserted(
            () ->
                assertThat(operator.get("/outbox"))
                    .contains("\"sending\":0", "\"unroutable\":1", "\"given-up\":1"));
    assertThat(operator.get("/outbox/given-up")).contains("no exchange 'no-such-exchange'");
    await()
        .atMost(LONG)
        .untilAsserted(
            () ->
                assertThat(operator.get("/health"))
                    .contains("\"unroutable\":1", "unroutable: 1; given-up: 1")
                    .doesNotStartWith("{\"status\":\"UP"));
    assertThat(operator.get("/metrics/warren.outbox.messages?tag=status:unroutable"))
        .contains("\"value\":1.0");

    admin.declareQueue(new Queue("later"));
    assertThat(operator.ask("POST", "/outbox/unroutable")).isEqualTo("{\"redriven\":1}");
    Message late = template.receive("later", LONG.toMillis());
    assertThat(late).isNotNull();
    assertThat(late.getMessageProperties().getMessageId()).isEqualTo("early");

    long number = outbox.list(Outbox.Status.GIVEN_UP, 1).get(0).number();
    assertThat(operator.ask("DELETE", "/outbox/" + number)).isEqualTo("{\"discarded\":true}");
    assertThat(operator.get("/outbox")).contains("\"given-up\":0");
  }

  @Test
  void whatIsBuiltArrives() throws Exception {
    admin.declareQueue(new Queue("built"));
    OutgoingMessage message =
        OutgoingMessage.toQueue("built")
            .json(Map.of("order", 17))
            .header("tenant", "acme")
            .header("nested", Map.of("a", List.of(1, true, 2.5)))
            .traceParent("00-1-2-01")
            .group("customer-7")
            .priority(3)
            .correlationId("before")
            .event("made")
            .expiresAfter(Duration.ofMinutes(1));
    sender.send(message);
    transactions.executeWithoutResult(transaction -> outbox.save(message));
    for (String way : List.of("directly", "by the outbox")) {
      Message got = template.receive("built", LONG.toMillis());
      assertThat(got).as(way).isNotNull();
      assertThat(new String(got.getBody(), StandardCharsets.UTF_8)).isEqualTo("{\"order\":17}");
      assertThat(got.getMessageProperties().getHeaders())
          .as(way)
          .containsEntry("tenant", "acme")
          .containsEntry("traceparent", "00-1-2-01")
          .containsEntry("x-group-id", "customer-7")
          .containsEntry("nested", Map.of("a", List.of(1L, true, 2.5)));
      assertThat(got.getMessageProperties())
          .as(way)
          .returns(message.id(), properties -> properties.getMessageId())
          .returns("application/json", properties -> properties.getContentType())
          .returns("before", properties -> properties.getCorrelationId())
          .returns("made", properties -> properties.getType())
          .returns("60000", properties -> properties.getExpiration())
          .returns(3, properties -> properties.getPriority());
    }

    sender.send(OutgoingMessage.toQueue("built"));
    transactions.executeWithoutResult(transaction -> outbox.save(OutgoingMessage.toQueue("built")));
    for (String way : List.of("warren.send", "warren.outbox.save")) {
      Message got = template.receive("built", LONG.toMillis());
      assertThat(got).as(way).isNotNull();
      assertThat(got.getMessageProperties().getHeaders())
          .as("in its sender's trace")
          .containsEntry("traceparent", "00-3-4-01");
      assertThat(operator.get("/metrics/" + way)).contains("TOTAL_TIME");
    }
  }

  @Test
  void sendingTellsWhatWentWrong() {
    assertThatThrownBy(() -> sender.send(OutgoingMessage.toQueue("no-such-queue")))
        .isInstanceOfSatisfying(
            NotSentException.class,
            e -> assertThat(e.reason()).isEqualTo(NotSentException.Reason.UNROUTABLE));
    assertThatThrownBy(() -> sender.send(OutgoingMessage.to("no-such-exchange", "")))
        .isInstanceOfSatisfying(
            NotSentException.class,
            e -> assertThat(e.reason()).isEqualTo(NotSentException.Reason.NOT_ALLOWED));
    assertThatThrownBy(() -> OutgoingMessage.toQueue("q").header("when", Instant.EPOCH))
        .hasMessage("the header 'when' cannot be sent as a java.time.Instant");
    assertThatThrownBy(() -> sender.send(OutgoingMessage.toQueue("ä".repeat(200))))
        .hasMessage("the routing key has 400 bytes; AMQP allows 255");
  }

  @Test
  void listenersActOnceOnAMessage() {
    send("first", "\"twice\"");
    send("first", "\"twice\"");
    await().atMost(LONG).until(() -> packed("twice") > 0);
    send("first", "\"another body\"");
    assertParked("a message with the id 'first' and another body was handled before");
    send("", "\"without an id\"");
    assertParked("the message has no id");
    assertThat(packed("twice")).isEqualTo(1);
    assertThat(packed("another body") + packed("without an id")).isZero();
  }

  /** The next message that was put aside. Its queue is made for the first one. */
  private Message parked() {
    await().atMost(LONG).until(() -> admin.getQueueInfo("orders.parked") != null);
    return template.receive("orders.parked", LONG.toMillis());
  }

  private void assertParked(String reason) {
    Message parked = parked();
    assertThat(parked).isNotNull();
    assertThat(parked.getMessageProperties().getHeaders())
        .containsEntry("x-failure", reason)
        .containsEntry("x-failed-in", "orders")
        .containsKey("x-deduplication-header");
  }

  /** The table refuses the order at first: the message must be as new as before then. */
  @Test
  void aMessageIsNewAgainIfItsListenerFails() {
    database.sql("alter table packed add constraint no_shaky check (id <> 'shaky')").update();
    send("shaky", "\"shaky\"");
    Message parked = parked();
    assertThat(parked).isNotNull();
    assertThat(parked.getMessageProperties().getHeaders().get("x-failure"))
        .asString()
        .contains("no_shaky");
    database.sql("alter table packed drop constraint no_shaky").update();
    template.send("", "orders", parked);
    await().atMost(LONG).until(() -> packed("shaky") == 1);
  }

  /** However often it is tried: a database that is busy is no fault of the message. */
  @Test
  void anOutageParksNothing() {
    database.sql("create sequence tries").update();
    database
        .sql(
            """
            create function busy() returns trigger language plpgsql as $$
            begin
              perform nextval('tries');
              raise exception 'busy' using errcode = '40001';
            end $$
            """)
        .update();
    database
        .sql(
            "create trigger busy before insert on packed for each row when (new.id = 'patient')"
                + " execute function busy()")
        .update();
    send("patient", "\"patient\"");
    await()
        .atMost(LONG)
        .until(() -> database.sql("select last_value from tries").query(Long.class).single() > 8);
    database.sql("drop trigger busy on packed").update();
    await().atMost(LONG).until(() -> packed("patient") == 1);
    QueueInformation parked = admin.getQueueInfo("orders.parked");
    assertThat(parked == null ? 0 : parked.getMessageCount()).isZero();
  }

  /** Of several instances one relays, and another one when that has gone. */
  @Test
  void oneInstanceRelays() throws Exception {
    await().atMost(LONG).until(() -> operator.get("/outbox").contains("\"relaying\":true"));
    try (ConfigurableApplicationContext other =
        SpringApplication.run(
            ShopApplication.class,
            "--server.port=0",
            "--spring.rabbitmq.addresses=" + cluster.addresses(),
            "--spring.datasource.url=" + url)) {
      Operator there = new Operator(other.getEnvironment());
      assertThat(there.get("/outbox")).contains("\"relaying\":false");
      // What a process that has died has left.
      database
          .sql(
              "insert into warren_outbox (outbox, exchange, routing_key, properties, body,"
                  + " next_attempt) values ('shop', '', 'orders', '{\"message_id\":\"left\"}', ?, 0)")
          .param("\"left\"".getBytes(StandardCharsets.UTF_8))
          .update();
      await().atMost(LONG).until(() -> packed("left") == 1);
      outboxRelay.stop();
      await().atMost(LONG).until(() -> there.get("/outbox").contains("\"relaying\":true"));
    } finally {
      outboxRelay.start();
    }
  }

  /** Its queue waits for a node that is down. */
  @Test
  void aMessageWithoutConfirmHoldsUpNoOthers() {
    admin.declareQueue(new Queue("strict"));
    cluster.killLeader("strict");
    try {
      orders.place("while a node is down", true);
      await().atMost(LONG).until(() -> packed("while a node is down") == 1);
      // On a busy machine, the first attempt can time out before the other message has arrived.
      assertThat(List.of("first", "second", "third")).anyMatch(this::overtakesAFirstAttempt);
      // The relay, with more rows for that queue than it may have in flight.
      String insert =
          "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt)"
              + " select 'shop', '', ?, ?, '\"behind\"', 0 from generate_series(1, ?)";
      database.sql(insert).params("strict", "{\"message_id\":\"patient\"}", 6000).update();
      database.sql(insert).params("orders", "{\"message_id\":\"behind\"}", 1).update();
      await().atMost(LONG).until(() -> packed("behind") == 1);
      database.sql("delete from warren_outbox where body = '\"behind\"'").update();
    } finally {
      cluster.up();
    }
    Message patient = template.receive("strict", LONG.toMillis());
    assertThat(patient).isNotNull();
    assertThat(patient.getMessageProperties().getMessageId()).isEqualTo("patient");
  }

  /** Whether an order arrives while an earlier message still awaits its first confirm. */
  private boolean overtakesAFirstAttempt(String order) {
    transactions.executeWithoutResult(
        transaction -> outbox.save(OutgoingMessage.toQueue("strict").id("patient")));
    orders.place(order + " beside a patient one", true);
    await().atMost(LONG).until(() -> packed(order + " beside a patient one") == 1);
    return outbox.list(Outbox.Status.SENDING, 100).stream()
        .anyMatch(entry -> "patient".equals(entry.id()) && entry.attempts() == 0);
  }

  private void send(String id, String body) {
    template.send(
        "",
        "orders",
        MessageBuilder.withBody(body.getBytes(StandardCharsets.UTF_8)).setMessageId(id).build());
  }

  private long packed(String id) {
    return database
        .sql("select count(*) from packed where id = ?")
        .param(id)
        .query(Long.class)
        .single();
  }
}

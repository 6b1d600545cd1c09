package sample;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.awaitility.Awaitility;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.context.ConfigurableApplicationContext;
import warren.support.Cluster;

/** The application on three nodes. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class SampleOnWarrenTest {

  private static final Duration LONG = Duration.ofMinutes(1);

  private Cluster cluster;
  private ConfigurableApplicationContext application;
  private RabbitTemplate template;
  private Listeners listeners;

  @BeforeAll
  void start() {
    // A thread of Spring AMQP throws when the broker closes a channel that publishes.
    Awaitility.doNotCatchUncaughtExceptionsByDefault();
    cluster = Cluster.start();
    application =
        SpringApplication.run(
            SampleApplication.class,
            "--server.port=0",
            "--spring.rabbitmq.template.reply-timeout=" + LONG.toMillis(),
            "--spring.rabbitmq.addresses=" + cluster.addresses());
    template = application.getBean(RabbitTemplate.class);
    listeners = application.getBean(Listeners.class);
  }

  @AfterAll
  void stop() {
    try {
      if (application != null) {
        application.close();
      }
    } finally {
      cluster.close();
    }
  }

  @Test
  void whatNoQueueTakesIsReturned() throws Exception {
    CorrelationData correlation = new CorrelationData();
    template.convertAndSend(Topology.EVENTS, "nobody.listens", "hello", correlation);
    assertThat(correlation.getFuture().get(LONG.toSeconds(), TimeUnit.SECONDS).isAck()).isTrue();
    assertThat(correlation.getReturned()).isNotNull();
    assertThat(correlation.getReturned().getReplyCode()).isEqualTo(312);
    assertThat(correlation.getReturned().getReplyText()).isEqualTo("NO_ROUTE");
  }

  @Test
  void whatNoExchangeTakesIsNotConfirmed() throws Exception {
    CorrelationData correlation = new CorrelationData();
    template.convertAndSend("no-such-exchange", "", "hello", correlation);
    assertThat(correlation.getFuture().get(LONG.toSeconds(), TimeUnit.SECONDS).isAck()).isFalse();
  }

  @Test
  void listenersTryAgainAndThenGiveUp() {
    template.convertAndSend(Topology.EVENTS, "order.created", "shaky");
    template.convertAndSend(Topology.EVENTS, "order.created", "doomed");
    await().atMost(LONG).until(() -> listeners.orders.containsKey("shaky"));
    Message dead = template.receive("orders.failed", LONG.toMillis());
    assertThat(dead).isNotNull();
    assertThat(new String(dead.getBody(), java.nio.charset.StandardCharsets.UTF_8))
        .isEqualTo("doomed");
    assertThat(listeners.attempts).containsEntry("shaky", 2);
    // Spring Boot 4 counts the first attempt apart.
    assertThat(listeners.attempts.get("doomed")).isBetween(3, 4);
    List<Map<String, ?>> deaths = dead.getMessageProperties().getXDeathHeader();
    assertThat(deaths).hasSize(1);
    assertThat(deaths.get(0).get("reason")).hasToString("rejected");
    assertThat(deaths.get(0).get("queue")).hasToString("orders");
    assertThat(deaths.get(0).get("exchange")).hasToString(Topology.EVENTS);
  }

  @Test
  void batchesCome() {
    IntStream.range(0, 120)
        .forEach(number -> template.convertAndSend(Topology.EVENTS, "reading.t", "" + number));
    await().atMost(LONG).until(() -> listeners.batches.stream().mapToInt(List::size).sum() == 120);
    assertThat(listeners.batches.stream().mapToInt(List::size).max()).hasValue(50);
  }

  @Test
  void repliesComeDirectly() {
    assertThat(template.convertSendAndReceive("", "prices", "tea")).isEqualTo("tea costs 3");
  }

  @Test
  void operatorsSeeIt() throws Exception {
    assertThat(get("/actuator/health")).contains("\"rabbit\":{", "\"version\":\"3.13.7\"");
    template.convertSendAndReceive("", "prices", "tea");
    assertThat(get("/actuator/metrics/spring.rabbit.template")).contains("COUNT");
    await()
        .atMost(LONG)
        .untilAsserted(
            () -> assertThat(get("/actuator/metrics/spring.rabbit.listener")).contains("COUNT"));
  }

  /** Every confirmed message is handled, and the listeners go on, when the queue's leader dies. */
  @Test
  void theLeaderDies() throws Exception {
    int count = 100 * Integer.getInteger("rounds", 1);
    for (int number = 0; number < count; number++) {
      if (number == count / 2) {
        cluster.killLeader("orders");
      }
      publish("order " + number);
    }
    await()
        .atMost(LONG)
        .untilAsserted(
            () ->
                assertThat(listeners.orders.keySet())
                    .containsAll(
                        IntStream.range(0, count).mapToObj(number -> "order " + number).toList()));
    cluster.up();
  }

  /** As applications do it: what is not confirmed is sent again. */
  private void publish(String order) throws Exception {
    AmqpException last = null;
    long until = System.nanoTime() + LONG.toNanos();
    while (System.nanoTime() < until) {
      try {
        CorrelationData correlation = new CorrelationData();
        template.convertAndSend(Topology.EVENTS, "order.created", order, correlation);
        if (correlation.getFuture().get(LONG.toSeconds(), TimeUnit.SECONDS).isAck()) {
          assertThat(correlation.getReturned()).isNull();
          return;
        }
      } catch (AmqpException e) {
        // The node has just died: the next attempt gets to another one.
        last = e;
      }
    }
    throw new AssertionError(order + " could not be sent", last);
  }

  private String get(String path) throws Exception {
    String port = application.getEnvironment().getRequiredProperty("local.server.port");
    HttpRequest request =
        HttpRequest.newBuilder(URI.create("http://localhost:" + port + path)).build();
    return HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString()).body();
  }
}

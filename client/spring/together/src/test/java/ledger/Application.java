package ledger;

import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import org.springframework.amqp.core.AmqpAdmin;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.support.TransactionTemplate;
import servers.Servers;
import warren.spring.Outbox;
import warren.spring.OutgoingMessage;

/** An application with the starter, and the means to observe it from outside. */
final class Application implements AutoCloseable {

  static final Duration TIMEOUT = Duration.ofSeconds(Long.getLong("timeout", 60));

  @EnableAutoConfiguration
  static class AutoConfigured {}

  final ConfigurableApplicationContext context;

  /** Sees only committed rows. */
  final JdbcClient database;

  /** Starts an application whose DataSource has the URL, unless a property replaces it. */
  Application(String url, List<Class<?>> beans, String... properties) {
    database = JdbcClient.create(new DriverManagerDataSource(url));
    context =
        new SpringApplicationBuilder(AutoConfigured.class)
            .sources(beans.toArray(Class<?>[]::new))
            .web(WebApplicationType.NONE)
            .properties(
                "spring.config.name=ledger",
                "spring.datasource.url=" + url,
                "spring.rabbitmq.addresses=" + Servers.cluster().addresses())
            .properties(properties)
            .run();
  }

  static String newId() {
    return UUID.randomUUID().toString();
  }

  static void until(Callable<Boolean> condition) {
    await()
        .dontCatchUncaughtExceptions()
        .atMost(TIMEOUT)
        .pollInterval(Duration.ofMillis(20))
        .until(condition);
  }

  static Message message(String id) {
    return MessageBuilder.withBody("an entry".getBytes(StandardCharsets.UTF_8))
        .setMessageId(id)
        .build();
  }

  <T> T bean(Class<T> type) {
    return context.getBean(type);
  }

  /** Saves a message in a transaction of its own. */
  void save(OutgoingMessage message) {
    bean(TransactionTemplate.class).executeWithoutResult(it -> bean(Outbox.class).save(message));
  }

  /** Declares a queue with a new name. */
  String newQueue() {
    return bean(AmqpAdmin.class).declareQueue(new Queue(newId()));
  }

  /** Publishes messages in order, and waits for their confirms. */
  void publish(String queue, String... ids) {
    bean(RabbitTemplate.class)
        .invoke(
            template -> {
              for (String id : ids) {
                template.send("", queue, message(id));
              }
              template.waitForConfirmsOrDie(TIMEOUT.toMillis());
              return null;
            });
  }

  Message receive(String queue) {
    // A parking queue may not exist yet.
    bean(AmqpAdmin.class).declareQueue(new Queue(queue));
    Message message =
        await()
            .dontCatchUncaughtExceptions()
            .atMost(TIMEOUT)
            .pollDelay(Duration.ZERO)
            .pollInterval(Duration.ofMillis(20))
            .until(() -> bean(RabbitTemplate.class).receive(queue), it -> it != null);
    assertThat(message.getMessageProperties().getHeaders()).doesNotContainKey("x-warren-sequence");
    return message;
  }

  /** Receives messages until all of these IDs have arrived, and returns every ID that did. */
  List<String> receiveUntil(String queue, String... ids) {
    List<String> received = new ArrayList<>();
    while (!received.containsAll(List.of(ids))) {
      received.add(receive(queue).getMessageProperties().getMessageId());
    }
    return received;
  }

  long count(String rows, Object... parameters) {
    return database
        .sql("select count(*) from " + rows)
        .params(parameters)
        .query(Long.class)
        .single();
  }

  @Override
  public void close() {
    context.close();
  }
}

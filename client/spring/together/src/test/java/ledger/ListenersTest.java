package ledger;

import static ledger.Application.newId;
import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;

import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.annotation.Queue;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.config.RetryInterceptorBuilder;
import org.springframework.amqp.rabbit.config.SimpleRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.retry.MessageRecoverer;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.core.simple.JdbcClient;
import servers.Servers;
import warren.spring.Idempotent;

/** {@code @Idempotent} with manual acknowledgement, batches and containers that it cannot serve. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class ListenersTest {

  private static final Map<String, Integer> CALLS = new ConcurrentHashMap<>();

  static class Listeners {

    private final JdbcClient database;

    Listeners(JdbcClient database) {
      this.database = database;
    }

    /** The message ID says what goes wrong. */
    @RabbitListener(queuesToDeclare = @Queue("manual"), ackMode = "MANUAL")
    @Idempotent("manual")
    public void manual(Message message, Channel channel) throws IOException {
      String id = message.getMessageProperties().getMessageId();
      long tag = message.getMessageProperties().getDeliveryTag();
      int call = CALLS.merge(id, 1, Integer::sum);
      database.sql("insert into effects (id) values (?)").param(id).update();
      if (id.equals("throws")) {
        throw new IllegalStateException("on purpose");
      }
      if (id.equals("outage") && call < 6) {
        database.sql("do $$ begin raise exception using errcode = '40001'; end $$").update();
      }
      if (id.equals("requeued") && call == 1) {
        channel.basicNack(tag, false, true);
        return;
      }
      if (id.equals("commit always fails") || (id.equals("commit fails once") && call == 1)) {
        database.sql("insert into checked_at_commit values (1), (1)").update();
      }
      channel.basicAck(tag, false);
    }

    /** The container acknowledges, although the listener has a channel. */
    @RabbitListener(queuesToDeclare = @Queue("automatic"))
    @Idempotent("automatic")
    public void automatic(Message message, Channel channel) {
      String id = message.getMessageProperties().getMessageId();
      database.sql("insert into effects (id) values (?)").param(id).update();
    }

    @RabbitListener(queuesToDeclare = @Queue("batches"), containerFactory = "batches")
    @Idempotent("batches")
    public void batch(List<Message> messages) {
      CALLS.merge("batch", 1, Integer::sum);
    }

    @Idempotent("unadvised")
    public void unadvised() {
      CALLS.merge("unadvised", 1, Integer::sum);
    }
  }

  static class Failing {

    @RabbitListener(queuesToDeclare = @Queue("rejected"), ackMode = "MANUAL")
    @Idempotent("rejected")
    public void fail(Message message) {
      CALLS.merge(message.getMessageProperties().getMessageId(), 1, Integer::sum);
      throw new IllegalStateException("on purpose");
    }
  }

  static class Batches {

    @Bean
    SimpleRabbitListenerContainerFactory batches(
        ConnectionFactory connections, MessageRecoverer recoverer) {
      SimpleRabbitListenerContainerFactory factory = new SimpleRabbitListenerContainerFactory();
      factory.setConnectionFactory(connections);
      factory.setBatchListener(true);
      factory.setConsumerBatchEnabled(true);
      factory.setBatchSize(2);
      factory.setAdviceChain(
          RetryInterceptorBuilder.stateless()
              .backOffOptions(1, 1.5, 2)
              .recoverer(recoverer)
              .build());
      return factory;
    }
  }

  private Application application;

  @BeforeAll
  void start() {
    application =
        new Application(
            Servers.postgres().create("listeners"), List.of(Listeners.class, Batches.class));
    application.database.sql("create table effects (id text)").update();
    application
        .database
        .sql("create table checked_at_commit (id int unique deferrable initially deferred)")
        .update();
  }

  @AfterAll
  void stop() {
    application.close();
  }

  private long effects(String id) {
    return application.count("effects where id = ?", id);
  }

  /** With a prefetch of 1, the last message is handled only when the others are settled. */
  private void process(String queue, String... ids) {
    String last = newId();
    application.publish(queue, ids);
    application.publish(queue, last);
    until(() -> effects(last) == 1);
    // A second acknowledgement would have closed the channel and caused redeliveries.
    assertThat(Servers.cluster().logs()).doesNotContain("unknown delivery tag");
  }

  @ParameterizedTest
  @ValueSource(strings = {"manual", "automatic"})
  void aDuplicateIsAcknowledged(String queue) {
    String id = newId();
    process(queue, id, id, id);
    assertThat(effects(id)).isOne();
  }

  @ParameterizedTest
  @ValueSource(strings = {"requeued", "commit fails once", "outage"})
  void aManualListenerActsOnceAfterAFailure(String id) {
    process("manual", id);
    until(() -> effects(id) == 1);
    assertThat(CALLS.get(id)).isGreaterThan(1);
  }

  @ParameterizedTest
  @ValueSource(strings = {"throws", "commit always fails", ""})
  void aParkedMessageIsAcknowledged(String id) {
    process("manual", id);
    assertThat(application.receive("manual.parked").getMessageProperties().getHeaders())
        .containsEntry("x-failed-in", "manual");
    assertThat(effects(id)).isZero();
  }

  @Test
  void withoutParkingAFailedMessageIsRejectedOnce() {
    String url = Servers.postgres().create("rejecting");
    try (Application rejecting =
        new Application(url, List.of(Failing.class), "warren.parking.enabled=false")) {
      String last = newId();
      rejecting.publish("rejected", newId(), newId(), last);
      until(() -> CALLS.containsKey(last));
    }
    assertThat(Servers.cluster().logs()).doesNotContain("unknown delivery tag");
  }

  @Test
  void aFailedBatchIsParked() {
    application.publish("batches", "first", "second");
    for (int count = 0; count < 2; count++) {
      assertThat(application.receive("batches.parked").getMessageProperties().getHeaders())
          .extractingByKey("x-failure")
          .asString()
          .contains("no batches");
    }
    assertThat(CALLS).doesNotContainKey("batch");
  }

  @Test
  void aContainerWithoutTheAdviceIsRejected() {
    String queue = application.newQueue();
    Map<String, Throwable> failures = new ConcurrentHashMap<>();
    SimpleMessageListenerContainer container =
        new SimpleMessageListenerContainer(application.bean(ConnectionFactory.class));
    container.setQueueNames(queue);
    container.setDefaultRequeueRejected(false);
    container.setMessageListener(message -> application.bean(Listeners.class).unadvised());
    container.setErrorHandler(failure -> failures.put(queue, failure));
    container.start();
    try {
      application.publish(queue, "1");
      until(() -> !failures.isEmpty() || CALLS.containsKey("unadvised"));
      assertThat(failures.get(queue)).rootCause().hasMessageContaining("container factory bean");
    } finally {
      container.stop();
    }
    application.bean(Listeners.class).unadvised();
    assertThat(CALLS).as("a direct call").containsEntry("unadvised", 1);
  }
}

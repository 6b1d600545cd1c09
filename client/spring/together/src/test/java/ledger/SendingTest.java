package ledger;

import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.core.AmqpAdmin;
import org.springframework.amqp.core.Binding;
import org.springframework.amqp.core.CustomExchange;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageDeliveryMode;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.support.converter.MessageConverter;
import org.springframework.amqp.support.converter.SimpleMessageConverter;
import org.springframework.context.annotation.Bean;
import org.springframework.transaction.support.TransactionTemplate;
import servers.Servers;
import warren.spring.MessageSender;
import warren.spring.NotSentException;
import warren.spring.Outbox;
import warren.spring.OutgoingMessage;

/** What Spring's users expect of sending. */
class SendingTest {

  private static Application application;
  private static MessageSender sender;

  record Placed(int order) {}

  static class Conversion {
    /** Writes JSON for one type only. */
    @Bean
    MessageConverter converter() {
      return new SimpleMessageConverter() {
        @Override
        protected Message createMessage(Object value, MessageProperties properties) {
          if (value instanceof Placed placed) {
            properties.setHeader("__TypeId__", "placed");
            return new Message(
                ("[" + placed.order() + "]").getBytes(StandardCharsets.UTF_8), properties);
          }
          return super.createMessage(value, properties);
        }
      };
    }
  }

  @BeforeAll
  static void start() {
    application =
        new Application(
            Servers.postgres().create("sending"),
            List.of(Conversion.class),
            "warren.outbox.attempts=1");
    sender = application.bean(MessageSender.class);
  }

  @AfterAll
  static void stop() {
    application.close();
  }

  @Test
  void theApplicationsConverterWritesJson() {
    String queue = application.newQueue();
    sender.send(OutgoingMessage.toQueue(queue).json("text"));
    assertThat(application.receive(queue).getBody()).asString().isEqualTo("\"text\"");
    application.save(OutgoingMessage.toQueue(queue).json(new Placed(7)));
    Message placed = application.receive(queue);
    assertThat(placed.getBody()).asString().isEqualTo("[7]");
    assertThat(placed.getMessageProperties().getHeaders()).containsEntry("__TypeId__", "placed");
  }

  @Test
  void aTransactedTemplateStillWorks() {
    String queue = application.newQueue();
    RabbitTemplate template = new RabbitTemplate(application.bean(ConnectionFactory.class));
    template.setChannelTransacted(true);
    application
        .bean(TransactionTemplate.class)
        .executeWithoutResult(
            status -> {
              template.send(queue, Application.message("rolled back"));
              status.setRollbackOnly();
            });
    template.send(queue, Application.message("committed"));
    assertThat(application.receiveUntil(queue, "committed")).containsExactly("committed");
  }

  @Test
  void aRapidMessageIsNotAwaited() {
    String queue = application.newQueue();
    sender.send(OutgoingMessage.toQueue("no such queue").rapid());
    sender.send(OutgoingMessage.toQueue(queue).rapid());
    assertThat(application.receive(queue).getMessageProperties().getReceivedDeliveryMode())
        .isEqualTo(MessageDeliveryMode.NON_PERSISTENT);
  }

  @Test
  void aDelayIsKeptOrRefused() {
    String queue = application.newQueue();
    assertThatThrownBy(
            () -> sender.send(OutgoingMessage.toQueue(queue).delayedBy(Duration.ofMinutes(1))))
        .isInstanceOf(NotSentException.class)
        .hasMessageContaining("not of the type x-delayed-message");
    AmqpAdmin admin = application.bean(AmqpAdmin.class);
    admin.declareExchange(
        new CustomExchange(
            queue, "x-delayed-message", true, false, Map.of("x-delayed-type", "fanout")));
    admin.declareBinding(new Binding(queue, Binding.DestinationType.QUEUE, queue, "", null));
    assertThatThrownBy(
            () -> sender.send(OutgoingMessage.to(queue, "").delayedBy(Duration.ofDays(50))))
        .hasMessageContaining("x-delay exceeds");
    sender.send(OutgoingMessage.to(queue, "").id("late").delayedBy(Duration.ofMillis(1)));
    assertThat(application.receiveUntil(queue, "late")).containsExactly("late");
  }

  @Test
  void aRowWithInvalidPropertiesIsGivenUp() {
    String queue = application.newQueue();
    List<String> invalid =
        List.of("[]", "{\"message_id\": 17}", "{\"priority\": 300}", "{\"app_id\": \"a\"}");
    for (String properties :
        Stream.concat(invalid.stream(), Stream.of("{\"type\": null}")).toList()) {
      application
          .database
          .sql(
              "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt) values ('ledger', '', ?, ?, '', 0)")
          .params(queue, properties)
          .update();
    }
    assertThat(application.receive(queue).getMessageProperties().getMessageId()).isNull();
    until(() -> application.count("warren_outbox where status = 2") == invalid.size());
    application.database.sql("delete from warren_outbox").update();
  }

  @Test
  void aMessageThatExceedsAFrameIsGivenUp() {
    String queue = application.newQueue();
    Outbox outbox = application.bean(Outbox.class);
    application
        .bean(TransactionTemplate.class)
        .executeWithoutResult(
            it -> {
              outbox.save(OutgoingMessage.toQueue(queue).header("context", "h".repeat(150_000)));
              outbox.save(OutgoingMessage.toQueue(queue).id("next"));
            });
    assertThat(application.receiveUntil(queue, "next")).containsExactly("next");
    until(() -> outbox.count().get(Outbox.Status.GIVEN_UP) == 1);
    Outbox.Entry entry = outbox.list(Outbox.Status.GIVEN_UP, 1).get(0);
    assertThat(entry.reason()).contains("a frame has at most");
    assertThat(outbox.discard(entry.number())).isTrue();
  }
}

package warren.spring;

import com.rabbitmq.client.Channel;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Optional;
import java.util.Queue;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.connection.ChannelProxy;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;

/** Sends messages and waits until the broker has confirmed that a queue has them. */
public final class MessageSender {

  /** The pause before messages are resent after a lost connection. */
  static final Duration RESEND_DELAY = Duration.ofMillis(200);

  private final PublisherSession session = new PublisherSession();
  private final RabbitTemplate template;
  private final Json json;
  private final Observations observations;
  private final Duration patience;

  MessageSender(
      ConnectionFactory connections, Json json, Observations observations, Duration patience) {
    if (!connections.isPublisherConfirms() || !connections.isPublisherReturns()) {
      throw new IllegalStateException(
          "reliable messages need correlated confirms and returns: set"
              + " spring.rabbitmq.publisher-confirm-type=correlated and"
              + " spring.rabbitmq.publisher-returns=true");
    }
    this.template = new RabbitTemplate(connections);
    this.template.setMandatory(true);
    this.template.setConfirmCallback(Sending::confirmed);
    // A message knows that it was returned; without a callback Spring warns of it, too.
    this.template.setReturnsCallback(returned -> {});
    // A broker that blocks publishers must not hold up the consumers of this application.
    this.template.setUsePublisherConnection(true);
    this.json = json;
    this.observations = observations;
    this.patience = patience;
  }

  /** A message and where it goes. */
  record Parcel(String exchange, String routingKey, Message message) {}

  /**
   * Sends a message, and returns when the broker has confirmed that a queue has it. If the
   * connection to Warren is lost meanwhile, the message is resent without causing a duplicate.
   *
   * @throws NotSentException if that is not so
   * @throws IllegalArgumentException if AMQP cannot carry the message
   */
  public void send(OutgoingMessage message) {
    observations.observe("warren.send", message, traced -> send(parcel(traced)));
  }

  /** The same message with the body that it has now. Refuses what could never be sent. */
  OutgoingMessage encode(OutgoingMessage message) {
    StoredProperties.check(message);
    return message.encoded(json);
  }

  /** The message as AMQP carries it. */
  Parcel parcel(OutgoingMessage message) {
    StoredProperties.check(message);
    return new Parcel(
        message.exchange(),
        message.routingKey(),
        StoredProperties.toAmqp(message.properties(), message.body(json)));
  }

  void send(Parcel parcel) {
    Sending sending = begin(parcel);
    Optional<NotSentException> failure = sending.result();
    while (failure.isPresent() && sending.canResend()) {
      try {
        Thread.sleep(RESEND_DELAY.toMillis());
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
        break;
      }
      sending = resend(List.of(sending)).get(0);
      failure = sending.result();
    }
    if (failure.isPresent()) {
      throw failure.get();
    }
  }

  /** Hands a message to the broker, and does not wait for its confirm. */
  Sending begin(Parcel parcel) {
    return begin(List.of(parcel), patience).get(0);
  }

  /** The same with several, in order, whose confirms are waited for that long. */
  List<Sending> begin(List<Parcel> parcels, Duration patience) {
    return publish(
        parcels.stream().map(it -> new Sending(it, session, session.open(patience))).toList());
  }

  /** Repeats failed attempts, in order and with the same sequence numbers. */
  List<Sending> resend(List<Sending> failed) {
    return publish(failed.stream().map(Sending::again).toList());
  }

  private List<Sending> publish(List<Sending> begun) {
    if (begun.isEmpty()) {
      return begun;
    }
    Queue<Sending> left = new ArrayDeque<>(begun);
    try {
      // One channel for all of them, which also keeps their order.
      template.invoke(
          operations -> {
            Channel channel = operations.execute(used -> ((ChannelProxy) used).getTargetChannel());
            if (channel == null) {
              throw new AmqpException("the channel has just been closed");
            }
            left.forEach(sending -> sending.by(channel));
            for (Sending sending : begun) {
              Parcel parcel = sending.parcel();
              operations.send(parcel.exchange(), parcel.routingKey(), parcel.message(), sending);
              left.remove();
            }
            return null;
          });
    } catch (AmqpException e) {
      left.forEach(sending -> sending.failed(e));
    }
    return begun;
  }
}

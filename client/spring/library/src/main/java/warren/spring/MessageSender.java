package warren.spring;

import com.rabbitmq.client.Channel;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Optional;
import java.util.Queue;
import java.util.function.Consumer;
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
  private final Bodies bodies;
  private final RapidSender rapid;
  private final Observations observations;
  private final Duration timeout;

  /** Replaces the broker in a {@link RecordedMessages}; otherwise null. */
  private final Consumer<OutgoingMessage> recorder;

  MessageSender(Consumer<OutgoingMessage> recorder) {
    this.recorder = recorder;
    this.template = null;
    this.bodies = null;
    this.rapid = null;
    this.observations = null;
    this.timeout = null;
  }

  /** The factory must have {@linkplain Channels#withConfirms confirms}. */
  MessageSender(
      ConnectionFactory connections,
      Bodies bodies,
      RapidSender rapid,
      Observations observations,
      Duration timeout) {
    this.recorder = null;
    this.rapid = rapid;
    this.template = new RabbitTemplate(connections);
    this.template.setMandatory(true);
    this.template.setConfirmCallback(Sending::confirmed);
    // A message knows that it was returned; without a callback Spring warns of it, too.
    this.template.setReturnsCallback(returned -> {});
    this.bodies = bodies;
    this.observations = observations;
    this.timeout = timeout;
  }

  /** A message and where it goes. */
  record Parcel(String exchange, String routingKey, Message message) {}

  /**
   * Sends a message, and returns when the broker has confirmed that a queue has it. If the
   * connection to Warren is lost meanwhile, the message is resent without causing a duplicate. A
   * {@linkplain OutgoingMessage#rapid rapid} message is only queued.
   *
   * @throws NotSentException if that is not so
   * @throws IllegalArgumentException if AMQP cannot carry the message
   */
  public void send(OutgoingMessage message) {
    if (recorder != null) {
      recorder.accept(message);
    } else if (message.isRapid()) {
      observations.observe("warren.send", message, traced -> rapid.send(parcel(traced), timeout));
    } else {
      sendConfirmed(message);
    }
  }

  /** Waits for the confirm even if the message is rapid. */
  void sendConfirmed(OutgoingMessage message) {
    observations.observe("warren.send", message, traced -> send(parcel(traced)));
  }

  /** The same message with the body that it has now. Refuses what could never be sent. */
  OutgoingMessage encode(OutgoingMessage message) {
    return bodies.encode(message);
  }

  /** The message as AMQP carries it. */
  Parcel parcel(OutgoingMessage message) {
    OutgoingMessage encoded = encode(message);
    return new Parcel(
        encoded.exchange(),
        encoded.routingKey(),
        StoredProperties.toAmqp(encoded.storedProperties(), encoded.bytes()));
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
    return begin(List.of(parcel), timeout).get(0);
  }

  /** The same with several, in order, whose confirms are waited for that long. */
  List<Sending> begin(List<Parcel> parcels, Duration timeout) {
    return publish(
        parcels.stream().map(it -> new Sending(it, session, session.open(timeout))).toList());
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
              String oversize = Channels.oversize(channel, parcel.message());
              if (oversize == null) {
                operations.send(parcel.exchange(), parcel.routingKey(), parcel.message(), sending);
              } else {
                sending.refuse(oversize);
              }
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

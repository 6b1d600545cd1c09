package warren.spring;

import java.util.List;
import java.util.UUID;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.ImmediateRequeueAmqpException;
import org.springframework.amqp.core.AmqpAdmin;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.amqp.core.MessageDeliveryMode;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.retry.MessageBatchRecoverer;
import org.springframework.amqp.rabbit.support.ListenerExecutionFailedException;
import warren.spring.MessageSender.Parcel;
import warren.spring.NotSentException.Reason;

/**
 * Puts messages that cannot be handled into a queue, with the reason in a header. Spring's retries
 * use it as their recoverer, unless the application has another one.
 */
public final class MessagePark implements MessageBatchRecoverer {

  private static final String FAILURE = "x-failure";
  private static final String FROM_QUEUE = "x-failed-in";

  /** Characters of a reason that are kept at most: headers must fit into a frame. */
  private static final int REASON = 1000;

  private static final Logger log = LoggerFactory.getLogger(MessagePark.class);

  private final MessageSender sender;
  private final AmqpAdmin admin;
  private final WarrenProperties.Parking parking;
  private final CurrentMessage current;

  MessagePark(
      MessageSender sender,
      AmqpAdmin admin,
      WarrenProperties.Parking parking,
      CurrentMessage current) {
    this.current = current;
    this.sender = sender;
    this.admin = admin;
    this.parking = parking;
  }

  /**
   * Puts a message aside. If that fails, or if it is no fault of the message that it cannot be
   * handled, it comes again.
   */
  @Override
  public void recover(Message message, Throwable cause) {
    current.settlement().ifPresent(Settlement::takeOver);
    String from = message.getMessageProperties().getConsumerQueue();
    if (Outage.is(cause)) {
      throw answer(
          message, new ImmediateRequeueAmqpException("it cannot be handled for now", cause));
    }
    String reason = LastError.describe(cause);
    log.warn("a message of {} is put aside: {}", from, reason);
    if (!parking.enabled()) {
      throw answer(message, new AmqpRejectAndDontRequeueException(reason, true, cause));
    }
    Message copy =
        MessageBuilder.fromClonedMessage(message)
            .setHeader(FAILURE, reason.substring(0, Math.min(reason.length(), REASON)))
            .setHeader(FROM_QUEUE, from)
            // Otherwise its queue would drop it as a duplicate when it is moved back.
            .setHeader(OutgoingMessage.DEDUPLICATION, UUID.randomUUID().toString())
            .removeHeader(OutgoingMessage.DELAY_REQUIRED)
            .build();
    // It stays there until somebody sees to it.
    copy.getMessageProperties().setExpiration(null);
    copy.getMessageProperties().setDeliveryMode(MessageDeliveryMode.PERSISTENT);
    try {
      park(copy, parking.queue() == null ? from + ".parked" : parking.queue());
    } catch (NotSentException e) {
      throw answer(message, new ImmediateRequeueAmqpException("it cannot be put aside for now", e));
    }
  }

  /** Parks every message of a failed batch. Without this method, Spring would discard them. */
  @Override
  public void recover(List<Message> messages, Throwable cause) {
    messages.forEach(message -> recover(message, cause));
  }

  /** Any other exception than this one would have the listener's container begin anew. */
  private static ListenerExecutionFailedException answer(Message message, AmqpException answer) {
    return new ListenerExecutionFailedException("a message was not handled", answer, message);
  }

  private void park(Message message, String queue) {
    Parcel parcel = new Parcel("", queue, message);
    try {
      sender.send(parcel);
    } catch (NotSentException e) {
      if (e.reason() != Reason.UNROUTABLE) {
        throw e;
      }
      admin.declareQueue(new Queue(queue));
      sender.send(parcel);
    }
  }
}

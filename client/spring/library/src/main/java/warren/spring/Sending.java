package warren.spring;

import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ShutdownSignalException;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.springframework.amqp.AmqpConnectException;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.AmqpIOException;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import warren.spring.MessageSender.Parcel;
import warren.spring.NotSentException.Reason;
import warren.spring.PublisherSession.Ticket;

/** One attempt to publish a message, and its result. */
final class Sending extends CorrelationData {

  /** An outbox recognizes unroutable messages by this text, so it must never change. */
  static final String UNROUTABLE = "no queue is bound for the message";

  /** Whether the broker accepted the message; an exception if there is no answer. */
  private final CompletableFuture<Boolean> isTaken = new CompletableFuture<>();

  private final Parcel parcel;
  private final PublisherSession session;
  private final Ticket ticket;
  private final boolean isResend;
  private volatile Channel channel;
  private volatile boolean isNumbered;
  private volatile AmqpException failure;
  private volatile String refusal;

  Sending(Parcel parcel, PublisherSession session, Ticket ticket) {
    this(parcel, session, ticket, false);
  }

  private Sending(Parcel parcel, PublisherSession session, Ticket ticket, boolean isResend) {
    this.parcel = parcel;
    this.session = session;
    this.ticket = ticket;
    this.isResend = isResend;
  }

  /** The next attempt, with the same sequence number and deadline. */
  Sending again() {
    return new Sending(parcel, session, ticket, true);
  }

  Parcel parcel() {
    return parcel;
  }

  /** A template's callback for confirms: unlike Spring's own future, every version has it. */
  static void confirmed(CorrelationData correlation, boolean isAck, String cause) {
    if (correlation instanceof Sending sending) {
      if (cause != null) {
        // Spring generates this nack when the channel closes.
        sending.failed(new AmqpException(cause));
      } else if (sending.session.close(sending.ticket)) {
        sending.isTaken.complete(isAck);
      }
    }
  }

  /** Assigns the channel, and numbers the message if the broker supports that. */
  void by(Channel channel) {
    this.channel = channel;
    isNumbered = PublisherSession.isSupported(channel);
    MessageProperties properties = parcel.message().getMessageProperties();
    if (isNumbered) {
      properties.setHeader(PublisherSession.HEADER, session.header(ticket));
    } else {
      properties.getHeaders().remove(PublisherSession.HEADER);
    }
  }

  /** The message could not be written, or its channel was closed before the answer. */
  void failed(AmqpException why) {
    failure = why;
    isTaken.completeExceptionally(why);
  }

  /** The message is not written, because the broker could not take it. */
  void refuse(String reason) {
    refusal = reason;
    session.close(ticket);
    isTaken.complete(false);
  }

  /** Runs the action when the broker has answered or the channel has failed. */
  void whenAnswered(Runnable action) {
    CompletableFuture<Boolean> unused = isTaken.whenComplete((answer, error) -> action.run());
  }

  /** Whether {@link #result} has no need to wait. */
  boolean isOver() {
    return isTaken.isDone() || ticket.nanosLeft() == 0;
  }

  /** Whether the connection was lost, and there is time to resend without causing a duplicate. */
  boolean canResend() {
    if (!isTaken.isCompletedExceptionally() || ticket.nanosLeft() == 0) {
      return false;
    }
    if (channel == null) {
      return isResend;
    }
    ShutdownSignalException closed = channel.getCloseReason();
    return isNumbered
        && (closed == null
            ? failure instanceof AmqpIOException || failure instanceof AmqpConnectException
            : closed.isHardError() && !closed.isInitiatedByApplication());
  }

  /** Waits until it is over, but not longer than until that {@link System#nanoTime}. */
  void await(long moment) throws InterruptedException {
    try {
      isTaken.get(Math.max(0, moment - System.nanoTime()), TimeUnit.NANOSECONDS);
    } catch (TimeoutException | ExecutionException e) {
      // The caller reads the result later.
    }
  }

  /** Waits until it is over, and returns the failure. */
  Optional<NotSentException> result() {
    if (refusal != null) {
      return failure(Reason.NOT_ALLOWED, "the broker does not take the message: " + refusal);
    }
    try {
      if (!isTaken.get(ticket.nanosLeft(), TimeUnit.NANOSECONDS)) {
        return failure(Reason.REFUSED, "a queue refused the message: it is full, or was deleted");
      }
      // A returned message is confirmed afterwards.
      return getReturned() == null ? Optional.empty() : failure(Reason.UNROUTABLE, UNROUTABLE);
    } catch (ExecutionException e) {
      return closed(e.getCause());
    } catch (TimeoutException e) {
      return failure(Reason.UNCONFIRMED, "the message was not confirmed in time");
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      return failure(Reason.UNCONFIRMED, "this application stopped before the confirm");
    }
  }

  private Optional<NotSentException> closed(Throwable why) {
    if (channel == null && !isResend) {
      return failure(Reason.NO_CONNECTION, "no connection: " + why.getMessage(), why);
    }
    ShutdownSignalException closed = channel == null ? null : channel.getCloseReason();
    return closed != null && closed.getReason() instanceof AMQP.Channel.Close said
        ? failure(
            Reason.NOT_ALLOWED,
            "the broker does not take the message: " + said.getReplyText(),
            closed)
        : failure(
            Reason.UNCONFIRMED,
            "the connection was lost before the message was confirmed: " + why.getMessage(),
            why);
  }

  private static Optional<NotSentException> failure(Reason reason, String text) {
    return failure(reason, text, null);
  }

  private static Optional<NotSentException> failure(Reason reason, String text, Throwable cause) {
    return Optional.of(new NotSentException(reason, text, cause));
  }
}

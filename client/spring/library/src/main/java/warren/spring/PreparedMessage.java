package warren.spring;

import java.util.Locale;
import java.util.function.Consumer;

/** A message that the broker keeps back. Without a decision the broker asks for one. */
public final class PreparedMessage {

  static final String DECISION = "x-prepared";

  /** Tells apart the attempts to prepare a message with one id. A decision applies to one. */
  static final String ATTEMPT = "x-prepared-attempt";

  private final Consumer<OutgoingMessage> sender;
  private final String queue;
  private final String id;
  private final String attempt;
  private final Integer priority;

  /** The attempt and the priority may be null. */
  PreparedMessage(
      Consumer<OutgoingMessage> sender, String queue, String id, String attempt, Integer priority) {
    this.sender = sender;
    this.queue = queue;
    this.id = id;
    this.attempt = attempt;
    this.priority = priority;
  }

  /**
   * Has the message published. To be called after the application's own commit.
   *
   * @throws NotSentException if the decision is not known to have arrived: the broker asks later
   */
  public void commit() {
    sender.accept(decision(Decision.COMMIT));
  }

  /**
   * Has the message dropped.
   *
   * @throws NotSentException if the decision is not known to have arrived: the broker asks later
   */
  public void rollback() {
    sender.accept(decision(Decision.ROLLBACK));
  }

  /** The message that tells the broker. */
  OutgoingMessage decision(Decision decision) {
    OutgoingMessage message =
        OutgoingMessage.toQueue(queue)
            .id(id)
            .header(DECISION, decision.name().toLowerCase(Locale.ROOT));
    if (attempt != null) {
      message = message.header(ATTEMPT, attempt);
    }
    // With another priority it could overtake the message, or be overtaken.
    return priority == null ? message : message.priority(priority);
  }
}

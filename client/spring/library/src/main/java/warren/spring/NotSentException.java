package warren.spring;

/** A message is not known to have arrived. */
public final class NotSentException extends RuntimeException {

  private static final long serialVersionUID = 1L;

  /** Why not. */
  public enum Reason {
    /** No queue is bound for it. The broker has dropped it. */
    UNROUTABLE,
    /** A queue has refused it, because it is full or was deleted. */
    REFUSED,
    /**
     * The exchange does not exist or cannot delay it, the user may not publish, or it is too large.
     */
    NOT_ALLOWED,
    /** There was no confirm. It may have arrived or not; send it again with the same id. */
    UNCONFIRMED,
    /** No node can be reached: it was not sent. */
    NO_CONNECTION
  }

  private final Reason reason;

  NotSentException(Reason reason, String text, Throwable cause) {
    super(text, cause);
    this.reason = reason;
  }

  /** Whether any other message would have met the same. */
  boolean isOutage() {
    return reason == Reason.UNCONFIRMED || reason == Reason.NO_CONNECTION;
  }

  /** Why the message is not known to have arrived. */
  public Reason reason() {
    return reason;
  }
}

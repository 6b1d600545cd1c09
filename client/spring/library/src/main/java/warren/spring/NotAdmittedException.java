package warren.spring;

/** A message that no attempt will ever get past an {@link Inbox}. */
public final class NotAdmittedException extends RuntimeException {

  private static final long serialVersionUID = 1L;

  NotAdmittedException(String reason) {
    super(reason);
  }

  static NotAdmittedException otherBody(String id) {
    return new NotAdmittedException(
        "a message with the id '" + id + "' and another body was handled before");
  }
}

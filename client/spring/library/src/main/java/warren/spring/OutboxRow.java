package warren.spring;

/** A message in the outbox's table; {@code client/schema} describes the columns. */
@SuppressWarnings("ArrayRecordComponent") // Rows are never compared.
record OutboxRow(
    long number,
    String exchange,
    String routingKey,
    String properties,
    byte[] body,
    int attempts,
    String reason) {

  /** The bytes that a worker may have in flight. A queue without a leader must not use them up. */
  static final long MAX_IN_FLIGHT = 16 << 20;

  /** The least weight of a row. It limits the messages in flight to about 5,000. */
  private static final long MIN_WEIGHT = 3 << 10;

  /** What the row counts towards {@link #MAX_IN_FLIGHT}. */
  long weight() {
    return Math.max(MIN_WEIGHT, (long) body.length + properties.length());
  }
}

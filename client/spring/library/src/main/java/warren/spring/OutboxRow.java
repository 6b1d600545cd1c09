package warren.spring;

/** A message in the outbox's table; {@code client/schema} describes the columns. */
@SuppressWarnings("ArrayRecordComponent") // Rows are never compared.
record OutboxRow(
    Identity identity,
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

  /**
   * Names exactly one row. The number alone does not, because a lagging replica issues numbers
   * again after a failover.
   *
   * @param version an opaque value that the server computes
   */
  record Identity(long number, String version) {}

  /** An exchange and a routing key. */
  record Destination(String exchange, String routingKey) {}

  long number() {
    return identity.number();
  }

  Destination destination() {
    return new Destination(exchange, routingKey);
  }

  /** What the row counts towards {@link #MAX_IN_FLIGHT}. */
  long weight() {
    return Math.max(
        MIN_WEIGHT, (long) body.length + properties.length() + identity.version().length());
  }
}

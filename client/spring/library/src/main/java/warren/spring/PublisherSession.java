package warren.spring;

import com.rabbitmq.client.Channel;
import java.nio.ByteBuffer;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.NavigableMap;
import java.util.TreeMap;

/**
 * Numbers the messages of a sender, so that a queue stores a message once even if it is resent over
 * another connection.
 */
final class PublisherSession {

  static final String HEADER = "x-warren-sequence";

  private static final int ID_BYTES = 16;
  private static final SecureRandom RANDOM = new SecureRandom();

  /** A message's number, and the {@link System#nanoTime} until which it awaits its confirm. */
  record Ticket(long number, long deadline) {

    long nanosLeft() {
      return Math.max(0, deadline - System.nanoTime());
    }
  }

  private final byte[] id = new byte[ID_BYTES];
  private final NavigableMap<Long, Ticket> unconfirmed = new TreeMap<>();
  private long last;

  PublisherSession() {
    RANDOM.nextBytes(id);
  }

  /** Whether the broker supports sessions. Other brokers would deliver the header to consumers. */
  static boolean isSupported(Channel channel) {
    return Boolean.TRUE.equals(
        channel.getConnection().getServerProperties().get("publisher_sessions"));
  }

  synchronized Ticket open(Duration timeout) {
    while (!unconfirmed.isEmpty() && unconfirmed.firstEntry().getValue().nanosLeft() == 0) {
      unconfirmed.pollFirstEntry();
    }
    Ticket ticket = new Ticket(++last, System.nanoTime() + timeout.toNanos());
    unconfirmed.put(ticket.number(), ticket);
    return ticket;
  }

  /**
   * Records the broker's answer. Returns false if the ticket has expired: the floor may then have
   * passed its number, and the broker confirms such a message without storing it.
   */
  synchronized boolean close(Ticket ticket) {
    return unconfirmed.remove(ticket.number()) != null;
  }

  /** The header's value: session ID, number and floor. */
  synchronized byte[] header(Ticket ticket) {
    long number = ticket.number();
    long floor = unconfirmed.isEmpty() ? number : Math.min(unconfirmed.firstKey(), number);
    return ByteBuffer.allocate(ID_BYTES + 2 * Long.BYTES)
        .put(id)
        .putLong(number)
        .putLong(floor)
        .array();
  }
}

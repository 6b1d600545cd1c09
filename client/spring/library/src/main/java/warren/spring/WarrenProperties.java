package warren.spring;

import java.time.Duration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * What can be configured.
 *
 * @param outbox The outbox.
 * @param initializeSchema Whether to make the tables where they are missing. If not, take them from
 *     the classpath: warren/schema.
 * @param sendTimeout How long to wait until a message is confirmed.
 * @param parking Where messages go that cannot be handled.
 */
@ConfigurationProperties("warren")
public record WarrenProperties(
    @DefaultValue Outbox outbox,
    @DefaultValue("true") boolean initializeSchema,
    @DefaultValue("30s") Duration sendTimeout,
    @DefaultValue Parking parking) {

  /** Refuses what would send nothing. */
  public WarrenProperties {
    positive("warren.send-timeout", sendTimeout);
  }

  private static void positive(String name, Duration time) {
    if (time.isNegative() || time.isZero()) {
      throw new IllegalArgumentException(name + " must be more than nothing, not " + time);
    }
  }

  /**
   * Where messages go that cannot be handled.
   *
   * @param enabled Whether to keep them in a queue. If not they are rejected: they go to their
   *     queue's dead-letter exchange, or are lost if it has none.
   * @param queue The queue, which is declared if it is missing. By default the one they were in,
   *     with ".parked" behind its name.
   */
  public record Parking(@DefaultValue("true") boolean enabled, String queue) {}

  /**
   * The outbox.
   *
   * @param enabled Whether there are an outbox and idempotent listeners. They need a database with
   *     PostgreSQL, MySQL, MariaDB or SQLite.
   * @param name Its name: applications with the same one share the work. By default the
   *     application's.
   * @param attempts How often to send a message before an operator has to see to it.
   * @param firstBackoff The wait after the first failed attempt. Each further one doubles it.
   * @param longestBackoff The longest wait between two attempts.
   */
  public record Outbox(
      @DefaultValue("true") boolean enabled,
      String name,
      @DefaultValue("50") int attempts,
      @DefaultValue("1s") Duration firstBackoff,
      @DefaultValue("30m") Duration longestBackoff) {

    /** Refuses what would give up every message, or try it without a pause. */
    public Outbox {
      if (attempts < 1) {
        throw new IllegalArgumentException(
            "warren.outbox.attempts must be 1 or more, not " + attempts);
      }
      positive("warren.outbox.first-backoff", firstBackoff);
      positive("warren.outbox.longest-backoff", longestBackoff);
    }
  }
}

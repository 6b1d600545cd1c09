package warren.spring;

import java.time.Duration;
import java.util.EnumMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Consumer;
import java.util.stream.Stream;

/**
 * An outbox sends a message if and only if a database transaction commits.
 *
 * <p>{@link #save} writes the message into a table, in the caller's own transaction. Right after
 * the commit this process sends it, and deletes its row when the broker has confirmed it. If the
 * process ends before, or the broker cannot be reached, a relay sends it later: one process of all
 * that share the outbox's database. The messages of a {@linkplain OutgoingMessage#group(String)
 * group} are sent by the relay alone, one at a time, in the order of their commits.
 *
 * <p>A message may be sent twice, with the same id, if a process ends between the confirm and the
 * deletion. {@link Idempotent} listeners act on it once.
 */
public final class Outbox {

  /** What became of a message. */
  public enum Status {
    /** It is to be sent, or sent again. */
    SENDING(0),
    /** No queue was bound for it at the last attempt. It is retried until none are left. */
    UNROUTABLE(1),
    /** All attempts have failed. */
    GIVEN_UP(2);

    private final int number;

    Status(int number) {
      this.number = number;
    }

    /** As the table stores it. */
    int number() {
      return number;
    }

    /** The status that the table stores so. */
    static Status of(int number) {
      return number == 0 ? SENDING : number == 1 ? UNROUTABLE : GIVEN_UP;
    }
  }

  /** A message that waits in the outbox, as its operators see it. */
  public record Entry(
      long number, String exchange, String routingKey, String id, int attempts, String reason) {}

  /**
   * Whether messages are being sent.
   *
   * @param counts the number of messages with each status; see {@link #areCountsCapped}
   * @param oldestAge the age of the oldest unsent message; zero if there is none
   * @param blockedGroups the number of groups that wait behind a message that has failed
   * @param problem what is wrong, if a message is unroutable, was given up, or has waited too long
   */
  public record Health(
      Map<Status, Long> counts, Duration oldestAge, long blockedGroups, Optional<String> problem) {

    /** A health check stops counting here, so that its cost does not grow with the backlog. */
    static final int MAX_COUNT = 10_000;

    static final Health EMPTY =
        new Health(
            new EnumMap<>(Map.of(Status.SENDING, 0L, Status.UNROUTABLE, 0L, Status.GIVEN_UP, 0L)),
            Duration.ZERO,
            0,
            Optional.empty());

    /** Whether the counts are only lower bounds, as they are from 10,000 messages. */
    public boolean areCountsCapped() {
      return counts.values().stream().mapToLong(Long::longValue).sum() >= MAX_COUNT;
    }

    Health plus(Health other) {
      return new Health(
          sum(counts, other.counts),
          oldestAge.compareTo(other.oldestAge) < 0 ? other.oldestAge : oldestAge,
          blockedGroups + other.blockedGroups,
          Stream.concat(problem.stream(), other.problem.stream()).reduce((a, b) -> a + ". " + b));
    }
  }

  /** The numbers of a routed target's entries start at a multiple of this, to tell them apart. */
  private static final long NUMBERS_PER_DATABASE = 1_000_000_000_000L;

  private final Consumer<OutgoingMessage> writer;
  private final List<OutboxDatabase> databases;
  private final Duration maxAge;

  Outbox(Consumer<OutgoingMessage> writer, List<OutboxDatabase> databases, Duration maxAge) {
    this.writer = writer;
    this.databases = databases;
    this.maxAge = maxAge;
  }

  /**
   * Saves a message in the caller's transaction. It is sent once that is committed, and never if it
   * is rolled back.
   *
   * @throws org.springframework.transaction.IllegalTransactionStateException if there is no
   *     transaction, or if it is read-only, has completed or does not include the outbox's database
   * @throws IllegalArgumentException if the message could never be sent
   */
  public void save(OutgoingMessage message) {
    writer.accept(message);
  }

  /** How many messages have each status. */
  public Map<Status, Long> count() {
    return databases.stream()
        .map(database -> database.table().count())
        .reduce(sum(Health.EMPTY.counts(), Map.of()), Outbox::sum);
  }

  private static Map<Status, Long> sum(Map<Status, Long> some, Map<Status, Long> others) {
    Map<Status, Long> sum = new EnumMap<>(some);
    others.forEach((status, count) -> sum.merge(status, count, Long::sum));
    return sum;
  }

  /** Asks the database whether messages are being sent. Actuator reports the same. */
  public Health health() {
    return databases.stream()
        .map(database -> database.health(maxAge))
        .reduce(Health.EMPTY, Health::plus);
  }

  /** Messages of a status, the oldest of each database first, at most so many. */
  public List<Entry> list(Status status, int most) {
    return databases.stream()
        .flatMap(
            database ->
                database.table().list(status, most).stream().map(row -> entry(database, row)))
        .limit(most)
        .toList();
  }

  private static Entry entry(OutboxDatabase database, OutboxRow row) {
    String id = Objects.toString(database.property(row, StoredProperties.MESSAGE_ID), "");
    return new Entry(
        firstNumber(database) + row.number(),
        row.exchange(),
        row.routingKey(),
        id,
        row.attempts(),
        row.reason());
  }

  /** It is the same on all instances, and small enough for JavaScript. */
  private static long firstNumber(OutboxDatabase database) {
    return database.name.isEmpty()
        ? 0
        : (1 + Math.floorMod(database.name.hashCode(), 8999)) * NUMBERS_PER_DATABASE;
  }

  /**
   * Has all messages of a status sent again, for example after a missing queue was declared.
   * Returns how many there are.
   */
  public int redrive(Status status) {
    return databases.stream().mapToInt(database -> database.table().redrive(status)).sum();
  }

  /**
   * Deletes a message that has failed at least once, by its number in the list. The rest of its
   * group is then sent. Returns whether it was there.
   *
   * @throws IllegalStateException if the number could belong to several databases
   */
  public boolean discard(long number) {
    List<OutboxDatabase> owners =
        databases.stream()
            .filter(
                it ->
                    databases.size() == 1
                        || firstNumber(it) == number - number % NUMBERS_PER_DATABASE)
            .toList();
    if (owners.size() > 1) {
      throw new IllegalStateException(
          "several databases may have the row " + number + ": delete it with SQL");
    }
    return !owners.isEmpty() && owners.get(0).table().discard(number - firstNumber(owners.get(0)));
  }
}

package warren.spring;

import java.util.List;
import java.util.Map;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * An outbox sends a message if and only if a database transaction commits.
 *
 * <p>{@link #save} writes the message into a table, in the caller's own transaction. Right after
 * the commit this process sends it, and deletes its row when the broker has confirmed it. If the
 * process ends before, or the broker cannot be reached, a relay sends it later: one process of all
 * that share the outbox, chosen by the broker.
 *
 * <p>A message may be sent twice, with the same id, if a process ends between the confirm and the
 * deletion. {@link Idempotent} listeners act on it once.
 */
public final class Outbox {

  /** What became of a message. */
  public enum Status {
    /** It is to be sent, or sent again. */
    SENDING(0),
    /** No queue was bound for it, at any attempt. */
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

  private final OutboxTable table;
  private final OutboxExpress express;
  private final Json json;
  private final Observations observations;

  Outbox(OutboxTable table, OutboxExpress express, Json json, Observations observations) {
    this.table = table;
    this.express = express;
    this.json = json;
    this.observations = observations;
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
    table.database().requireTransaction();
    // It may be sent twice: a queue that de-duplicates takes it once.
    observations.observe("warren.outbox.save", message.withKey(), this::insert);
  }

  private void insert(OutgoingMessage message) {
    // What cannot be sent is refused while the caller can still do something about it.
    StoredProperties.check(message);
    long number =
        table.insert(
            message.exchange(),
            message.routingKey(),
            json.write(message.properties()),
            message.body(json));
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            express.send(number);
          }
        });
  }

  /** How many messages have each status. */
  public Map<Status, Long> count() {
    return table.count();
  }

  /** Messages of a status, the oldest first, at most so many. */
  public List<Entry> list(Status status, int most) {
    return table.list(status, most).stream()
        .map(
            row ->
                new Entry(
                    row.number(),
                    row.exchange(),
                    row.routingKey(),
                    id(row),
                    row.attempts(),
                    row.reason()))
        .toList();
  }

  private String id(OutboxRow row) {
    try {
      return String.valueOf(json.read(row.properties()).get(StoredProperties.MESSAGE_ID));
    } catch (IllegalArgumentException e) {
      // That is why it was given up.
      return "";
    }
  }

  /**
   * Has all messages of a status sent again, for example after a missing queue was declared.
   * Returns how many there are.
   */
  public int redrive(Status status) {
    return table.redrive(status);
  }

  /**
   * Deletes a message that is unroutable or given up, and that nobody needs any more, by its number
   * in the list. Returns whether it was there.
   */
  public boolean discard(long number) {
    return table.discard(number);
  }
}

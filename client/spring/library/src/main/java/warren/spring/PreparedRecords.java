package warren.spring;

import java.time.Duration;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Records each attempt to prepare a message in the transaction that it belongs to, as a row of the
 * inbox. A check-back inserts a tombstone under the same key, which waits for that transaction, and
 * so learns its outcome for certain. The Rust library writes the same records.
 */
final class PreparedRecords {

  static final String CONSUMER = "warren.prepared";
  private static final byte[] COMMITTED = {1};
  private static final byte[] TOMBSTONE = {0};

  /** The id of the database, the time in milliseconds, and a random part. */
  private static final Pattern ATTEMPT = Pattern.compile("([^/]+)/(\\d{1,18})/.{1,64}");

  /** How long records are kept, and how often older ones are deleted. */
  private static final Duration RETENTION = Duration.ofDays(7);

  private static final Duration CLEANUP_INTERVAL = Duration.ofHours(1);

  /** A missing record proves nothing about an older attempt. A day allows for wrong clocks. */
  private static final Duration MAX_AGE = Duration.ofDays(6);

  private final OutboxDatabases databases;
  private final AtomicLong nextCleanup = new AtomicLong();

  PreparedRecords(OutboxDatabases databases) {
    this.databases = databases;
  }

  /** Records a new attempt, and returns its name. Empty if the transaction has no such database. */
  Optional<String> recordAttempt() {
    Database caller = databases.application;
    if (!caller.isInTransaction() || !databases.current().schema().isCurrent()) {
      return Optional.empty();
    }
    // The decision is sent right after the commit, which a crash must not undo.
    caller.commitSynchronously();
    long now = System.currentTimeMillis();
    Optional<String> attempt =
        DatabaseId.read(caller).map(id -> id + "/" + now + "/" + UUID.randomUUID());
    attempt.ifPresent(name -> new Inbox(caller).insert(CONSUMER, name, COMMITTED));
    long due = nextCleanup.get();
    if (now >= due && nextCleanup.compareAndSet(due, now + CLEANUP_INTERVAL.toMillis())) {
      CompletableFuture<Void> unused =
          CompletableFuture.runAsync(() -> databases.all().forEach(this::cleanUp));
    }
    return attempt;
  }

  /** Undoes a record, because the caller may commit although the message was not prepared. */
  void withdraw(String attempt) {
    Database caller = databases.application;
    caller
        .sql("delete from warren_inbox where consumer = ? and message_id = ?")
        .params(caller.key(CONSUMER), caller.key(attempt))
        .update();
  }

  private void cleanUp(OutboxDatabase database) {
    try {
      if (database.sql().isWritable()) {
        new Inbox(database.primary).forget(CONSUMER, RETENTION);
      }
    } catch (RuntimeException e) {
      database.lastError.set("cannot delete old records of prepared messages", e);
    }
  }

  /**
   * The outcome of an attempt's transaction. It is {@code LATER} if another database has the
   * record, and empty if no record is to be expected.
   */
  Optional<Decision> outcome(String attempt) {
    Matcher parts = ATTEMPT.matcher(attempt);
    if (!parts.matches()
        || Long.parseLong(parts.group(2)) <= System.currentTimeMillis() - MAX_AGE.toMillis()) {
      return Optional.empty();
    }
    String id = parts.group(1);
    // Physical copies of a server share an ID. An unknown ID may be one that a database had
    // earlier.
    List<OutboxDatabase> owners = databases.all().stream().filter(it -> it.hasId(id)).toList();
    Set<Decision> answers = EnumSet.noneOf(Decision.class);
    for (OutboxDatabase database : owners.isEmpty() ? databases.all() : owners) {
      try {
        if (database.hasGroups() && database.sql().isWritable()) {
          answers.add(database.primary.write(() -> resolve(database.primary, id, attempt)));
        }
      } catch (RuntimeException e) {
        database.lastError.set("cannot answer a check-back", e);
        answers.add(Decision.LATER);
      }
      if (answers.contains(Decision.COMMIT)) {
        return Optional.of(Decision.COMMIT);
      }
    }
    return Optional.of(
        answers.equals(Set.of(Decision.ROLLBACK)) ? Decision.ROLLBACK : Decision.LATER);
  }

  /** A record proves a commit in any database. Its absence counts only in the attempt's own. */
  private static Decision resolve(Database database, String id, String attempt) {
    database.commitSynchronously();
    if (!DatabaseId.read(database).equals(Optional.of(id))) {
      return flush(database, attempt, COMMITTED) ? Decision.COMMIT : Decision.LATER;
    }
    byte[] found = new Inbox(database).insert(CONSUMER, attempt, TOMBSTONE).orElse(TOMBSTONE);
    flush(database, attempt, found);
    return Arrays.equals(found, COMMITTED) ? Decision.COMMIT : Decision.ROLLBACK;
  }

  /**
   * A record can be visible before it is on disk, so this changes it for the commit to flush.
   * Returns whether the record exists with that outcome.
   */
  private static boolean flush(Database database, String attempt, byte[] outcome) {
    String update =
        "update warren_inbox set received = received + 1"
            + " where consumer = ? and message_id = ? and fingerprint = ?";
    return database
            .sql(update)
            .params(database.key(CONSUMER), database.key(attempt), outcome)
            .update()
        > 0;
  }
}

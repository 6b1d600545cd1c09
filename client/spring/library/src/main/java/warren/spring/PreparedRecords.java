package warren.spring;

import java.time.Duration;
import java.util.Arrays;
import java.util.Optional;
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

  private static final String CONSUMER = "warren.prepared";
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
    long now = System.currentTimeMillis();
    Optional<String> attempt =
        caller.state(OutboxDatabase.ID).map(id -> id + "/" + now + "/" + UUID.randomUUID());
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
      new Inbox(database.sql).forget(CONSUMER, RETENTION);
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
    return Optional.of(
        databases.all().stream()
            .filter(database -> database.hasId(parts.group(1)) && database.sql.isWritable())
            .findFirst()
            .map(database -> database.sql.write(() -> resolve(database.sql, attempt)))
            .orElse(Decision.LATER));
  }

  private static Decision resolve(Database database, String attempt) {
    byte[] found = new Inbox(database).insert(CONSUMER, attempt, TOMBSTONE).orElse(TOMBSTONE);
    // A record can be visible before it is on disk. A later commit that changes a row flushes it.
    database
        .sql(
            "update warren_inbox set received = received + 1 where consumer = ? and message_id = ?")
        .params(database.key(CONSUMER), database.key(attempt))
        .update();
    return Arrays.equals(found, COMMITTED) ? Decision.COMMIT : Decision.ROLLBACK;
  }
}

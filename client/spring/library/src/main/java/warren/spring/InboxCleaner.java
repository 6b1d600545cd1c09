package warren.spring;

import java.time.Duration;
import java.util.Optional;

/** Deletes expired message IDs while this process is the relay. */
final class InboxCleaner extends Worker {

  private static final Duration INTERVAL = Duration.ofMinutes(1);

  private final OutboxDatabase database;
  private final Duration retention;

  InboxCleaner(OutboxDatabase database, Duration retention) {
    super("inbox-cleaner", database.lastError);
    this.database = database;
    this.retention = retention;
  }

  @Override
  void work() throws InterruptedException {
    if (!database.election.isRelay()) {
      pause(RelayElection.TICK);
      return;
    }
    Inbox inbox = new Inbox(database.primary);
    for (var name = Optional.of("");
        name.isPresent() && !isStopped();
        name = consumerAfter(name.get())) {
      // A check-back would take a missing record for a rollback.
      if (!name.get().equals(PreparedRecords.CONSUMER)) {
        inbox.forget(name.get(), retention);
      }
    }
    pause(INTERVAL);
  }

  private Optional<String> consumerAfter(String name) {
    return database
        .primary
        .sql("select consumer from warren_inbox where consumer > ? order by consumer limit 1")
        .param(database.primary.key(name))
        .query(String.class)
        .optional();
  }
}

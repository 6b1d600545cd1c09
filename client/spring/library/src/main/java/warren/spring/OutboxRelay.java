package warren.spring;

import java.time.Duration;
import java.util.List;
import warren.spring.OutboxDelivery.UnderWay;

/**
 * Sends due messages that have no group: retries, and those that processes have left. It reads rows
 * only while this process is {@linkplain RelayElection elected}.
 */
final class OutboxRelay extends Worker {

  private static final Duration POLL_INTERVAL = Duration.ofMillis(250);

  private final OutboxDatabase database;
  private final Duration timeout;

  OutboxRelay(OutboxDatabase database, Duration timeout) {
    super("outbox-relay", database.lastError);
    this.database = database;
    this.timeout = timeout;
  }

  @Override
  void work() throws InterruptedException {
    while (!isStopped()) {
      if (!(database.election.isRelay() && sendBatch())) {
        pause(POLL_INTERVAL);
      }
    }
  }

  /** Returns whether to look for more at once. */
  private boolean sendBatch() throws InterruptedException {
    List<UnderWay> underWay =
        database.delivery.begin(database.table.due(database.hasGroups()), timeout);
    boolean hasProgress = !underWay.isEmpty();
    while (!underWay.isEmpty()) {
      hasProgress &= database.delivery.settle(underWay);
      if (isStopped()) {
        // The next relay sends the others again.
        break;
      }
    }
    return hasProgress;
  }
}

package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import warren.spring.OutboxDelivery.UnderWay;
import warren.spring.OutboxTable.Sized;

/**
 * Sends due messages that have no group: retries, and those that processes have left. It reads rows
 * only while this process is {@linkplain RelayElection elected}.
 */
final class OutboxRelay extends Worker {

  private static final Duration POLL_INTERVAL = Duration.ofMillis(250);

  private final OutboxDatabase database;
  private final Duration timeout;

  /** The last number that the sweep over the table has passed; 0 at its start. */
  private long after;

  /**
   * The table's highest number after the first page. A sweep that followed new rows would never
   * return to retries and late commits.
   */
  private long end;

  OutboxRelay(OutboxDatabase database, Duration timeout) {
    super("outbox-relay", database.lastError);
    this.database = database;
    this.timeout = timeout;
  }

  @Override
  void work() throws InterruptedException {
    List<UnderWay> underWay = new ArrayList<>();
    while (!isStopped()) {
      reportProgress();
      boolean hasMore =
          database.election.isRelay() && OutboxDelivery.hasRoom(underWay) && beginBatch(underWay);
      do {
        hasMore &= database.delivery.settle(underWay);
      } while (!isStopped() && !underWay.stream().allMatch(UnderWay::isOverdue));
      if (!hasMore) {
        pause(POLL_INTERVAL);
      }
    }
  }

  /** Continues the sweep. Returns whether to look for more rows immediately. */
  private boolean beginBatch(List<UnderWay> underWay) {
    boolean hasGroups = database.hasGroups();
    List<Sized> page =
        database.primaryTable.due(after, OutboxDelivery.stalled(underWay), hasGroups);
    List<Long> batch = OutboxTable.oneBatch(page, Sized::size).stream().map(Sized::number).toList();
    boolean isLast = page.size() < OutboxTable.BATCH && batch.size() == page.size();
    if (!isLast) {
      if (after == 0) {
        end = database.primaryTable.lastNumber();
      }
      isLast = batch.get(batch.size() - 1) >= end;
    }
    after = isLast ? 0 : batch.get(batch.size() - 1);
    Set<Long> inFlight = underWay.stream().map(it -> it.row().number()).collect(Collectors.toSet());
    List<Long> unsent = batch.stream().filter(number -> !inFlight.contains(number)).toList();
    List<OutboxRow> rows =
        database.changes.claim(database.primaryTable.loadUngrouped(unsent, hasGroups));
    underWay.addAll(database.delivery.begin(rows, timeout));
    return !isLast || !rows.isEmpty();
  }
}

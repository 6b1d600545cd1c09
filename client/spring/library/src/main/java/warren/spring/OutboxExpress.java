package warren.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import warren.spring.OutboxDelivery.UnderWay;
import warren.spring.OutboxTable.Sized;

/**
 * Sends what this process has saved, as soon as its transaction is committed. Only numbers are
 * remembered, and what is sent is read from the table: a message that was rolled back to a
 * savepoint is not there, although its transaction was committed.
 */
final class OutboxExpress extends Worker {

  /** Messages that wait here at most. The relay sends the others, a little later. */
  private static final int ROOM = 10_000;

  /** How soon it is noticed that the application stops. */
  private static final long TICK_MILLIS = 100;

  private final OutboxDatabase database;
  private final BlockingQueue<Sized> committed = new LinkedBlockingQueue<>(ROOM);

  OutboxExpress(OutboxDatabase database) {
    super("outbox-express", database.lastError);
    this.database = database;
  }

  /** Sends the message of a committed row, without waiting for it. */
  void send(Sized row) {
    // Without room the relay sends it.
    boolean unused = committed.offer(row);
  }

  @Override
  void work() throws InterruptedException {
    List<UnderWay> underWay = new ArrayList<>();
    while (!isStopped() || !committed.isEmpty() || !underWay.isEmpty()) {
      if (OutboxDelivery.hasRoom(underWay)) {
        List<Long> numbers = next(underWay.isEmpty() ? TICK_MILLIS : 0);
        if (!numbers.isEmpty()) {
          Set<OutboxRow.Destination> stalled = OutboxDelivery.stalled(underWay);
          List<OutboxRow> rows =
              database.primaryTable.committed(numbers, database.hasGroups()).stream()
                  .filter(row -> !stalled.contains(row.destination()))
                  .toList();
          underWay.addAll(database.delivery.begin(database.changes.claim(rows), OutboxTable.GRACE));
        }
      }
      if (!underWay.isEmpty() && !database.delivery.settle(underWay)) {
        // The relay sends all of it when that is possible again.
        committed.clear();
      }
    }
  }

  /** Takes one batch of those that are there; if there are none, waits for one. */
  private List<Long> next(long millis) throws InterruptedException {
    List<Long> numbers = new ArrayList<>();
    long bytes = 0;
    Sized row = committed.poll(millis, TimeUnit.MILLISECONDS);
    while (row != null) {
      numbers.add(row.number());
      bytes += row.size();
      boolean isFull = numbers.size() == OutboxTable.BATCH || bytes >= OutboxTable.BATCH_BYTES;
      row = isFull ? null : committed.poll();
    }
    return numbers;
  }
}

package warren.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import warren.spring.OutboxDelivery.UnderWay;

/**
 * Sends what this process has saved, as soon as its transaction is committed. Only numbers are
 * remembered, and what is sent is read from the table: a message that was rolled back to a
 * savepoint is not there, although its transaction was committed.
 */
final class OutboxExpress extends Worker {

  /** Messages that wait here at most. The relay sends the others, a little later. */
  private static final int ROOM = 10_000;

  /** Messages that wait for their confirms at most. */
  private static final int UNCONFIRMED = 5000;

  /** How soon it is noticed that the application stops. */
  private static final long TICK_MILLIS = 100;

  private final OutboxTable table;
  private final OutboxDelivery delivery;
  private final BlockingQueue<Long> committed = new LinkedBlockingQueue<>(ROOM);

  OutboxExpress(OutboxTable table, OutboxDelivery delivery) {
    super("outbox-express");
    this.table = table;
    this.delivery = delivery;
  }

  /** Sends the message of a committed row, without waiting for it. */
  void send(long number) {
    // Without room the relay sends it.
    boolean unused = committed.offer(number);
  }

  @Override
  void work() throws InterruptedException {
    List<UnderWay> underWay = new ArrayList<>();
    while (!isStopped() || !committed.isEmpty() || !underWay.isEmpty()) {
      if (underWay.size() < UNCONFIRMED) {
        List<Long> numbers = next(underWay.isEmpty() ? TICK_MILLIS : 0);
        if (!numbers.isEmpty()) {
          underWay.addAll(delivery.begin(table.committed(numbers), OutboxTable.GRACE));
        }
      }
      if (!underWay.isEmpty() && !delivery.settle(underWay)) {
        // The relay sends all of it when that is possible again.
        committed.clear();
      }
    }
  }

  /** Takes those that are there; if there are none, waits for one. */
  private List<Long> next(long millis) throws InterruptedException {
    List<Long> numbers = new ArrayList<>();
    Long first = committed.poll(millis, TimeUnit.MILLISECONDS);
    if (first != null) {
      numbers.add(first);
      committed.drainTo(numbers, OutboxDelivery.AT_ONCE - 1);
    }
    return numbers;
  }
}

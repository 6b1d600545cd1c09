package warren.spring;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import warren.spring.OutboxDelivery.Results;
import warren.spring.OutboxDelivery.UnderWay;
import warren.spring.OutboxTable.Grouped;

/**
 * Sends the messages of groups in order.
 *
 * <p>A message is sent only when all earlier rows of its group are confirmed or deleted. Sending
 * ahead would let a message overtake one that the broker refuses. The relay sweeps over the groups,
 * and starts a <em>run</em> for each that can proceed, which sends the group's first rows one after
 * another.
 */
final class OutboxGroups extends Worker {

  /** The pause after a sweep. It doubles up to the second value while sweeps find nothing. */
  private static final long MIN_PAUSE = Duration.ofMillis(5).toNanos();

  private static final long MAX_PAUSE = Duration.ofMillis(100).toNanos();

  private final OutboxDatabase database;
  private final Duration timeout;

  /** Released when a message has ended, or this process has committed one. */
  private final Semaphore events = new Semaphore(0);

  private volatile boolean hasCommitted;

  OutboxGroups(OutboxDatabase database, Duration timeout) {
    super("outbox-groups", database.lastError);
    this.database = database;
    this.timeout = timeout;
  }

  /** Says that this process has committed a message of a group. */
  void committed() {
    hasCommitted = true;
    if (database.election.isRelay()) {
      events.release();
    }
  }

  @Override
  void work() throws InterruptedException {
    Runs runs = new Runs();
    long pause = MIN_PAUSE;
    long sweptAt = System.nanoTime();
    while (!isStopped() || !runs.underWay.isEmpty()) {
      reportProgress();
      if (runs.advance() || hasCommitted) {
        pause = MIN_PAUSE;
      }
      long now = System.nanoTime();
      if (now - sweptAt >= pause) {
        hasCommitted = false;
        runs.settle();
        boolean hasStarted = runs.sweep();
        sweptAt = System.nanoTime();
        // A sweep over many blocked groups takes long, and must not keep the database busy.
        pause =
            hasStarted
                ? MIN_PAUSE
                : Math.max(Math.min(2 * pause, MAX_PAUSE), Math.min(sweptAt - now, 10 * MAX_PAUSE));
      }
      boolean unused = events.tryAcquire(sweptAt + pause - System.nanoTime(), TimeUnit.NANOSECONDS);
      events.drainPermits();
    }
    runs.settle();
  }

  private boolean maySend() {
    return !isStopped() && database.election.isRelay();
  }

  /** The rows of one group that are still to be sent, and the weight of all its rows. */
  private static final class Run {
    final String group;
    final Queue<OutboxRow> rows = new ArrayDeque<>();
    long weight;

    Run(String group) {
      this.group = group;
    }
  }

  /** The state of the worker's thread. */
  private final class Runs {

    final List<UnderWay> underWay = new ArrayList<>();

    /** The runs by their row in flight, and those that have ended. */
    private final Map<OutboxRow.Identity, Run> active = new HashMap<>();

    private final List<Run> ended = new ArrayList<>();

    /** The groups of all those runs, and the sum of their weights. */
    private final Set<String> busy = new HashSet<>();

    private long weight;
    private Results unsettled = new Results();

    /** The last group that the sweep has passed; empty at its start. */
    private String after = "";

    /** Continues the runs whose messages are confirmed. Returns whether there are any. */
    boolean advance() throws InterruptedException {
      Results results = new Results();
      database.delivery.collect(underWay, results);
      send(results.confirmed.stream().map(active::remove).toList());
      unsettled.confirmed.addAll(results.confirmed);
      fail(results);
      return !results.confirmed.isEmpty();
    }

    /** Sends the next row of each run. */
    private void send(List<Run> runs) {
      List<OutboxRow> rows = new ArrayList<>();
      for (Run run : runs) {
        OutboxRow row = maySend() ? run.rows.poll() : null;
        if (row == null) {
          ended.add(run);
        } else {
          active.put(row.identity(), run);
          rows.add(row);
        }
      }
      Results unreadable = new Results();
      for (UnderWay begun :
          database.delivery.begin(
              rows,
              row -> database.primaryTable.groupName(active.get(row.identity()).group),
              timeout,
              unreadable)) {
        begun.sending().whenAnswered(events::release);
        underWay.add(begun);
      }
      fail(unreadable);
    }

    private void fail(Results results) {
      results.failed.forEach(failed -> ended.add(active.remove(failed.row())));
      results.untried.forEach(row -> ended.add(active.remove(row)));
      unsettled.failed.addAll(results.failed);
    }

    /** Writes the results to the table. Only then may the groups of ended runs be read again. */
    void settle() {
      database.delivery.note(unsettled);
      unsettled = new Results();
      for (Run run : ended) {
        busy.remove(run.group);
        weight -= run.weight;
      }
      ended.clear();
      underWay.stream().filter(UnderWay::isOverdue).map(UnderWay::row).forEach(this::endRunAt);
    }

    /** Frees the memory of the rows behind an overdue one. A later sweep reads them again. */
    private void endRunAt(OutboxRow row) {
      Run run = active.get(row.identity());
      run.rows.clear();
      weight -= run.weight - row.weight();
      run.weight = row.weight();
    }

    /** Continues the sweep until it ends or memory is used up. Returns whether a run has begun. */
    boolean sweep() {
      boolean hasStarted = false;
      while (maySend() && weight < OutboxRow.MAX_IN_FLIGHT && database.hasGroups()) {
        reportProgress();
        List<Grouped> page = database.primaryTable.grouped(after);
        List<Grouped> sendable = sendable(page);
        List<Grouped> batch = OutboxTable.oneBatch(sendable, Grouped::size);
        hasStarted |= !batch.isEmpty() && start(batch);
        if (batch.size() < sendable.size()) {
          after = batch.get(batch.size() - 1).group();
        } else {
          after = page.size() == OutboxTable.BATCH ? page.get(page.size() - 1).group() : "";
        }
        if (after.isEmpty()) {
          break;
        }
      }
      return hasStarted;
    }

    /** A row that has failed is retried alone, so that a stuck group holds little memory. */
    private List<Grouped> sendable(List<Grouped> page) {
      List<Grouped> sendable = new ArrayList<>();
      Set<OutboxRow.Destination> stalled = OutboxDelivery.stalled(underWay);
      String group = null;
      boolean isOpen = false;
      for (Grouped row : page) {
        boolean isFirst = !row.group().equals(group);
        group = row.group();
        isOpen = isFirst ? !busy.contains(group) : isOpen;
        isOpen &= !stalled.contains(row.destination());
        if (isOpen
            && (row.retryAt() == null
                || (isFirst && row.retryAt() <= System.currentTimeMillis()))) {
          sendable.add(row);
        }
        isOpen &= row.retryAt() == null;
      }
      return sendable;
    }

    /** Returns whether a run has begun. Each run ends before its first row that is not claimed. */
    private boolean start(List<Grouped> batch) {
      List<OutboxRow> loaded =
          database.primaryTable.load(batch.stream().map(Grouped::number).toList());
      // The numbers may belong to other rows after a failover. This page is read between the load
      // and the claim, so it is valid for every claimed row.
      List<Grouped> page = sendable(database.primaryTable.grouped(after));
      Map<Long, OutboxRow> claimed = new HashMap<>();
      database.changes.claim(loaded).forEach(row -> claimed.put(row.number(), row));
      Map<String, Run> runs = new HashMap<>();
      String blocked = null;
      for (Grouped listed : page) {
        OutboxRow row = claimed.get(listed.number());
        if (row == null || listed.group().equals(blocked)) {
          blocked = listed.group();
          continue;
        }
        Run run = runs.computeIfAbsent(listed.group(), Run::new);
        run.rows.add(row);
        run.weight += row.weight();
        weight += row.weight();
      }
      busy.addAll(runs.keySet());
      send(List.copyOf(runs.values()));
      return !runs.isEmpty();
    }
  }
}

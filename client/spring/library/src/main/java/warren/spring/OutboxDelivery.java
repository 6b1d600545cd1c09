package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.core.Message;
import org.springframework.dao.DataAccessException;
import org.springframework.transaction.TransactionException;
import warren.spring.MessageSender.Parcel;
import warren.spring.NotSentException.Reason;
import warren.spring.Outbox.Status;
import warren.spring.OutboxRow.Destination;
import warren.spring.OutboxRow.Identity;

/** Sends rows of the outbox and notes in its table what became of them. */
final class OutboxDelivery {

  /** How long {@link #settle} waits: a queue that does not confirm holds up others so long. */
  private static final Duration SETTLE_WAIT = Duration.ofMillis(100);

  /** A message that is unconfirmed for this long no longer delays the next batch. */
  private static final Duration OVERDUE = Duration.ofSeconds(1);

  /** The weight of overdue messages, about 100, at which their destination gets no more. */
  private static final long MAX_OVERDUE = 300 << 10;

  private static final Logger log = LoggerFactory.getLogger(OutboxDelivery.class);

  private final RowChanges changes;
  private final MessageSender sender;
  private final Json json;
  private final int attempts;
  private final Backoff backoff;
  private final LongAdder confirmed = new LongAdder();
  private final LongAdder failed = new LongAdder();
  private final AtomicBoolean isCutOff = new AtomicBoolean();
  private final LastError lastError;
  private volatile long confirmedAt = System.nanoTime();

  OutboxDelivery(
      RowChanges changes,
      MessageSender sender,
      Json json,
      int attempts,
      Backoff backoff,
      LastError lastError) {
    this.lastError = lastError;
    this.changes = changes;
    this.sender = sender;
    this.json = json;
    this.attempts = attempts;
    this.backoff = backoff;
  }

  /** A row whose message was handed to the broker at a {@link System#nanoTime}. */
  record UnderWay(OutboxRow row, Sending sending, boolean isAlone, long beganAt) {

    UnderWay(OutboxRow row, Sending sending, boolean isAlone) {
      this(row, sending, isAlone, System.nanoTime());
    }

    boolean isOverdue() {
      return System.nanoTime() - beganAt > OVERDUE.toNanos();
    }
  }

  /** Whether a worker with these messages in flight may read another batch. */
  static boolean hasRoom(List<UnderWay> underWay) {
    return underWay.stream().mapToLong(it -> it.row().weight()).sum() < OutboxRow.MAX_IN_FLIGHT;
  }

  /** The destinations to skip, so that an unavailable queue does not use up a worker's memory. */
  static Set<Destination> stalled(List<UnderWay> underWay) {
    Map<Destination, Long> weights = new HashMap<>();
    underWay.stream()
        .filter(UnderWay::isOverdue)
        .forEach(it -> weights.merge(it.row().destination(), it.row().weight(), Long::sum));
    weights.values().removeIf(weight -> weight < MAX_OVERDUE);
    return weights.keySet();
  }

  /** What became of rows. */
  static final class Results {
    final List<Identity> confirmed = new ArrayList<>();
    final List<RowChanges.Failed> failed = new ArrayList<>();

    /** The rows that are as they were, because no node could be reached. */
    final List<Identity> untried = new ArrayList<>();
  }

  /** Whether the broker or the table was unreachable. Asking resets the answer. */
  boolean wasCutOff() {
    return isCutOff.getAndSet(false);
  }

  /** Messages that the broker has confirmed. */
  long confirmed() {
    return confirmed.sum();
  }

  /** Attempts that have failed. */
  long failed() {
    return failed.sum();
  }

  /** Hands the messages of rows to the broker, in order. {@link #settle} is to follow. */
  List<UnderWay> begin(List<OutboxRow> rows, Duration timeout) {
    Results unreadable = new Results();
    List<UnderWay> underWay = begin(rows, row -> null, timeout, unreadable);
    note(unreadable);
    return underWay;
  }

  /** The same, with a group for messages that name none. Unreadable rows go to the results. */
  List<UnderWay> begin(
      List<OutboxRow> rows, Function<OutboxRow, String> group, Duration timeout, Results results) {
    List<OutboxRow> readable = new ArrayList<>(rows.size());
    List<Parcel> parcels = new ArrayList<>(rows.size());
    for (OutboxRow row : rows) {
      try {
        Map<String, Object> properties = json.read(row.properties());
        StoredProperties.check(row.exchange(), row.routingKey(), properties);
        Message message = StoredProperties.toAmqp(properties, row.body());
        String name = group.apply(row);
        if (name != null) {
          message.getMessageProperties().getHeaders().putIfAbsent(OutgoingMessage.GROUP, name);
        }
        parcels.add(new Parcel(row.exchange(), row.routingKey(), message));
        readable.add(row);
      } catch (IllegalArgumentException e) {
        results.failed.add(
            new RowChanges.Failed(
                row.identity(),
                row.attempts() + 1,
                Status.GIVEN_UP,
                Duration.ZERO,
                String.valueOf(e.getMessage())));
      }
    }
    List<Sending> begun = sender.begin(parcels, timeout);
    List<UnderWay> underWay = new ArrayList<>(begun.size());
    for (int place = 0; place < begun.size(); place++) {
      underWay.add(new UnderWay(readable.get(place), begun.get(place), begun.size() == 1));
    }
    return underWay;
  }

  /**
   * Waits a moment, notes what became of messages, and keeps only those that are still under way.
   * Returns false if no node could be reached or the table not be written: then it is no use to
   * send more at once.
   */
  boolean settle(List<UnderWay> underWay) throws InterruptedException {
    long moment = System.nanoTime() + SETTLE_WAIT.toNanos();
    List<UnderWay> recent = underWay.stream().filter(it -> !it.isOverdue()).toList();
    for (UnderWay one : recent.isEmpty() ? underWay : recent) {
      one.sending().await(moment);
    }
    Results results = new Results();
    collect(underWay, results);
    return note(results) && results.untried.isEmpty();
  }

  /** Moves the messages that have ended to the results. */
  void collect(List<UnderWay> underWay, Results results) throws InterruptedException {
    List<UnderWay> suspects = new ArrayList<>();
    List<UnderWay> interrupted = new ArrayList<>();
    List<UnderWay> open = new ArrayList<>();
    for (UnderWay one : underWay) {
      if (!one.sending().isOver()) {
        open.add(one);
        continue;
      }
      NotSentException failure = one.sending().result().orElse(null);
      if (failure != null && one.sending().canResend()) {
        interrupted.add(one);
        continue;
      }
      // If other messages were confirmed meanwhile, only this one's queue is unavailable.
      isCutOff.set(failure != null && failure.isOutage() && confirmedAt - one.beganAt() < 0);
      if (failure == null) {
        confirmedAt = System.nanoTime();
        results.confirmed.add(one.row().identity());
      } else if (failure.reason() == Reason.NO_CONNECTION) {
        lastError.set("cannot reach the broker", failure);
        results.untried.add(one.row().identity());
      } else if (failure.reason() == Reason.NOT_ALLOWED && !one.isAlone()) {
        suspects.add(one);
      } else {
        results.failed.add(failure(one, failure));
      }
    }
    underWay.clear();
    underWay.addAll(open);
    // The broker has closed the channel because of one of them: alone, each gets its own answer.
    for (UnderWay one : suspects) {
      Sending again = sender.resend(List.of(one.sending())).get(0);
      again.await(System.nanoTime() + SETTLE_WAIT.toNanos());
      underWay.add(new UnderWay(one.row(), again, true));
    }
    underWay.addAll(resend(interrupted));
  }

  /** Resends messages whose connection was lost. A retry by the relay would count as new. */
  private List<UnderWay> resend(List<UnderWay> interrupted) throws InterruptedException {
    if (interrupted.isEmpty()) {
      return List.of();
    }
    Thread.sleep(MessageSender.RESEND_DELAY.toMillis());
    List<Sending> again = sender.resend(interrupted.stream().map(UnderWay::sending).toList());
    return IntStream.range(0, again.size())
        .mapToObj(at -> new UnderWay(interrupted.get(at).row(), again.get(at), again.size() == 1))
        .toList();
  }

  private RowChanges.Failed failure(UnderWay one, NotSentException why) {
    OutboxRow row = one.row();
    if (why.isOutage() || (why.reason() == Reason.REFUSED && one.isOverdue())) {
      // Outages are not attempts. A full queue refuses immediately, and an unavailable one late.
      return new RowChanges.Failed(
          row.identity(), row.attempts(), Status.SENDING, backoff.after(1), why.getMessage());
    }
    int made = row.attempts() + 1;
    Status status = Status.SENDING;
    if (made >= attempts) {
      status = why.reason() == Reason.UNROUTABLE ? Status.UNROUTABLE : Status.GIVEN_UP;
    }
    return new RowChanges.Failed(
        row.identity(), made, status, backoff.after(made), why.getMessage());
  }

  /** Writes results to the table. Returns false if that fails. */
  boolean note(Results results) {
    List<Identity> arrived = results.confirmed;
    List<RowChanges.Failed> failures = results.failed;
    if (arrived.isEmpty() && failures.isEmpty()) {
      return true;
    }
    confirmed.add(arrived.size());
    failed.add(failures.size());
    if (!failures.isEmpty()) {
      log.warn(
          "{} messages were not sent, the first one because {}",
          failures.size(),
          failures.get(0).reason());
    }
    try {
      changes.settle(arrived, failures);
      return true;
    } catch (DataAccessException | TransactionException e) {
      lastError.set("cannot record what was sent, so it is sent again", e);
      isCutOff.set(true);
      return false;
    }
  }
}

package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.LongAdder;
import java.util.stream.IntStream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.transaction.TransactionException;
import warren.spring.MessageSender.Parcel;
import warren.spring.NotSentException.Reason;
import warren.spring.Outbox.Status;

/** Sends rows of the outbox and notes in its table what became of them. */
final class OutboxDelivery {

  /** Rows that are read and sent together at most. */
  static final int AT_ONCE = 200;

  /** How long {@link #settle} waits: a queue that does not confirm holds up others so long. */
  private static final Duration GLANCE = Duration.ofMillis(100);

  private static final Logger log = LoggerFactory.getLogger(OutboxDelivery.class);

  private final OutboxTable table;
  private final MessageSender sender;
  private final Json json;
  private final int attempts;
  private final Backoff backoff;
  private final LongAdder confirmed = new LongAdder();
  private final LongAdder failed = new LongAdder();

  OutboxDelivery(
      OutboxTable table, MessageSender sender, Json json, int attempts, Backoff backoff) {
    this.table = table;
    this.sender = sender;
    this.json = json;
    this.attempts = attempts;
    this.backoff = backoff;
  }

  /** A row whose message was handed to the broker. */
  record UnderWay(OutboxRow row, Sending sending, boolean isAlone) {}

  /** Messages that the broker has confirmed. */
  long confirmed() {
    return confirmed.sum();
  }

  /** Attempts that have failed. */
  long failed() {
    return failed.sum();
  }

  /** Hands the messages of rows to the broker, in order. {@link #settle} is to follow. */
  List<UnderWay> begin(List<OutboxRow> rows, Duration patience) {
    List<OutboxRow> readable = new ArrayList<>(rows.size());
    List<Parcel> parcels = new ArrayList<>(rows.size());
    List<OutboxTable.Failed> unreadable = new ArrayList<>();
    for (OutboxRow row : rows) {
      try {
        parcels.add(
            new Parcel(
                row.exchange(),
                row.routingKey(),
                StoredProperties.toAmqp(json.read(row.properties()), row.body())));
        readable.add(row);
      } catch (IllegalArgumentException e) {
        unreadable.add(
            new OutboxTable.Failed(
                row.number(), row.attempts(), Status.GIVEN_UP, Duration.ZERO, e.getMessage()));
      }
    }
    note(List.of(), unreadable);
    List<Sending> begun = sender.begin(parcels, patience);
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
    long moment = System.nanoTime() + GLANCE.toNanos();
    for (UnderWay one : underWay) {
      one.sending().await(moment);
    }
    List<Long> arrived = new ArrayList<>(underWay.size());
    List<OutboxTable.Failed> failures = new ArrayList<>();
    List<UnderWay> suspects = new ArrayList<>();
    List<UnderWay> interrupted = new ArrayList<>();
    boolean isConnected = true;
    for (Iterator<UnderWay> all = underWay.iterator(); all.hasNext(); ) {
      UnderWay one = all.next();
      if (!one.sending().isOver()) {
        continue;
      }
      all.remove();
      Optional<NotSentException> failure = one.sending().result();
      if (failure.isEmpty()) {
        arrived.add(one.row().number());
      } else if (one.sending().canResend()) {
        interrupted.add(one);
      } else if (failure.get().reason() == Reason.NO_CONNECTION) {
        // Nothing was tried: the row is as it was.
        isConnected = false;
      } else if (failure.get().reason() == Reason.NOT_ALLOWED && !one.isAlone()) {
        suspects.add(one);
      } else {
        failures.add(failure(one.row(), failure.get()));
      }
    }
    boolean isNoted = note(arrived, failures);
    // The broker has closed the channel because of one of them: alone, each gets its own answer.
    for (UnderWay one : suspects) {
      Sending again = sender.resend(List.of(one.sending())).get(0);
      again.await(System.nanoTime() + GLANCE.toNanos());
      underWay.add(new UnderWay(one.row(), again, true));
    }
    underWay.addAll(resend(interrupted));
    return isNoted && isConnected;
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

  private OutboxTable.Failed failure(OutboxRow row, NotSentException why) {
    if (why.isOutage()) {
      // That a confirm is missing says nothing of the message.
      return new OutboxTable.Failed(
          row.number(), row.attempts(), Status.SENDING, backoff.after(1), why.getMessage());
    }
    int made = row.attempts() + 1;
    Status status = Status.SENDING;
    if (made >= attempts) {
      status = why.reason() == Reason.UNROUTABLE ? Status.UNROUTABLE : Status.GIVEN_UP;
    }
    return new OutboxTable.Failed(
        row.number(), made, status, backoff.after(made), why.getMessage());
  }

  private boolean note(List<Long> arrived, List<OutboxTable.Failed> failures) {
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
      table.settle(arrived, failures);
      return true;
    } catch (DataAccessException | TransactionException e) {
      log.warn("what was sent cannot be noted: it is sent again, with the same ids", e);
      return false;
    }
  }
}

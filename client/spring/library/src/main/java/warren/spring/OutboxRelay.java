package warren.spring;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import warren.spring.OutboxDelivery.UnderWay;

/**
 * Sends what is due and nobody else sends: messages of processes that have ended, and those that
 * are tried again. One process does this at a time, while it holds the outbox's lease.
 */
final class OutboxRelay extends Worker {

  /** How often an instance without the lease asks for it. */
  private static final Duration ASK = Duration.ofSeconds(1);

  /** How often it is looked for messages that are due. */
  private static final Duration LOOK = Duration.ofMillis(500);

  private static final Logger log = LoggerFactory.getLogger(OutboxRelay.class);

  private final BrokerLeases leases;
  private final String lease;
  private final OutboxTable table;
  private final OutboxDelivery delivery;
  private final Duration patience;
  private volatile boolean isRelaying;

  OutboxRelay(BrokerLeases leases, OutboxTable table, OutboxDelivery delivery, Duration patience) {
    super("outbox-relay");
    this.leases = leases;
    this.lease = "outbox." + table.outbox();
    this.table = table;
    this.delivery = delivery;
    this.patience = patience;
  }

  /** Whether it is this process that relays. */
  boolean isRelaying() {
    return isRelaying;
  }

  @Override
  void work() throws InterruptedException {
    while (!isStopped()) {
      Optional<BrokerLeases.Lease> got = leases.ask(lease);
      if (got.isEmpty()) {
        pause(ASK);
        continue;
      }
      try (BrokerLeases.Lease held = got.get()) {
        log.debug("this process relays");
        isRelaying = true;
        while (!isStopped() && held.isHeld()) {
          if (!relay()) {
            pause(LOOK);
          }
        }
      } finally {
        isRelaying = false;
      }
    }
  }

  /** Sends what is due. Returns whether there may be more. */
  private boolean relay() throws InterruptedException {
    List<OutboxRow> due = table.due(OutboxDelivery.AT_ONCE);
    List<UnderWay> underWay = delivery.begin(due, patience);
    boolean isWell = true;
    while (!underWay.isEmpty()) {
      isWell &= delivery.settle(underWay);
      if (isStopped()) {
        // Whoever relays next sends the others again.
        break;
      }
    }
    return isWell && due.size() == OutboxDelivery.AT_ONCE;
  }
}

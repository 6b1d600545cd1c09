package warren.spring;

import java.time.Duration;
import java.util.Objects;
import java.util.UUID;

/**
 * Elects the relay of an outbox, together with the Rust library. Two relays at a time only cause
 * duplicates: nothing is lost or reordered.
 *
 * <p>The lease is a value in the outbox's database, which its holder changes every second. Another
 * process takes it over when it has seen the same value for some time, so the clocks need not
 * agree.
 */
final class RelayElection extends Worker {

  /** The interval at which the lease is renewed or examined. */
  static final Duration TICK = Duration.ofSeconds(1);

  /** A lease that has not changed for this long has expired. */
  private static final Duration EXPIRY = Duration.ofSeconds(4);

  /** The value of a lease that was released. */
  private static final String FREE = "";

  private final OutboxDatabase database;
  private final BrokerLeases brokerLeases;
  private final String outbox;

  /** The start of all values that this process writes, and their number. */
  private final String id = UUID.randomUUID().toString();

  private long renewals;
  private boolean isPrimary;
  private volatile boolean isFailing;
  private volatile long failingSince;

  /** The last value that was read, and when it was first read. */
  private String seen;

  private long seenAt;
  private volatile long answeredAt = System.nanoTime();
  private volatile boolean isRelay;

  RelayElection(OutboxDatabase database, BrokerLeases brokerLeases, String outbox) {
    super("outbox-election", database.lastError);
    this.database = database;
    this.brokerLeases = brokerLeases;
    this.outbox = outbox;
  }

  /** The time since the database last answered the election. */
  Duration silence() {
    return Duration.ofNanos(System.nanoTime() - answeredAt);
  }

  /** Whether the election has been failing for longer than a lease lasts. */
  boolean isBroken() {
    return isFailing && System.nanoTime() - failingSince > EXPIRY.toNanos();
  }

  /** Treats a read-only server as a fault from the start. Call it before the thread starts. */
  void expectPrimary() {
    isPrimary = true;
  }

  boolean isRelay() {
    return isRelay;
  }

  @Override
  void work() throws InterruptedException {
    try {
      database.identify();
      answeredAt = System.nanoTime();
      if (database.hasGroups()) {
        holdDatabaseLease();
      } else {
        holdBrokerLease();
        pause(TICK);
      }
    } catch (RuntimeException e) {
      if (!isFailing) {
        failingSince = System.nanoTime();
        isFailing = true;
      }
      throw e;
    } finally {
      isRelay = false;
    }
  }

  private void holdDatabaseLease() throws InterruptedException {
    while (!isStopped()) {
      // Another process may be able to send.
      if (cannotSend() && isRelay) {
        release();
        pause(TICK);
      } else {
        isRelay = !isReadReplica() && claim();
        isFailing = false;
      }
      pause(TICK);
    }
    release();
  }

  private boolean cannotSend() {
    return database.delivery.wasCutOff() || database.relay.wasStuck() || database.groups.wasStuck();
  }

  /** A routed target that was never writable is a replica by design, and keeps its connections. */
  private boolean isReadReplica() {
    isPrimary = isPrimary || database.sql().isWritable();
    if (!isPrimary) {
      answeredAt = System.nanoTime();
    }
    return !isPrimary;
  }

  /** Takes or renews the lease if that is allowed, and returns whether this process holds it. */
  private boolean claim() {
    String lease = database.primary.state(name()).orElse(null);
    answeredAt = System.nanoTime();
    if (!Objects.equals(lease, seen)) {
      seen = lease;
      seenAt = System.nanoTime();
    }
    if (lease == null) {
      // The table is new, or was emptied.
      database.identify();
    } else if (!lease.equals(FREE)
        && !lease.startsWith(id)
        && System.nanoTime() - seenAt < EXPIRY.toNanos()) {
      return false;
    }
    renewals++;
    return database.primary.replaceState(name(), lease, value());
  }

  private void release() {
    if (isRelay) {
      isRelay = false;
      database.primary.replaceState(name(), value(), FREE);
    }
  }

  private String name() {
    return "relay:" + outbox;
  }

  private String value() {
    return id + " " + renewals;
  }

  /**
   * The election for tables from before 0.5.0. It ends when they are upgraded, or sending fails.
   */
  private void holdBrokerLease() throws InterruptedException {
    try (BrokerLeases.Lease lease = brokerLeases.open("outbox." + outbox)) {
      while (!isStopped() && lease.isOpen() && !database.isUpgraded() && !cannotSend()) {
        answeredAt = System.nanoTime();
        isRelay = !isReadReplica() && lease.claim();
        isFailing = false;
        pause(TICK);
      }
    }
  }
}

package warren.spring;

import java.sql.Connection;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import warren.spring.Outbox.Status;

/** The part of an outbox that is in one database: its table, its workers and its health. */
final class OutboxDatabase {

  /** The name of the database's random id in {@code warren_state}. */
  static final String ID = "database";

  /** The database and schema of the table in PostgreSQL. */
  static final String POSTGRES_LOCATION =
      "(select current_database() || '.' || relnamespace::regnamespace from pg_class where oid = 'warren_outbox'::regclass)";

  private static final Logger log = LoggerFactory.getLogger(OutboxDatabase.class);

  /** The lookup key of a routed DataSource; empty for the default. */
  final String name;

  final Database sql;
  final OutboxTable table;
  final LastError lastError = new LastError();
  final OutboxDelivery delivery;
  final RelayElection election;
  final OutboxExpress express;
  final OutboxGroups groups;
  final OutboxRelay relay;

  private final Settings settings;
  private volatile Tables.Schema schema;
  private volatile String location;
  private volatile String id;

  /** The number of the oldest row, and when it became that. */
  private long oldest = -1;

  private long oldestSince;

  /** What all databases of an outbox share. */
  record Settings(
      String outbox,
      WarrenProperties properties,
      MessageSender sender,
      BrokerLeases leases,
      Json json) {}

  OutboxDatabase(String name, Database sql, Settings settings) {
    this.name = name;
    this.sql = sql;
    this.settings = settings;
    WarrenProperties.Outbox retries = settings.properties().outbox();
    Backoff backoff = new Backoff(retries.firstBackoff(), retries.longestBackoff());
    Duration timeout = settings.properties().sendTimeout();
    table = new OutboxTable(sql, settings.outbox());
    delivery =
        new OutboxDelivery(
            table, settings.sender(), settings.json(), retries.attempts(), backoff, lastError);
    election = new RelayElection(this, settings.leases(), settings.outbox());
    express = new OutboxExpress(this);
    groups = new OutboxGroups(this, timeout);
    relay = new OutboxRelay(this, timeout);
  }

  /** Creates the tables on first use, if the application wants that. */
  Tables.Schema schema() {
    Tables.Schema known = schema;
    if (known != null) {
      return known;
    }
    if (settings.properties().initializeSchema()) {
      Tables.create(sql);
    }
    Tables.Schema found = Tables.read(sql);
    // The application's own migration may still create them.
    if (found.hasTables()) {
      schema = found;
      if (!found.isCurrent()) {
        log.warn("the outbox's tables are from before 0.5.0, so groups are not kept in order");
      }
    }
    return found;
  }

  /**
   * Looks whether another process has upgraded the tables. A relay that ignored that would reorder
   * the groups of others.
   */
  boolean isUpgraded() {
    Tables.Schema found = Tables.read(sql);
    if (found.isCurrent()) {
      schema = found;
    }
    return found.isCurrent();
  }

  /** Whether the tables have what groups, the relay's lease and records of attempts need. */
  boolean hasGroups() {
    Tables.Schema found = schema();
    if (!found.hasTables()) {
      throw new IllegalStateException(
          "warren_outbox or warren_inbox is missing: apply the script in the jar's warren/schema");
    }
    return found.isCurrent();
  }

  /** Finds the table's location, and gives the database an id. Needs a thread without a tenant. */
  void identify() {
    if (hasGroups()) {
      if (sql.state(ID).isEmpty()) {
        sql.replaceState(ID, null, UUID.randomUUID().toString());
      }
      id = sql.state(ID).orElse(null);
    }
    location =
        switch (sql.dialect()) {
          case POSTGRES -> sql.sql("select " + POSTGRES_LOCATION).query(String.class).single();
          case MYSQL -> sql.withConnection(Connection::getCatalog);
          case SQLITE, OTHER -> "";
        };
  }

  /** Whether the workers may be reading the table at this location. */
  boolean mayBeAt(String found) {
    return location == null || location.equals(found);
  }

  boolean hasId(String other) {
    return other.equals(id);
  }

  Outbox.Health health(Duration maxAge) {
    Map<Status, Long> counts = table.count();
    OutboxRow row = table.oldest().orElse(null);
    if (row == null) {
      return new Outbox.Health(counts, Duration.ZERO, 0, Optional.empty());
    }
    Duration age = age(row);
    long blocked = hasGroups() ? table.blockedGroups() : 0;
    StringBuilder problem = new StringBuilder();
    counts.forEach(
        (status, count) -> {
          if (status != Status.SENDING && count > 0) {
            problem.append(OutboxEndpoint.name(status)).append(": ").append(count).append("; ");
          }
        });
    if (problem.isEmpty() && age.compareTo(maxAge) <= 0) {
      return new Outbox.Health(counts, age, blocked, Optional.empty());
    }
    String reason =
        lastError.get().orElse(row.reason() == null ? "no attempt has ended yet" : row.reason());
    problem.append(blocked > 0 ? "blocked groups: " + blocked + "; " : "");
    problem
        .append("the oldest message has waited for ")
        .append(age.toSeconds())
        .append(" s: ")
        .append(reason);
    return new Outbox.Health(counts, age, blocked, Optional.of(named(problem.toString())));
  }

  /** A text about this database. */
  String named(String text) {
    return name.isEmpty() ? text : "data source " + name + ": " + text;
  }

  /** By the row's timestamp. Without one, or with one from a clock that is ahead, a lower bound. */
  private synchronized Duration age(OutboxRow row) {
    if (oldest != row.number()) {
      oldest = row.number();
      oldestSince = System.nanoTime();
    }
    long millis = Duration.ofNanos(System.nanoTime() - oldestSince).toMillis();
    if (property(row, StoredProperties.TIMESTAMP) instanceof Number seconds) {
      millis = Math.max(millis, System.currentTimeMillis() - 1000 * seconds.longValue());
    }
    return Duration.ofMillis(millis);
  }

  /** A property of a row; null if it is missing or the row is unreadable. */
  Object property(OutboxRow row, String property) {
    try {
      return settings.json().read(row.properties()).get(property);
    } catch (IllegalArgumentException e) {
      return null;
    }
  }
}

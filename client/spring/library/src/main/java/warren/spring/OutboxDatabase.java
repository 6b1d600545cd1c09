package warren.spring;

import java.sql.Connection;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import warren.spring.Outbox.Status;

/** The part of an outbox that is in one database: its table, its workers and its health. */
final class OutboxDatabase {

  /** The database and schema of the table in PostgreSQL. */
  static final String POSTGRES_LOCATION =
      "(select current_database() || '.' || relnamespace::regnamespace from pg_class where oid = 'warren_outbox'::regclass)";

  private static final String NO_ELECTION = "cannot elect a relay";

  private static final Logger log = LoggerFactory.getLogger(OutboxDatabase.class);

  /** The lookup key of a routed DataSource; empty for the default. */
  final String name;

  /** The database for the workers. It fails on a read-only server. */
  final Database primary;

  final OutboxTable primaryTable;
  final RowChanges changes;
  final LastError lastError = new LastError();
  final OutboxDelivery delivery;
  final RelayElection election;
  final OutboxExpress express;
  final OutboxGroups groups;
  final OutboxRelay relay;

  private final Database application;
  private final Database bounded;
  private final RowAges ages = new RowAges();
  private final Settings settings;
  private volatile Tables.Schema schema;
  private volatile String location;
  private volatile String id;

  /** What all databases of an outbox share. */
  record Settings(
      String outbox,
      WarrenProperties properties,
      InboxProperties inbox,
      MessageSender sender,
      BrokerLeases leases,
      Json json) {}

  OutboxDatabase(String name, Database application, Settings settings) {
    this.name = name;
    this.application = application;
    bounded = application.bounded(BoundedDataSource.Server.ANY);
    primary = application.bounded(BoundedDataSource.Server.PRIMARY);
    this.settings = settings;
    WarrenProperties.Outbox retries = settings.properties().outbox();
    Backoff backoff = new Backoff(retries.firstBackoff(), retries.longestBackoff());
    Duration timeout = settings.properties().sendTimeout();
    primaryTable = new OutboxTable(primary, settings.outbox());
    changes = new RowChanges(primary);
    delivery =
        new OutboxDelivery(
            changes, settings.sender(), settings.json(), retries.attempts(), backoff, lastError);
    election = new RelayElection(this, settings.leases(), settings.outbox());
    express = new OutboxExpress(this);
    groups = new OutboxGroups(this, timeout);
    relay = new OutboxRelay(this, timeout);
  }

  /** The database for any thread: in the caller's transaction, or else with timeouts. */
  Database sql() {
    return TransactionSynchronizationManager.isSynchronizationActive() ? application : bounded;
  }

  OutboxTable table() {
    return new OutboxTable(sql(), settings.outbox());
  }

  /** Creates the tables on first use, if the application wants that. */
  Tables.Schema schema() {
    Tables.Schema known = schema;
    if (known != null) {
      return known;
    }
    if (settings.properties().initializeSchema()) {
      // In PostgreSQL, a failed upgrade would abort the caller's transaction.
      Tables.create(Dialect.of(sql().product()) == Dialect.POSTGRES ? bounded : sql());
    }
    Tables.Schema found = Tables.read(sql());
    // The application's own migration may still create them.
    if (found.hasTables()) {
      SetupCheck.verify(sql());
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
    Tables.Schema found = Tables.read(sql());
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
      id = DatabaseId.readOrAssign(sql()).orElse(null);
    }
    location =
        switch (sql().dialect()) {
          case POSTGRES -> sql().sql("select " + POSTGRES_LOCATION).query(String.class).single();
          case MYSQL -> sql().withConnection(Connection::getCatalog);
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
    OutboxTable.Sample sample = table().sample(hasGroups());
    Map<Status, Long> counts = sample.counts();
    OutboxRow row = table().oldest(sample).orElse(null);
    if (row == null) {
      ages.clear();
      Optional<String> error =
          election.isBroken()
              ? lastError.get().or(() -> Optional.of(NO_ELECTION))
              : Optional.empty();
      return new Outbox.Health(counts, Duration.ZERO, 0, error.map(this::named));
    }
    Duration age = age(row, sample.highest());
    long blocked = sample.blockedGroups();
    StringBuilder problem = new StringBuilder(election.isBroken() ? NO_ELECTION + "; " : "");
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
  private Duration age(OutboxRow row, long newest) {
    long millis = ages.observe(row.number(), newest).toMillis();
    if (property(row, StoredProperties.TIMESTAMP) instanceof Number seconds) {
      millis = Math.max(millis, (long) (System.currentTimeMillis() - 1000 * seconds.doubleValue()));
    }
    return Duration.ofMillis(millis);
  }

  /** A property of a row; null if it is missing or the row is unreadable. */
  Object property(OutboxRow row, String property) {
    try {
      Map<String, Object> properties = settings.json().read(row.properties());
      return properties == null ? null : properties.get(property);
    } catch (IllegalArgumentException e) {
      return null;
    }
  }
}

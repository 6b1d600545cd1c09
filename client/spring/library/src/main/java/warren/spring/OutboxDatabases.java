package warren.spring;

import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.sql.DataSource;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.ReflectionUtils;

/**
 * The databases behind the application's DataSource: one, or the targets of an {@link
 * AbstractRoutingDataSource}. Background threads have no lookup key, so each target needs its own.
 */
final class OutboxDatabases {

  private static final Logger log = LoggerFactory.getLogger(OutboxDatabases.class);

  /** The application's DataSource, for statements in the caller's transaction. */
  final Database application;

  final Workers expresses = new Workers();
  final Workers relays = new Workers();

  private final DataSource source;
  private final PlatformTransactionManager manager;
  private final OutboxDatabase.Settings settings;
  private final boolean isRouted;
  private final IdentityHashMap<DataSource, OutboxDatabase> byTarget = new IdentityHashMap<>();
  private final List<OutboxDatabase> all = new CopyOnWriteArrayList<>();

  OutboxDatabases(
      DataSource source, PlatformTransactionManager manager, OutboxDatabase.Settings settings) {
    this.application = new Database(source, manager);
    this.source = source;
    this.manager = manager;
    this.settings = settings;
    isRouted = router(source) != null;
    if (isRouted) {
      addTargets("", source);
      return;
    }
    OutboxDatabase only = new OutboxDatabase("", application, settings);
    if (settings.properties().initializeSchema()) {
      only.identify();
    } else {
      verifyIfReachable(only);
    }
    only.election.expectPrimary();
    add(source, only);
  }

  private static void verifyIfReachable(OutboxDatabase database) {
    try {
      database.schema();
    } catch (DataAccessException e) {
      database.lastError.set("cannot check the tables yet", e);
    }
  }

  List<OutboxDatabase> all() {
    return all;
  }

  /** The database that the DataSource chooses for this thread. It may be a new target. */
  OutboxDatabase current() {
    if (!isRouted) {
      return all.get(0);
    }
    DataSource target = source;
    Object key = null;
    for (var router = router(target); router != null; router = router(target)) {
      key = call(router, "determineCurrentLookupKey");
      target = (DataSource) call(router, "determineTargetDataSource");
    }
    synchronized (byTarget) {
      if (!byTarget.containsKey(target)) {
        add(
            target,
            new OutboxDatabase(String.valueOf(key), new Database(target, manager), settings));
      }
      return byTarget.get(target);
    }
  }

  private void addTargets(String name, DataSource target) {
    AbstractRoutingDataSource router = router(target);
    if (router == null) {
      addTarget(name, target);
      return;
    }
    if (router.getResolvedDefaultDataSource() != null) {
      addTargets(name, router.getResolvedDefaultDataSource());
    }
    router
        .getResolvedDataSources()
        .forEach((key, next) -> addTargets(name.isEmpty() ? "" + key : name + "/" + key, next));
  }

  /**
   * A target that cannot have the tables serves another purpose. One that is down may have them.
   */
  private void addTarget(String name, DataSource target) {
    if (byTarget.containsKey(target)) {
      return;
    }
    OutboxDatabase database = new OutboxDatabase(name, new Database(target, manager), settings);
    try {
      database.hasGroups();
    } catch (RuntimeException e) {
      log.warn("{}", database.named("cannot use the outbox: " + LastError.describe(e)));
      if (!Outage.is(e)) {
        return;
      }
    }
    add(target, database);
  }

  private void add(DataSource target, OutboxDatabase database) {
    byTarget.put(target, database);
    all.add(database);
    expresses.add(database.express);
    // The lease is released last, or the next relay would resend the messages in flight.
    List.of(database.relay, database.groups, database.election).forEach(relays::add);
    if (settings.inbox().retention() != null) {
      relays.add(new InboxCleaner(database, settings.inbox().retention()));
    }
  }

  private static AbstractRoutingDataSource router(DataSource source) {
    try {
      return source.isWrapperFor(AbstractRoutingDataSource.class)
          ? source.unwrap(AbstractRoutingDataSource.class)
          : null;
    } catch (SQLException e) {
      return null;
    }
  }

  /** Spring has no public way to ask a router for its choice. */
  private static Object call(AbstractRoutingDataSource router, String name) {
    Method method = ReflectionUtils.findMethod(AbstractRoutingDataSource.class, name);
    ReflectionUtils.makeAccessible(method);
    return ReflectionUtils.invokeMethod(method, router);
  }
}

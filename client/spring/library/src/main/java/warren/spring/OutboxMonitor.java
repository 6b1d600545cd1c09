package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import warren.spring.Outbox.Health;

/** Reads the outbox's health for Actuator, which must not wait for a database that is down. */
final class OutboxMonitor {

  /** The status of an outbox whose messages are not being sent. It maps to HTTP 200. */
  static final String DEGRADED = "DEGRADED";

  /** How long a caller waits for a query, after which it gets the previous result. */
  private static final Duration WAIT = Duration.ofSeconds(1);

  /** How long a result is reused, so that the gauges of one scrape share a query. */
  private static final Duration REUSE = Duration.ofMillis(200);

  /** A database that takes longer counts as down. */
  private static final Duration TIMEOUT = Duration.ofSeconds(5);

  private final List<OutboxDatabase> databases;
  private final Duration maxAge;
  private final Map<OutboxDatabase, Probe> probes = new ConcurrentHashMap<>();
  private final Executor executor =
      Executors.newCachedThreadPool(
          task -> {
            Thread thread = new Thread(task, "outbox-monitor");
            thread.setDaemon(true);
            return thread;
          });

  OutboxMonitor(List<OutboxDatabase> databases, Duration maxAge) {
    this.databases = databases;
    this.maxAge = maxAge;
  }

  /** The last known health, and whether all databases answer. */
  record Report(Health health, boolean isReadable) {

    String status() {
      return !isReadable ? "DOWN" : health.problem().isPresent() ? DEGRADED : "UP";
    }

    Map<String, Object> details() {
      Map<String, Object> details = new LinkedHashMap<>();
      health.counts().forEach((status, count) -> details.put(OutboxEndpoint.name(status), count));
      details.put("counts-capped", health.areCountsCapped());
      details.put("oldest-age", health.oldestAge().toSeconds());
      details.put("blocked-groups", health.blockedGroups());
      health.problem().ifPresent(problem -> details.put("problem", problem));
      return details;
    }
  }

  Report report() {
    return report(REUSE);
  }

  /** A report from queries that have ended at most so long ago, unless a database is slow. */
  Report report(Duration reuse) {
    List<Probe> all = new ArrayList<>();
    databases.forEach(database -> all.add(probes.computeIfAbsent(database, Probe::new)));
    all.forEach(probe -> probe.refresh(reuse));
    List<Report> reports = all.stream().map(Probe::await).toList();
    return new Report(
        reports.stream().map(Report::health).reduce(Health.EMPTY, Health::plus),
        reports.stream().allMatch(Report::isReadable));
  }

  /** Runs at most one query of a database at a time. */
  private final class Probe {

    private final OutboxDatabase database;
    private volatile CompletableFuture<Void> query;
    private volatile long startedAt;
    private volatile long endedAt;
    private volatile Report last = new Report(Health.EMPTY, true);

    Probe(OutboxDatabase database) {
      this.database = database;
    }

    synchronized void refresh(Duration reuse) {
      if (query == null || (query.isDone() && System.nanoTime() - endedAt > reuse.toNanos())) {
        startedAt = System.nanoTime();
        query = CompletableFuture.runAsync(this::read, executor);
      }
    }

    private void read() {
      try {
        last = new Report(database.health(maxAge), true);
      } catch (RuntimeException e) {
        last = unreadable(LastError.describe(e));
      }
      endedAt = System.nanoTime();
    }

    Report await() {
      query
          .copy()
          .completeOnTimeout(
              null, startedAt + WAIT.toNanos() - System.nanoTime(), TimeUnit.NANOSECONDS)
          .join();
      Duration waited = Duration.ofNanos(System.nanoTime() - startedAt);
      boolean isLate =
          !query.isDone()
              && (waited.compareTo(TIMEOUT) > 0
                  || database.election.silence().compareTo(TIMEOUT) > 0);
      return isLate && last.isReadable() ? unreadable("it does not answer") : last;
    }

    private Report unreadable(String reason) {
      Health known = last.health();
      Optional<String> problem = Optional.of(database.named("cannot read the database: " + reason));
      return new Report(
          new Health(known.counts(), known.oldestAge(), known.blockedGroups(), problem), false);
    }
  }
}

package servers;

import java.util.function.Supplier;
import org.springframework.boot.SpringApplication;
import org.springframework.util.function.SingletonSupplier;
import warren.support.Cluster;
import warren.support.DatabaseServer;
import warren.support.MariaDb;
import warren.support.Postgres;

/** The servers that all test classes share. Each starts on first use, and stops with the JVM. */
public final class Servers {

  private static final String POLICIES =
      """
      [[policy]]
      name = "prepared parcels"
      pattern = "^prepared\\\\.parcels$"
      apply-to = "queues"
      prepared = { exchange = "parcels", check-queue = "parcels.checks", interval = "1s" }

      [[policy]]
      name = "prepared entries"
      pattern = "^ledger\\\\.prepared$"
      apply-to = "queues"
      prepared = { exchange = "ledger", check-queue = "ledger.checks", interval = "1s", checks = 600 }

      [[policy]]
      name = "on every node"
      pattern = "^strict$"
      mode = "mirror"
      mirror = { replicas = 3, min-in-sync = 3 }
      """;

  private static final Supplier<Cluster> CLUSTER = shared(() -> Cluster.start(POLICIES));
  private static final Supplier<DatabaseServer> POSTGRES = shared(Postgres::start);
  private static final Supplier<DatabaseServer> MARIADB = shared(MariaDb::start);

  private Servers() {}

  public static Cluster cluster() {
    return CLUSTER.get();
  }

  public static DatabaseServer postgres() {
    return POSTGRES.get();
  }

  public static DatabaseServer mariaDb() {
    return MARIADB.get();
  }

  private static <T extends AutoCloseable> Supplier<T> shared(Supplier<T> start) {
    return SingletonSupplier.of(
        () -> {
          T server = start.get();
          // These handlers run after all application contexts have closed.
          SpringApplication.getShutdownHandlers().add(() -> stop(server));
          return server;
        });
  }

  private static void stop(AutoCloseable server) {
    try {
      server.close();
    } catch (Exception e) {
      throw new IllegalStateException(e);
    }
  }
}

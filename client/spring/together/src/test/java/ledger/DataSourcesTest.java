package ledger;

import static ledger.Application.newId;
import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.micrometer.core.instrument.MeterRegistry;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import servers.Servers;
import warren.spring.Outbox;
import warren.spring.OutgoingMessage;

/** Every saved message is sent, or the application learns why not, whatever its DataSource does. */
class DataSourcesTest {

  private static final ThreadLocal<String> TENANT = new ThreadLocal<>();

  /** While it is not complete, the database does not answer. */
  private static volatile CompletableFuture<Void> outage = CompletableFuture.completedFuture(null);

  static class Routed {
    @Bean
    DataSource source(
        @Value("${spring.datasource.url}") String east, @Value("${west}") String west) {
      AbstractRoutingDataSource routing =
          new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
              return TENANT.get();
            }
          };
      routing.setTargetDataSources(
          Map.of(
              "east",
              new DriverManagerDataSource(east),
              "west",
              new DriverManagerDataSource(west)));
      return routing;
    }
  }

  /** Switches schemas by itself, as Hibernate's multi-tenancy is often set up. */
  static class Switching {
    @Bean
    DataSource source(@Value("${spring.datasource.url}") String url) {
      return new DriverManagerDataSource(url) {
        @Override
        public Connection getConnection() throws SQLException {
          outage.join();
          Connection connection = super.getConnection();
          if (TENANT.get() != null) {
            connection.setSchema(TENANT.get());
          }
          return connection;
        }
      };
    }
  }

  @AfterEach
  void leaveTheTenant() {
    TENANT.remove();
  }

  @Test
  void eachTargetOfARoutedDataSourceHasARelay() {
    String west = "west=" + Servers.postgres().create("west");
    // Spring Boot asks the DataSource for its product while it starts.
    TENANT.set("east");
    try (Application application =
        new Application(Servers.postgres().create("east"), List.of(Routed.class), west)) {
      Outbox outbox = application.bean(Outbox.class);
      String queue = newId();
      for (String tenant : List.of("east", "west")) {
        TENANT.set(tenant);
        application.save(OutgoingMessage.toQueue(queue).id(tenant + " discarded"));
        application.save(OutgoingMessage.toQueue(queue).id(tenant).group("a"));
      }
      TENANT.remove();
      until(() -> outbox.count().get(Outbox.Status.UNROUTABLE) == 4);
      assertThat(outbox.health().problem().orElseThrow())
          .contains("data source east", "data source west");
      outbox.list(Outbox.Status.UNROUTABLE, 4).stream()
          .filter(entry -> entry.id().endsWith("discarded"))
          .forEach(entry -> assertThat(outbox.discard(entry.number())).isTrue());
      assertThat(application.receiveUntil(queue, "east", "west")).containsOnly("east", "west");
    }
  }

  @Test
  void aTableWithoutARelayAndADatabaseThatHangsAreReported() {
    try (Application application =
        new Application(Servers.postgres().create("switching"), List.of(Switching.class))) {
      application
          .database
          .sql(
              "create schema tenant; create table tenant.warren_outbox (like warren_outbox including all)")
          .update();
      TENANT.set("tenant");
      assertThatThrownBy(() -> application.save(OutgoingMessage.toQueue("orders")))
          .hasMessageStartingWith("no relay reads the outbox in switching.tenant");

      var healthy = application.bean(MeterRegistry.class).get("warren.outbox.healthy").gauge();
      until(() -> healthy.value() == 1);
      outage = new CompletableFuture<>();
      try {
        until(() -> healthy.value() == 0);
      } finally {
        outage.complete(null);
      }
      until(() -> healthy.value() == 1);
    }
  }
}

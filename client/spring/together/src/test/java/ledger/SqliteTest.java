package ledger;

import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;

import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.amqp.core.Message;
import org.springframework.core.io.FileSystemResource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import org.springframework.transaction.support.TransactionTemplate;
import warren.spring.Inbox;
import warren.spring.Outbox;
import warren.spring.OutgoingMessage;

/** The starter with SQLite. */
class SqliteTest {

  @Test
  void theTablesOfAnEarlierReleaseStillWork(@TempDir Path directory) {
    String url = "jdbc:sqlite:" + directory.resolve("ledger.db") + "?busy_timeout=60000";
    new ResourceDatabasePopulator(new FileSystemResource("../../tests/release-0.2.0.sql"))
        .execute(new DriverManagerDataSource(url));
    try (Application application = new Application(url, List.of())) {
      // The relay retries until this call has declared the queue.
      Message first = application.receive("released");
      Message second = application.receive("released");
      assertThat(List.of(first, second))
          .extracting(it -> new String(it.getBody(), StandardCharsets.UTF_8))
          .containsExactlyInAnyOrder("\"tea\"", "3056000268615686312");
      until(() -> application.count("warren_outbox") == 0);
      Inbox inbox = application.bean(Inbox.class);
      application
          .bean(TransactionTemplate.class)
          .executeWithoutResult(
              it -> {
                assertThat(inbox.admit("packing", Application.message("known"))).isFalse();
                assertThat(inbox.admit("packing", Application.message("new"))).isTrue();
              });
    }
  }

  @Test
  void anOutboxLeavesTheRowOfAnotherOneAlone(@TempDir Path directory) {
    String url = "jdbc:sqlite:" + directory.resolve("ledger.db") + "?busy_timeout=60000";
    try (Application application = new Application(url, List.of())) {
      String queue = application.newQueue();
      Outbox outbox = application.bean(Outbox.class);
      application
          .bean(TransactionTemplate.class)
          .executeWithoutResult(
              status -> {
                Object savepoint = status.createSavepoint();
                outbox.save(OutgoingMessage.toQueue(queue).id("rolled back"));
                status.rollbackToSavepoint(savepoint);
                // This row gets the same number.
                application
                    .bean(JdbcTemplate.class)
                    .update(
                        "insert into warren_outbox (outbox, exchange, routing_key, properties, body,"
                            + " next_attempt) values ('other', '', ?, '{}', x'00', 0)",
                        queue);
                outbox.save(OutgoingMessage.toQueue(queue).id("own"));
              });
      assertThat(application.receiveUntil(queue, "own")).containsExactly("own");
      until(() -> application.count("warren_outbox where outbox = 'ledger'") == 0);
      assertThat(application.count("warren_outbox where outbox = 'other' and number = 1")).isOne();
    }
  }
}

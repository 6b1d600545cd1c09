package ledger;

import static ledger.Application.message;
import static ledger.Application.newId;
import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import servers.Servers;
import warren.spring.Inbox;
import warren.support.DatabaseServer;

/** The starter with MariaDB or MySQL, at their default isolation level REPEATABLE READ. */
class MariaDbTest extends DatabaseContract {

  @Override
  DatabaseServer server() {
    return Servers.mariaDb();
  }

  @Override
  String script() {
    return "mysql.sql";
  }

  @Override
  boolean hasAutoCommit() {
    return true;
  }

  @Override
  String poison() {
    return "signal sqlstate '45000' set message_text = 'rejected by a trigger'";
  }

  @Test
  void aDuplicateIsFoundThatIsNewerThanTheSnapshot() {
    Inbox inbox = application.bean(Inbox.class);
    Runnable first =
        () -> transaction("jdbc").executeWithoutResult(it -> inbox.admit("late", message("1")));
    transaction("jdbc")
        .executeWithoutResult(
            it -> {
              jdbc.execute("select count(*) from warren_inbox");
              CompletableFuture.runAsync(first).join();
              assertThat(inbox.admit("late", message("1"))).isFalse();
            });
  }

  @Test
  void aNameThatWouldBeTruncatedIsRejected() {
    Inbox inbox = application.bean(Inbox.class);
    assertThatThrownBy(
            () -> transaction("jdbc").execute(it -> inbox.admit("é".repeat(128), message("1"))))
        .hasMessageEndingWith("has 256 bytes; the limit with MySQL is 255");
  }

  @Test
  void aLockWaitTimeoutIsAnOutage() {
    String id = newId();
    AtomicInteger attempts = new AtomicInteger();
    script.actions.put(
        id,
        () -> {
          if (attempts.incrementAndGet() < 6) {
            jdbc.execute("signal sqlstate 'HY000' set mysql_errno = 1205");
          }
        });
    application.publish(queue + ".jpa", id);
    until(() -> effects(id) == 1);
  }

  @Test
  void unsafeSetupsFailTheStartup() {
    String url = server().create("unsafe");
    String isolation =
        "spring.datasource.hikari.transaction-isolation=TRANSACTION_READ_UNCOMMITTED";
    assertThatThrownBy(() -> new Application(url, List.of(), isolation).close())
        .rootCause()
        .hasMessageContaining("READ UNCOMMITTED");
    JdbcClient database = JdbcClient.create(new DriverManagerDataSource(url));
    for (String change :
        List.of(
            "modify message_id varchar(100) not null",
            "modify message_id varbinary(255) not null, engine = MyISAM")) {
      database.sql("alter table warren_inbox " + change).update();
      assertThatThrownBy(() -> new Application(url, List.of()).close())
          .rootCause()
          .hasMessageContaining("must be InnoDB tables with varbinary(255) keys");
    }
  }
}

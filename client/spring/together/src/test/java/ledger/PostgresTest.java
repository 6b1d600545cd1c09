package ledger;

import static ledger.Application.newId;
import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.time.Duration;
import java.util.List;
import org.awaitility.Awaitility;
import org.junit.jupiter.api.Test;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.simple.JdbcClient;
import servers.Servers;
import warren.spring.Outbox;
import warren.support.DatabaseServer;

/** The starter with PostgreSQL. */
class PostgresTest extends DatabaseContract {

  @Override
  DatabaseServer server() {
    return Servers.postgres();
  }

  @Override
  String script() {
    return "postgres.sql";
  }

  @Override
  boolean hasAutoCommit() {
    return false;
  }

  /** SQLSTATE 54000, program limit exceeded. */
  @Override
  String poison() {
    return "select repeat('xx', 1000000000)";
  }

  /** After this, PostgreSQL answers COMMIT with a rollback. */
  private void ignoreAnError() {
    assertThatThrownBy(() -> jdbc.execute("select 1 / 0")).isInstanceOf(DataAccessException.class);
  }

  @Test
  void anAbortedTransactionPublishesNothing() {
    assertThatThrownBy(
            () ->
                transaction("jdbc")
                    .executeWithoutResult(
                        it -> {
                          mapper.addEntry(newId());
                          send(Way.PREPARED, newId());
                          ignoreAnError();
                        }))
        .hasMessageContaining("the transaction cannot commit");
    assertPublished(Way.PREPARED);
  }

  @Test
  void theMessageOfAnAbortedTransactionIsParked() {
    String id = newId();
    script.actions.put(id, this::ignoreAnError);
    application.publish(queue + ".jdbc", id);
    application.receiveUntil(queue + ".jdbc.parked", id);
    assertThat(effects(id)).isZero();
  }

  @Test
  void theStartupUpgradesTheTriggerAndRejectsUnsafeSetups() {
    String url = server().create("checked");
    JdbcClient database;
    try (Application first = new Application(url, List.of())) {
      database = first.database;
    }
    database
        .sql(
            "create or replace function warren_outbox_renumber() returns trigger"
                + " language plpgsql as 'begin return null; end'")
        .update();
    database.sql("alter table warren_outbox alter properties type jsonb using '{}'").update();
    assertThatThrownBy(() -> new Application(url, List.of()).close())
        .rootCause()
        .hasMessageContaining("alter properties type text");
    assertThat(
            database
                .sql("select prosrc from pg_proc where proname = 'warren_outbox_renumber'")
                .query(String.class)
                .single())
        .contains("new.number");
    assertThatThrownBy(() -> new Application(url, List.of(), "warren.outbox.name=").close())
        .rootCause()
        .hasMessageContaining("name is empty");
  }

  @Test
  void aUserWhoCannotDeleteFailsTheStartup() {
    String url = server().create("limited");
    JdbcClient database;
    try (Application first = new Application(url, List.of())) {
      database = first.database;
    }
    // The check of the columns comes first, and must accept a domain.
    database.sql("create domain payload as bytea").update();
    database.sql("alter table warren_outbox alter body type payload").update();
    database.sql("create role limited; alter database limited set role limited").update();
    database.sql("set role none; grant select, update on warren_outbox to limited").update();
    assertThatThrownBy(() -> new Application(url, List.of()).close())
        .rootCause()
        .hasMessageContaining("grant DELETE");
  }

  @Test
  void aRetryIsSentUnderSustainedOverload() {
    try (Application busy = new Application(server().create("busy"), List.of())) {
      String insert =
          "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt)"
              + " select 'ledger', '', '%s', '{}', '', %s";
      String retries = busy.newQueue();
      String others = busy.newQueue();
      String insertOther = insert.formatted(others, "0");
      // Each sent row is replaced, so every page is full.
      for (String statement :
          List.of(
              insert.formatted(retries, "1e15"),
              "create function refill() returns trigger language plpgsql as $$ begin "
                  + insertOther
                  + "; return null; end $$",
              "create trigger refill after delete on warren_outbox"
                  + " for each row execute function refill()",
              insertOther + " from generate_series(1, 1000)")) {
        busy.database.sql(statement).update();
      }
      busy.receive(others);
      busy.database.sql("update warren_outbox set next_attempt = 0 where number = 1").update();
      busy.receive(retries);
    }
  }

  @Test
  void theRelayLeavesAReadOnlyServer() {
    try (Application demoted = new Application(server().create("demoted"), List.of())) {
      Outbox own = demoted.bean(Outbox.class);
      String name = demoted.newQueue();
      application
          .database
          .sql("alter database demoted set default_transaction_read_only = on")
          .update();
      application.count(
          "(select pg_terminate_backend(pid) from pg_stat_activity where datname = 'demoted') ended");
      Awaitility.await()
          .atMost(Application.TIMEOUT)
          .ignoreExceptions()
          .until(() -> own.health().problem().isPresent());
      // Only new connections are writable.
      application.database.sql("alter database demoted reset all").update();
      demoted
          .database
          .sql(
              "insert into warren_outbox (outbox, exchange, routing_key, properties, body,"
                  + " next_attempt) values ('ledger', '', ?, '{}', '', 0)")
          .param(name)
          .update();
      demoted.receive(name);
    }
  }

  @Test
  void healthCountsALimitedNumberOfRowsWhateverTheyHold() {
    application
        .database
        .sql(
            "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt)"
                + " select 'ledger', '', 'backlog', 'null', '', 1e15 from generate_series(1, 10100)")
        .update();
    try {
      assertThat(outbox.health().counts()).containsEntry(Outbox.Status.SENDING, 10_000L);
      assertThat(outbox.health().areCountsCapped()).isTrue();
      until(() -> outbox.health().oldestAge().compareTo(Duration.ofMillis(200)) > 0);
    } finally {
      application.database.sql("delete from warren_outbox where routing_key = 'backlog'").update();
    }
  }
}

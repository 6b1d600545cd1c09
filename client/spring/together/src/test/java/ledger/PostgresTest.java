package ledger;

import static ledger.Application.newId;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import org.junit.jupiter.api.Test;
import org.springframework.dao.DataAccessException;
import servers.Servers;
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
}

package warren.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.support.converter.SimpleMessageConverter;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

class RecordedMessagesTest {

  private final RecordedMessages recorded = new RecordedMessages();

  private static OutgoingMessage message(String id) {
    return OutgoingMessage.toQueue("orders").id(id);
  }

  @Test
  void onlyWhatWouldBePublishedIsRecorded() {
    recorded.sender().send(message("sent"));
    recorded.preparedSender().prepare("prepared", message("dropped")).rollback();
    recorded.preparedSender().prepare("prepared", message("prepared")).commit();
    TransactionTemplate transaction =
        new TransactionTemplate(
            new JdbcTransactionManager(new DriverManagerDataSource("jdbc:sqlite::memory:")));
    transaction.executeWithoutResult(
        status -> {
          recorded.outbox().save(message("saved"));
          Object savepoint = status.createSavepoint();
          recorded.outbox().save(message("undone"));
          status.rollbackToSavepoint(savepoint);
        });
    transaction.executeWithoutResult(
        status -> {
          recorded.preparedSender().sendOnCommit("prepared", message("rolled back"));
          status.setRollbackOnly();
        });
    assertThat(recorded.messages())
        .extracting(OutgoingMessage::id)
        .containsExactly("sent", "prepared", "saved");
  }

  @Test
  void theContentCanBeAsserted() {
    recorded.outbox().save(message("1").json(List.of("tea")).group("ada"));
    OutgoingMessage saved = recorded.messages().get(0);
    assertThat(saved.payload()).isEqualTo(List.of("tea"));
    assertThat(saved.headers()).isEqualTo(Map.of("x-group-id", "ada"));
    assertThat(saved.properties()).containsEntry("content_type", "application/json");
    assertThat(saved.toString()).contains("ada", "tea");
  }

  @Test
  void savesThatTheOutboxRejectsAreRejected() {
    TransactionTemplate readOnly =
        new TransactionTemplate(
            new JdbcTransactionManager(new DriverManagerDataSource("jdbc:sqlite::memory:")));
    readOnly.setReadOnly(true);
    assertThatThrownBy(
            () -> readOnly.executeWithoutResult(it -> recorded.outbox().save(message("1"))))
        .hasMessageContaining("the current one is read-only");
    RecordedMessages strict = RecordedMessages.strict(new SimpleMessageConverter());
    assertThatThrownBy(() -> strict.outbox().save(message("2")))
        .hasMessageContaining("requires a transaction");
    assertThatThrownBy(() -> strict.sender().send(message("3").json(new Object())))
        .isInstanceOf(IllegalArgumentException.class);
  }
}

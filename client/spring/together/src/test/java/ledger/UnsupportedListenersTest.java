package ledger;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import reactor.core.publisher.Mono;
import servers.Servers;
import warren.spring.Idempotent;
import warren.spring.WarrenAutoConfiguration;

/** The startup fails if {@code @Idempotent} could not keep its guarantee. */
class UnsupportedListenersTest {

  static class Plain {
    @Idempotent("test")
    @Transactional(timeoutString = "${seconds:5}")
    void handle() {}
  }

  static class ReturnsFuture {
    @Idempotent("test")
    CompletableFuture<Void> handle() {
      return new CompletableFuture<>();
    }
  }

  static class ReturnsMono {
    @Idempotent("test")
    Mono<Void> handle() {
      return Mono.empty();
    }
  }

  static class RunsAsync {
    @Idempotent("test")
    @Async
    void handle() {}
  }

  static class RequiresNew {
    @Idempotent("test")
    @Transactional(propagation = Propagation.REQUIRES_NEW)
    void handle() {}
  }

  static class Final {
    @Idempotent("test")
    final void handle() {}
  }

  static class Batch {
    @Idempotent("test")
    @RabbitListener(queues = "test", batch = "true")
    void handle(List<String> batch) {}
  }

  @TempDir private Path directory;

  private ApplicationContextRunner with(Class<?> listener) {
    DataSource source = new DriverManagerDataSource("jdbc:sqlite:" + directory.resolve("test.db"));
    CachingConnectionFactory connections = new CachingConnectionFactory();
    connections.setAddresses(Servers.cluster().addresses());
    connections.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
    connections.setPublisherReturns(true);
    return new ApplicationContextRunner()
        .withConfiguration(AutoConfigurations.of(WarrenAutoConfiguration.class))
        .withBean(ConnectionFactory.class, () -> connections)
        .withBean(DataSource.class, () -> source)
        .withBean(JdbcTransactionManager.class, () -> new JdbcTransactionManager(source))
        .withBean(listener);
  }

  static Stream<Arguments> listeners() {
    return Stream.of(
        Arguments.of(ReturnsFuture.class, "must not be asynchronous"),
        Arguments.of(ReturnsMono.class, "must not be asynchronous"),
        Arguments.of(RunsAsync.class, "must not be asynchronous"),
        Arguments.of(RequiresNew.class, "cannot be REQUIRES_NEW"),
        Arguments.of(Final.class, "must not be private, static or final"),
        Arguments.of(Batch.class, "not batches"));
  }

  @ParameterizedTest
  @MethodSource("listeners")
  void theStartupFails(Class<?> listener, String reason) {
    with(listener)
        .run(
            context ->
                assertThat(context)
                    .getFailure()
                    .rootCause()
                    .hasMessageContainingAll(listener.getName() + ".handle", reason));
  }

  @Test
  void aListenerNeedsTheInbox() {
    with(Plain.class).run(context -> assertThat(context).hasNotFailed());
    with(Plain.class)
        .withPropertyValues("warren.outbox.enabled=false")
        .run(
            context ->
                assertThat(context)
                    .getFailure()
                    .rootCause()
                    .hasMessageContaining("warren.outbox.enabled=true"));
  }
}

package ledger;

import static ledger.Application.newId;
import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.context.SmartLifecycle;
import org.springframework.transaction.support.TransactionTemplate;
import servers.Servers;
import warren.spring.MessageSender;
import warren.spring.Outbox;
import warren.spring.OutgoingMessage;
import warren.support.Proxy;
import warren.support.Proxy.Fault;

/** The connection to the broker breaks between a publish and its confirm. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class ReconnectionTest {

  private Proxy proxy;
  private Application application;

  @BeforeAll
  void start() {
    proxy = Proxy.to(Servers.cluster().port());
    application =
        new Application(
            Servers.postgres().create("reconnection"),
            List.of(),
            "spring.rabbitmq.addresses=127.0.0.1:" + proxy.port());
    // The relay would send a second copy if this machine stalled for the whole grace period.
    application.context.getBean("outboxRelay", SmartLifecycle.class).stop();
  }

  @AfterAll
  void stop() throws IOException {
    application.close();
    proxy.close();
  }

  /** A message to a new queue, whose first publish meets the fault. */
  private OutgoingMessage doomed(Fault fault) {
    OutgoingMessage message = OutgoingMessage.toQueue(application.newQueue());
    AtomicBoolean isSpent = new AtomicBoolean();
    proxy.inject(it -> it.contains(message.id()) && !isSpent.getAndSet(true) ? fault : Fault.NONE);
    return message;
  }

  private void assertStoredOnce(OutgoingMessage message, int cutsBefore) {
    assertThat(proxy.cuts()).isEqualTo(cutsBefore + 1);
    String last = newId();
    application.publish(message.routingKey(), last);
    assertThat(application.receiveUntil(message.routingKey(), last))
        .containsExactly(message.id(), last);
  }

  @ParameterizedTest
  @EnumSource(names = {"LOSE_REQUEST", "LOSE_RESPONSE"})
  void aSentMessageIsStoredOnce(Fault fault) {
    int cuts = proxy.cuts();
    OutgoingMessage message = doomed(fault);
    application.bean(MessageSender.class).send(message);
    assertStoredOnce(message, cuts);
  }

  @ParameterizedTest
  @EnumSource(names = {"LOSE_REQUEST", "LOSE_RESPONSE"})
  void aSavedMessageIsStoredOnce(Fault fault) {
    int cuts = proxy.cuts();
    OutgoingMessage message = doomed(fault);
    application
        .bean(TransactionTemplate.class)
        .executeWithoutResult(it -> application.bean(Outbox.class).save(message));
    until(() -> application.count("warren_outbox") == 0);
    assertStoredOnce(message, cuts);
  }
}

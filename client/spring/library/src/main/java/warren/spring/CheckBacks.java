package warren.spring;

import java.util.List;
import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.context.SmartLifecycle;

/** Answers the check-backs in the queues that {@code warren.prepared.checks} names. */
final class CheckBacks implements SmartLifecycle {

  private static final Logger log = LoggerFactory.getLogger(CheckBacks.class);

  private final PreparedSender sender;
  private final List<SimpleMessageListenerContainer> containers;
  private final LastError lastError = new LastError();

  CheckBacks(ConnectionFactory connections, PreparedSender sender, Map<String, String> checks) {
    this.sender = sender;
    if (checks.values().stream().distinct().count() < checks.size()) {
      throw new IllegalStateException(
          "warren.prepared.checks needs a separate check queue for each staging queue");
    }
    containers =
        checks.entrySet().stream()
            .map(it -> container(connections, it.getKey(), it.getValue()))
            .toList();
  }

  private SimpleMessageListenerContainer container(
      ConnectionFactory connections, String staging, String checks) {
    SimpleMessageListenerContainer container = new SimpleMessageListenerContainer(connections);
    container.setQueueNames(checks);
    container.setMissingQueuesFatal(false);
    container.setMessageListener(question -> answer(staging, question));
    container.afterPropertiesSet();
    return container;
  }

  private void answer(String staging, Message question) {
    try {
      Decision decision = sender.recordedDecision(question).orElse(Decision.LATER);
      if (decision == Decision.LATER) {
        log.warn(
            "no available database has a record of the prepared message {}",
            question.getMessageProperties().getMessageId());
      }
      sender.answer(staging, question, decision);
    } catch (RuntimeException e) {
      // The broker asks again. A redelivery would hold up the check-backs of other databases.
      lastError.set("cannot answer a check-back", e);
    }
  }

  @Override
  public void start() {
    containers.forEach(SimpleMessageListenerContainer::start);
  }

  @Override
  public void stop() {
    containers.forEach(SimpleMessageListenerContainer::stop);
  }

  @Override
  public boolean isRunning() {
    return containers.stream().anyMatch(SimpleMessageListenerContainer::isRunning);
  }
}

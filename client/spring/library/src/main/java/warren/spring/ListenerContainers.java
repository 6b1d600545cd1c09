package warren.spring;

import java.util.List;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.rabbit.listener.AbstractMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.RabbitListenerEndpointRegistry;
import org.springframework.beans.factory.BeanFactory;

/** The application's listener containers. Spring does not pass the container to its advice. */
final class ListenerContainers {

  private static final Logger log = LoggerFactory.getLogger(ListenerContainers.class);

  private final BeanFactory beans;

  ListenerContainers(BeanFactory beans) {
    this.beans = beans;
  }

  /** Whether a listener container is among the callers. */
  static boolean isCaller() {
    return StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE)
        .walk(
            frames ->
                frames.anyMatch(
                    frame -> frame.getDeclaringClass() == AbstractMessageListenerContainer.class));
  }

  /**
   * Whether a listener of the queue acknowledges manually.
   *
   * @param hasChannel whether the listener has a channel parameter, which decides if the queue has
   *     containers of both kinds
   */
  boolean isManual(String queue, boolean hasChannel) {
    List<Boolean> modes =
        all()
            .filter(container -> List.of(container.getQueueNames()).contains(queue))
            .map(container -> container.getAcknowledgeMode().isManual())
            .distinct()
            .toList();
    if (modes.isEmpty() && hasChannel) {
      log.error(
          "the listener container of {} is neither a bean nor registered: if it acknowledges"
              + " manually, a message remains unacknowledged",
          queue);
    }
    return modes.contains(true) && (modes.size() == 1 || hasChannel);
  }

  private Stream<AbstractMessageListenerContainer> all() {
    return Stream.concat(
        beans.getBeanProvider(AbstractMessageListenerContainer.class).stream(),
        beans.getBeanProvider(RabbitListenerEndpointRegistry.class).stream()
            .flatMap(registry -> registry.getListenerContainers().stream())
            .filter(AbstractMessageListenerContainer.class::isInstance)
            .map(AbstractMessageListenerContainer.class::cast));
  }
}

package warren.spring;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.util.Optional;
import org.aopalliance.aop.Advice;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.config.AbstractRabbitListenerContainerFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.util.ObjectUtils;

/**
 * Provides the message that a listener method is being called for, whatever the method's parameters
 * are. It is an advice around each call of a listener.
 */
final class CurrentMessage implements BeanPostProcessor, MethodInterceptor {

  private static final Logger log = LoggerFactory.getLogger(CurrentMessage.class);

  /** A message and its settlement, or a batch and null. */
  private record Delivery(Object data, Settlement settlement) {}

  // Not static: contexts of one process must not see each other's messages.
  @SuppressWarnings("ThreadLocalUsage")
  private final ThreadLocal<Delivery> current = new ThreadLocal<>();

  private final ListenerContainers containers;

  CurrentMessage(ListenerContainers containers) {
    this.containers = containers;
  }

  /** The message; null outside of listeners. */
  Message get() {
    Delivery delivery = current.get();
    if (delivery == null) {
      if (ListenerContainers.isCaller()) {
        throw new IllegalStateException(
            "@Idempotent and @PreparedCheck require a listener container from a container factory"
                + " bean, whose advice chain is not replaced after its initialization");
      }
      return null;
    }
    if (delivery.data() instanceof Message message) {
      return message;
    }
    throw new IllegalStateException(
        "listeners with @Idempotent or @PreparedCheck take messages one by one, no batches");
  }

  /** The settlement of the message; empty outside of listeners and for batches. */
  Optional<Settlement> settlement() {
    return Optional.ofNullable(current.get()).map(Delivery::settlement);
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (bean instanceof AbstractRabbitListenerContainerFactory<?> factory) {
      // First, to settle after all retries. Also last, because other advice may replace the
      // message.
      Advice[] chain = factory.getAdviceChain() == null ? new Advice[0] : factory.getAdviceChain();
      factory.setAdviceChain(
          ObjectUtils.addObjectToArray(ObjectUtils.addObjectToArray(chain, this, 0), this));
    }
    return bean;
  }

  /** Around {@code invokeListener(Channel, Object)} of a listener container. */
  @Override
  @SuppressWarnings("ReferenceEquality") // An equal message is another delivery.
  public Object invoke(MethodInvocation call) throws Throwable {
    Object[] arguments = call.getArguments();
    Delivery before = current.get();
    if (arguments.length != 2 || (before != null && before.data() == arguments[1])) {
      return call.proceed();
    }
    Delivery delivery =
        new Delivery(
            arguments[1],
            arguments[1] instanceof Message message
                ? new Settlement(
                    (Channel) arguments[0], message.getMessageProperties().getDeliveryTag())
                : null);
    current.set(delivery);
    Throwable failure = null;
    try {
      return call.proceed();
    } catch (Throwable e) {
      failure = e;
      throw e;
    } finally {
      if (before == null) {
        current.remove();
      } else {
        current.set(before);
      }
      if (delivery.data() instanceof Message message) {
        settle(message.getMessageProperties().getConsumerQueue(), delivery.settlement(), failure);
      }
    }
  }

  private void settle(String queue, Settlement settlement, Throwable failure) {
    if (settlement.isOwed() && containers.isManual(queue, settlement.hasChannel())) {
      try {
        settlement.settle(failure);
      } catch (IOException | ShutdownSignalException | AmqpException | IllegalStateException e) {
        log.warn("the channel is closed, so a message of {} will be redelivered", queue, e);
      }
    }
  }
}

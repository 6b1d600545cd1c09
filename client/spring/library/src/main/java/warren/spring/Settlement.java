package warren.spring;

import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.rabbit.listener.support.ContainerUtils;
import org.springframework.util.ClassUtils;

/**
 * The acknowledgement of one delivery to an {@link Idempotent} listener that acknowledges manually.
 *
 * <p>An acknowledgement before the commit would lose the message if the commit failed, so the
 * listener's call is deferred. If the listener does not get to settle the delivery, because it is a
 * duplicate or was parked, the starter does.
 */
final class Settlement {

  private static final String ACK = "basicAck";
  private static final String REJECT = "basicReject";
  private static final Set<String> SETTLING = Set.of(ACK, "basicNack", REJECT);

  @SuppressWarnings("ArrayRecordComponent") // Calls are never compared.
  private record Call(Method method, Channel channel, Object[] arguments) {

    Object run() throws Throwable {
      try {
        return method.invoke(channel, arguments);
      } catch (InvocationTargetException e) {
        throw e.getCause();
      }
    }

    boolean isAck() {
      return method.getName().equals(ACK);
    }

    boolean settles(long tag) {
      if (!SETTLING.contains(method.getName())) {
        return false;
      }
      long last = (Long) arguments[0];
      boolean isMultiple = !method.getName().equals(REJECT) && (Boolean) arguments[1];
      return last == tag || (isMultiple && (last == 0 || last > tag));
    }
  }

  private final Channel channel;
  private final long tag;

  /** The listener may pass its channel to another thread. */
  private final ReentrantLock lock = new ReentrantLock();

  private boolean isDeferring;
  private Call deferred;
  private boolean isSettled;

  // Only the container's thread uses these.
  private boolean isIdempotent;
  private boolean hasChannel;
  private boolean isOwed;

  Settlement(Channel channel, long tag) {
    this.channel = channel;
    this.tag = tag;
  }

  /**
   * Replaces the channel among a listener's arguments with one that defers the settlement. Returns
   * false if an enclosing call is already deferring it.
   */
  boolean defer(Object[] arguments) {
    if (isDeferring) {
      return false;
    }
    isIdempotent = true;
    isOwed = false;
    isDeferring = true;
    for (int index = 0; index < arguments.length; index++) {
      if (arguments[index] instanceof Channel target) {
        hasChannel = true;
        arguments[index] =
            Proxy.newProxyInstance(
                target.getClass().getClassLoader(),
                ClassUtils.getAllInterfaces(target),
                (proxy, method, values) -> intercept(new Call(method, target, values)));
      }
    }
    return true;
  }

  private Object intercept(Call call) throws Throwable {
    if (call.settles(tag)) {
      lock.lock();
      try {
        if (isDeferring) {
          deferred = call;
          return null;
        }
        isSettled = true;
      } finally {
        lock.unlock();
      }
    }
    return call.run();
  }

  /** Whether the listener has rejected the delivery, in which case its work must not commit. */
  boolean isRejected() {
    lock.lock();
    try {
      return deferred != null && !deferred.isAck();
    } finally {
      lock.unlock();
    }
  }

  /** Sends the deferred call, unless it would acknowledge work that has failed. */
  void release(boolean hasSucceeded) throws Throwable {
    Call call;
    lock.lock();
    try {
      call = deferred;
      deferred = null;
      isDeferring = false;
    } finally {
      lock.unlock();
    }
    if (call != null && call.isAck() && !hasSucceeded) {
      isOwed = true;
    } else if (call != null) {
      intercept(call);
    }
  }

  /** Records that the listener will not settle the delivery. */
  void takeOver() {
    isOwed = isIdempotent;
  }

  /** Whether the starter must settle the delivery if the container does not. */
  boolean isOwed() {
    return isOwed && !isSettled;
  }

  /** Whether the listener has a parameter through which it could acknowledge. */
  boolean hasChannel() {
    return hasChannel;
  }

  /**
   * Settles the delivery as a container with automatic acknowledgement would.
   *
   * @param failure the exception that reaches the container, or null
   */
  void settle(Throwable failure) throws IOException {
    if (failure == null) {
      channel.basicAck(tag, false);
      return;
    }
    if (ContainerUtils.isRejectManual(failure)) {
      // The container rejects it, even in manual mode.
      return;
    }
    boolean requeues = true;
    for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
      requeues &= !(cause instanceof AmqpRejectAndDontRequeueException);
    }
    channel.basicReject(tag, requeues);
  }
}

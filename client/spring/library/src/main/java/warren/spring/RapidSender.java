package warren.spring;

import com.rabbitmq.client.Channel;
import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.springframework.amqp.AmqpIOException;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import warren.spring.MessageSender.Parcel;
import warren.spring.NotSentException.Reason;

/** Sends rapid messages on one channel without confirms. A message that fails is lost. */
final class RapidSender extends Worker {

  private static final int MAX_QUEUED = 1024;

  /** How soon it is noticed that the application stops. */
  private static final long TICK_MILLIS = 100;

  private final ConnectionFactory connections;
  private final BlockingQueue<Parcel> queue = new LinkedBlockingQueue<>(MAX_QUEUED);
  private Channel channel;

  RapidSender(ConnectionFactory connections) {
    super("rapid-sender", new LastError());
    this.connections = connections;
  }

  void send(Parcel parcel, Duration timeout) {
    try {
      if (queue.offer(parcel, timeout.toNanos(), TimeUnit.NANOSECONDS)) {
        return;
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
    throw new NotSentException(
        Reason.NO_CONNECTION, MAX_QUEUED + " rapid messages are waiting for the broker", null);
  }

  @Override
  void work() throws InterruptedException {
    while (!isStopped() || !queue.isEmpty()) {
      Parcel parcel = queue.poll(TICK_MILLIS, TimeUnit.MILLISECONDS);
      try {
        if (parcel != null) {
          if (channel == null || !channel.isOpen()) {
            channel = Channels.open(connections.createConnection());
          }
          channel.basicPublish(
              parcel.exchange(),
              parcel.routingKey(),
              Channels.properties(parcel.message()),
              parcel.message().getBody());
        }
      } catch (IOException e) {
        throw new AmqpIOException(e);
      }
    }
  }
}

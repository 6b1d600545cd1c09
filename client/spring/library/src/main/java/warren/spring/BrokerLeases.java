package warren.spring;

import com.rabbitmq.client.Channel;
import com.rabbitmq.client.DefaultConsumer;
import com.rabbitmq.client.ShutdownSignalException;
import java.io.IOException;
import java.util.concurrent.TimeoutException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.amqp.AmqpIOException;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;

/**
 * Leases that the broker gives to one of several instances of an application: the exclusive place
 * of a consumer at a queue. They end with the connection. The Rust library asks for the same ones.
 */
final class BrokerLeases {

  private static final Logger log = LoggerFactory.getLogger(BrokerLeases.class);

  private final ConnectionFactory connections;

  BrokerLeases(ConnectionFactory connections) {
    this.connections = connections;
  }

  Lease open(String name) {
    return new Lease(connections.createConnection(), "lease." + name);
  }

  /** A channel that holds a lease, or waits for it. */
  static final class Lease implements AutoCloseable {

    private final Connection connection;
    private final String queue;
    private Channel channel;
    private volatile boolean isHeld;

    private Lease(Connection connection, String queue) {
      this.connection = connection;
      this.queue = queue;
    }

    /** Takes the lease if it is free, and returns whether this process holds it. */
    boolean claim() {
      try {
        if (channel == null) {
          channel = Channels.open(connection);
        }
        // The broker logs every refused request, so ask only if the lease looks free.
        if (!isHeld
            && channel.queueDeclare(queue, true, false, false, null).getConsumerCount() == 0) {
          isHeld = true;
          channel.basicConsume(
              queue,
              false,
              "",
              false,
              true,
              null,
              new DefaultConsumer(channel) {
                @Override
                public void handleCancel(String consumerTag) {
                  isHeld = false;
                }
              });
        }
        return isHeld;
      } catch (IOException e) {
        if (String.valueOf(e.getCause()).contains("in exclusive use")) {
          return false;
        }
        throw new AmqpIOException(e);
      }
    }

    boolean isOpen() {
      return channel == null || channel.isOpen();
    }

    @Override
    public void close() {
      try {
        if (channel != null && channel.isOpen()) {
          channel.close();
        }
      } catch (IOException | TimeoutException | ShutdownSignalException e) {
        log.debug("the lease ended before it was given back", e);
      } finally {
        // Closes nothing, unless the application has Spring make many connections.
        connection.close();
      }
    }
  }
}

package warren.spring;

import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.Channel;
import java.io.IOException;
import org.springframework.amqp.AmqpIOException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.Connection;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.connection.PublisherCallbackChannelImpl;
import org.springframework.amqp.rabbit.support.DefaultMessagePropertiesConverter;

/** What the starter needs of Spring's connections and channels. */
final class Channels {

  /** The bytes that Spring's correlation headers add to a message. */
  private static final int CORRELATION_HEADERS = 200;

  private Channels() {}

  /**
   * The factory for the starter's publishing. It has a connection of its own, because a broker that
   * blocks publishers must not hold up the application's consumers.
   */
  static ConnectionFactory withConfirms(ConnectionFactory connections) {
    ConnectionFactory own = connections.getPublisherConnectionFactory();
    if (own instanceof CachingConnectionFactory caching
        && !connections.isSimplePublisherConfirms()) {
      caching.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
      caching.setPublisherReturns(true);
      allowTransactions(caching);
    }
    if (connections instanceof CachingConnectionFactory caching && caching.isPublisherConfirms()) {
      allowTransactions(caching);
    }
    ConnectionFactory chosen = own == null ? connections : own;
    if (!chosen.isPublisherConfirms() || !chosen.isPublisherReturns()) {
      throw new IllegalStateException(
          "reliable messages need correlated confirms and returns: set"
              + " spring.rabbitmq.publisher-confirm-type=correlated and"
              + " spring.rabbitmq.publisher-returns=true");
    }
    return chosen;
  }

  /**
   * Spring also asks for confirms on transacted channels, which makes the broker close them. Such a
   * channel is replaced by one without confirms.
   */
  private static void allowTransactions(CachingConnectionFactory connections) {
    connections.setPublisherChannelFactory(
        (channel, executor) ->
            new PublisherCallbackChannelImpl(
                isRefusedAsTransacted(channel) ? transacted(channel) : channel, executor));
  }

  private static boolean isRefusedAsTransacted(Channel channel) {
    return channel.getCloseReason() != null
        && channel.getCloseReason().getReason() instanceof AMQP.Channel.Close close
        && close.getReplyText().contains("from tx to confirm");
  }

  private static Channel transacted(Channel closed) {
    try {
      Channel channel =
          closed
              .getConnection()
              .openChannel()
              .orElseThrow(() -> new IOException("the connection has no more channels"));
      channel.txSelect();
      return channel;
    } catch (IOException e) {
      throw new AmqpIOException(e);
    }
  }

  /** A channel of the client library, which has no confirms and is not cached. */
  static Channel open(Connection connection) throws IOException {
    com.rabbitmq.client.Connection delegate = connection.getDelegate();
    Channel channel = delegate == null ? null : delegate.createChannel();
    if (channel == null) {
      throw new IOException("the connection has no more channels");
    }
    return channel;
  }

  static AMQP.BasicProperties properties(Message message) {
    return new DefaultMessagePropertiesConverter()
        .fromMessageProperties(message.getMessageProperties(), "UTF-8");
  }

  /**
   * Why the message's headers do not fit into a frame; null if they do. The client library would
   * count the message without sending it, and then take later confirms for those of other messages.
   */
  static String oversize(Channel channel, Message message) {
    int limit = channel.getConnection().getFrameMax();
    try {
      int size = properties(message).toFrame(0, 0).size() + CORRELATION_HEADERS;
      return limit == 0 || size <= limit
          ? null
          : "its headers need " + size + " bytes, and a frame has at most " + limit;
    } catch (IOException | IllegalArgumentException e) {
      return "its headers cannot be encoded: " + e.getMessage();
    }
  }
}

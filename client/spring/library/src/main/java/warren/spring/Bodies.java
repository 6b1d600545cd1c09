package warren.spring;

import java.util.Map;
import java.util.Optional;
import java.util.function.Supplier;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.support.converter.MessageConversionException;
import org.springframework.amqp.support.converter.MessageConverter;

/** Converts the values of JSON messages as {@code RabbitTemplate.convertAndSend} would. */
final class Bodies {

  private final Json json;
  private final Supplier<Optional<MessageConverter>> converter;

  Bodies(Json json, Supplier<Optional<MessageConverter>> converter) {
    this.json = json;
    this.converter = converter;
  }

  /** The message with bytes as its body. Refuses what could never be sent. */
  OutgoingMessage encode(OutgoingMessage message) {
    OutgoingMessage encoded = message.isJson() ? convert(message) : message;
    StoredProperties.check(encoded.exchange(), encoded.routingKey(), encoded.storedProperties());
    return encoded;
  }

  private OutgoingMessage convert(OutgoingMessage message) {
    Message converted = withConverter(message.payload());
    return converted == null
        ? message.converted(json.body(message.payload()), Map.of())
        : message.converted(converted.getBody(), converted.getMessageProperties().getHeaders());
  }

  /** Null unless the converter writes the value as JSON that needs no content encoding. */
  private Message withConverter(Object value) {
    MessageConverter found = converter.get().orElse(null);
    if (found == null || value == null) {
      return null;
    }
    MessageProperties properties = new MessageProperties();
    // A delegating converter chooses by this.
    properties.setContentType(MessageProperties.CONTENT_TYPE_JSON);
    try {
      Message message = found.toMessage(value, properties);
      String type = message.getMessageProperties().getContentType();
      String encoding = message.getMessageProperties().getContentEncoding();
      return type != null
              && type.contains("json")
              && (encoding == null || encoding.equalsIgnoreCase("UTF-8"))
          ? message
          : null;
    } catch (IllegalArgumentException | MessageConversionException e) {
      // It is for another format. If the value has no JSON at all, the mapper says so.
      return null;
    }
  }
}

package warren.spring;

import java.math.BigInteger;
import java.nio.charset.StandardCharsets;
import java.util.Date;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageDeliveryMode;
import org.springframework.amqp.core.MessageProperties;

/**
 * A message's properties in the form that an outbox stores as JSON, and their way to AMQP. The
 * names are those of {@code client/schema}; there must be no others.
 */
final class StoredProperties {

  static final String MESSAGE_ID = "message_id";
  static final String CONTENT_TYPE = "content_type";
  static final String CONTENT_ENCODING = "content_encoding";
  static final String PRIORITY = "priority";
  static final String CORRELATION_ID = "correlation_id";
  static final String REPLY_TO = "reply_to";
  static final String EXPIRATION = "expiration";
  static final String TYPE = "type";
  static final String TIMESTAMP = "timestamp";
  static final String TRANSIENT = "transient";
  static final String HEADERS = "headers";

  /** The longest name, key or short property that AMQP can carry, in octets. */
  private static final int LONGEST = 255;

  private StoredProperties() {}

  /** The message as Spring AMQP sends it. */
  @SuppressWarnings("JavaUtilDate") // Spring AMQP has these.
  static Message toAmqp(Map<String, ?> stored, byte[] body) {
    MessageProperties properties = new MessageProperties();
    String id = text(stored, MESSAGE_ID);
    // Consumers would take all messages with an empty id for duplicates.
    properties.setMessageId("".equals(id) ? null : id);
    properties.setContentType(text(stored, CONTENT_TYPE));
    properties.setContentEncoding(text(stored, CONTENT_ENCODING));
    properties.setCorrelationId(text(stored, CORRELATION_ID));
    properties.setReplyTo(text(stored, REPLY_TO));
    properties.setType(text(stored, TYPE));
    if (stored.get(PRIORITY) instanceof Number priority) {
      properties.setPriority(priority.intValue());
    } else {
      properties.setPriority(null);
    }
    if (stored.get(EXPIRATION) instanceof Number millis) {
      properties.setExpiration(String.valueOf(millis.longValue()));
    }
    if (stored.get(TIMESTAMP) instanceof Number seconds) {
      properties.setTimestamp(new Date(seconds.longValue() * 1000));
    }
    properties.setDeliveryMode(
        Boolean.TRUE.equals(stored.get(TRANSIENT))
            ? MessageDeliveryMode.NON_PERSISTENT
            : MessageDeliveryMode.PERSISTENT);
    if (stored.get(HEADERS) instanceof Map<?, ?> headers) {
      headers.forEach(
          (name, value) ->
              properties.setHeader(String.valueOf(name), header(String.valueOf(name), value)));
    }
    return new Message(body, properties);
  }

  /** Refuses what AMQP cannot carry. */
  static void check(String exchange, String routingKey, Map<String, ?> properties) {
    if (properties == null) {
      throw new IllegalArgumentException("the stored properties are no JSON object");
    }
    short255("the exchange's name", exchange);
    short255("the routing key", routingKey);
    properties.forEach(
        (name, value) -> {
          if (value != null && !isValid(name, value)) {
            throw new IllegalArgumentException(
                "the property " + name + " is unknown, or cannot be " + value);
          } else if (value instanceof String text) {
            short255("the property " + name, text);
          } else if (value instanceof Map<?, ?> headers) {
            headers.keySet().forEach(header -> short255("a header's name", (String) header));
          }
        });
  }

  private static boolean isValid(String name, Object value) {
    long number =
        value instanceof Integer || value instanceof Long ? ((Number) value).longValue() : -1;
    return switch (name) {
      case MESSAGE_ID, CONTENT_TYPE, CONTENT_ENCODING, CORRELATION_ID, REPLY_TO, TYPE ->
          value instanceof String;
      case PRIORITY -> number >= 0 && number <= 255;
      case EXPIRATION, TIMESTAMP -> number >= 0;
      case TRANSIENT -> value instanceof Boolean;
      case HEADERS -> value instanceof Map;
      default -> false;
    };
  }

  private static void short255(String what, String text) {
    int length = text.getBytes(StandardCharsets.UTF_8).length;
    if (length > LONGEST) {
      throw new IllegalArgumentException(what + " has " + length + " bytes; AMQP allows 255");
    }
  }

  private static String text(Map<String, ?> stored, String name) {
    return stored.get(name) instanceof String text ? text : null;
  }

  /** A header's value in the types that the Rust library sends, too. */
  static Object header(String name, Object value) {
    if (value == null
        || value instanceof String
        || value instanceof Boolean
        || value instanceof Long
        || value instanceof Double) {
      return value;
    }
    if (value instanceof Integer || value instanceof Short || value instanceof Byte) {
      return ((Number) value).longValue();
    }
    if (value instanceof BigInteger number && number.bitLength() < Long.SIZE) {
      return number.longValue();
    }
    if (value instanceof Number number) {
      return number.doubleValue();
    }
    if (value instanceof List<?> values) {
      return values.stream().map(element -> header(name, element)).toList();
    }
    if (value instanceof Map<?, ?> fields) {
      Map<String, Object> table = new LinkedHashMap<>();
      fields.forEach((key, field) -> table.put(String.valueOf(key), header(name, field)));
      return table;
    }
    throw new IllegalArgumentException(
        "the header '" + name + "' cannot be sent as a " + value.getClass().getName());
  }
}

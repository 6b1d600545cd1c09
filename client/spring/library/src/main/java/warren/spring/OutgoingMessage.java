package warren.spring;

import java.time.Duration;
import java.time.Instant;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;

/**
 * A message to be sent. {@link #to} begins one:
 *
 * <pre>{@code
 * OutgoingMessage.to("orders", "order.created")
 *     .json(order)
 *     .header("tenant", "acme")
 *     .expiresAfter(Duration.ofHours(1));
 * }</pre>
 *
 * <p>Every message has an id of its own, which consumers know it by when it comes twice. Messages
 * are immutable: each method returns another one.
 */
public final class OutgoingMessage {

  /** How long a delayed-message exchange keeps a message, in milliseconds. */
  private static final String DELAY = "x-delay";

  /** Makes Warren refuse a message that it would deliver without its delay. */
  static final String DELAY_REQUIRED = "x-delay-required";

  /** What a de-duplicating queue or exchange remembers of a message. */
  static final String DEDUPLICATION = "x-deduplication-header";

  private static final String TRACE_PARENT = "traceparent";
  static final String GROUP = "x-group-id";
  private static final String SCHEMA = "schema-id";

  /** The queue that gets notices of the message, and after how many milliseconds it is told of. */
  private static final String NOTIFY = "x-notify";

  private static final String CHECK_AFTER = "x-check-after";

  private final String exchange;
  private final String routingKey;
  private final Map<String, Object> properties;
  private final Map<String, Object> headers;
  private final Object payload;
  private final boolean isJson;
  private final boolean isRapid;

  private OutgoingMessage(
      String exchange,
      String routingKey,
      Map<String, Object> properties,
      Map<String, Object> headers,
      Object payload,
      boolean isJson,
      boolean isRapid) {
    this.exchange = exchange;
    this.routingKey = routingKey;
    this.properties = properties;
    this.headers = headers;
    this.payload = payload;
    this.isJson = isJson;
    this.isRapid = isRapid;
  }

  /**
   * A message to an exchange with a routing key. With an empty exchange the key is a queue's name.
   */
  public static OutgoingMessage to(String exchange, String routingKey) {
    Objects.requireNonNull(exchange, "a message needs an exchange; the default one is \"\"");
    Objects.requireNonNull(routingKey, "a message needs a routing key");
    Map<String, Object> properties = new LinkedHashMap<>();
    properties.put(StoredProperties.MESSAGE_ID, UUID.randomUUID().toString());
    properties.put(StoredProperties.TIMESTAMP, Instant.now().getEpochSecond());
    return new OutgoingMessage(
        exchange, routingKey, properties, Map.of(), new byte[0], false, false);
  }

  /** A message to a queue. */
  public static OutgoingMessage toQueue(String queue) {
    return to("", queue);
  }

  /** Sets the body. */
  public OutgoingMessage body(byte[] body) {
    return new OutgoingMessage(
        exchange, routingKey, properties, headers, body.clone(), false, isRapid);
  }

  /**
   * Sets the body to a value's JSON. The application's {@code MessageConverter} bean writes it, or
   * its mapper if it has no converter for JSON.
   */
  public OutgoingMessage json(Object value) {
    return new OutgoingMessage(exchange, routingKey, properties, headers, value, true, isRapid)
        .contentType("application/json");
  }

  /** Says what the body is, as a media type. */
  public OutgoingMessage contentType(String mediaType) {
    return with(StoredProperties.CONTENT_TYPE, mediaType);
  }

  /** Names the encoding that the body already has, such as {@code gzip}. */
  public OutgoingMessage contentEncoding(String encoding) {
    return with(StoredProperties.CONTENT_ENCODING, encoding);
  }

  /**
   * Sets the id by which consumers recognise a message that comes twice. Without it the id is
   * random. Use it if the application may build the same message again, for example after a
   * restart.
   */
  public OutgoingMessage id(String id) {
    return with(StoredProperties.MESSAGE_ID, Objects.requireNonNull(id, "a message needs an id"));
  }

  /**
   * The same, and a queue that de-duplicates takes only one message with this key within its window
   * of time. The sender of another one is told that it is confirmed.
   */
  public OutgoingMessage idempotencyKey(String key) {
    return id(key).header(DEDUPLICATION, key);
  }

  /** Adds a header: text, a number, a truth value, null, or a list or map of these. */
  public OutgoingMessage header(String name, Object value) {
    Map<String, Object> more = new LinkedHashMap<>(headers);
    more.put(name, StoredProperties.header(name, value));
    return new OutgoingMessage(exchange, routingKey, properties, more, payload, isJson, isRapid);
  }

  /**
   * Sets the message group, in the header {@code x-group-id}. A queue with message groups delivers
   * each group's messages one at a time, in order. An {@link Outbox} sends them in the order of
   * their commits.
   */
  public OutgoingMessage group(String name) {
    return header(GROUP, Objects.requireNonNull(name, "a group needs a name"));
  }

  /** Names the schema that the body follows, in the header {@code schema-id}. */
  public OutgoingMessage schema(String id) {
    return header(SCHEMA, id);
  }

  /**
   * Passes a W3C trace context on, in the header {@code traceparent}. Without this, the message
   * belongs to the trace that its sender is in, if the application has a tracer.
   */
  public OutgoingMessage traceParent(String context) {
    return header(TRACE_PARENT, context);
  }

  /** Sets the priority, for queues with {@code x-max-priority}. */
  public OutgoingMessage priority(int priority) {
    if (priority < 0 || priority > 255) {
      throw new IllegalArgumentException("a priority is from 0 to 255, not " + priority);
    }
    return with(StoredProperties.PRIORITY, priority);
  }

  /** Names the message that this one belongs to. */
  public OutgoingMessage correlationId(String id) {
    return with(StoredProperties.CORRELATION_ID, id);
  }

  /** Names the queue for replies. */
  public OutgoingMessage replyTo(String queue) {
    return with(StoredProperties.REPLY_TO, queue);
  }

  /** Names the kind of event, for consumers that take several from one queue. */
  public OutgoingMessage event(String name) {
    return with(StoredProperties.TYPE, name);
  }

  /** Limits how long the message may wait in a queue. */
  public OutgoingMessage expiresAfter(Duration time) {
    return with(StoredProperties.EXPIRATION, millis(time));
  }

  /**
   * Has the exchange keep the message for that long first. Unless it is of the type {@code
   * x-delayed-message}, Warren refuses the message.
   */
  public OutgoingMessage delayedBy(Duration time) {
    return header(DELAY, millis(time)).header(DELAY_REQUIRED, true);
  }

  /**
   * Has the broker tell in that queue when a consumer has acknowledged the message, or why none
   * will. {@link Notice#of} reads it there.
   */
  public OutgoingMessage noticesTo(String queue) {
    return header(NOTIFY, queue);
  }

  /** The same, and the broker also tells if the message still waits after that time. */
  public OutgoingMessage noticesTo(String queue, Duration checkAfter) {
    return noticesTo(queue).header(CHECK_AFTER, millis(checkAfter));
  }

  /** Does not keep the message over a restart of its queue's nodes. */
  public OutgoingMessage asTransient() {
    return with(StoredProperties.TRANSIENT, true);
  }

  /**
   * Makes the message transient and fire-and-forget, so it may be lost. {@link MessageSender#send}
   * does not wait for a confirm, and blocks only while 1,024 other rapid messages are queued.
   */
  public OutgoingMessage rapid() {
    return new OutgoingMessage(exchange, routingKey, properties, headers, payload, isJson, true)
        .asTransient();
  }

  /** Whether the message is {@linkplain #rapid rapid}. */
  public boolean isRapid() {
    return isRapid;
  }

  /** The value given to {@link #json}, or a copy of the bytes given to {@link #body}. */
  public Object payload() {
    return isJson ? payload : bytes().clone();
  }

  /** The headers. Whole numbers are of the type {@code Long}. */
  public Map<String, Object> headers() {
    return Collections.unmodifiableMap(headers);
  }

  /** The other properties, by their names in the outbox table, such as {@code content_type}. */
  public Map<String, Object> properties() {
    return Collections.unmodifiableMap(properties);
  }

  /** The message group; null if there is none. */
  public String group() {
    Object name = headers.get(GROUP);
    return name instanceof Long || (name instanceof String text && !text.isEmpty())
        ? name.toString()
        : null;
  }

  /** The message's id. */
  public String id() {
    return (String) properties.get(StoredProperties.MESSAGE_ID);
  }

  /** The exchange. */
  public String exchange() {
    return exchange;
  }

  /** The routing key. */
  public String routingKey() {
    return routingKey;
  }

  /** The priority; null if none was set. */
  Integer priority() {
    return (Integer) properties.get(StoredProperties.PRIORITY);
  }

  /** The same message with a trace's headers, unless it has others. */
  OutgoingMessage within(Map<String, String> trace) {
    if (headers.containsKey(TRACE_PARENT)) {
      return this;
    }
    Map<String, Object> more = new LinkedHashMap<>(headers);
    more.putAll(trace);
    return new OutgoingMessage(exchange, routingKey, properties, more, payload, isJson, isRapid);
  }

  /** The same message for another place. */
  OutgoingMessage redirected(String exchange, String routingKey) {
    return new OutgoingMessage(exchange, routingKey, properties, headers, payload, isJson, isRapid);
  }

  /** The same message, with its id as the key by which queues de-duplicate unless it has one. */
  OutgoingMessage withKey() {
    return headers.containsKey(DEDUPLICATION) ? this : header(DEDUPLICATION, id());
  }

  /** The properties as an outbox stores them, headers included. */
  Map<String, Object> storedProperties() {
    if (headers.isEmpty()) {
      return Collections.unmodifiableMap(properties);
    }
    Map<String, Object> all = new LinkedHashMap<>(properties);
    all.put(StoredProperties.HEADERS, headers);
    return all;
  }

  /** Whether the body is a value that is still to be converted to JSON. */
  boolean isJson() {
    return isJson;
  }

  /** The body's bytes, of a message that is not {@linkplain #isJson JSON}. */
  byte[] bytes() {
    return (byte[]) payload;
  }

  /** The same message with a converted body, and the headers that its converter adds. */
  OutgoingMessage converted(byte[] body, Map<String, Object> added) {
    Map<String, Object> more = new LinkedHashMap<>();
    added.forEach((name, value) -> more.put(name, StoredProperties.header(name, value)));
    more.putAll(headers);
    return new OutgoingMessage(exchange, routingKey, properties, more, body, false, isRapid);
  }

  @Override
  public String toString() {
    Object body = isJson ? payload : bytes().length + " bytes";
    return "OutgoingMessage[exchange=%s, routingKey=%s, properties=%s, headers=%s, body=%s]"
        .formatted(exchange, routingKey, properties, headers, body);
  }

  private static long millis(Duration time) {
    if (time.isNegative()) {
      throw new IllegalArgumentException("a message cannot wait for " + time);
    }
    return time.toMillis();
  }

  private OutgoingMessage with(String property, Object value) {
    Map<String, Object> more = new LinkedHashMap<>(properties);
    more.put(property, value);
    return new OutgoingMessage(exchange, routingKey, more, headers, payload, isJson, isRapid);
  }
}

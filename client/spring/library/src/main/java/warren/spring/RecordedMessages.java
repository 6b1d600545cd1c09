package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.amqp.support.converter.MessageConversionException;
import org.springframework.amqp.support.converter.MessageConverter;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Test doubles that record messages, and need neither a broker nor a database:
 *
 * <pre>{@code
 * RecordedMessages recorded = new RecordedMessages();
 * new Orders(repository, recorded.outbox()).place(order);
 * assertThat(recorded.messages()).extracting(OutgoingMessage::payload).containsExactly(order);
 * }</pre>
 *
 * <p>In a transaction, a message that is saved or sent on commit is recorded when the transaction
 * commits. A read-only or completed transaction is rejected. Without a transaction, the message is
 * recorded immediately, unless the recorder is {@link #strict}.
 */
public final class RecordedMessages {

  private final List<OutgoingMessage> messages = new CopyOnWriteArrayList<>();

  /** Null unless the recorder is strict. */
  private final MessageConverter converter;

  /** Creates a recorder without messages. */
  public RecordedMessages() {
    this(null);
  }

  private RecordedMessages(MessageConverter converter) {
    this.converter = converter;
  }

  /**
   * Creates a recorder that also rejects a save without a transaction, and a value that the
   * application's JSON converter cannot write.
   */
  public static RecordedMessages strict(MessageConverter converter) {
    return new RecordedMessages(Objects.requireNonNull(converter));
  }

  /** An outbox that is always empty. */
  public Outbox outbox() {
    return new Outbox(this::addOnCommit, List.of(), Duration.ZERO);
  }

  /** A sender whose messages are all confirmed. */
  public MessageSender sender() {
    return new MessageSender(message -> messages.add(checked(message)));
  }

  /** A sender of prepared messages. They are recorded when they are committed. */
  public PreparedSender preparedSender() {
    return new PreparedSender(sender(), null, this);
  }

  /** The messages that would have been published, in order. */
  public List<OutgoingMessage> messages() {
    return List.copyOf(messages);
  }

  /** Forgets all messages. */
  public void clear() {
    messages.clear();
  }

  PreparedMessage prepare(String queue, OutgoingMessage message) {
    List<OutgoingMessage> undecided = new ArrayList<>(List.of(checked(message)));
    return new PreparedMessage(
        decision -> {
          if ("commit".equals(decision.headers().get(PreparedMessage.DECISION))) {
            messages.addAll(undecided);
          }
          undecided.clear();
        },
        queue,
        message.id(),
        null,
        null);
  }

  void addOnCommit(OutgoingMessage message) {
    checked(message);
    if (converter == null
        && !TransactionSynchronizationManager.isSynchronizationActive()
        && !TransactionSynchronizationManager.isActualTransactionActive()) {
      messages.add(message);
      return;
    }
    Transactions.require();
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          private final List<Object> laterSavepoints = new ArrayList<>();
          private boolean isWanted = true;

          @Override
          public void savepoint(Object savepoint) {
            laterSavepoints.add(savepoint);
          }

          @Override
          public void savepointRollback(Object savepoint) {
            isWanted &= laterSavepoints.contains(savepoint);
          }

          @Override
          public void afterCommit() {
            if (isWanted) {
              messages.add(message);
            }
          }
        });
  }

  private OutgoingMessage checked(OutgoingMessage message) {
    if (converter != null && message.isJson() && message.payload() != null) {
      try {
        converter.toMessage(message.payload(), new MessageProperties());
      } catch (MessageConversionException e) {
        throw new IllegalArgumentException("the value cannot be written as JSON", e);
      }
    }
    StoredProperties.check(message.exchange(), message.routingKey(), message.storedProperties());
    return message;
  }
}

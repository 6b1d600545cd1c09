package warren.spring;

import java.util.ArrayList;
import java.util.EnumMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.atomic.LongAdder;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageProperties;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import warren.spring.TrackedTransaction.Phase;

/**
 * Sends messages that the broker keeps back until the application has decided. Only Warren does
 * this, in queues whose policy says so.
 *
 * <p>If a process ends before it has decided, the broker sends a check-back. If the transaction
 * included the outbox's database, the starter answers it: see the property {@code
 * warren.prepared.checks}. Otherwise the application does: see {@link PreparedCheck}.
 */
public final class PreparedSender {

  private static final String ROUTING_KEY = "x-routing-key";

  private final MessageSender sender;

  /** Null without a database. */
  private final PreparedRecords records;

  /** Replaces the broker in a {@link RecordedMessages}; otherwise null. */
  private final RecordedMessages recorded;

  private final LongAdder count = new LongAdder();
  private final Map<Decision, LongAdder> answers = new EnumMap<>(Decision.class);

  PreparedSender(MessageSender sender, PreparedRecords records, RecordedMessages recorded) {
    this.records = records;
    this.recorded = recorded;
    this.sender = sender;
    for (Decision decision : Decision.values()) {
      answers.put(decision, new LongAdder());
    }
  }

  /** Messages that were prepared. */
  long prepared() {
    return count.sum();
  }

  /** Questions of the broker that were answered so. */
  long answers(Decision decision) {
    return answers.get(decision).sum();
  }

  /**
   * Has a message published if the caller's transaction is committed, whatever manages it, and
   * dropped if not. The message is prepared right before the commit, which fails with a {@link
   * NotSentException} if that does. It is prepared during this call if the commit has already
   * begun, or if the transaction manager is not a bean.
   *
   * @param queue a queue for prepared messages; its policy names the exchange that they are
   *     published to, and the message only the routing key
   * @throws org.springframework.transaction.IllegalTransactionStateException if there is no
   *     transaction, or if it is read-only or has completed
   * @throws IllegalArgumentException if the message could never be sent
   */
  public void sendOnCommit(String queue, OutgoingMessage message) {
    if (recorded != null) {
      recorded.addOnCommit(message);
      return;
    }
    Transactions.require();
    TrackedTransaction transaction = TrackedTransaction.current().orElse(null);
    OnCommit onCommit = new OnCommit(queue, sender.encode(message), transaction);
    TransactionSynchronizationManager.registerSynchronization(onCommit);
    // Spring does not call beforeCommit on a synchronization that is registered during the commit.
    if (transaction == null || transaction.phase() != Phase.OPEN) {
      onCommit.prepare();
    }
  }

  /**
   * Prepares a message, for what no transaction of Spring manages. This ends when the broker has
   * confirmed that it keeps it; then commit your data, and then the message.
   *
   * @param queue as above
   * @throws NotSentException if that is not so
   * @throws IllegalArgumentException if AMQP cannot carry the message
   */
  public PreparedMessage prepare(String queue, OutgoingMessage message) {
    if (recorded != null) {
      return recorded.prepare(queue, message);
    }
    String attempt = UUID.randomUUID().toString();
    store(queue, message, attempt);
    return handle(queue, message, attempt);
  }

  /** The decision that the record of a check-back's attempt proves. Empty if none is expected. */
  Optional<Decision> recordedDecision(Message question) {
    String attempt = attempt(question);
    return records == null || attempt == null ? Optional.empty() : records.outcome(attempt);
  }

  /** Answers a question of the broker. */
  void answer(String queue, Message question, Decision decision) {
    if (decision != Decision.LATER) {
      MessageProperties asked = question.getMessageProperties();
      sender.send(
          new PreparedMessage(
                  sender::send, queue, asked.getMessageId(), attempt(question), asked.getPriority())
              .decision(decision));
    }
    answers.get(decision).increment();
  }

  private static String attempt(Message question) {
    return Objects.toString(
        question.getMessageProperties().getHeaders().get(PreparedMessage.ATTEMPT), null);
  }

  private PreparedMessage handle(String queue, OutgoingMessage message, String attempt) {
    return new PreparedMessage(sender::send, queue, message.id(), attempt, message.priority());
  }

  private void store(String queue, OutgoingMessage message, String attempt) {
    sender.sendConfirmed(
        message
            .header(ROUTING_KEY, message.routingKey())
            .header(PreparedMessage.ATTEMPT, attempt)
            .redirected("", queue));
    count.increment();
  }

  /** Has a message share the fate of a transaction. */
  private final class OnCommit implements TransactionSynchronization {

    private final String queue;
    private final OutgoingMessage message;
    private final List<Object> savepoints = new ArrayList<>();
    private boolean isWanted = true;

    /** Null until the message may be at the broker. */
    private PreparedMessage prepared;

    /** Null if the transaction manager is not a bean. */
    private final TrackedTransaction transaction;

    OnCommit(String queue, OutgoingMessage message, TrackedTransaction transaction) {
      this.transaction = transaction;
      this.queue = queue;
      this.message = message;
    }

    @Override
    public void savepoint(Object savepoint) {
      savepoints.add(savepoint);
    }

    /** What was sent since the savepoint is rolled back with everything else. */
    @Override
    public void savepointRollback(Object savepoint) {
      isWanted &= savepoints.contains(savepoint);
    }

    @Override
    public void beforeCommit(boolean isReadOnly) {
      if (isWanted && prepared == null) {
        prepare();
      } else if (isWanted) {
        Transactions.requireNotAborted();
      }
    }

    void prepare() {
      // If this throws, the message is rolled back even if the caller still commits.
      isWanted = false;
      Transactions.requireNotAborted();
      // The record comes first, so that a check-back finds its lock.
      Optional<String> recordedAttempt =
          records == null ? Optional.empty() : records.recordAttempt();
      String attempt = recordedAttempt.orElseGet(() -> UUID.randomUUID().toString());
      // Also if there is no confirm: it may have arrived.
      prepared = handle(queue, message, attempt);
      try {
        store(queue, message, attempt);
      } catch (RuntimeException e) {
        recordedAttempt.ifPresent(name -> records.withdraw(name));
        throw e;
      }
      isWanted = true;
    }

    @Override
    public void afterCompletion(int status) {
      if (prepared == null) {
        return;
      }
      if (isWanted && status == STATUS_COMMITTED) {
        decide(Decision.COMMIT);
      } else if (!isWanted || (status == STATUS_ROLLED_BACK && isCommitUntried())) {
        decide(Decision.ROLLBACK);
      }
      // Otherwise the outcome is unknown, and the check-back decides.
    }

    /** Spring also reports a rollback after a failed COMMIT, which may have taken effect. */
    private boolean isCommitUntried() {
      return transaction != null && transaction.phase() != Phase.COMMITTING;
    }

    /**
     * Does not wait for the confirm, because the transaction still holds its database connection.
     * If the decision is lost, the broker sends a check-back.
     */
    private void decide(Decision decision) {
      sender.begin(sender.parcel(prepared.decision(decision)));
    }
  }
}

package warren.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import org.springframework.core.Ordered;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The progress of one transaction, which Spring does not expose. {@link TransactionTracker}
 * registers it when the transaction begins.
 */
final class TrackedTransaction implements TransactionSynchronization {

  /** The stages of a transaction that commits. */
  enum Phase {
    /** The {@code beforeCommit} callbacks are still to come. */
    OPEN,
    /** Spring has listed the {@code beforeCommit} callbacks, and ignores any that are added. */
    BEFORE_COMMIT,
    /** The transaction manager is committing. After a failure, the outcome is unknown. */
    COMMITTING,
    /** The transaction has committed, although Spring still reports it as active. */
    COMMITTED
  }

  /** The numbers of the outbox rows that belong to groups. */
  final List<Long> groupedRows = new ArrayList<>();

  private final TransactionExecution execution;
  private final List<Object> inherited;
  private final boolean isJta;
  private Phase phase = Phase.OPEN;

  TrackedTransaction(TransactionExecution execution, List<Object> inherited, boolean isJta) {
    this.execution = execution;
    this.inherited = inherited;
    this.isJta = isJta;
  }

  /** The thread's innermost transaction. Empty if its transaction manager is not a bean. */
  static Optional<TrackedTransaction> current() {
    if (TransactionSynchronizationManager.isSynchronizationActive()) {
      for (Object registered : TransactionSynchronizationManager.getSynchronizations()) {
        if (registered instanceof TrackedTransaction transaction) {
          return Optional.of(transaction);
        }
      }
    }
    return Optional.empty();
  }

  Phase phase() {
    return phase;
  }

  boolean isJta() {
    return isJta;
  }

  /** Whether the resource belongs to an enclosing transaction of another transaction manager. */
  boolean inherits(Object resource) {
    return inherited.contains(resource);
  }

  /** Makes an ORM write its changes now instead of during the commit. */
  void flushEntities() {
    if (execution instanceof TransactionStatus status) {
      status.flush();
    }
  }

  void committing() {
    phase = Phase.COMMITTING;
  }

  @Override
  public int getOrder() {
    return Ordered.HIGHEST_PRECEDENCE;
  }

  @Override
  public void beforeCommit(boolean isReadOnly) {
    phase = Phase.BEFORE_COMMIT;
  }

  @Override
  public void afterCommit() {
    phase = Phase.COMMITTED;
  }
}

package warren.spring;

import java.util.ArrayList;
import java.util.List;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.transaction.ConfigurableTransactionManager;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Adds a {@link TrackedTransaction} to the transactions of every transaction manager bean. */
final class TransactionTracker implements BeanPostProcessor {

  /** The resources that were bound to the thread before the transaction began. */
  private static final ThreadLocal<List<Object>> INHERITED = ThreadLocal.withInitial(List::of);

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (bean instanceof AbstractPlatformTransactionManager manager) {
      track(manager);
    }
    return bean;
  }

  private static void track(ConfigurableTransactionManager manager) {
    // The application's collection may be immutable.
    List<TransactionExecutionListener> listeners =
        new ArrayList<>(manager.getTransactionExecutionListeners());
    listeners.add(new Listener(manager instanceof JtaTransactionManager));
    manager.setTransactionExecutionListeners(listeners);
  }

  private record Listener(boolean isJta) implements TransactionExecutionListener {

    @Override
    public void beforeBegin(TransactionExecution transaction) {
      INHERITED.set(List.copyOf(TransactionSynchronizationManager.getResourceMap().values()));
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
      List<Object> inherited = INHERITED.get();
      INHERITED.remove();
      if (failure == null
          && transaction.isNewTransaction()
          && TransactionSynchronizationManager.isSynchronizationActive()) {
        TransactionSynchronizationManager.registerSynchronization(
            new TrackedTransaction(transaction, inherited, isJta));
      }
    }

    @Override
    public void beforeCommit(TransactionExecution transaction) {
      if (transaction.isNewTransaction()) {
        TrackedTransaction.current().ifPresent(TrackedTransaction::committing);
      }
    }
  }
}

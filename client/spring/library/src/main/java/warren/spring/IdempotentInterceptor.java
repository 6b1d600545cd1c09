package warren.spring;

import org.aopalliance.intercept.MethodInvocation;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.retry.MessageRecoverer;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;
import org.springframework.transaction.interceptor.DefaultTransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.support.DefaultTransactionDefinition;

/** Calls an {@link Idempotent} method in the transaction that records the message ID. */
final class IdempotentInterceptor extends ListenerInterceptor<Idempotent> {

  private final CurrentMessage current;
  private final Inbox inbox;
  private final IdempotentMethods methods;
  private final Managers managers;
  private final MessageRecoverer park;

  IdempotentInterceptor(
      CurrentMessage current,
      Inbox inbox,
      IdempotentMethods methods,
      BeanFactory beans,
      MessageRecoverer park) {
    super(Idempotent.class, current);
    this.current = current;
    this.inbox = inbox;
    this.methods = methods;
    this.managers = new Managers(beans);
    this.park = park;
  }

  @Override
  Object handle(MethodInvocation call, Idempotent idempotent, Message message) throws Throwable {
    Settlement settlement = current.settlement().orElseThrow();
    boolean isOutermost = settlement.defer(call.getArguments());
    boolean hasSucceeded = false;
    try {
      Object result =
          inTransaction(
              call,
              transaction -> {
                if (!inbox.admit(idempotent.value(), message)) {
                  if (isOutermost) {
                    settlement.takeOver();
                  }
                  return null;
                }
                Object returned = call.proceed();
                if (settlement.isRejected()) {
                  // Otherwise the redelivery would be skipped as a duplicate.
                  transaction.setRollbackOnly();
                } else {
                  Transactions.requireNotAborted();
                }
                return returned;
              });
      hasSucceeded = true;
      return result;
    } catch (NotAdmittedException e) {
      settlement.takeOver();
      park.recover(message, e);
      return null;
    } finally {
      if (isOutermost) {
        settlement.release(hasSucceeded);
      }
    }
  }

  private interface Work {
    Object run(TransactionStatus transaction) throws Throwable;
  }

  /** The method's own {@code @Transactional} only joins, so its settings are applied here. */
  private Object inTransaction(MethodInvocation call, Work work) throws Throwable {
    Class<?> type = AopUtils.getTargetClass(call.getThis());
    TransactionAttribute declared = methods.transaction(call.getMethod(), type);
    TransactionAttribute settings = declared == null ? new DefaultTransactionAttribute() : declared;
    DefaultTransactionDefinition definition = new DefaultTransactionDefinition(settings);
    definition.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRED);
    definition.setReadOnly(false);

    PlatformTransactionManager manager = managers.find(settings, type);
    TransactionStatus transaction = manager.getTransaction(definition);
    Object result;
    try {
      result = work.run(transaction);
    } catch (Throwable e) {
      try {
        manager.rollback(transaction);
      } catch (RuntimeException rollback) {
        // The first exception shows whether there is an outage.
        e.addSuppressed(rollback);
      }
      throw e;
    }
    manager.commit(transaction);
    return result;
  }

  /** Chooses the transaction manager as {@code @Transactional} does. */
  private static final class Managers extends TransactionAspectSupport {

    Managers(BeanFactory beans) {
      setBeanFactory(beans);
      beans
          .getBeanProvider(TransactionManagementConfigurer.class)
          .ifAvailable(it -> setTransactionManager(it.annotationDrivenTransactionManager()));
    }

    PlatformTransactionManager find(TransactionAttribute settings, Class<?> type) {
      return (PlatformTransactionManager) determineTransactionManager(settings, type);
    }
  }
}

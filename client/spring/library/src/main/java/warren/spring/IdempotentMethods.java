package warren.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.EmbeddedValueResolverAware;
import org.springframework.core.KotlinDetector;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.util.ReflectionUtils.MethodFilter;
import org.springframework.util.StringValueResolver;

/** Fails the startup if a method has {@link Idempotent} but could act twice or lose a message. */
final class IdempotentMethods implements BeanPostProcessor, EmbeddedValueResolverAware {

  private final AnnotationTransactionAttributeSource attributes =
      new AnnotationTransactionAttributeSource(false);
  private final BeanFactory beans;

  IdempotentMethods(BeanFactory beans) {
    this.beans = beans;
  }

  @Override
  public void setEmbeddedValueResolver(StringValueResolver resolver) {
    attributes.setEmbeddedValueResolver(resolver);
  }

  /** The method's {@code @Transactional} settings, or null. */
  TransactionAttribute transaction(Method method, Class<?> type) {
    return attributes.getTransactionAttribute(method, type);
  }

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    Class<?> type = AopUtils.getTargetClass(bean);
    if (AnnotationUtils.isCandidateClass(type, Idempotent.class)) {
      MethodFilter annotated = it -> AnnotatedElementUtils.hasAnnotation(it, Idempotent.class);
      for (Method method : MethodIntrospector.selectMethods(type, annotated)) {
        String problem = problem(method, type);
        if (problem != null) {
          throw new IllegalStateException(
              "@Idempotent method " + type.getName() + "." + method.getName() + " " + problem);
        }
      }
    }
    return bean;
  }

  private String problem(Method method, Class<?> type) {
    if (!beans.containsBean(WarrenAutoConfiguration.IDEMPOTENT_INTERCEPTOR)) {
      return "requires a single or primary DataSource, and warren.outbox.enabled=true";
    }
    if ((method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL)) != 0) {
      return "must not be private, static or final, because Spring could not intercept it";
    }
    if (isAsynchronous(method, type)) {
      return "must not be asynchronous, because its work would run outside of the transaction";
    }
    if (AnnotatedElementUtils.findMergedRepeatableAnnotations(method, RabbitListener.class).stream()
        .anyMatch(listener -> Boolean.parseBoolean(listener.batch()))) {
      return "must take single messages, not batches";
    }
    TransactionAttribute transaction = transaction(method, type);
    if (transaction != null && !joins(transaction.getPropagationBehavior())) {
      return "must join the transaction that records the message ID, so its propagation cannot be"
          + " REQUIRES_NEW, NOT_SUPPORTED or NEVER";
    }
    return null;
  }

  private static boolean isAsynchronous(Method method, Class<?> type) {
    Class<?> result = method.getReturnType();
    return Future.class.isAssignableFrom(result)
        || CompletionStage.class.isAssignableFrom(result)
        || ReactiveAdapterRegistry.getSharedInstance().getAdapter(result) != null
        || KotlinDetector.isSuspendingFunction(method)
        || AnnotatedElementUtils.hasAnnotation(method, Async.class)
        || AnnotatedElementUtils.hasAnnotation(type, Async.class);
  }

  private static boolean joins(int propagation) {
    return propagation != TransactionDefinition.PROPAGATION_REQUIRES_NEW
        && propagation != TransactionDefinition.PROPAGATION_NOT_SUPPORTED
        && propagation != TransactionDefinition.PROPAGATION_NEVER;
  }
}

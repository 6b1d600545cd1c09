package warren.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Has a listener act once on a message that comes twice:
 *
 * <pre>{@code
 * @RabbitListener(queues = "orders")
 * @Idempotent("invoices")
 * void invoice(Order order) { … }
 * }</pre>
 *
 * <p>The method runs in a transaction in which the message's id is noted. If that commits, the same
 * message is acknowledged without a call when it comes again; if the method throws, the message is
 * as new as before. A message without an id, or with the id of another one, is put aside: see the
 * properties {@code warren.parking}.
 *
 * <p>The transaction has the isolation level, timeout and transaction manager of the method's
 * {@code @Transactional}. With manual acknowledgement, the method's acknowledgement is sent after
 * the commit, and a rejection rolls the transaction back. Asynchronous methods are not supported.
 */
@Documented
@Target(ElementType.METHOD)
@Retention(RetentionPolicy.RUNTIME)
public @interface Idempotent {

  /** The consumer. All instances of it have the same name, other consumers another one. */
  String value();
}

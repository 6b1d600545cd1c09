package warren.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Has a listener answer the broker's check-backs, which are copies of undecided prepared messages.
 * The method is not called if the starter has a record of the message's transaction, which it has
 * for {@link PreparedSender#sendOnCommit} in the outbox's database.
 *
 * <p>Missing data does not prove a rollback, because the transaction may still be committing. Write
 * a tombstone that conflicts with it first:
 *
 * <pre>{@code
 * @RabbitListener(queues = "orders.checks")
 * @PreparedCheck("prepared.orders")
 * Decision isPlaced(@Header(AmqpHeaders.MESSAGE_ID) String id) {
 *   orders.insertCancelledUnlessPresent(id);
 *   return orders.isCancelled(id) ? Decision.ROLLBACK : Decision.COMMIT;
 * }
 * }</pre>
 *
 * <p>If the method throws, the broker asks again.
 */
@Documented
@Target(ElementType.METHOD)
@Retention(RetentionPolicy.RUNTIME)
public @interface PreparedCheck {

  /** The queue that the messages were prepared in. It may have placeholders. */
  String value();
}

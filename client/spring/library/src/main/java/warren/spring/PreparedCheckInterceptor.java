package warren.spring;

import org.aopalliance.intercept.MethodInvocation;
import org.springframework.amqp.core.Message;
import org.springframework.core.env.Environment;

/** Tells the broker what a method with {@link PreparedCheck} has decided. */
final class PreparedCheckInterceptor extends ListenerInterceptor<PreparedCheck> {

  private final PreparedSender sender;
  private final Environment environment;

  PreparedCheckInterceptor(CurrentMessage current, PreparedSender sender, Environment environment) {
    super(PreparedCheck.class, current);
    this.sender = sender;
    this.environment = environment;
  }

  @Override
  Object handle(MethodInvocation call, PreparedCheck check, Message question) throws Throwable {
    Decision recorded = sender.recordedDecision(question).orElse(null);
    if (!((recorded == null ? call.proceed() : recorded) instanceof Decision decision)) {
      throw new IllegalStateException(call.getMethod() + " has not returned a decision");
    }
    sender.answer(environment.resolveRequiredPlaceholders(check.value()), question, decision);
    // Spring would send it as a reply.
    return null;
  }
}

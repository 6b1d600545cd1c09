package warren.spring;

import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.util.List;
import java.util.function.ToLongFunction;
import warren.spring.Outbox.Status;

/** The outbox's metrics. */
final class OutboxMetrics implements MeterBinder {

  private final OutboxMonitor monitor;
  private final List<OutboxDatabase> databases;

  OutboxMetrics(OutboxMonitor monitor, List<OutboxDatabase> databases) {
    this.monitor = monitor;
    this.databases = databases;
  }

  @Override
  public void bindTo(MeterRegistry registry) {
    for (Status status : Status.values()) {
      Gauge.builder(
              "warren.outbox.messages", monitor, it -> it.report().health().counts().get(status))
          .description("Messages in the outbox")
          .tag("status", OutboxEndpoint.name(status))
          .register(registry);
    }
    Gauge.builder(
            "warren.outbox.healthy",
            monitor,
            it -> it.report().health().problem().isEmpty() ? 1 : 0)
        .description("Whether messages are being sent")
        .register(registry);
    Gauge.builder(
            "warren.outbox.oldest.age",
            monitor,
            it -> it.report().health().oldestAge().toMillis() / 1e3)
        .description("The age of the oldest unsent message")
        .baseUnit("seconds")
        .register(registry);
    Gauge.builder(
            "warren.outbox.blocked.groups",
            monitor,
            it -> (double) it.report().health().blockedGroups())
        .description("Groups that wait behind a failed message")
        .register(registry);
    FunctionCounter.builder(
            "warren.outbox.confirmed", this, it -> it.sum(OutboxDelivery::confirmed))
        .description("Messages that this process has sent and the broker confirmed")
        .register(registry);
    FunctionCounter.builder("warren.outbox.failed", this, it -> it.sum(OutboxDelivery::failed))
        .description("Attempts of this process to send a message that have failed")
        .register(registry);
  }

  private double sum(ToLongFunction<OutboxDelivery> counter) {
    return (double) databases.stream().map(database -> database.delivery).mapToLong(counter).sum();
  }
}

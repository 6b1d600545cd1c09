package warren.spring;

import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import org.springframework.boot.actuate.endpoint.annotation.DeleteOperation;
import org.springframework.boot.actuate.endpoint.annotation.Endpoint;
import org.springframework.boot.actuate.endpoint.annotation.ReadOperation;
import org.springframework.boot.actuate.endpoint.annotation.Selector;
import org.springframework.boot.actuate.endpoint.annotation.WriteOperation;
import warren.spring.Outbox.Status;

/**
 * The outbox for its operators: {@code GET /actuator/outbox} has the counts, {@code GET
 * /actuator/outbox/unroutable} the messages of a status, {@code POST} to the latter has them sent
 * again, and {@code DELETE /actuator/outbox/17} deletes the one with that number.
 */
@Endpoint(id = "outbox")
public class OutboxEndpoint {

  /** Messages that are shown at most. */
  private static final int SHOWN = 100;

  private final Outbox outbox;
  private final OutboxMonitor monitor;
  private final List<OutboxDatabase> databases;

  OutboxEndpoint(Outbox outbox, OutboxMonitor monitor, List<OutboxDatabase> databases) {
    this.outbox = outbox;
    this.monitor = monitor;
    this.databases = databases;
  }

  /** The outbox's health, and whether this process is the one that relays. */
  @ReadOperation
  public Map<String, Object> counts() {
    Map<String, Object> shown = monitor.report(Duration.ZERO).details();
    shown.put("relaying", databases.stream().anyMatch(database -> database.election.isRelay()));
    return shown;
  }

  /** Messages of a status, the oldest first. */
  @ReadOperation
  public List<Outbox.Entry> messages(@Selector Status status) {
    return outbox.list(status, SHOWN);
  }

  /** Has all messages of a status sent again. */
  @WriteOperation
  public Map<String, Integer> redrive(@Selector Status status) {
    return Map.of("redriven", outbox.redrive(status));
  }

  /** Deletes a message that has failed at least once. */
  @DeleteOperation
  public Map<String, Boolean> discard(@Selector long number) {
    return Map.of("discarded", outbox.discard(number));
  }

  /** As it is written in addresses and tags. */
  static String name(Status status) {
    return status.name().toLowerCase(Locale.ROOT).replace('_', '-');
  }
}

package warren.spring;

import java.time.Duration;
import java.util.Optional;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.core.NestedExceptionUtils;

/** The last error of background work, for the log and the health check. */
final class LastError {

  /** How long an error is reported. No other one is logged in this time. */
  private static final Duration RETENTION = Duration.ofSeconds(30);

  private static final Logger log = LoggerFactory.getLogger(LastError.class);

  private String text;
  private long time;

  synchronized void set(String what, Throwable error) {
    if (get().isEmpty()) {
      text = what + ": " + describe(error);
      time = System.nanoTime();
      log.warn("{}", text);
      log.debug("the cause", error);
    }
  }

  synchronized Optional<String> get() {
    return Optional.ofNullable(text).filter(it -> System.nanoTime() - time < RETENTION.toNanos());
  }

  static String describe(Throwable error) {
    Throwable root = NestedExceptionUtils.getMostSpecificCause(error);
    return root.getMessage() == null ? root.toString() : root.getMessage();
  }
}

package warren.spring;

import java.time.Duration;
import org.springframework.boot.context.properties.ConfigurationProperties;

/**
 * The settings of the inbox.
 *
 * @param retention How long the message IDs of all consumers in the database are kept. By default,
 *     they are never deleted.
 */
@ConfigurationProperties("warren.inbox")
public record InboxProperties(Duration retention) {

  /** Rejects a retention that would let duplicates through, such as a number without its unit. */
  public InboxProperties {
    if (retention != null && retention.compareTo(Duration.ofSeconds(1)) < 0) {
      throw new IllegalArgumentException(
          "warren.inbox.retention must be at least 1s, not " + retention);
    }
  }
}

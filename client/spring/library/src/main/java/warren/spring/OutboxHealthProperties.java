package warren.spring;

import java.time.Duration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The settings of the outbox's health check.
 *
 * @param maxAge The outbox is degraded if a message has waited for longer than this.
 */
@ConfigurationProperties("warren.outbox.health")
public record OutboxHealthProperties(@DefaultValue("1m") Duration maxAge) {}

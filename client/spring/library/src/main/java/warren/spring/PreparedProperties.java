package warren.spring;

import java.util.Map;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The settings for prepared messages.
 *
 * @param checks The check queue of each staging queue whose check-backs the starter answers, such
 *     as warren.prepared.checks[prepared.orders]=orders.checks.
 */
@ConfigurationProperties("warren.prepared")
public record PreparedProperties(@DefaultValue Map<String, String> checks) {}

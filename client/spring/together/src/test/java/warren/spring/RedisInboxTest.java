package warren.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.awaitility.Awaitility.await;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageBuilder;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import warren.support.Redis;

class RedisInboxTest {

  private static final Duration LONG = Duration.ofMinutes(1);

  private static Message message(String id, String body) {
    return MessageBuilder.withBody(body.getBytes(StandardCharsets.UTF_8)).setMessageId(id).build();
  }

  @Test
  void workIsDoneOnceUnlessItFails() {
    try (Redis server = new Redis()) {
      LettuceConnectionFactory connections =
          new LettuceConnectionFactory(
              new RedisStandaloneConfiguration("127.0.0.1", server.port()),
              LettuceClientConfiguration.builder().commandTimeout(Duration.ofSeconds(5)).build());
      connections.afterPropertiesSet();
      StringRedisTemplate redis = new StringRedisTemplate(connections);
      await().atMost(LONG).ignoreExceptions().until(() -> !redis.hasKey("any"));
      RedisInbox inbox = new RedisInbox(connections, "payments");
      AtomicInteger effects = new AtomicInteger();
      Message order = message("17", "");

      assertThatThrownBy(() -> inbox.once(order, () -> Inbox.changedOne(0)))
          .isInstanceOf(OptimisticLockingFailureException.class);
      AtomicReference<CompletableFuture<Void>> duplicate = new AtomicReference<>();
      inbox.once(
          order,
          () -> {
            duplicate.set(
                CompletableFuture.runAsync(() -> inbox.once(order, effects::incrementAndGet)));
            effects.incrementAndGet();
          });
      assertThat(duplicate.get()).succeedsWithin(LONG);
      assertThat(effects).hasValue(1);
      // The key and the value of the Rust library: the SHA-256 of the empty body.
      assertThat(redis.opsForValue().get("warren.inbox:payments:17"))
          .startsWith("e3b0c442")
          .hasSize(64);
      assertThatThrownBy(() -> inbox.once(message("17", "other"), effects::incrementAndGet))
          .isInstanceOf(NotAdmittedException.class);

      server.kill();
      assertThatThrownBy(() -> inbox.once(message("18", ""), effects::incrementAndGet))
          .matches(Outage::is);
      assertThat(effects).hasValue(1);
      connections.destroy();
    }
  }
}

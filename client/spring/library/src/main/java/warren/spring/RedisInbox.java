package warren.spring;

import java.time.Duration;
import java.util.HexFormat;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import org.springframework.amqp.core.Message;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.RecoverableDataAccessException;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.scheduling.concurrent.CustomizableThreadFactory;

/**
 * An inbox in Redis, for listeners whose work is not part of a database transaction. It requires
 * Spring Data Redis, and uses the same keys as the Rust library.
 *
 * <p>{@link #once} claims a message by its id, does the work, and marks the message as handled. So
 * Redis never reports unfinished work as done. It may report finished work as new: if the process
 * died before marking it, if Redis has lost its data, or if a process was suspended for longer than
 * its lease. Work that must never run twice needs a safeguard of its own, such as a unique key.
 */
public final class RedisInbox {

  /** Sets a claim unless the key exists. Returns the key's value. */
  private static final RedisScript<String> CLAIM =
      RedisScript.of(
          "redis.call('set', KEYS[1], ARGV[1], 'nx', 'px', ARGV[2]) return redis.call('get', KEYS[1])",
          String.class);

  /** Sets a claim's time to live, if this process still owns the claim. Zero releases it. */
  private static final RedisScript<Long> SET_TTL_IF_OWNER =
      RedisScript.of(
          "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('pexpire', KEYS[1], ARGV[2])",
          Long.class);

  /** The delays between attempts while another process holds the claim. */
  private static final Backoff RETRY = new Backoff(Duration.ofMillis(50), Duration.ofSeconds(2));

  private static final Duration MIN_TTL = Duration.ofSeconds(1);
  private static final ScheduledThreadPoolExecutor RENEWALS = renewals();

  private final StringRedisTemplate redis;
  private final String consumer;
  private final Duration lease;
  private final Duration knownFor;
  private final LastError lastError = new LastError();

  /**
   * Creates the inbox of a consumer. All instances of a consumer must use the same name, and
   * different consumers must use different names.
   */
  public RedisInbox(RedisConnectionFactory connections, String consumer) {
    this(
        new StringRedisTemplate(connections), consumer, Duration.ofSeconds(30), Duration.ofDays(7));
  }

  private RedisInbox(
      StringRedisTemplate redis, String consumer, Duration lease, Duration knownFor) {
    this.redis = redis;
    this.consumer = consumer;
    this.lease = lease.compareTo(MIN_TTL) < 0 ? MIN_TTL : lease;
    this.knownFor = knownFor.compareTo(MIN_TTL) < 0 ? MIN_TTL : knownFor;
  }

  /** Sets how long the claim of a dead process blocks others. Default: 30 s. */
  public RedisInbox lease(Duration time) {
    return new RedisInbox(redis, consumer, time, knownFor);
  }

  /** Sets how long the ids of handled messages are retained. Default: 7 days. */
  public RedisInbox knownFor(Duration time) {
    return new RedisInbox(redis, consumer, lease, time);
  }

  /**
   * Runs the work unless the message was handled before. If another process is handling the
   * message, waits until that process has succeeded or failed.
   *
   * @throws NotAdmittedException if the message has no id, or another body came with the same id
   * @throws RecoverableDataAccessException if Redis is unavailable. The starter has the message
   *     redelivered, and does not park it.
   */
  public void once(Message message, Runnable work) {
    String id = Inbox.id(message);
    String key = "warren.inbox:" + consumer + ":" + id;
    String fingerprint = HexFormat.of().formatHex(Inbox.sha256(message.getBody()));
    // The UUID identifies the owner of the claim.
    String claim = fingerprint + " " + UUID.randomUUID();
    for (int asked = 1; ; asked++) {
      String found = claim(key, claim);
      if (found.equals(claim)) {
        break;
      } else if (found.equals(fingerprint)) {
        return;
      } else if (!found.startsWith(fingerprint)) {
        throw NotAdmittedException.otherBody(id);
      }
      sleep(RETRY.after(asked));
    }
    long period = lease.toMillis() / 3;
    Future<?> renewal =
        RENEWALS.scheduleWithFixedDelay(
            () -> setTtl(key, claim, lease), period, period, TimeUnit.MILLISECONDS);
    try {
      work.run();
    } catch (RuntimeException | Error e) {
      setTtl(key, claim, Duration.ZERO);
      throw e;
    } finally {
      renewal.cancel(false);
    }
    tolerate(() -> redis.opsForValue().set(key, fingerprint, knownFor));
  }

  private String claim(String key, String claim) {
    try {
      return redis.execute(CLAIM, List.of(key), claim, String.valueOf(lease.toMillis()));
    } catch (DataAccessException e) {
      // Without the cause, because a query timeout would count against the message.
      throw new RecoverableDataAccessException(
          "the inbox in Redis is unavailable: " + LastError.describe(e));
    }
  }

  private void setTtl(String key, String claim, Duration time) {
    tolerate(
        () ->
            redis.execute(SET_TTL_IF_OWNER, List.of(key), claim, String.valueOf(time.toMillis())));
  }

  private void tolerate(Runnable write) {
    try {
      write.run();
    } catch (DataAccessException e) {
      lastError.set("Redis does not know what became of a message, so it may be handled twice", e);
    }
  }

  private static void sleep(Duration time) {
    try {
      Thread.sleep(time.toMillis());
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new RecoverableDataAccessException(
          "interrupted while another process handles the message", e);
    }
  }

  private static ScheduledThreadPoolExecutor renewals() {
    CustomizableThreadFactory threads = new CustomizableThreadFactory("redis-inbox-");
    threads.setDaemon(true);
    ScheduledThreadPoolExecutor executor = new ScheduledThreadPoolExecutor(1, threads);
    executor.setRemoveOnCancelPolicy(true);
    return executor;
  }
}

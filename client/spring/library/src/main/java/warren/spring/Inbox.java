package warren.spring;

import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import org.springframework.amqp.core.Message;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.jdbc.core.simple.JdbcClient;

/**
 * An inbox lets a consumer act once on a message that comes twice. {@link Idempotent} uses it for
 * listeners; use it yourself where there is no listener method.
 */
public final class Inbox {

  /** The number of IDs that one statement deletes, so that it ends within its timeout. */
  private static final int FORGET_BATCH = 5000;

  private final Database database;

  Inbox(Database database) {
    this.database = database;
  }

  /**
   * Whether the message is new to that consumer. If it is, its id is noted in the caller's
   * transaction: if that is rolled back, the message is as new as before.
   *
   * @throws NotAdmittedException if it has no id, or another body came with the same id before
   * @throws org.springframework.transaction.IllegalTransactionStateException if there is no
   *     transaction, or if it is read-only, has completed or does not include the inbox's database
   */
  public boolean admit(String consumer, Message message) {
    database.requireTransaction();
    String id = id(message);
    byte[] fingerprint = sha256(message.getBody());
    byte[] known = insert(consumer, id, fingerprint).orElse(null);
    if (known != null && !Arrays.equals(known, fingerprint)) {
      throw NotAdmittedException.otherBody(id);
    }
    return known == null;
  }

  /**
   * Inserts a row, or returns the fingerprint of the existing one. It waits for a transaction that
   * is inserting the same id.
   */
  Optional<byte[]> insert(String consumer, String id, byte[] fingerprint) {
    String into =
        " into warren_inbox (consumer, message_id, fingerprint, received) values (?, ?, ?, ?)";
    boolean isMySql = database.isMySql();
    int noted =
        database
            .sql(isMySql ? "insert ignore" + into : "insert" + into + " on conflict do nothing")
            .params(
                database.key(consumer), database.key(id), fingerprint, System.currentTimeMillis())
            .update();
    if (noted == 1) {
      return Optional.empty();
    }
    // Under REPEATABLE READ, MySQL's snapshot may be older than the row. A locking read finds it.
    String lock = isMySql ? " lock in share mode" : "";
    return Optional.of(
        database
            .sql(
                "select fingerprint from warren_inbox where consumer = ? and message_id = ?" + lock)
            .params(database.key(consumer), database.key(id))
            .query((row, place) -> row.getBytes(1))
            .single());
  }

  /**
   * Checks the result of an optimistic update of the form {@code … where id = ? and version = ?}.
   * In a listener, the exception rolls the transaction back, and the message is retried and then
   * parked.
   *
   * @param rows the number of affected rows
   * @throws OptimisticLockingFailureException if there are none
   */
  public static void changedOne(int rows) {
    if (rows == 0) {
      throw new OptimisticLockingFailureException("the row was changed concurrently");
    }
  }

  /**
   * Forgets ids that are older than that. A message that comes again later than that is taken for a
   * new one.
   */
  public int forget(String consumer, Duration age) {
    long before = System.currentTimeMillis() - age.toMillis();
    if (database.isMySql()) {
      return forgetByKey(database.key(consumer), before);
    }
    JdbcClient.StatementSpec delete =
        database
            .sql(
                "delete from warren_inbox where consumer = ? and message_id in (select message_id"
                    + " from warren_inbox where consumer = ? and received < ? limit ?)")
            .params(consumer, consumer, before, FORGET_BATCH);
    int forgotten = 0;
    int deleted;
    do {
      deleted = database.update(delete);
      forgotten += deleted;
    } while (deleted > 0);
    return forgotten;
  }

  /** A range delete in MySQL would lock gaps, and block the consumers until it has finished. */
  private int forgetByKey(Object consumer, long before) {
    int forgotten = 0;
    while (true) {
      List<byte[]> ids =
          database
              .sql(
                  "select message_id from warren_inbox where consumer = ? and received < ? limit ?")
              .params(consumer, before, Database.KEYS_PER_STATEMENT)
              .query((row, place) -> row.getBytes(1))
              .list();
      if (ids.isEmpty()) {
        return forgotten;
      }
      String byKey =
          "delete t from "
              + Database.joinByKey(
                  "warren_inbox", "message_id", Collections.nCopies(ids.size(), "?"));
      JdbcClient.StatementSpec delete =
          database
              .sql(byKey + " and consumer = ? and received < ?")
              .params(ids)
              .params(consumer, before);
      int deleted = database.update(delete);
      if (deleted == 0) {
        // Another process is deleting the same rows, and the caller's snapshot may never show it.
        return forgotten;
      }
      forgotten += deleted;
    }
  }

  static String id(Message message) {
    String id = message.getMessageProperties().getMessageId();
    if (id == null || id.isEmpty()) {
      throw new NotAdmittedException("the message has no id");
    }
    return id;
  }

  static byte[] sha256(byte[] body) {
    try {
      return MessageDigest.getInstance("SHA-256").digest(body);
    } catch (NoSuchAlgorithmException e) {
      throw new IllegalStateException("every Java has SHA-256", e);
    }
  }
}

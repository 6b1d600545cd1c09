package warren.spring;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.EnumMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.ToLongFunction;
import org.springframework.jdbc.core.RowMapper;
import org.springframework.jdbc.core.simple.JdbcClient;
import warren.spring.Outbox.Status;

/**
 * The committed rows of one outbox in one database.
 *
 * <p>With MySQL, rows are changed only by primary key. Under REPEATABLE READ, any other access
 * locks the rows and gaps that it scans, so it would wait for open transactions and block new
 * messages.
 */
final class OutboxTable {

  /** So long a message is left to the process that has saved it, before the relay sends it. */
  static final Duration GRACE = Duration.ofSeconds(5);

  /** The maximum number of rows that are read and sent together. */
  static final int BATCH = 200;

  /** The size in bytes at which a batch ends. */
  static final long BATCH_BYTES = 4 << 20;

  private static final String COLUMNS =
      "number, exchange, routing_key, properties, attempts, reason, ";
  private static final String SIZE = "length(body) + length(properties)";
  private static final String IS_UNROUTABLE = "reason = '" + Sending.UNROUTABLE + "'";
  private static final String HAS_FAILED = "(status <> 0 or reason is not null)";

  private static final RowMapper<OutboxRow> ROW =
      (row, place) ->
          new OutboxRow(
              row.getLong("number"),
              row.getString("exchange"),
              row.getString("routing_key"),
              row.getString("properties"),
              row.getBytes("body"),
              row.getInt("attempts"),
              row.getString("reason"));

  private final Database database;
  private final String outbox;

  OutboxTable(Database database, String outbox) {
    this.database = database;
    this.outbox = outbox;
  }

  private Object key() {
    return database.key(outbox);
  }

  /** A failed attempt. */
  record Failed(long number, int attempts, Status status, Duration pause, String reason) {}

  /** A row's number, and the size of its body and properties in bytes. */
  record Sized(long number, long size) {}

  /**
   * A row of a group, without its message.
   *
   * @param group with MySQL, one character for each byte
   * @param retryAt after a failed attempt, the time of the next one; otherwise null
   */
  record Grouped(long number, long size, String group, Long retryAt) {}

  /** The first rows that make one batch. There is at least one, however large it is. */
  static <T> List<T> oneBatch(List<T> rows, ToLongFunction<T> size) {
    int count = 0;
    for (long bytes = 0; count < rows.size() && bytes < BATCH_BYTES; count++) {
      bytes += size.applyAsLong(rows.get(count));
    }
    return rows.subList(0, count);
  }

  /**
   * The rows of these numbers that are committed and were not tried yet, in order. SQLite reuses
   * the number of a row that was rolled back, possibly for another outbox.
   */
  List<OutboxRow> committed(Collection<Long> numbers, boolean hasGroups) {
    return select(numbers, " and status = 0 and attempts = 0" + withoutGroup(hasGroups));
  }

  private static String withoutGroup(boolean hasGroups) {
    return hasGroups ? " and coalesce(message_group, '') = ''" : "";
  }

  private List<OutboxRow> select(Collection<Long> numbers, String condition) {
    return database
        .sql(
            "select "
                + COLUMNS
                + "body from warren_outbox where number in (:numbers) and outbox = :outbox"
                + condition
                + " order by number")
        .param("numbers", numbers)
        .param("outbox", key())
        .query(ROW)
        .list();
  }

  /** One batch of the due rows that have no group, chosen by their waiting time. */
  List<OutboxRow> due(boolean hasGroups) {
    List<Sized> due =
        database
            .sql(
                "select number, "
                    + SIZE
                    + " from warren_outbox where outbox = ? and status = 0 and next_attempt <= ?"
                    + withoutGroup(hasGroups)
                    + " order by next_attempt limit ?")
            .params(key(), in(Duration.ZERO), BATCH)
            .query((row, place) -> new Sized(row.getLong(1), row.getLong(2)))
            .list();
    return load(oneBatch(due, Sized::size).stream().map(Sized::number).toList());
  }

  /** Up to {@link #BATCH} rows of the groups after this one, ordered by group and number. */
  List<Grouped> grouped(String after) {
    boolean isBinary = database.isMySql();
    return database
        .sql(
            "select number, "
                + SIZE
                + ", message_group, status, reason is not null, next_attempt from warren_outbox"
                + " where outbox = ? and message_group > ? order by message_group, number limit ?")
        .params(key(), isBinary ? after.getBytes(StandardCharsets.ISO_8859_1) : after, BATCH)
        .query(
            (row, place) -> {
              String group =
                  isBinary
                      ? new String(row.getBytes(3), StandardCharsets.ISO_8859_1)
                      : row.getString(3);
              Long retryAt = row.getBoolean(5) ? row.getLong(6) : null;
              return new Grouped(
                  row.getLong(1),
                  row.getLong(2),
                  group,
                  row.getInt(4) == 0 ? retryAt : Long.valueOf(Long.MAX_VALUE));
            })
        .list();
  }

  /** The name of a group that {@link #grouped} has returned. */
  String groupName(String group) {
    return database.isMySql()
        ? new String(group.getBytes(StandardCharsets.ISO_8859_1), StandardCharsets.UTF_8)
        : group;
  }

  /**
   * The rows with these numbers, once they are on disk.
   *
   * <p>InnoDB makes a commit visible before it flushes its log, and recovery rolls such a
   * transaction back. The log is sequential, so the rows are durable once the transaction that read
   * them has committed a change of its own.
   */
  List<OutboxRow> load(List<Long> numbers) {
    if (numbers.isEmpty() || !database.isMySql()) {
      return numbers.isEmpty() ? List.of() : select(numbers, "");
    }
    return database.write(
        () -> {
          List<OutboxRow> rows = new ArrayList<>(select(numbers, ""));
          // Another process may have sent a row meanwhile.
          while (!rows.isEmpty() && !touch(rows.get(0))) {
            rows.remove(0);
          }
          return rows;
        });
  }

  /** Changes a row and restores it. Returns false if the row is gone. */
  private boolean touch(OutboxRow row) {
    String update = "update warren_outbox set attempts = attempts ^ 1 where number = ?";
    database.sql(update).param(row.number()).update();
    return database.sql(update).param(row.number()).update() > 0;
  }

  /** Deletes confirmed rows and notes failed attempts. */
  void settle(List<Long> confirmed, Collection<Failed> failed) {
    // One transaction per statement, so that the gap lock on a missing row is released immediately.
    for (List<Long> numbers : chunks(confirmed)) {
      JdbcClient.StatementSpec delete =
          database.isMySql()
              ? database
                  .sql(Database.deleteByKey("warren_outbox", "number", numbers.size()))
                  .params(numbers)
              : database
                  .sql("delete from warren_outbox where number in (:numbers)")
                  .param("numbers", numbers);
      database.write(delete::update);
    }
    if (!failed.isEmpty()) {
      database.write(
          () -> {
            failed.forEach(this::update);
            return null;
          });
    }
  }

  private static List<List<Long>> chunks(List<Long> numbers) {
    List<List<Long>> chunks = new ArrayList<>();
    for (int from = 0; from < numbers.size(); from += Database.KEYS_PER_STATEMENT) {
      chunks.add(
          numbers.subList(from, Math.min(from + Database.KEYS_PER_STATEMENT, numbers.size())));
    }
    return chunks;
  }

  private void update(Failed failed) {
    database
        .sql(
            "update warren_outbox set attempts = ?, status = ?, next_attempt = ?,"
                + " reason = ? where number = ?")
        .params(
            failed.attempts(),
            failed.status().number(),
            in(failed.pause()),
            failed.reason().replace("\0", ""),
            failed.number())
        .update();
  }

  /** How many rows have each status. */
  Map<Status, Long> count() {
    Map<Status, Long> counts = new EnumMap<>(Status.class);
    for (Status status : Status.values()) {
      counts.put(status, 0L);
    }
    database
        .sql(
            "select status, count(*), count(case when status = 0 and "
                + IS_UNROUTABLE
                + " then 1 end)"
                + " from warren_outbox where outbox = ? group by status")
        .param(key())
        .query(
            row -> {
              counts.merge(Status.of(row.getInt(1)), row.getLong(2) - row.getLong(3), Long::sum);
              counts.merge(Status.UNROUTABLE, row.getLong(3), Long::sum);
            });
    return counts;
  }

  /** The number of groups that have a row with a failed attempt. */
  long blockedGroups() {
    return database
        .sql(
            "select count(distinct message_group) from warren_outbox where outbox = ? and message_group > '' and "
                + HAS_FAILED)
        .param(key())
        .query(Long.class)
        .single();
  }

  /** An unroutable row has the stored status 0 while it is retried. */
  private static String has(Status status) {
    return switch (status) {
      case SENDING -> " and status = 0 and (reason is null or not " + IS_UNROUTABLE + ")";
      case UNROUTABLE -> " and (status = 1 or status = 0 and " + IS_UNROUTABLE + ")";
      case GIVEN_UP -> " and status not in (0, 1)";
    };
  }

  /** Rows of a status without their bodies, the oldest first. */
  List<OutboxRow> list(Status status, int most) {
    return first(has(status), most);
  }

  /** The oldest row, without its body. */
  Optional<OutboxRow> oldest() {
    return first("", 1).stream().findFirst();
  }

  private List<OutboxRow> first(String condition, int most) {
    return database
        .sql(
            "select "
                + COLUMNS
                + "null as body from warren_outbox where outbox = ?"
                + condition
                + " order by number limit ?")
        .params(key(), most)
        .query(ROW)
        .list();
  }

  /** Has all rows of a status sent again, and says how many. */
  int redrive(Status status) {
    int redriven = 0;
    List<Long> page = numbers(status, 0);
    while (!page.isEmpty()) {
      JdbcClient.StatementSpec update =
          database
              .sql(
                  "update warren_outbox"
                      + (database.isMySql() ? " force index (primary)" : "")
                      + " set status = 0, attempts = 0, next_attempt = 0, reason = null where number in (:numbers)")
              .param("numbers", page);
      redriven += database.write(update::update);
      page = numbers(status, page.get(page.size() - 1));
    }
    return redriven;
  }

  private List<Long> numbers(Status status, long after) {
    return database
        .sql(
            "select number from warren_outbox where outbox = ?"
                + has(status)
                + " and number > ? order by number limit ?")
        .params(key(), after, Database.KEYS_PER_STATEMENT)
        .query(Long.class)
        .list();
  }

  /** Deletes a row that has failed at least once, and says whether there was one. */
  boolean discard(long number) {
    String delete = "delete from warren_outbox where outbox = ? and number = ? and " + HAS_FAILED;
    return database.write(database.sql(delete).params(key(), number)::update) > 0;
  }

  /** The time after a wait, in milliseconds since 1970. */
  static long in(Duration wait) {
    return System.currentTimeMillis() + wait.toMillis();
  }
}

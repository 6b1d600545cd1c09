package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.EnumMap;
import java.util.List;
import java.util.Map;
import org.springframework.jdbc.core.RowMapper;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.support.GeneratedKeyHolder;
import org.springframework.jdbc.support.KeyHolder;
import warren.spring.Outbox.Status;

/**
 * The rows of one outbox.
 *
 * <p>With MySQL, rows are changed only by primary key. Under REPEATABLE READ, any other access
 * locks the rows and gaps that it scans, so it would wait for open transactions and block new
 * messages.
 */
final class OutboxTable {

  /** So long a message is left to the process that has saved it, before the relay sends it. */
  static final Duration GRACE = Duration.ofSeconds(5);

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

  Database database() {
    return database;
  }

  private Object key() {
    return database.key(outbox);
  }

  /** The outbox's name. */
  String outbox() {
    return outbox;
  }

  /** A failed attempt. */
  record Failed(long number, int attempts, Status status, Duration pause, String reason) {}

  /** Adds a row in the caller's transaction, and returns its number. */
  long insert(String exchange, String routingKey, String properties, byte[] body) {
    String insert =
        "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt)"
            + " values (?, ?, ?, ?, ?, ?)";
    Object[] values = {key(), exchange, routingKey, properties, body, in(GRACE)};
    if (database.isMySql()) {
      KeyHolder number = new GeneratedKeyHolder();
      database.sql(insert).params(values).update(number);
      return number.getKey().longValue();
    }
    return database.sql(insert + " returning number").params(values).query(Long.class).single();
  }

  /**
   * The rows of these numbers that are committed and were not tried yet, in order. SQLite reuses
   * the number of a row that was rolled back, possibly for another outbox.
   */
  List<OutboxRow> committed(Collection<Long> numbers) {
    return database
        .sql(
            "select * from warren_outbox where number in (:numbers) and outbox = :outbox"
                + " and status = 0 and attempts = 0 order by number")
        .param("numbers", numbers)
        .param("outbox", key())
        .query(ROW)
        .list();
  }

  /**
   * The rows that are due, the longest waiting first.
   *
   * <p>InnoDB makes a commit visible before it flushes its log, and recovery rolls such a
   * transaction back. The log is sequential, so the rows are durable once the transaction that read
   * them has committed a change of its own.
   */
  List<OutboxRow> due(int most) {
    if (!database.isMySql()) {
      return selectDue(most);
    }
    return database.write(
        () -> {
          List<OutboxRow> rows = selectDue(most);
          return !rows.isEmpty() && touch(rows.get(0)) && touch(rows.get(0)) ? rows : List.of();
        });
  }

  /** Changes a row in a way that a second call undoes. Returns false if the row is gone. */
  private boolean touch(OutboxRow row) {
    String update = "update warren_outbox set attempts = attempts ^ 1 where number = ?";
    return database.sql(update).param(row.number()).update() > 0;
  }

  private List<OutboxRow> selectDue(int most) {
    return database
        .sql(
            "select * from warren_outbox where outbox = ? and status = 0 and next_attempt <= ?"
                + " order by next_attempt limit ?")
        .params(key(), in(Duration.ZERO), most)
        .query(ROW)
        .list();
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
            failed.reason(),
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
        .sql("select status, count(*) from warren_outbox where outbox = ? group by status")
        .param(key())
        .query(
            row -> {
              counts.put(Status.of(row.getInt(1)), row.getLong(2));
            });
    return counts;
  }

  /** Rows of a status, the oldest first. */
  List<OutboxRow> list(Status status, int most) {
    return database
        .sql("select * from warren_outbox where outbox = ? and status = ? order by number limit ?")
        .params(key(), status.number(), most)
        .query(ROW)
        .list();
  }

  /** Has all rows of a status sent again, and says how many. */
  int redrive(Status status) {
    String reset = " set status = 0, attempts = 0, next_attempt = 0";
    if (!database.isMySql()) {
      return write(
          "update warren_outbox" + reset + " where outbox = ? and status = ?",
          key(),
          status.number());
    }
    int redriven = 0;
    List<Long> page = numbers(status, 0);
    while (!page.isEmpty()) {
      JdbcClient.StatementSpec update =
          database
              .sql(
                  "update warren_outbox force index (primary)"
                      + reset
                      + " where number in (:numbers) and status = :status")
              .param("numbers", page)
              .param("status", status.number());
      redriven += database.write(update::update);
      page = numbers(status, page.get(page.size() - 1));
    }
    return redriven;
  }

  private List<Long> numbers(Status status, long after) {
    return database
        .sql(
            "select number from warren_outbox where outbox = ? and status = ? and number > ?"
                + " order by number limit ?")
        .params(key(), status.number(), after, Database.KEYS_PER_STATEMENT)
        .query(Long.class)
        .list();
  }

  /** Deletes a row that has failed for good, and says whether there was one. */
  boolean discard(long number) {
    return write(
            "delete from warren_outbox where outbox = ? and number = ? and status <> 0",
            key(),
            number)
        > 0;
  }

  private int write(String sql, Object... parameters) {
    return database.write(() -> database.sql(sql).params(parameters).update());
  }

  /** The time after a wait, in milliseconds since 1970. */
  private static long in(Duration wait) {
    return System.currentTimeMillis() + wait.toMillis();
  }
}

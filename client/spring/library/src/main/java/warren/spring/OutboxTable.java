package warren.spring;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.EnumMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.ToLongFunction;
import org.springframework.jdbc.core.RowMapper;
import org.springframework.jdbc.core.simple.JdbcClient;
import warren.spring.Outbox.Status;
import warren.spring.OutboxRow.Destination;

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
              new OutboxRow.Identity(row.getLong("number"), row.getString("version")),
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

  /** A row's number, and the size of its body and properties in bytes. */
  record Sized(long number, long size) {}

  /**
   * A row of a group, without its message.
   *
   * @param group with MySQL, one character for each byte
   * @param retryAt after a failed attempt, the time of the next one; otherwise null
   */
  record Grouped(long number, long size, String group, Destination destination, Long retryAt) {}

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
    return hasGroups ? " and (message_group is null or message_group = '')" : "";
  }

  private List<OutboxRow> select(Collection<Long> numbers, String condition) {
    if (numbers.isEmpty()) {
      return List.of();
    }
    return database
        .sql(
            "select "
                + COLUMNS
                + RowChanges.version(database.dialect())
                + " as version, body from "
                + byNumber()
                + " where number in (:numbers) and outbox = :outbox"
                + condition
                + " order by number")
        .param("numbers", numbers)
        .param("outbox", key())
        .query(ROW)
        .list();
  }

  /**
   * The table, for statements for which the planner might scan or sort the whole outbox instead.
   */
  private String byNumber() {
    return switch (database.dialect()) {
      case MYSQL -> "warren_outbox force index (primary)";
      case SQLITE -> "warren_outbox not indexed";
      case POSTGRES, OTHER -> "warren_outbox";
    };
  }

  /** Up to {@link #BATCH} due rows without a group, after a number and in order. */
  List<Sized> due(long after, Set<Destination> excluded, boolean hasGroups) {
    String isDue = " where outbox = ? and status = 0 and next_attempt <= ?";
    List<Object> values = new ArrayList<>(List.of(key(), in(Duration.ZERO)));
    isDue += withoutGroup(hasGroups);
    if (after == 0) {
      // If few rows are due, an index finds them. The scan by number would pass all other rows.
      String order = database.isMySql() ? "" : " order by next_attempt";
      List<String> due =
          database
              .sql("select number from warren_outbox" + isDue + order + " limit " + BATCH)
              .params(values)
              .query((row, place) -> Long.toString(row.getLong(1)))
              .list();
      if (due.isEmpty()) {
        return List.of();
      }
      if (due.size() < BATCH) {
        isDue += " and number in (" + String.join(", ", due) + ")";
      }
    }
    for (Destination destination : excluded) {
      values.add(database.key(destination.exchange()));
      values.add(database.key(destination.routingKey()));
    }
    return database
        .sql(
            "select number, "
                + SIZE
                + " from "
                + byNumber()
                + isDue
                + " and not (exchange = ? and routing_key = ?)".repeat(excluded.size())
                + " and number > ? order by number limit ?")
        .params(values)
        .params(after, BATCH)
        .query((row, place) -> new Sized(row.getLong(1), row.getLong(2)))
        .list();
  }

  /** The highest number in the table, of any outbox. */
  long lastNumber() {
    String query = "select coalesce(max(number), 0) from warren_outbox";
    return database.sql(query).query(Long.class).single();
  }

  /** Up to {@link #BATCH} rows of the groups after this one, ordered by group and number. */
  List<Grouped> grouped(String after) {
    boolean isBinary = database.isMySql();
    // With an equality, MariaDB reads the index from the first group.
    String inOutbox =
        database.isMySql() ? "outbox >= :outbox and outbox <= :outbox" : "outbox = :outbox";
    return database
        .sql(
            "select number, "
                + SIZE
                + ", message_group, status, reason is not null, next_attempt, exchange, routing_key"
                + " from warren_outbox where "
                + inOutbox
                + " and message_group > :after"
                + " order by outbox, message_group, number limit :most")
        .param("outbox", key())
        .param("after", isBinary ? after.getBytes(StandardCharsets.ISO_8859_1) : after)
        .param("most", BATCH)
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
                  new Destination(row.getString(7), row.getString(8)),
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

  /** The rows with these numbers that are to be sent, in order. */
  List<OutboxRow> load(List<Long> numbers) {
    return select(numbers, " and status = 0");
  }

  /** The same, without the rows of groups. */
  List<OutboxRow> loadUngrouped(List<Long> numbers, boolean hasGroups) {
    return select(numbers, " and status = 0" + withoutGroup(hasGroups));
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

  /**
   * The counts of a limited number of rows.
   *
   * @param blockedGroups the number of groups that have a row with a failed attempt
   * @param lowest no row has a lower number
   * @param highest the highest number among the counted rows
   */
  record Sample(Map<Status, Long> counts, long blockedGroups, long lowest, long highest) {}

  /** Counts up to {@link Outbox.Health#MAX_COUNT} pending rows, and as many that were given up. */
  Sample sample(boolean hasGroups) {
    // MariaDB would write a subquery with an unlimited text to disk.
    String rows =
        "select number, status, substr(reason, 1, "
            + (Sending.UNROUTABLE.length() + 1)
            + ") as reason, "
            + (hasGroups ? "message_group" : "''")
            + " as grouped from warren_outbox where outbox = :outbox";
    String query =
        """
    select count(*), count(case when status = 1 or status = 0 and %s then 1 end),
      count(case when status not in (0, 1) then 1 end),
      count(distinct case when grouped > '' and %s then grouped end), min(number), max(number)
    from (select * from (%s and status = 0 order by next_attempt desc limit :most) as pending
      union all select * from (%s and status <> 0 order by status limit :most) as ended) as counted
    """
            .formatted(IS_UNROUTABLE, HAS_FAILED, rows, rows);
    RowMapper<Sample> sample =
        (row, place) -> {
          long all = row.getLong(1);
          Map<Status, Long> counts = new EnumMap<>(Status.class);
          counts.put(Status.SENDING, all - row.getLong(2) - row.getLong(3));
          counts.put(Status.UNROUTABLE, row.getLong(2));
          counts.put(Status.GIVEN_UP, row.getLong(3));
          long lowest = all < Outbox.Health.MAX_COUNT ? row.getLong(5) : 0;
          return new Sample(counts, row.getLong(4), lowest, row.getLong(6));
        };
    return database
        .sql(query)
        .param("outbox", key())
        .param("most", Outbox.Health.MAX_COUNT)
        .query(sample)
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
    return first("warren_outbox", has(status), most);
  }

  /** The oldest row, without its body. */
  Optional<OutboxRow> oldest(Sample sample) {
    if (sample.counts().values().stream().allMatch(count -> count == 0)) {
      return Optional.empty();
    }
    return first(byNumber(), " and number >= " + sample.lowest(), 1).stream().findFirst();
  }

  private List<OutboxRow> first(String table, String condition, int most) {
    return database
        .sql(
            "select "
                + COLUMNS
                + "'' as version, null as body from "
                + table
                + " where outbox = ?"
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
                  "update "
                      + byNumber()
                      + " set status = 0, attempts = 0, next_attempt = 0, reason = null"
                      + " where number in (:numbers) and outbox = :outbox"
                      + has(status))
              .param("numbers", page)
              .param("outbox", key());
      redriven += database.update(update);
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
    return database.update(database.sql(delete).params(key(), number)) > 0;
  }

  /** The time after a wait, in milliseconds since 1970. */
  static long in(Duration wait) {
    return System.currentTimeMillis() + wait.toMillis();
  }
}

package warren.spring;

import static java.util.stream.Collectors.groupingBy;
import static java.util.stream.Collectors.joining;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import warren.spring.Outbox.Status;
import warren.spring.OutboxRow.Identity;

/**
 * Claims, deletes and updates the rows that are being sent.
 *
 * <p>Each statement names its rows by {@link Identity}, and skips locked ones. A row that does not
 * match stays in the table, and is sent again.
 */
final class RowChanges {

  private static final String POSTGRES_VERSION =
      "xmin::text || '/' || extract(epoch from pg_postmaster_start_time())";

  /** Equal rows with a message ID are the same message. Without one, the server must match too. */
  private static final String MYSQL_VERSION =
      "sha2(concat_ws('/', hex(outbox), hex(exchange), hex(routing_key), sha2(properties, 256),"
          + " sha2(body, 256), next_attempt | 1, if(properties regexp '\"message_id\" *: *\"[^\"]',"
          + " '', concat_ws('/', @@server_id, hex(@@hostname), @@port))), 256)";

  private static final String SQLITE_VERSION =
      "hex(outbox) || '/' || hex(exchange) || '/' || hex(routing_key) || '/' || hex(properties)"
          + " || '/' || hex(body) || '/' || (next_attempt | 1)";

  /** Flips the one bit that a row's version ignores. */
  private static final String TOUCH = "next_attempt = (next_attempt | 1) - (next_attempt & 1)";

  /** A failed attempt. */
  record Failed(Identity row, int attempts, Status status, Duration pause, String reason) {}

  private final Database database;

  RowChanges(Database database) {
    this.database = database;
  }

  /** The SQL expression for {@link Identity#version}. */
  static String version(Dialect dialect) {
    return switch (dialect) {
      case POSTGRES -> POSTGRES_VERSION;
      case MYSQL -> MYSQL_VERSION;
      case SQLITE -> SQLITE_VERSION;
      case OTHER -> "next_attempt || '/' || properties";
    };
  }

  /**
   * The rows of a batch that are unchanged, not locked, and on disk.
   *
   * <p>A commit can be visible before it is durable. The database's log is sequential, so the rows
   * are durable once a later write is. In PostgreSQL, locking a row is such a write.
   */
  List<OutboxRow> claim(List<OutboxRow> rows) {
    List<Identity> claimed = unlocked(rows.stream().map(OutboxRow::identity).toList());
    if (!claimed.isEmpty() && (database.isMySql() || database.dialect() == Dialect.SQLITE)) {
      // The second check drops the rows that a crash before the write has lost.
      claimed = update(claimed.subList(0, 1), TOUCH) == 0 ? List.of() : unlocked(claimed);
    }
    Set<Identity> found = Set.copyOf(claimed);
    return rows.stream().filter(row -> found.contains(row.identity())).toList();
  }

  /** Deletes confirmed rows, and records failed attempts. */
  void settle(List<Identity> confirmed, List<Failed> failed) {
    for (List<Identity> rows : changeable(confirmed)) {
      String delete = (database.isMySql() ? "delete t from " : "delete from ") + table(rows);
      database.update(database.sql(delete + whereChangeable(rows)).params(versions(rows)));
    }
    failed.stream()
        .collect(groupingBy(it -> List.<Object>of(it.attempts(), it.status(), it.reason())))
        .values()
        .forEach(this::recordEqualFailures);
  }

  private void recordEqualFailures(List<Failed> failures) {
    Failed first = failures.get(0);
    for (List<Identity> rows : changeable(failures.stream().map(Failed::row).toList())) {
      update(
          rows,
          "attempts = ?, status = ?, next_attempt = ?, reason = ?",
          first.attempts(),
          first.status().number(),
          OutboxTable.in(first.pause()),
          first.reason().replace("\0", ""));
    }
  }

  private int update(List<Identity> rows, String assignments, Object... values) {
    String update = "update " + table(rows) + " set " + assignments + whereChangeable(rows);
    return database.update(database.sql(update).params(values).params(versions(rows)));
  }

  /** The rows for each statement. MySQL can skip locked rows only in a separate query. */
  private List<List<Identity>> changeable(List<Identity> rows) {
    List<List<Identity>> chunks = new ArrayList<>();
    for (int from = 0; from < rows.size(); from += Database.KEYS_PER_STATEMENT) {
      List<Identity> chunk =
          rows.subList(from, Math.min(from + Database.KEYS_PER_STATEMENT, rows.size()));
      chunks.add(database.isMySql() ? unlocked(chunk) : chunk);
    }
    chunks.removeIf(List::isEmpty);
    return chunks;
  }

  private List<Identity> unlocked(List<Identity> rows) {
    if (rows.isEmpty()) {
      return rows;
    }
    String columns =
        database.dialect() == Dialect.POSTGRES
            ? "number, " + Database.SYNCHRONOUS_COMMIT
            : "number";
    Set<Long> numbers =
        database
            .sql(selectUnlocked(columns, rows))
            .params(versions(rows))
            .query((row, place) -> row.getLong(1))
            .set();
    return rows.stream().filter(row -> numbers.contains(row.number())).toList();
  }

  private String selectUnlocked(String columns, List<Identity> rows) {
    String lock =
        switch (database.dialect()) {
          case POSTGRES -> " for update skip locked";
          case MYSQL -> " for update /*!80001 skip locked */ /*M!100600 skip locked */";
          case SQLITE, OTHER -> "";
        };
    return "select " + columns + " from " + table(rows) + where(rows) + lock;
  }

  private String whereChangeable(List<Identity> rows) {
    return database.dialect() == Dialect.POSTGRES
        ? " where number = any(array(" + selectUnlocked("number", rows) + "))"
        : where(rows);
  }

  private String table(List<Identity> rows) {
    return database.isMySql()
        ? Database.joinByKey("warren_outbox", "number", numbers(rows))
        : "warren_outbox";
  }

  /** Has the rows' versions as its parameters. */
  private String where(List<Identity> rows) {
    List<String> numbers = numbers(rows);
    String cases = numbers.stream().map(it -> " when " + it + " then ?").collect(joining());
    String keys = database.isMySql() ? "" : " and number in (" + String.join(", ", numbers) + ")";
    return " where " + version(database.dialect()) + " = case number" + cases + " end" + keys;
  }

  private static List<String> numbers(List<Identity> rows) {
    return rows.stream().map(row -> Long.toString(row.number())).toList();
  }

  private static List<String> versions(List<Identity> rows) {
    return rows.stream().map(Identity::version).toList();
  }
}

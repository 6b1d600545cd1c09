package warren.spring;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.springframework.amqp.AmqpConnectException;
import org.springframework.amqp.AmqpIOException;
import org.springframework.dao.ConcurrencyFailureException;
import org.springframework.dao.DataAccessResourceFailureException;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.dao.QueryTimeoutException;
import org.springframework.dao.RecoverableDataAccessException;
import org.springframework.dao.TransientDataAccessException;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.TransactionSystemException;

/** Distinguishes errors that a message causes from errors that any message would have met. */
final class Outage {

  /**
   * SQLSTATE classes and values: connection failure, transaction conflict, insufficient resources,
   * lock not available, server stopping or starting, system error, read-only server.
   */
  private static final List<String> STATES =
      List.of("08", "40", "53", "55P03", "57P", "58", "25006");

  /** MySQL's catch-all states, for which the error code decides. */
  private static final Set<String> MYSQL_STATES = Set.of("HY000", "70100");

  /**
   * Row changed since the snapshot, disk full, out of memory, table full, lock wait timeout,
   * read-only server (two codes), connection killed.
   */
  private static final Set<Integer> MYSQL = Set.of(1020, 1021, 1041, 1114, 1205, 1290, 1836, 1927);

  /** MySQL reports a statement above {@code max_allowed_packet} as a connection failure. */
  private static final int MYSQL_PACKET_TOO_LARGE = 1153;

  /** SQLite has no states: busy, locked, I/O error, disk full. */
  private static final Set<Integer> SQLITE = Set.of(5, 6, 10, 13);

  private Outage() {}

  /** Whether the database or the broker is temporarily unavailable. */
  static boolean is(Throwable error) {
    List<Throwable> causes = new ArrayList<>();
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      causes.add(cause);
      // A failed rollback replaces the exception that caused it.
      if (cause instanceof TransactionSystemException rollback
          && is(rollback.getApplicationException())) {
        return true;
      }
    }
    // It may be this message that takes so long.
    if (any(causes, QueryTimeoutException.class)) {
      return false;
    }
    // The message may carry a stale version, which no redelivery can fix.
    if (any(causes, OptimisticLockingFailureException.class) && !any(causes, SQLException.class)) {
      return false;
    }
    if (causes.stream().anyMatch(Outage::isOutage)) {
      return true;
    }
    // Spring also uses these two types for errors in the data, such as SQLSTATE class 54. They
    // count only if the database has not reported a state.
    return any(causes, TransientDataAccessException.class, DataAccessResourceFailureException.class)
        && causes.stream().noneMatch(it -> it instanceof SQLException e && e.getSQLState() != null);
  }

  private static boolean any(List<Throwable> causes, Class<?>... types) {
    return Stream.of(types).anyMatch(type -> causes.stream().anyMatch(type::isInstance));
  }

  private static boolean isOutage(Throwable cause) {
    return cause instanceof ConcurrencyFailureException
        || cause instanceof RecoverableDataAccessException
        || cause instanceof CannotGetJdbcConnectionException
        || cause instanceof CannotCreateTransactionException
        || cause instanceof AmqpConnectException
        || cause instanceof AmqpIOException
        || (cause instanceof NotSentException failure && failure.isOutage())
        || (cause instanceof SQLException error && isDatabaseOutage(error));
  }

  private static boolean isDatabaseOutage(SQLException error) {
    String state = error.getSQLState();
    int code = error.getErrorCode();
    if (state == null) {
      return SQLITE.contains(code);
    }
    if (MYSQL_STATES.contains(state)) {
      return MYSQL.contains(code);
    }
    return code != MYSQL_PACKET_TOO_LARGE && STATES.stream().anyMatch(state::startsWith);
  }
}

package warren.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import warren.spring.TrackedTransaction.Phase;

/** Checks of the caller's transaction. */
final class Transactions {

  private Transactions() {}

  /** Throws unless the caller has a transaction that can still commit writes. */
  static void require() {
    if (!TransactionSynchronizationManager.isActualTransactionActive()) {
      throw new IllegalTransactionStateException(
          "this call requires a transaction, and there is none: is the caller @Transactional?");
    }
    if (!TransactionSynchronizationManager.isSynchronizationActive()
        || TrackedTransaction.current().filter(it -> it.phase() == Phase.COMMITTED).isPresent()) {
      throw new IllegalTransactionStateException(
          "the transaction has already completed: use the BEFORE_COMMIT phase, or start a new"
              + " transaction with REQUIRES_NEW");
    }
    if (TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
      throw new IllegalTransactionStateException(
          "this call requires a read-write transaction, and the current one is read-only");
    }
  }

  /**
   * Throws if a failed statement has aborted the transaction. PostgreSQL answers the COMMIT of such
   * a transaction with a rollback, which its driver reports as a success.
   */
  static void requireNotAborted() {
    for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
      if (resource instanceof ConnectionHolder holder && holder.getConnectionHandle() != null) {
        probe(holder.getConnection());
      }
    }
  }

  private static void probe(Connection connection) {
    String sql = "select 1";
    try {
      if (Dialect.of(connection.getMetaData().getDatabaseProductName()) == Dialect.POSTGRES) {
        try (Statement statement = connection.createStatement()) {
          statement.execute(sql);
        }
      }
    } catch (SQLException e) {
      throw new UncategorizedSQLException("the transaction cannot commit", sql, e);
    }
  }
}

package warren.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.sql.SQLException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.jdbc.support.SQLStateSQLExceptionTranslator;
import org.springframework.transaction.TransactionSystemException;

/** Errors as databases and Spring tell of them. */
class OutageTest {

  @ParameterizedTest
  @CsvSource({
    "no connection,              08006, 0,  true",
    "a deadlock,                 40P01, 0,  true",
    "a server that starts,       57P03, 0,  true",
    "a server that only reads,   25006, 0,  true",
    "a statement that was ended, 57014, 0,  false",
    "a key that is there,        23505, 0,  false",
    "a value that is too large,  54000, 0,  false",
    "an I/O error,               58030, 0,  true",
    "a MySQL lock wait timeout,  HY000, 1205, true",
    "a MySQL replica,            HY000, 1290, true",
    "a missing MySQL default,    HY000, 1364, false",
    "an oversized MySQL packet,  08S01, 1153, false",
    "SQLite that is busy,        ,      5,  true",
    "SQLite with such a key,     ,      19, false",
  })
  void anOutageIsNoFaultOfAMessage(String reason, String state, int code, boolean isOutage) {
    SQLException said = new SQLException(reason, state, code);
    RuntimeException translated =
        new SQLStateSQLExceptionTranslator().translate("a test", "update packed", said);
    assertThat(Outage.is(translated == null ? said : translated)).isEqualTo(isOutage);
    assertThat(Outage.is(new TransactionSystemException("at the commit", said)))
        .isEqualTo(isOutage);
  }

  @Test
  void aStaleVersionIsNoOutage() {
    assertThatThrownBy(() -> Inbox.changedOne(0)).matches(it -> !Outage.is(it));
  }
}

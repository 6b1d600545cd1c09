package warren.spring;

import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.function.Consumer;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.support.GeneratedKeyHolder;
import org.springframework.jdbc.support.KeyHolder;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Inserts messages into the outbox in the caller's transaction. */
final class OutboxWriter implements Consumer<OutgoingMessage> {

  /** The size of the column {@code message_group} in bytes. */
  private static final int MAX_GROUP = 255;

  private static final String COLUMNS =
      "outbox, exchange, routing_key, properties, body, next_attempt";

  private final OutboxDatabases databases;
  private final Database caller;
  private final String outbox;
  private final Json json;
  private final MessageSender sender;
  private final Observations observations;

  OutboxWriter(
      OutboxDatabases databases, OutboxDatabase.Settings settings, Observations observations) {
    this.databases = databases;
    this.caller = databases.application;
    this.outbox = settings.outbox();
    this.json = settings.json();
    this.sender = settings.sender();
    this.observations = observations;
  }

  @Override
  public void accept(OutgoingMessage message) {
    caller.requireTransaction();
    // It may be sent twice: a queue that de-duplicates takes it once.
    observations.observe("warren.outbox.save", message.withKey(), it -> save(sender.encode(it)));
  }

  private void save(OutgoingMessage message) {
    OutboxDatabase database = databases.current();
    String group = database.hasGroups() ? column(message.group()) : null;
    String properties = json.write(message.storedProperties());
    List<Object> values =
        new ArrayList<>(
            List.of(
                database.sql().key(outbox),
                message.exchange(),
                message.routingKey(),
                properties,
                message.bytes(),
                OutboxTable.in(OutboxTable.GRACE)));
    String insert = "insert into warren_outbox (" + COLUMNS + ") values (?, ?, ?, ?, ?, ?)";
    if (group != null) {
      insert =
          "insert into warren_outbox (" + COLUMNS + ", message_group) values (?, ?, ?, ?, ?, ?, ?)";
      values.add(database.sql().key(group));
    }
    long number = insert(database.sql().dialect(), insert, values);
    OutboxTable.Sized row =
        new OutboxTable.Sized(number, (long) message.bytes().length + properties.length());
    if (group != null && database.sql().isMySql()) {
      renumberOnCommit(number);
    }
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            if (group == null) {
              database.express.send(row);
            } else {
              database.groups.committed();
            }
          }
        });
  }

  /** A name that not every database can store is replaced by its hash. */
  private static String column(String group) {
    if (group == null) {
      return null;
    }
    byte[] bytes = group.getBytes(StandardCharsets.UTF_8);
    return bytes.length > MAX_GROUP || group.contains("\0")
        ? HexFormat.of().formatHex(Inbox.sha256(bytes))
        : group;
  }

  /** Returns the row's number. */
  private long insert(Dialect dialect, String insert, List<Object> values) {
    if (dialect == Dialect.MYSQL) {
      requireRelay(caller.withConnection(Connection::getCatalog));
      KeyHolder number = new GeneratedKeyHolder();
      caller.sql(insert).params(values).update(number);
      return number.getKey().longValue();
    }
    String location = dialect == Dialect.POSTGRES ? OutboxDatabase.POSTGRES_LOCATION : "''";
    JdbcClient.StatementSpec statement =
        caller.sql(insert + " returning number, " + location).params(values);
    return statement
        .query(
            (row, place) -> {
              requireRelay(row.getString(2));
              return row.getLong(1);
            })
        .single();
  }

  /** A DataSource may switch databases or schemas by itself, and nobody would send the message. */
  private void requireRelay(String location) {
    if (location != null
        && databases.all().stream().noneMatch(database -> database.mayBeAt(location))) {
      throw new IllegalStateException(
          "no relay reads the outbox in "
              + location
              + ": choose databases with an AbstractRoutingDataSource, or share one table");
    }
  }

  /**
   * A group is sent in the order of its numbers. JPA locks its entities only when it flushes, so a
   * row gets a new number after that. In PostgreSQL, a trigger does the same.
   */
  private void renumberOnCommit(long number) {
    TrackedTransaction transaction = TrackedTransaction.current().orElse(null);
    if (transaction == null) {
      return;
    }
    List<Long> numbers = transaction.groupedRows;
    numbers.add(number);
    if (numbers.size() > 1) {
      return;
    }
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void beforeCommit(boolean isReadOnly) {
            transaction.flushEntities();
            numbers.forEach(OutboxWriter.this::renumber);
          }
        });
  }

  private void renumber(long number) {
    String columns = COLUMNS + ", message_group";
    String copy =
        "insert into warren_outbox ("
            + columns
            + ") select "
            + columns
            + " from warren_outbox where number = ?";
    if (caller.sql(copy).param(number).update() == 1) {
      caller.sql("delete from warren_outbox where number = ?").param(number).update();
    }
  }
}

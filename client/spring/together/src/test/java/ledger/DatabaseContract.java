package ledger;

import static ledger.Application.newId;
import static ledger.Application.until;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.springframework.transaction.TransactionDefinition.PROPAGATION_NESTED;
import static org.springframework.transaction.TransactionDefinition.PROPAGATION_REQUIRES_NEW;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.condition.EnabledForJreRange;
import org.junit.jupiter.api.condition.JRE;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.amqp.core.AmqpAdmin;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.Queue;
import org.springframework.context.SmartLifecycle;
import org.springframework.core.io.FileSystemResource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.StatementCallback;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import servers.Servers;
import warren.spring.Inbox;
import warren.spring.Outbox;
import warren.spring.OutgoingMessage;
import warren.spring.PreparedSender;
import warren.support.DatabaseServer;
import warren.support.Proxy;
import warren.support.Proxy.Fault;

/** The guarantees of the starter, which must hold with every database server. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
abstract class DatabaseContract {

  /** The two ways to send a message with a transaction. */
  enum Way {
    OUTBOX,
    PREPARED
  }

  final String queue = newId();
  Application application;
  Ledger.Script script;
  Ledger.Mapper mapper;
  JdbcTemplate jdbc;
  Outbox outbox;
  Proxy proxy;
  private EntityManager entities;
  private final List<String> published = new ArrayList<>();

  abstract DatabaseServer server();

  abstract boolean hasAutoCommit();

  /** A statement that always fails, with an error that Spring translates as a resource failure. */
  abstract String poison();

  /** The name of the database's script. */
  abstract String script();

  @BeforeAll
  void start() {
    String url = server().create("ledger");
    proxy = Proxy.to(server().port());
    application =
        new Application(
            url,
            List.of(Ledger.class),
            "queue=" + queue,
            "warren.outbox.attempts=1",
            "warren.prepared.checks[ledger.prepared]=ledger.checks",
            "spring.datasource.url=" + server().jdbcUrl(proxy.port(), "ledger"),
            "spring.datasource.hikari.auto-commit=" + hasAutoCommit());
    application.database.sql("create table entries (id varchar(100) primary key)").update();
    application.database.sql("create table effects (id varchar(300))").update();
    script = application.bean(Ledger.Script.class);
    mapper = application.bean(Ledger.Mapper.class);
    jdbc = application.bean(JdbcTemplate.class);
    outbox = application.bean(Outbox.class);
    entities =
        SharedEntityManagerCreator.createSharedEntityManager(
            application.bean(EntityManagerFactory.class));
  }

  @AfterAll
  void stop() throws IOException {
    application.close();
    proxy.close();
  }

  TransactionTemplate transaction(String manager) {
    return new TransactionTemplate(
        application.context.getBean(manager, PlatformTransactionManager.class));
  }

  private TransactionTemplate transaction(String manager, int propagation) {
    TransactionTemplate transaction = transaction(manager);
    transaction.setPropagationBehavior(propagation);
    return transaction;
  }

  void send(Way way, String id) {
    OutgoingMessage message = OutgoingMessage.to("ledger", "entry").id(id);
    if (way == Way.OUTBOX) {
      outbox.save(message);
    } else {
      application.bean(PreparedSender.class).sendOnCommit(Ledger.PREPARED, message);
    }
  }

  /** Asserts that these messages arrive, and that no other one precedes a later message. */
  void assertPublished(Way way, String... ids) {
    List<String> expected = new ArrayList<>(List.of(ids));
    expected.add(newId());
    transaction("jdbc").executeWithoutResult(it -> send(way, expected.get(ids.length)));
    List<String> received =
        application.receiveUntil(Ledger.PUBLISHED, expected.toArray(String[]::new));
    // On a slow machine, the relay may repeat the message of an earlier test.
    received.removeIf(published::contains);
    published.addAll(expected);
    assertThat(received).hasSameElementsAs(expected);
  }

  long effects(String id) {
    return application.count("effects where id = ?", id);
  }

  @ParameterizedTest
  @CsvSource({"OUTBOX, jpa", "OUTBOX, jdbc", "PREPARED, jpa", "PREPARED, jdbc"})
  void aMessageFollowsItsTransaction(Way way, String manager) {
    String committed = newId();
    String rolledBack = newId();
    for (String id : List.of(rolledBack, committed)) {
      transaction(manager)
          .executeWithoutResult(
              status -> {
                if (manager.equals("jpa")) {
                  entities.persist(new Ledger.Entry(id, () -> {}));
                } else {
                  mapper.addEntry(id);
                }
                send(way, id);
                if (id.equals(rolledBack)) {
                  status.setRollbackOnly();
                }
              });
    }
    assertPublished(way, committed);
    assertThat(application.count("entries where id = ?", committed)).isOne();
    assertThat(application.count("entries where id = ?", rolledBack)).isZero();
  }

  @ParameterizedTest
  @EnumSource
  void aMessageIsSentFromABeforeCommitListener(Way way) {
    String id = newId();
    transaction("jpa")
        .executeWithoutResult(
            it -> application.context.publishEvent(new Ledger.BeforeCommit(() -> send(way, id))));
    assertPublished(way, id);
  }

  @ParameterizedTest
  @EnumSource
  void aMessageIsSentFromAJpaCallbackDuringTheFlush(Way way) {
    String id = newId();
    transaction("jpa")
        .executeWithoutResult(it -> entities.persist(new Ledger.Entry(id, () -> send(way, id))));
    assertPublished(way, id);
  }

  @ParameterizedTest
  @EnumSource
  void aMessageIsDroppedIfALaterCallbackFails(Way way) {
    Runnable failing =
        () -> {
          send(way, newId());
          throw new IllegalStateException("on purpose");
        };
    assertThatThrownBy(
            () ->
                transaction("jpa")
                    .executeWithoutResult(
                        it -> application.context.publishEvent(new Ledger.BeforeCommit(failing))))
        .hasMessage("on purpose");
    assertPublished(way);
  }

  @ParameterizedTest
  @CsvSource({"OUTBOX, jpa", "PREPARED, jpa", "PREPARED, jdbc"})
  void aMessageFollowsACommitWhoseConnectionIsCut(Way way, String manager) {
    String lost = newId();
    String committed = newId();
    for (String id : List.of(lost, committed)) {
      proxy.cutCommitAfter(id, id.equals(lost) ? Fault.LOSE_REQUEST : Fault.LOSE_RESPONSE);
      Throwable failure =
          catchThrowable(
              () ->
                  transaction(manager)
                      .executeWithoutResult(
                          it -> {
                            mapper.addEntry(id);
                            send(way, id);
                          }));
      assertThat(failure).isNotNull();
    }
    assertThat(application.count("entries where id = ?", committed)).isOne();
    assertThat(application.count("entries where id = ?", lost)).isZero();
    // The rows are now due, as they would be after the relay's grace period.
    application.database.sql("update warren_outbox set next_attempt = 0").update();
    if (way == Way.PREPARED) {
      awaitEmptyQueue(Ledger.PREPARED);
    }
    assertPublished(way, committed);
  }

  @ParameterizedTest
  @EnumSource
  void aMessageFollowsItsInnermostTransaction(Way way) {
    String independent = newId();
    transaction("jpa")
        .executeWithoutResult(
            outer -> {
              send(way, newId());
              transaction("jpa", PROPAGATION_REQUIRES_NEW)
                  .executeWithoutResult(inner -> send(way, independent));
              outer.setRollbackOnly();
            });
    String before = newId();
    String nested = newId();
    transaction("jdbc")
        .executeWithoutResult(
            outer -> {
              send(way, before);
              for (int propagation : List.of(PROPAGATION_REQUIRES_NEW, PROPAGATION_NESTED)) {
                transaction("jdbc", propagation)
                    .executeWithoutResult(
                        inner -> {
                          send(way, newId());
                          inner.setRollbackOnly();
                        });
              }
              transaction("jdbc", PROPAGATION_NESTED).executeWithoutResult(it -> send(way, nested));
              Object savepoint = outer.createSavepoint();
              transaction("jdbc", PROPAGATION_NESTED)
                  .executeWithoutResult(it -> send(way, newId()));
              outer.rollbackToSavepoint(savepoint);
            });
    assertPublished(way, independent, before, nested);
  }

  @ParameterizedTest
  @EnumSource
  void theTransactionManagerNeedNotBeABean(Way way) {
    TransactionTemplate transaction =
        new TransactionTemplate(new JdbcTransactionManager(application.bean(DataSource.class)));
    String id = newId();
    transaction.executeWithoutResult(
        status -> {
          Object savepoint = status.createSavepoint();
          send(way, newId());
          status.rollbackToSavepoint(savepoint);
          application.context.publishEvent(new Ledger.BeforeCommit(() -> send(way, id)));
        });
    transaction.executeWithoutResult(
        status -> {
          send(way, newId());
          status.setRollbackOnly();
        });
    assertPublished(way, id);
  }

  @Test
  void aTransactionOfAnotherDatabaseIsRejected() {
    Inbox inbox = application.bean(Inbox.class);
    List<Runnable> calls =
        List.of(
            () -> send(Way.OUTBOX, newId()), () -> inbox.admit("test", Application.message("1")));
    for (Runnable call : calls) {
      Runnable inForeign =
          () ->
              transaction("foreign")
                  .executeWithoutResult(
                      status -> {
                        // This binds a connection to the thread, but not to the transaction.
                        jdbc.execute("select 1");
                        assertThatThrownBy(call::run)
                            .isInstanceOf(IllegalTransactionStateException.class)
                            .hasMessageContaining("does not include the DataSource");
                      });
      inForeign.run();
      transaction("jpa").executeWithoutResult(outer -> inForeign.run());
      assertThatThrownBy(call::run).isInstanceOf(IllegalTransactionStateException.class);
    }
    String id = newId();
    transaction("foreign")
        .executeWithoutResult(
            outer -> transaction("jpa").executeWithoutResult(inner -> send(Way.OUTBOX, id)));
    assertPublished(Way.OUTBOX, id);
  }

  @ParameterizedTest
  @EnumSource
  void aReadOnlyTransactionIsRejected(Way way) {
    TransactionTemplate readOnly = transaction("jpa");
    readOnly.setReadOnly(true);
    assertThatThrownBy(() -> readOnly.executeWithoutResult(it -> send(way, newId())))
        .isInstanceOf(IllegalTransactionStateException.class)
        .hasMessageContaining("read-only");
  }

  @ParameterizedTest
  @EnumSource
  void aCompletedTransactionIsRejected(Way way) {
    List<Throwable> failures = new ArrayList<>();
    TransactionSynchronization late =
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            failures.add(catchThrowable(() -> send(way, newId())));
          }

          @Override
          public void afterCompletion(int status) {
            afterCommit();
          }
        };
    transaction("jpa")
        .executeWithoutResult(
            it -> TransactionSynchronizationManager.registerSynchronization(late));
    assertThat(failures)
        .hasSize(2)
        .allSatisfy(failure -> assertThat(failure).hasMessageContaining("already completed"));
    assertPublished(way);
  }

  @ParameterizedTest
  @EnumSource
  void anotherThreadIsNotInTheTransaction(Way way) {
    transaction("jpa")
        .executeWithoutResult(
            it ->
                assertThat(CompletableFuture.runAsync(() -> send(way, newId())))
                    .failsWithin(Application.TIMEOUT)
                    .withThrowableThat()
                    .withCauseInstanceOf(IllegalTransactionStateException.class));
  }

  @Test
  void anOpenTransactionDoesNotBlockTheOutbox() {
    String slow = newId();
    String[] ids = IntStream.range(0, 20).mapToObj(it -> newId()).toArray(String[]::new);
    String unroutable = newId();
    Runnable others =
        () -> {
          transaction("jdbc")
              .executeWithoutResult(
                  it -> {
                    List.of(ids).forEach(id -> send(Way.OUTBOX, id));
                    outbox.save(OutgoingMessage.toQueue(unroutable).id("é 📦").json("é 📦"));
                  });
          assertPublished(Way.OUTBOX, ids);
          until(() -> outbox.count().get(Outbox.Status.UNROUTABLE) == 1);
          application.bean(AmqpAdmin.class).declareQueue(new Queue(unroutable));
          assertThat(outbox.redrive(Outbox.Status.UNROUTABLE)).isOne();
          application.receiveUntil(unroutable, "é 📦");
          until(() -> application.count("warren_outbox") == 0);
        };
    transaction("jdbc")
        .executeWithoutResult(
            it -> {
              send(Way.OUTBOX, slow);
              CompletableFuture.runAsync(others).join();
            });
    assertPublished(Way.OUTBOX, slow);
  }

  @Test
  void aRetryDoesNotPublishTheAttemptThatWasRolledBack() {
    String id = newId();
    Consumer<String> place =
        body -> {
          Runnable flushed = () -> assertThat(body).as("a constraint").isEqualTo("right");
          entities.persist(new Ledger.Entry(id, flushed));
          application
              .bean(PreparedSender.class)
              .sendOnCommit(
                  Ledger.PREPARED, OutgoingMessage.to("ledger", "entry").id(id).json(body));
        };
    assertThatThrownBy(() -> transaction("jpa").executeWithoutResult(it -> place.accept("wrong")))
        .hasStackTraceContaining("a constraint");
    transaction("jpa").executeWithoutResult(it -> place.accept("right"));
    awaitEmptyQueue(Ledger.PREPARED);
    Message message;
    do {
      message = application.receive(Ledger.PUBLISHED);
    } while (!id.equals(message.getMessageProperties().getMessageId()));
    assertThat(message.getBody()).asString().isEqualTo("\"right\"");
    assertPublished(Way.PREPARED);
    assertThat(Servers.cluster().get("/api/queues?columns=name"))
        .doesNotContain(Ledger.PREPARED + ".held");
  }

  @Test
  void aCheckBackWaitsForASlowCommit() {
    String id = newId();
    Runnable slow =
        () -> {
          send(Way.PREPARED, id);
          // The broker has asked again, so an answer from reading alone would have arrived.
          until(
              () ->
                  Servers.cluster()
                      .get("/api/queues/%2F/ledger.checks")
                      .matches("(?s).*\"messages\":[2-9].*"));
        };
    transaction("jpa")
        .executeWithoutResult(
            it -> application.context.publishEvent(new Ledger.BeforeCommit(slow)));
    assertPublished(Way.PREPARED, id);
  }

  private void saveInGroup(String queue, String group, String id) {
    transaction("jpa", PROPAGATION_REQUIRES_NEW)
        .executeWithoutResult(
            it -> outbox.save(OutgoingMessage.toQueue(queue).group(group).id(id)));
  }

  @Test
  void aGroupArrivesInTheOrderOfItsCommits() {
    String ordered = application.newQueue();
    String group = "é\0".repeat(200);
    SmartLifecycle relay = application.context.getBean("outboxRelay", SmartLifecycle.class);
    relay.stop();
    try {
      transaction("jpa")
          .executeWithoutResult(
              it -> {
                outbox.save(OutgoingMessage.toQueue(ordered).group(group).id("second"));
                outbox.save(OutgoingMessage.toQueue(ordered).group(group).id("third"));
                saveInGroup(ordered, group, "first");
              });
    } finally {
      relay.start();
    }
    assertThat(application.receiveUntil(ordered, "first", "second", "third").stream().distinct())
        .containsExactly("first", "second", "third");
  }

  /** Inserts a row as another language would. */
  void insert(String queue, String group, String properties) {
    jdbc.update(
        "insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body,"
            + " next_attempt) values ('ledger', '', ?, ?, ?, '', 0)",
        queue,
        group,
        properties);
  }

  @Test
  void rowsWithoutIdsAreSettledSeparately() {
    String routed = application.newQueue();
    transaction("jdbc")
        .executeWithoutResult(
            it -> {
              insert(routed, null, "{\"content_encoding\": \"gzip\"}");
              insert("no such queue", null, "{}");
            });
    assertThat(application.receive(routed).getMessageProperties().getContentEncoding())
        .isEqualTo("gzip");
    until(() -> application.count("warren_outbox where status = 0") == 0);
    List<Outbox.Entry> left = outbox.list(Outbox.Status.UNROUTABLE, 2);
    assertThat(left).extracting(Outbox.Entry::routingKey).containsExactly("no such queue");
    assertThat(outbox.discard(left.get(0).number())).isTrue();
  }

  @Test
  void aLockedRowBlocksOnlyItsGroup() throws SQLException {
    String ordered = application.newQueue();
    SmartLifecycle relay = application.context.getBean("outboxRelay", SmartLifecycle.class);
    relay.stop();
    try (Connection operator = application.bean(DataSource.class).getConnection();
        Statement statement = operator.createStatement()) {
      saveInGroup(ordered, "locked", "first");
      long number =
          application
              .database
              .sql("select max(number) from warren_outbox")
              .query(Long.class)
              .single();
      saveInGroup(ordered, "locked", "second");
      operator.setAutoCommit(false);
      statement.execute("update warren_outbox set attempts = 7 where number = " + number);
      relay.start();
      for (String id : List.of("beside", "later")) {
        saveInGroup(ordered, "free", id);
        assertThat(application.receiveUntil(ordered, id)).doesNotContain("first", "second");
      }
      operator.rollback();
    } finally {
      relay.start();
    }
    assertThat(application.receiveUntil(ordered, "second")).containsSubsequence("first", "second");
  }

  @Test
  void aStuckMessageBlocksOnlyItsGroup() {
    String ordered = application.newQueue();
    saveInGroup("no such queue", "é", "stuck");
    // They fill more than one page of the relay's sweep.
    List<String> behind = IntStream.range(0, 250).mapToObj(it -> "behind " + it).toList();
    transaction("jdbc")
        .executeWithoutResult(
            it ->
                behind.forEach(
                    id -> outbox.save(OutgoingMessage.toQueue(ordered).group("é").id(id))));
    until(() -> outbox.health().blockedGroups() == 1);
    saveInGroup(ordered, "a", "before");
    saveInGroup(ordered, "📦", "after");
    assertThat(application.receiveUntil(ordered, "before", "after"))
        .containsOnly("before", "after");
    assertThat(outbox.health().problem().orElseThrow())
        .contains("unroutable: 1", "blocked groups: 1", "no queue is bound");
    assertThat(outbox.discard(outbox.list(Outbox.Status.UNROUTABLE, 1).get(0).number())).isTrue();
    assertThat(
            application.receiveUntil(ordered, "behind 249").stream()
                .filter(behind::contains)
                .distinct())
        .containsExactlyElementsOf(behind);
    until(() -> outbox.health().problem().isEmpty());
  }

  @Test
  void theTablesOfTheLastReleaseWorkBeforeAndAfterTheirUpgrade() {
    String url = server().create("released");
    new ResourceDatabasePopulator(new FileSystemResource("../../tests/release-0.4.0/" + script()))
        .execute(new DriverManagerDataSource(url));
    try (Application old = new Application(url, List.of(), "warren.initialize-schema=false")) {
      String name = newId();
      old.save(OutgoingMessage.toQueue(name).group("a").id("left"));
      until(() -> old.bean(Outbox.class).count().get(Outbox.Status.UNROUTABLE) == 1);
      assertThat(old.count("warren_outbox where status = 0")).as("it is still retried").isOne();
      try (Application upgraded = new Application(url, List.of())) {
        assertThat(upgraded.count("warren_outbox where message_group is null")).isOne();
        upgraded.save(OutgoingMessage.toQueue(name).group("a").id("new"));
        old.save(OutgoingMessage.toQueue(name).group("a").id("old"));
        old.receiveUntil(name, "left", "new", "old");
        until(() -> old.count("warren_outbox") == 0);
        // It notices the upgrade.
        until(
            () -> {
              old.save(OutgoingMessage.toQueue("no such queue").group("b"));
              return old.count("warren_outbox where message_group is not null") > 0;
            });
      }
    }
  }

  @Test
  void concurrentDuplicatesHaveOneEffect() {
    String[] ids = IntStream.range(0, 10).mapToObj(it -> newId()).toArray(String[]::new);
    for (String id : ids) {
      // The first attempt fails while the duplicates may be waiting for its lock.
      AtomicBoolean hasFailed = new AtomicBoolean();
      script.actions.put(
          id,
          () -> {
            if (!hasFailed.getAndSet(true)) {
              throw new IllegalStateException("on purpose");
            }
          });
      application.publish(queue + ".jpa", id, id, id);
    }
    awaitEmpty(queue + ".jpa");
    assertThat(ids).allSatisfy(id -> assertThat(effects(id)).isOne());
  }

  /** Waits until the listeners have acknowledged every message. */
  void awaitEmpty(String name) {
    String last = newId();
    application.publish(name, last);
    until(() -> effects(last) == 1);
    awaitEmptyQueue(name);
  }

  private static void awaitEmptyQueue(String name) {
    until(() -> Servers.cluster().get("/api/queues/%2F/" + name).contains("\"messages\":0,"));
  }

  @Test
  void idsAreComparedExactly() {
    Inbox inbox = application.bean(Inbox.class);
    String longest = "x".repeat(254);
    List<String> ids = List.of("a", "A", "á", "a ", "📦", "📮", longest + "1", longest + "2");
    for (boolean isNew : List.of(true, false)) {
      for (String consumer : List.of("exact", "EXACT")) {
        transaction("jdbc")
            .executeWithoutResult(
                it ->
                    assertThat(ids)
                        .allMatch(id -> inbox.admit(consumer, Application.message(id)) == isNew));
      }
    }
  }

  @Test
  void theRelayDeletesExpiredIds() {
    String url = server().create("expiring");
    DataSource source = new DriverManagerDataSource(url);
    new ResourceDatabasePopulator(new FileSystemResource("../../schema/" + script()))
        .execute(source);
    new JdbcTemplate(source)
        .update(
            "insert into warren_inbox values ('a', 'old', '', 0), ('a', 'kept', '', ?),"
                + " ('warren.prepared', 'kept', '', 0), ('é', 'old', '', 0)",
            System.currentTimeMillis());
    try (Application cleaning = new Application(url, List.of(), "warren.inbox.retention=1d")) {
      until(() -> cleaning.count("warren_inbox where message_id = 'old'") == 0);
      assertThat(cleaning.count("warren_inbox")).isEqualTo(2);
    }
  }

  @Test
  void oldIdsAreForgottenWhileAConsumerIsWorking() {
    Inbox inbox = application.bean(Inbox.class);
    transaction("jdbc")
        .executeWithoutResult(
            it -> {
              for (int id = 0; id < 250; id++) {
                inbox.admit("old", Application.message("" + id));
              }
            });
    application
        .database
        .sql("update warren_inbox set received = 0 where consumer = 'old'")
        .update();
    transaction("jdbc")
        .executeWithoutResult(
            it -> {
              inbox.admit("old", Application.message("in progress"));
              assertThat(
                      CompletableFuture.supplyAsync(() -> inbox.forget("old", Duration.ofDays(1))))
                  .succeedsWithin(Application.TIMEOUT)
                  .isEqualTo(250);
            });
    assertThat(application.count("warren_inbox where consumer = 'old'")).isOne();
  }

  @ParameterizedTest
  @EnumSource(names = {"LOSE_REQUEST", "LOSE_RESPONSE"})
  void aListenerActsOnceIfItsCommitIsCut(Fault fault) {
    String id = newId();
    int cuts = proxy.cuts();
    proxy.cutCommitAfter(id, fault);
    application.publish(queue + ".jdbc", id, id + " is done");
    until(() -> effects(id + " is done") == 1);
    assertThat(proxy.cuts()).isEqualTo(cuts + 1);
    assertThat(effects(id)).isOne();
  }

  @Test
  void aConnectionThatBreaksInTheListenerIsAnOutage() {
    String id = newId();
    int cuts = proxy.cuts();
    script.actions.put(id, () -> jdbc.execute("select 'doomed'"));
    // More failures than Spring has attempts.
    proxy.inject(
        it -> it.contains("doomed") && proxy.cuts() < cuts + 5 ? Fault.LOSE_REQUEST : Fault.NONE);
    application.publish(queue + ".jpa", id);
    until(() -> effects(id) == 1);
  }

  @Test
  void aListenerKeepsItsIsolationLevelAndTimeout() throws Exception {
    CompletableFuture<List<Integer>> settings = new CompletableFuture<>();
    StatementCallback<List<Integer>> read =
        (Statement it) ->
            List.of(it.getConnection().getTransactionIsolation(), it.getQueryTimeout());
    String id = newId();
    script.actions.put(id, () -> settings.complete(jdbc.execute(read)));
    application.publish(queue + ".jdbc", id);
    List<Integer> found = settings.get(Application.TIMEOUT.toSeconds(), TimeUnit.SECONDS);
    assertThat(found.get(0)).isEqualTo(Connection.TRANSACTION_SERIALIZABLE);
    assertThat(found.get(1)).isBetween(1, 300);
  }

  @Test
  void aPoisonMessageIsParked() {
    String id = newId();
    script.actions.put(id, () -> jdbc.execute(poison()));
    try {
      application.publish(queue + ".jpa", id);
      application.receiveUntil(queue + ".jpa.parked", id);
      assertThat(effects(id)).isZero();
    } finally {
      script.actions.remove(id);
    }
  }

  @Test
  @EnabledForJreRange(min = JRE.JAVA_21)
  void aListenerOnAVirtualThreadSendsWithItsTransaction() {
    String id = newId();
    script.actions.put(
        id,
        () -> {
          assertThat(Thread.currentThread().toString()).startsWith("VirtualThread");
          send(Way.OUTBOX, id + " saved");
          send(Way.PREPARED, id + " prepared");
        });
    application.publish(queue + ".jpa", id, id);
    assertPublished(Way.OUTBOX, id + " saved", id + " prepared");
    awaitEmpty(queue + ".jpa");
    assertThat(effects(id)).isOne();
  }
}

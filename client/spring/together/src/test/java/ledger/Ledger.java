package ledger;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PostPersist;
import jakarta.persistence.Table;
import jakarta.persistence.Transient;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import javax.sql.DataSource;
import org.apache.ibatis.annotations.Insert;
import org.apache.ibatis.session.ExecutorType;
import org.apache.ibatis.session.SqlSessionFactory;
import org.mybatis.spring.SqlSessionFactoryBean;
import org.mybatis.spring.SqlSessionTemplate;
import org.springframework.amqp.core.Binding;
import org.springframework.amqp.core.Declarables;
import org.springframework.amqp.core.DirectExchange;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.support.AmqpHeaders;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import warren.spring.Idempotent;

/** An application with JPA, MyBatis and JDBC, and a transaction manager for a second database. */
class Ledger {

  static final String PREPARED = "ledger.prepared";
  static final String PUBLISHED = "ledger.published";

  @Entity
  @Table(name = "entries")
  static class Entry {

    @Id String id;
    @Transient Runnable onFlush;

    Entry() {}

    Entry(String id, Runnable onFlush) {
      this.id = id;
      this.onFlush = onFlush;
    }

    @PostPersist
    void flushed() {
      onFlush.run();
    }
  }

  interface Mapper {

    @Insert("insert into entries (id) values (#{id})")
    void addEntry(String id);

    @Insert("insert into effects (id) values (#{id})")
    void addEffect(String id);
  }

  /** An event whose action runs in the phase BEFORE_COMMIT. */
  record BeforeCommit(Runnable action) {}

  @Bean
  LocalContainerEntityManagerFactoryBean entityManagerFactory(DataSource source) {
    LocalContainerEntityManagerFactoryBean factory = new LocalContainerEntityManagerFactoryBean();
    factory.setDataSource(source);
    factory.setJpaVendorAdapter(new HibernateJpaVendorAdapter());
    factory.setManagedTypes(PersistenceManagedTypes.of(Entry.class.getName()));
    return factory;
  }

  @Bean
  @Primary
  JpaTransactionManager jpa(EntityManagerFactory factory) {
    return new JpaTransactionManager(factory);
  }

  @Bean
  JdbcTransactionManager jdbc(DataSource source) {
    return new JdbcTransactionManager(source);
  }

  @Bean
  JdbcTransactionManager foreign() {
    return new JdbcTransactionManager(new DriverManagerDataSource("jdbc:sqlite::memory:"));
  }

  @Bean
  Mapper mapper(DataSource source) throws Exception {
    SqlSessionFactoryBean factory = new SqlSessionFactoryBean();
    factory.setDataSource(source);
    SqlSessionFactory sessions = factory.getObject();
    sessions.getConfiguration().addMapper(Mapper.class);
    return new SqlSessionTemplate(sessions, ExecutorType.SIMPLE).getMapper(Mapper.class);
  }

  @Bean
  Declarables topology() {
    return new Declarables(
        new DirectExchange("ledger"),
        new Queue(PREPARED),
        new Queue(PUBLISHED),
        new Queue("ledger.checks"),
        new Binding(PUBLISHED, Binding.DestinationType.QUEUE, "ledger", "entry", null));
  }

  @Bean
  Script script() {
    return new Script();
  }

  @Bean
  Listeners listeners(Script script, Mapper mapper) {
    return new Listeners(script, mapper);
  }

  /** The state that tests and listeners share. */
  static final class Script {

    /** What a listener does for a message ID, after it has written the effect. */
    final Map<String, Runnable> actions = new ConcurrentHashMap<>();
  }

  static class Listeners {

    private final Script script;
    private final Mapper mapper;

    Listeners(Script script, Mapper mapper) {
      this.script = script;
      this.mapper = mapper;
    }

    @RabbitListener(
        queuesToDeclare = @org.springframework.amqp.rabbit.annotation.Queue("${queue}.jpa"),
        concurrency = "3")
    @Idempotent("jpa")
    public void withJpa(@Header(AmqpHeaders.MESSAGE_ID) String id) {
      act(id);
    }

    @RabbitListener(
        queuesToDeclare = @org.springframework.amqp.rabbit.annotation.Queue("${queue}.jdbc"))
    @Idempotent("jdbc")
    @Transactional(transactionManager = "jdbc", isolation = Isolation.SERIALIZABLE, timeout = 300)
    public void withJdbc(@Header(AmqpHeaders.MESSAGE_ID) String id) {
      act(id);
    }

    private void act(String id) {
      mapper.addEffect(id);
      script.actions.getOrDefault(id, () -> {}).run();
    }

    @TransactionalEventListener(phase = TransactionPhase.BEFORE_COMMIT)
    public void on(BeforeCommit event) {
      event.action().run();
    }
  }
}

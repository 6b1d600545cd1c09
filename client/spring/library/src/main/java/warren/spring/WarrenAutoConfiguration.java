package warren.spring;

import io.micrometer.observation.ObservationRegistry;
import java.lang.annotation.Annotation;
import java.util.Optional;
import javax.sql.DataSource;
import org.springframework.amqp.rabbit.connection.ConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.retry.MessageRecoverer;
import org.springframework.amqp.support.converter.MessageConverter;
import org.springframework.aop.support.DefaultBeanFactoryPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBooleanProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.boot.sql.init.dependency.DependsOnDatabaseInitialization;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.PropertySource;
import org.springframework.context.annotation.Role;
import org.springframework.core.env.Environment;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.util.function.SingletonSupplier;

/** Reliable messages for an application with RabbitMQ and a database. */
@AutoConfiguration(
    // Spring Boot 3, 4.0 and 4.2 have these in different packages.
    afterName = {
      "org.springframework.boot.autoconfigure.amqp.RabbitAutoConfiguration",
      "org.springframework.boot.amqp.autoconfigure.RabbitAutoConfiguration",
      "org.springframework.boot.rabbitmq.autoconfigure.RabbitAutoConfiguration",
      "org.springframework.boot.autoconfigure.jackson.JacksonAutoConfiguration",
      "org.springframework.boot.jackson.autoconfigure.JacksonAutoConfiguration",
      "org.springframework.boot.autoconfigure.jdbc.DataSourceTransactionManagerAutoConfiguration",
      "org.springframework.boot.jdbc.autoconfigure.DataSourceTransactionManagerAutoConfiguration",
      "org.springframework.boot.autoconfigure.orm.jpa.HibernateJpaAutoConfiguration",
      "org.springframework.boot.hibernate.autoconfigure.HibernateJpaAutoConfiguration"
    })
@ConditionalOnSingleCandidate(ConnectionFactory.class)
@EnableConfigurationProperties({
  WarrenProperties.class,
  PreparedProperties.class,
  InboxProperties.class,
  OutboxHealthProperties.class
})
// Below everything that the application sets itself.
@PropertySource("classpath:warren/spring/defaults.properties")
public class WarrenAutoConfiguration {

  static final String IDEMPOTENT_INTERCEPTOR = "idempotentInterceptor";

  @Bean
  Observations warrenObservations(ObjectProvider<ObservationRegistry> registry) {
    return new Observations(registry.getIfUnique(() -> ObservationRegistry.NOOP));
  }

  @Bean
  Workers warrenRapidSender() {
    return new Workers();
  }

  @Bean
  MessageSender messageSender(
      ConnectionFactory connections,
      Json json,
      ObjectProvider<MessageConverter> converter,
      @Qualifier("warrenRapidSender") Workers workers,
      Observations observations,
      WarrenProperties properties) {
    ConnectionFactory own = Channels.withConfirms(connections);
    RapidSender rapid = new RapidSender(own);
    workers.add(rapid);
    Bodies bodies =
        new Bodies(json, SingletonSupplier.of(() -> Optional.ofNullable(converter.getIfUnique())));
    return new MessageSender(own, bodies, rapid, observations, properties.sendTimeout());
  }

  @Bean
  @ConditionalOnMissingBean(MessageRecoverer.class)
  MessagePark messagePark(
      MessageSender sender,
      ConnectionFactory connections,
      WarrenProperties properties,
      CurrentMessage current) {
    return new MessagePark(sender, new RabbitAdmin(connections), properties.parking(), current);
  }

  @Bean
  PreparedSender preparedSender(MessageSender sender, ObjectProvider<OutboxDatabases> databases) {
    OutboxDatabases found = databases.getIfAvailable();
    return new PreparedSender(sender, found == null ? null : new PreparedRecords(found), null);
  }

  @Bean
  CheckBacks warrenCheckBacks(
      ConnectionFactory connections,
      PreparedSender sender,
      PreparedProperties properties,
      ObjectProvider<OutboxDatabases> databases) {
    if (!properties.checks().isEmpty() && databases.getIfAvailable() == null) {
      throw new IllegalStateException(
          "warren.prepared.checks requires a single or primary DataSource, and warren.outbox.enabled=true: use @PreparedCheck instead");
    }
    return new CheckBacks(connections, sender, properties.checks());
  }

  @Bean
  static CurrentMessage currentMessage(BeanFactory beans) {
    return new CurrentMessage(new ListenerContainers(beans));
  }

  @Bean
  static TransactionTracker warrenTransactionTracker() {
    return new TransactionTracker();
  }

  @Bean
  static IdempotentMethods warrenIdempotentMethods(BeanFactory beans) {
    return new IdempotentMethods(beans);
  }

  @Bean
  PreparedCheckInterceptor preparedCheckInterceptor(
      CurrentMessage current, PreparedSender sender, Environment environment) {
    return new PreparedCheckInterceptor(current, sender, environment);
  }

  @Bean
  @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
  static DefaultBeanFactoryPointcutAdvisor preparedCheckAdvisor() {
    return advisor(PreparedCheck.class, "preparedCheckInterceptor");
  }

  /** Names the interceptor instead of having it, which would make half the application early. */
  private static DefaultBeanFactoryPointcutAdvisor advisor(
      Class<? extends Annotation> annotation, String interceptor) {
    DefaultBeanFactoryPointcutAdvisor advisor = new DefaultBeanFactoryPointcutAdvisor();
    advisor.setPointcut(AnnotationMatchingPointcut.forMethodAnnotation(annotation));
    advisor.setAdviceBeanName(interceptor);
    // Around the method's own transaction.
    advisor.setOrder(0);
    return advisor;
  }

  /** With a database: the outbox, and listeners that act once. */
  @Configuration(proxyBeanMethods = false)
  @ConditionalOnSingleCandidate(DataSource.class)
  @ConditionalOnBooleanProperty(name = "warren.outbox.enabled", matchIfMissing = true)
  static class DatabaseConfiguration {

    @Bean
    OutboxDatabase.Settings outboxSettings(
        ConnectionFactory connections,
        MessageSender sender,
        Json json,
        WarrenProperties properties,
        InboxProperties inbox,
        Environment environment) {
      String name = properties.outbox().name();
      if (name == null) {
        name = environment.getProperty("spring.application.name", "application");
      }
      if (name.isEmpty()) {
        throw new IllegalStateException("the outbox's name is empty: set warren.outbox.name");
      }
      return new OutboxDatabase.Settings(
          name, properties, inbox, sender, new BrokerLeases(connections), json);
    }

    /** After the application's own migrations, some of which want to find an empty database. */
    @Bean
    @DependsOnDatabaseInitialization
    OutboxDatabases outboxDatabases(
        DataSource source,
        ObjectProvider<PlatformTransactionManager> manager,
        OutboxDatabase.Settings settings) {
      return new OutboxDatabases(source, manager.getIfUnique(), settings);
    }

    @Bean
    Workers outboxExpress(OutboxDatabases databases) {
      return databases.expresses;
    }

    @Bean
    Workers outboxRelay(OutboxDatabases databases) {
      return databases.relays;
    }

    @Bean
    Outbox outbox(
        OutboxDatabases databases,
        OutboxDatabase.Settings settings,
        Observations observations,
        OutboxHealthProperties health) {
      return new Outbox(
          new OutboxWriter(databases, settings, observations), databases.all(), health.maxAge());
    }

    @Bean
    OutboxMonitor outboxMonitor(OutboxDatabases databases, OutboxHealthProperties health) {
      return new OutboxMonitor(databases.all(), health.maxAge());
    }

    @Bean
    Inbox inbox(OutboxDatabases databases) {
      return new Inbox(databases.application);
    }

    @Bean(IDEMPOTENT_INTERCEPTOR)
    IdempotentInterceptor idempotentInterceptor(
        CurrentMessage current,
        Inbox inbox,
        IdempotentMethods methods,
        BeanFactory beans,
        MessageRecoverer park) {
      return new IdempotentInterceptor(current, inbox, methods, beans, park);
    }

    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static DefaultBeanFactoryPointcutAdvisor idempotentAdvisor() {
      return advisor(Idempotent.class, IDEMPOTENT_INTERCEPTOR);
    }
  }

  /** Jackson 2, unless the application writes its JSON with Jackson 3. */
  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "com.fasterxml.jackson.databind.ObjectMapper")
  @ConditionalOnMissingBean(type = "tools.jackson.databind.json.JsonMapper")
  static class Jackson2Configuration {

    @Bean
    Json warrenJson(ObjectProvider<com.fasterxml.jackson.databind.ObjectMapper> mapper) {
      return new Jackson2Json(mapper.getIfUnique(com.fasterxml.jackson.databind.ObjectMapper::new));
    }
  }

  /** Jackson 3. */
  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "tools.jackson.databind.json.JsonMapper")
  @ConditionalOnMissingBean(Json.class)
  static class Jackson3Configuration {

    @Bean
    Json warrenJson(ObjectProvider<tools.jackson.databind.json.JsonMapper> mapper) {
      return new Jackson3Json(mapper.getIfUnique(tools.jackson.databind.json.JsonMapper::new));
    }
  }
}

package warren.spring;

import io.micrometer.core.instrument.binder.MeterBinder;
import org.springframework.boot.actuate.autoconfigure.endpoint.condition.ConditionalOnAvailableEndpoint;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** The outbox and prepared messages in Actuator and Micrometer. */
@AutoConfiguration(after = WarrenAutoConfiguration.class)
public class WarrenActuatorAutoConfiguration {

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(ConditionalOnAvailableEndpoint.class)
  @ConditionalOnBean(OutboxDatabases.class)
  static class EndpointConfiguration {

    @Bean
    @ConditionalOnAvailableEndpoint
    OutboxEndpoint outboxEndpoint(Outbox outbox, OutboxMonitor monitor, OutboxDatabases databases) {
      return new OutboxEndpoint(outbox, monitor, databases.all());
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(MeterBinder.class)
  static class MetricsConfiguration {

    @Bean
    @ConditionalOnBean(OutboxDatabases.class)
    OutboxMetrics outboxMetrics(OutboxMonitor monitor, OutboxDatabases databases) {
      return new OutboxMetrics(monitor, databases.all());
    }

    @Bean
    @ConditionalOnBean(PreparedSender.class)
    PreparedMetrics preparedMetrics(PreparedSender sender) {
      return new PreparedMetrics(sender);
    }
  }

  /** Spring Boot 3. */
  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
  @ConditionalOnBean(OutboxDatabases.class)
  @org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator(
      "outbox")
  static class Health3Configuration {

    @Bean
    org.springframework.boot.actuate.health.HealthIndicator outboxHealthIndicator(
        OutboxMonitor monitor) {
      return new org.springframework.boot.actuate.health.AbstractHealthIndicator() {
        @Override
        protected void doHealthCheck(
            org.springframework.boot.actuate.health.Health.Builder health) {
          OutboxMonitor.Report report = monitor.report();
          health.status(report.status()).withDetails(report.details());
        }
      };
    }
  }

  /** Spring Boot 4. */
  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
  @ConditionalOnBean(OutboxDatabases.class)
  @org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator(
      "outbox")
  static class Health4Configuration {

    @Bean
    org.springframework.boot.health.contributor.HealthIndicator outboxHealthIndicator(
        OutboxMonitor monitor) {
      return new org.springframework.boot.health.contributor.AbstractHealthIndicator() {
        @Override
        protected void doHealthCheck(
            org.springframework.boot.health.contributor.Health.Builder health) {
          OutboxMonitor.Report report = monitor.report();
          health.status(report.status()).withDetails(report.details());
        }
      };
    }
  }
}

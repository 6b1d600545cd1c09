package shop;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationHandler;
import io.micrometer.observation.transport.SenderContext;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.context.TestConfiguration;
import org.springframework.context.annotation.Bean;
import org.springframework.test.context.DynamicPropertyRegistrar;
import servers.Servers;

/** Tests of the starter in an application, on three nodes and PostgreSQL. They share all of it. */
@Target(ElementType.TYPE)
@Retention(RetentionPolicy.RUNTIME)
@SpringBootTest(
    webEnvironment = SpringBootTest.WebEnvironment.RANDOM_PORT,
    classes = {ShopApplication.class, ShopTest.Surroundings.class},
    properties = {
      "shop.pack=true",
      "shop.parcels=prepared.parcels",
      "spring.rabbitmq.listener.simple.retry.initial-interval=50ms",
      // As recommended for Hibernate.
      "spring.datasource.hikari.auto-commit=false",
      "warren.outbox.attempts=2",
      "warren.outbox.first-backoff=20ms"
    })
@interface ShopTest {

  /** What the application needs on this machine. */
  @TestConfiguration(proxyBeanMethods = false)
  class Surroundings {

    /** Does to messages what a tracer does. */
    @Bean
    ObservationHandler<SenderContext<Object>> tracer() {
      return new ObservationHandler<>() {
        @Override
        public void onStart(SenderContext<Object> context) {
          context.getSetter().set(context.getCarrier(), "traceparent", "00-3-4-01");
        }

        @Override
        public boolean supportsContext(Observation.Context context) {
          return context instanceof SenderContext;
        }
      };
    }

    @Bean
    DynamicPropertyRegistrar addresses() {
      String url = Servers.postgres().create("shop");
      return properties -> {
        properties.add("spring.rabbitmq.addresses", Servers.cluster()::addresses);
        properties.add("spring.datasource.url", () -> url);
      };
    }
  }
}

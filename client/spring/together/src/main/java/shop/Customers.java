package shop;

import org.springframework.boot.CommandLineRunner;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.dao.DataAccessException;
import org.springframework.stereotype.Component;
import org.springframework.transaction.TransactionException;

/** Customers who order without end. */
@Component
@ConditionalOnProperty("shop.place")
class Customers implements CommandLineRunner {

  private static final long PAUSE_MILLIS = 10;

  private final Orders orders;

  Customers(Orders orders) {
    this.orders = orders;
  }

  @Override
  public void run(String... arguments) throws InterruptedException {
    long process = ProcessHandle.current().pid();
    for (long number = 0; ; number++) {
      try {
        // Some change their mind: nobody may hear of their orders.
        orders.place("java-" + process + "-" + number, number % 10 != 9);
      } catch (Orders.ChangedMindException e) {
        // As it should be.
      } catch (DataAccessException | TransactionException e) {
        // The order and its message were either both committed or both rolled back.
        System.err.println("the outcome of an order is unknown: " + e);
      }
      Thread.sleep(PAUSE_MILLIS);
    }
  }
}

package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import org.springframework.context.SmartLifecycle;

/** Workers that run as long as the application does. They stop in the order of their addition. */
final class Workers implements SmartLifecycle {

  /** How long the application waits for the workers when it stops. */
  private static final Duration STOP_TIMEOUT = Duration.ofSeconds(10);

  private final List<Worker> workers = new ArrayList<>();
  private boolean isRunning;

  synchronized void add(Worker worker) {
    workers.add(worker);
    if (isRunning) {
      worker.start();
    }
  }

  @Override
  public synchronized void start() {
    if (!isRunning) {
      isRunning = true;
      workers.forEach(Worker::start);
    }
  }

  @Override
  public synchronized void stop() {
    if (isRunning) {
      isRunning = false;
      long deadline = System.nanoTime() + STOP_TIMEOUT.toNanos();
      workers.forEach(worker -> worker.stop(deadline));
    }
  }

  @Override
  public synchronized boolean isRunning() {
    return isRunning;
  }

  /** They stop after listeners and web servers, which may still save messages. */
  @Override
  public int getPhase() {
    return 0;
  }
}

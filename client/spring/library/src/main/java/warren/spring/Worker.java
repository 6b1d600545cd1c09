package warren.spring;

import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/** A background thread. {@link Workers} starts and stops it. */
abstract class Worker {

  /** How long the thread rests after an error. */
  private static final Duration REST = Duration.ofSeconds(1);

  /** A thread without progress for this long is blocked, for example by a pool or a socket. */
  private static final Duration MAX_STEP = Duration.ofSeconds(15);

  private final String name;
  private final LastError lastError;
  private Thread thread;
  private volatile long progressAt = System.nanoTime();
  private final AtomicBoolean hasFailed = new AtomicBoolean();
  private volatile CountDownLatch stopped = new CountDownLatch(0);

  Worker(String name, LastError lastError) {
    this.lastError = lastError;
    this.name = name;
  }

  /** What the thread does until {@link #isStopped}. It begins anew if this throws. */
  abstract void work() throws InterruptedException;

  /** Whether the thread is to end. */
  final boolean isStopped() {
    return stopped.getCount() == 0;
  }

  final void reportProgress() {
    progressAt = System.nanoTime();
  }

  /** Whether the thread has failed since the last call, or has stopped reporting progress. */
  final boolean wasStuck() {
    return hasFailed.getAndSet(false) || System.nanoTime() - progressAt > MAX_STEP.toNanos();
  }

  /** Waits, but not longer than until the application stops. */
  final void pause(Duration time) throws InterruptedException {
    boolean unused = stopped.await(time.toMillis(), TimeUnit.MILLISECONDS);
  }

  final synchronized void start() {
    stopped = new CountDownLatch(1);
    thread = new Thread(this::run, name);
    thread.setDaemon(true);
    thread.start();
  }

  private void run() {
    try {
      do {
        try {
          work();
        } catch (RuntimeException | Error e) {
          // Also after an OutOfMemoryError: the process would keep the lease without sending.
          lastError.set(name + " has failed", e);
          hasFailed.set(true);
          pause(REST);
        }
      } while (!isStopped());
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }

  /** Stops the thread, and waits for it until this {@link System#nanoTime} at most. */
  final synchronized void stop(long deadline) {
    stopped.countDown();
    try {
      TimeUnit.NANOSECONDS.timedJoin(thread, deadline - System.nanoTime());
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}

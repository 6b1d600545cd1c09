package warren.spring;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;

/** Derives a lower bound for the age of rows from the times at which their numbers were in use. */
final class RowAges {

  private static final int MAX_MARKS = 1000;

  /** The highest number at a {@link System#nanoTime}. */
  private record Mark(long number, long time) {}

  private final List<Mark> marks = new ArrayList<>();
  private long lastOldest;

  /** Records the range of numbers in the table, and returns the age of the oldest row. */
  synchronized Duration observe(long oldest, long newest) {
    if (oldest < lastOldest) {
      // A failover may have reset the sequence.
      clear();
    }
    lastOldest = oldest;
    marks.removeIf(mark -> mark.number() < oldest);
    if (marks.size() == MAX_MARKS) {
      for (int index = MAX_MARKS - 1; index > 0; index -= 2) {
        marks.remove(index);
      }
    }
    if (marks.isEmpty() || marks.get(marks.size() - 1).number() < newest) {
      marks.add(new Mark(newest, System.nanoTime()));
    }
    return Duration.ofNanos(System.nanoTime() - marks.get(0).time());
  }

  synchronized void clear() {
    marks.clear();
  }
}

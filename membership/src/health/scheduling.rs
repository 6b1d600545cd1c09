//! Measures how long this node is kept from running, on the thread that also answers probes and renews leases.
//!
//! Two sources complement each other, and neither needs a wake-up of its own. A late timer shows a pause of the process or
//! of its virtual machine. The kernel's statistics show the waits for a CPU or a quota that fall between two timers.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::thread::{self, ThreadId};
use std::time::Duration;

use warren_catalog::health::SchedulingDelay;

use super::whole_micros;

/// The number of samples that count. A delay must stay for longer than the latencies and losses that it has caused.
const WINDOW: usize = 25;
/// A delay is recurring if this many samples reach it.
const RECURRENCES: usize = 3;

/// The time that a thread spends ready to run, but without a CPU.
#[derive(Debug, Default)]
pub(super) struct RunQueue {
    /// The thread of the last call, and its statistics. A task may move to another thread.
    source: Option<(ThreadId, Option<File>)>,
    total: Option<Duration>,
}

impl RunQueue {
    /// The wait of this thread since the last call. It is zero if another thread made that call, or if the kernel keeps no
    /// statistics.
    pub(super) fn take_wait(&mut self) -> Duration {
        let current = thread::current().id();
        if self.source.as_ref().is_none_or(|(thread, _)| *thread != current) {
            self.source = Some((current, File::open("/proc/thread-self/schedstat").ok()));
            self.total = None;
        }
        let before = self.total;
        self.total = self.source.as_ref().and_then(|(_, file)| total_wait(file.as_ref()?));
        self.total.zip(before).map_or(Duration::ZERO, |(total, before)| total.saturating_sub(before))
    }
}

/// The file has three numbers: the nanoseconds on a CPU, those in a run queue, and the number of time slices.
fn total_wait(statistics: &File) -> Option<Duration> {
    let mut buffer = [0; 64];
    let length = statistics.read_at(&mut buffer, 0).ok()?;
    let nanos = str::from_utf8(&buffer[..length]).ok()?.split_ascii_whitespace().nth(1)?;
    nanos.parse().ok().map(Duration::from_nanos)
}

/// The scheduling delays of the last observations.
#[derive(Debug, Default)]
pub(super) struct SchedulingWindow(VecDeque<Duration>);

impl SchedulingWindow {
    /// Adds the delay of one observation.
    pub(super) fn sample(&mut self, delay: Duration) -> SchedulingDelay {
        self.0.truncate(WINDOW - 1);
        self.0.push_front(whole_micros(delay));
        let mut sorted = Vec::from(self.0.clone());
        sorted.sort_unstable();
        let reached_by = |samples: usize| sorted.iter().nth_back(samples - 1).copied().unwrap_or_default();
        SchedulingDelay { longest: reached_by(1), recurring: reached_by(RECURRENCES) }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_pauses_recur_and_all_are_forgotten() {
        let mut window = SchedulingWindow::default();
        let mut sample = |micros| window.sample(Duration::from_micros(micros));
        assert_eq!(
            [900, 1, 1, 700, 1, 1, 800].map(|micros| sample(micros).recurring),
            [0, 0, 1, 1, 1, 1, 700].map(Duration::from_micros)
        );
        assert_eq!(sample(1).longest, Duration::from_micros(900));
        let short = Duration::from_micros(1);
        assert_eq!([1; WINDOW].map(sample).last(), Some(&SchedulingDelay { longest: short, recurring: short }));
    }

    #[test]
    fn the_wait_is_the_increase_of_the_second_number() {
        let file = tempfile::tempfile().unwrap();
        let mut queue = RunQueue { source: Some((thread::current().id(), file.try_clone().ok())), total: None };
        let waits = ["10 5000 1\n", "90 7000 2\n", "unreadable", "95 9000 3\n"].map(|text| {
            file.write_all_at(text.as_bytes(), 0).unwrap();
            queue.take_wait().as_nanos()
        });
        assert_eq!(waits, [0, 2_000, 0, 0]);
    }
}

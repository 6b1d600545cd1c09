//! Metrics of the commit thread.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The upper bounds of the buckets of the commit latency histogram, in microseconds. One more bucket counts slower
/// commits.
pub const COMMIT_BOUNDS: [u64; 14] =
    [100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000];

/// The weight of a new sample in the moving average, as a shift: 1/8.
const EWMA_SHIFT: u32 = 3;

/// Metrics of the commit thread. Times are in microseconds. Every write with a sync counts as a commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitStats {
    /// Number of commits.
    pub commits: u64,
    /// Number of submissions written.
    pub submissions: u64,
    /// Bytes of entries written.
    pub bytes: u64,
    /// The duration of the last commit.
    pub last: u64,
    /// The moving average of about the last eight commits.
    pub average: u64,
    /// The duration of the slowest commit.
    pub longest: u64,
    /// The total duration of all commits.
    pub total: u64,
    /// The latency histogram: one count for each of [`COMMIT_BOUNDS`], and a last one for slower commits.
    pub by_time: [u64; COMMIT_BOUNDS.len() + 1],
    /// The age of the commit in progress, if any. It keeps growing while the disk stalls.
    pub running: Option<u64>,
}

pub(super) struct Gauges {
    commits: AtomicU64,
    submissions: AtomicU64,
    bytes: AtomicU64,
    last: AtomicU64,
    average: AtomicU64,
    longest: AtomicU64,
    total: AtomicU64,
    by_time: [AtomicU64; COMMIT_BOUNDS.len() + 1],
    /// When the commit in progress started, in microseconds since `origin`, plus one; 0 if there is none.
    began: AtomicU64,
    origin: Instant,
}

impl Gauges {
    pub(super) fn new() -> Self {
        let zero = || AtomicU64::new(0);
        Self {
            commits: zero(),
            submissions: zero(),
            bytes: zero(),
            last: zero(),
            average: zero(),
            longest: zero(),
            total: zero(),
            by_time: Default::default(),
            began: zero(),
            origin: Instant::now(),
        }
    }

    pub(super) fn begin(&self) -> Instant {
        let now = Instant::now();
        self.began.store(micros(now.duration_since(self.origin)) + 1, Relaxed);
        now
    }

    /// Counts written submissions and bytes.
    pub(super) fn count(&self, submissions: u64, bytes: usize) {
        self.submissions.fetch_add(submissions, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub(super) fn end(&self, began: Instant) {
        let took = micros(began.elapsed());
        let average = self.average.load(Relaxed);
        let average = if average == 0 { took } else { average - (average >> EWMA_SHIFT) + (took >> EWMA_SHIFT) };
        self.began.store(0, Relaxed);
        self.commits.fetch_add(1, Relaxed);
        self.last.store(took, Relaxed);
        self.average.store(average, Relaxed);
        self.longest.fetch_max(took, Relaxed);
        self.total.fetch_add(took, Relaxed);
        self.by_time[COMMIT_BOUNDS.partition_point(|bound| *bound < took)].fetch_add(1, Relaxed);
    }

    pub(super) fn read(&self) -> CommitStats {
        let running = match self.began.load(Relaxed) {
            0 => None,
            began => Some((micros(self.origin.elapsed()) + 1).saturating_sub(began)),
        };
        CommitStats {
            commits: self.commits.load(Relaxed),
            submissions: self.submissions.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            last: self.last.load(Relaxed),
            average: self.average.load(Relaxed),
            longest: self.longest.load(Relaxed),
            total: self.total.load(Relaxed),
            by_time: std::array::from_fn(|place| self.by_time[place].load(Relaxed)),
            running,
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

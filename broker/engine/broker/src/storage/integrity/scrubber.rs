//! Reads the checkpoint and all retained entries of every local replica in the background, so that damage is repaired
//! while intact copies exist. A *pass* visits the replicas in the order of their IDs.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};
use warren_membership::clock;
use warren_store::StoreError;
use warren_types::{Index, QueueId};

use super::Inspector;
use crate::shard::Shards;

/// The file in the data directory that holds the [`Progress`].
const FILE: &str = "scrub.json";
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// A step uses the bandwidth of a quarter of a second, but no more than this many bytes.
const MAX_STEP_BYTES: u64 = 1 << 20;
/// Each replica counts as at least this many bytes, which limits the CPU time spent on empty queues.
const REPLICA_BYTES: u64 = 32 << 10;
/// The delay after a step that failed for lack of a resource.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The pace of the scrubber.
#[derive(Clone, Copy, Debug)]
pub struct ScrubSettings {
    /// Bytes per second; not zero.
    pub bandwidth: u64,
    /// The time from the start of one pass to the start of the next.
    pub interval: Duration,
}

/// The scrubber's progress and findings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// The bytes of entries that this process has verified.
    pub bytes: u64,
    /// The damaged entries and checkpoints that this process has found.
    pub damaged: u64,
    /// When the last complete pass ended, in milliseconds since 1970; 0 if none has. It survives restarts.
    pub completed: u64,
}

/// The state that survives a restart. If it is lost, a new pass starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    /// When the current or last pass started, and when the last one ended, in milliseconds since 1970.
    started: u64,
    completed: u64,
    /// The next entry of the current pass. Index 0 is the checkpoint.
    next: Option<(QueueId, Index)>,
}

impl Progress {
    fn load(file: &Path) -> Self {
        fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    fn save(&self, file: &Path) {
        let unfinished = file.with_extension("part");
        let saved = fs::write(&unfinished, serde_json::to_vec(self).unwrap_or_default());
        if let Err(error) = saved.and_then(|()| fs::rename(&unfinished, file)) {
            debug!(%error, file = %file.display(), "cannot save the scrubber's progress");
        }
    }

    /// The time until the next step is due. A start in the future means that the clock was set back.
    fn delay(&self, now: u64, interval: Duration) -> Duration {
        let elapsed = now.checked_sub(self.started).filter(|_| self.next.is_none());
        elapsed.map_or(Duration::ZERO, |elapsed| interval.saturating_sub(Duration::from_millis(elapsed)))
    }
}

/// The remaining work of a pass.
struct Pass {
    /// The replicas that are left, in descending order.
    queues: Vec<QueueId>,
    /// The next entry of the last of them.
    next: Index,
    /// Its last entry when the pass reached it. A fixed end keeps a busy queue from delaying the others forever.
    last: Option<Index>,
}

impl Pass {
    fn resume(mut queues: Vec<QueueId>, (queue, next): (QueueId, Index)) -> Self {
        queues.retain(|other| *other >= queue);
        queues.sort_unstable_by(|a, b| b.cmp(a));
        let next = if queues.last() == Some(&queue) { next } else { Index(0) };
        Self { queues, next, last: None }
    }

    fn position(&self) -> Option<(QueueId, Index)> {
        Some((*self.queues.last()?, self.next))
    }

    /// Reads about `budget` bytes, and returns the bytes to charge against the bandwidth.
    fn step(&mut self, inspector: &Inspector, budget: u64, stats: &Mutex<ScrubStats>) -> Result<u64, StoreError> {
        let mut cost = 0;
        while let Some(&queue) = self.queues.last().filter(|_| cost < budget) {
            if let Some(log) = inspector.stored_log(queue) {
                let last = *self.last.get_or_insert(log.durable);
                if self.next == Index(0) {
                    let is_intact = inspector.check_checkpoint(queue, log.clone())?;
                    stats.lock().damaged += u64::from(!is_intact);
                }
                let limits = (usize::try_from(budget - cost).unwrap_or(usize::MAX), Duration::ZERO);
                let (next, findings) = inspector.read(queue, log, self.next..=last, limits, |_, _| true)?;
                let mut stats = stats.lock();
                stats.bytes += findings.bytes;
                stats.damaged += (findings.damaged.len() + findings.repaired.len()) as u64;
                cost += findings.bytes.max(REPLICA_BYTES);
                self.next = next;
                if next <= last {
                    continue;
                }
            }
            self.queues.pop();
            self.next = Index(0);
            self.last = None;
        }
        Ok(cost)
    }
}

/// The scrubber of one node.
pub struct Scrubber {
    inspector: Arc<Inspector>,
    file: PathBuf,
    settings: ScrubSettings,
    stats: Mutex<ScrubStats>,
}

impl Scrubber {
    /// Creates a scrubber that keeps its progress in the data directory `data`.
    #[must_use]
    pub fn new(inspector: Arc<Inspector>, data: &Path, settings: ScrubSettings) -> Self {
        let file = data.join(FILE);
        let stats = ScrubStats { completed: Progress::load(&file).completed, ..ScrubStats::default() };
        Self { inspector, file, settings, stats: Mutex::new(stats) }
    }

    /// Its statistics.
    #[must_use]
    pub fn stats(&self) -> ScrubStats {
        *self.stats.lock()
    }

    /// Scrubs the replicas of `shards` until the future is dropped.
    pub async fn run(self: Arc<Self>, shards: Shards) {
        let mut progress = Progress::load(&self.file);
        loop {
            tokio::time::sleep(progress.delay(clock::wall(), self.settings.interval)).await;
            if progress.next.is_none() {
                progress.started = clock::wall();
            }
            let pass = Pass::resume(shards.replicas().await, progress.next.unwrap_or_default());
            let Some(completed) = self.complete(pass, progress).await else { return };
            progress = completed;
            self.stats.lock().completed = progress.completed;
        }
    }

    /// Runs a pass to its end. Returns `None` if the runtime shuts down.
    async fn complete(self: &Arc<Self>, mut pass: Pass, mut progress: Progress) -> Option<Progress> {
        let inspector = Arc::clone(&self.inspector);
        warren_tasks::spawn_blocking(move || inspector.evict_tables()).await.ok()?;
        let bandwidth = self.settings.bandwidth.max(1);
        let mut saved = None::<Instant>;
        loop {
            let scrubber = Arc::clone(self);
            let cost = (bandwidth / 4).clamp(1, MAX_STEP_BYTES);
            let step = warren_tasks::spawn_blocking(move || {
                let stepped = pass.step(&scrubber.inspector, cost, &scrubber.stats);
                progress.next = pass.position();
                if progress.next.is_none() {
                    progress.completed = clock::wall();
                }
                if progress.next.is_none() || saved.is_none_or(|saved| saved.elapsed() >= SAVE_INTERVAL) {
                    progress.save(&scrubber.file);
                    saved = Some(Instant::now());
                }
                (stepped, pass, progress, saved)
            });
            let stepped;
            (stepped, pass, progress, saved) = step.await.ok()?;
            let delay = stepped.map_or_else(
                |error| {
                    warn!(%error, "scrubbing is delayed");
                    RETRY_DELAY
                },
                |cost| Duration::from_secs_f64(cost as f64 / bandwidth as f64),
            );
            tokio::time::sleep(delay).await;
            if progress.next.is_none() {
                return Some(progress);
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_replication::step::Write;
    use warren_store::{LogStore, Options, open};

    use super::super::testing::{FakeRepairs, entry};
    use super::*;

    #[test]
    fn a_pass_that_restarts_after_every_step_reads_each_entry_once() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path(), &Options::new("a")).unwrap();
        let queue = QueueId(2);
        let entries = (1..=20).map(|index| entry(1, index)).collect();
        store.commit(&[(queue, Some(Write::Append { first: Index(1), entries }))]).unwrap();
        let repairs = Arc::new(FakeRepairs::of(store.clone(), queue));
        repairs.flip(Index(17));
        let inspector = Inspector::new(store, repairs.clone());
        let stats = Mutex::default();
        let file = directory.path().join(FILE);
        let size = entry(1, 1).len() as u64;
        let mut steps = 0;
        while steps == 0 || Progress::load(&file).next.is_some() {
            let next = Progress::load(&file).next.unwrap_or_default();
            let mut pass = Pass::resume(vec![QueueId(3), queue, QueueId(1)], next);
            pass.step(&inspector, 2 * size, &stats).unwrap();
            Progress { next: pass.position(), ..Progress::default() }.save(&file);
            steps += 1;
            assert!(stats.lock().bytes <= steps * 2 * size && steps <= 11);
        }
        assert_eq!(*stats.lock(), ScrubStats { bytes: 19 * size, damaged: 1, completed: 0 });
        assert_eq!(repairs.reported(), [Index(17)]);
    }

    #[test]
    fn the_interval_counts_from_the_start_of_the_last_pass() {
        let done = Progress { started: 10_000, completed: 12_000, next: None };
        let interval = Duration::from_secs(60);
        assert_eq!(done.delay(30_000, interval), Duration::from_secs(40));
        assert_eq!(done.delay(90_000, interval), Duration::ZERO);
        assert_eq!(done.delay(5_000, interval), Duration::ZERO);
        assert_eq!(Progress { next: Some((QueueId(1), Index(4))), ..done }.delay(30_000, interval), Duration::ZERO);
    }
}

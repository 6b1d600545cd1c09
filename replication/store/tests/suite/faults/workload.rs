//! The seeded workload. It is a series of runs, each of which opens the directory that the previous run has left.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use warren_replication::step::Write;
use warren_store::{LogStore, MemoryStore, STAGED_BYTES};
use warren_types::{Index, QueueId};

use super::trace::{RECLAIMER, THREADS};
use crate::segments::{append, files, large};
use crate::{Batch, Step, batch_of, entry};

/// Long enough for the first pass of the sweeper, and several passes of the reclaimer.
const SHORT_PAUSE: Action = Action::Pause(Duration::from_millis(600));
/// Long enough for the reclaimer to move the entries of sparse segments.
const LONG_PAUSE: Action = Action::Pause(Duration::from_millis(2_700));

pub(super) enum Action {
    Commit(Batch),
    Write(Batch),
    Sync,
    Stage(Bytes),
    /// Switches from direct writes to writes through the page cache.
    ExpectReads,
    Pause(Duration),
    /// Copies the files that [`lose_power`] restores.
    SaveLog,
    Close,
}

/// The work of one process. Without [`Action::Close`], the process exits with the store open.
pub(super) struct Run {
    pub(super) actions: Vec<Action>,
    /// The threads that get faults.
    pub(super) threads: &'static [&'static str],
    /// Changes the data directory before the next run.
    pub(super) afterwards: fn(&Path),
}

impl Action {
    pub(super) fn batch(&self) -> &[(QueueId, Option<Write>)] {
        match self {
            Self::Commit(batch) | Self::Write(batch) => batch,
            _ => &[],
        }
    }
}

pub(super) fn runs(seed: u64) -> Vec<Run> {
    let mut plan = Plan { model: MemoryStore::new(), random: StdRng::seed_from_u64(seed), number: 0, actions: vec![] };
    let [framed, kept, released, staged, busy] = [10, 11, 12, 13, 14].map(QueueId);
    let mut runs = Vec::new();

    // A new directory. The next run has to replay three frames.
    plan.commit(append(framed, 1, large(1)));
    plan.actions.push(Action::SaveLog);
    (2..=4).for_each(|index| plan.commit(append(framed, index, large(index))));
    runs.push(Run { afterwards: lose_power, ..plan.finish() });

    // The writes after the pause reuse the segments that were freed during it.
    plan.mix(25);
    plan.actions.push(SHORT_PAUSE);
    plan.mix(15);
    runs.push(plan.finish());

    // A staged entry, a tail that is set aside, and a clean stop.
    let huge = Bytes::from(vec![7; STAGED_BYTES]);
    plan.actions.push(Action::Stage(huge.clone()));
    plan.commit(append(staged, 1, huge));
    plan.actions.push(Action::ExpectReads);
    plan.commit([(framed, Some(Write::Truncate { from: Index(3), aside: true }))]);
    plan.mix(12);
    plan.commit([(staged, None)]);
    plan.actions.extend([SHORT_PAUSE, Action::Close]);
    runs.push(plan.finish());

    // A third of each segment stays in use, so the reclaimer moves it.
    for index in 1..=6 {
        let other = |nth| append(released, 2 * index + nth, large(100 * nth + index));
        plan.commit([append(kept, index, large(index)), other(0), other(1)].concat());
    }
    plan.commit([(released, None)]);
    plan.actions.push(LONG_PAUSE);
    plan.mix(3);
    runs.push(Run { afterwards: request_rebuild, ..plan.finish() });

    // The start rebuilds the tables.
    plan.mix(3);
    plan.actions.push(Action::Close);
    runs.push(plan.finish());

    // Frequent small commits make the reclaimer prepare a spare segment. The writer only repeats the same calls.
    (1..=300).for_each(|index| plan.commit(append(busy, index, entry(index))));
    plan.actions.push(SHORT_PAUSE);
    plan.mix(3);
    runs.push(Run { threads: &[RECLAIMER], ..plan.finish() });
    runs
}

struct Plan {
    model: MemoryStore,
    random: StdRng,
    /// Makes the entries of each write unique.
    number: u64,
    actions: Vec<Action>,
}

impl Plan {
    fn commit(&mut self, batch: impl Into<Batch>) {
        self.push(Action::Commit(batch.into()));
    }

    fn push(&mut self, action: Action) {
        self.model.commit(action.batch()).unwrap();
        self.actions.push(action);
    }

    /// Adds random batches. Each changes two queues, so that a partly stored batch is detected.
    fn mix(&mut self, batches: usize) {
        for _ in 0..batches {
            let spared = self.random.random_range(1..=3);
            let batch = (1..=3).filter(|queue| *queue != spared).flat_map(|queue| self.writes(queue)).collect();
            let kind = self.random.random_range(0..8);
            self.push(if kind < 3 { Action::Write(batch) } else { Action::Commit(batch) });
            if kind == 0 {
                self.push(Action::Sync);
            }
        }
    }

    fn writes(&mut self, queue: u64) -> Batch {
        let step = match self.random.random_range(0..16) {
            0..8 => Step::Append(self.random.random_range(1..6)),
            8..10 => Step::Checkpoint(self.random.random()),
            10..12 => Step::Truncate(self.random.random()),
            12 => Step::Rewrite(self.random.random(), 3),
            13 => Step::Install(self.random.random_range(1..1000)),
            14 => Step::Epoch(self.number + 1),
            _ => Step::Drop,
        };
        self.number += 1;
        batch_of(&self.model, QueueId(queue), &step, self.number)
    }

    fn finish(&mut self) -> Run {
        Run { actions: std::mem::take(&mut self.actions), threads: &THREADS, afterwards: |_| {} }
    }
}

/// The file `vouched` and RocksDB's logs, each with the path of its copy. In this order, the copy of `vouched` cannot be
/// newer than those of the logs.
fn saved(data: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let logs = files(&data.join("db")).into_iter().filter(|file| file.extension().is_some_and(|it| it == "log"));
    [data.join("vouched")].into_iter().chain(logs).map(|file| (data.with_file_name(file.file_name().unwrap()), file))
}

pub(super) fn save_log(data: &Path) {
    for (copy, file) in saved(data) {
        fs::copy(file, copy).unwrap();
    }
}

/// Reverts RocksDB's log to its state at [`save_log`]. Commits with frames do not sync that log.
fn lose_power(data: &Path) {
    for (copy, file) in saved(data) {
        fs::copy(copy, file).unwrap();
    }
}

fn request_rebuild(data: &Path) {
    fs::create_dir(data.join("rebuild")).unwrap();
}

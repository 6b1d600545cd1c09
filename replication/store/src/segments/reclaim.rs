//! The thread that frees segments. A segment is freed when the logs have released all of its entries. If a few
//! long-lived entries pin a segment, they are moved to the active segment.
//!
//! The thread also syncs RocksDB's log after commits in segments, because only that advances the sequence number with
//! which rollbacks are detected (§5.5). Finally, it records the checksum of RocksDB's manifest.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rocksdb::WriteBatch;
use warren_replication::step::Write;
use warren_types::{Index, QueueId};

use super::file::SegmentFile;
use super::upgrade::{Frames, Placed, Upgrade};
use super::warming::Warming;
use super::{Location, SegmentId};
use crate::database::META;
use crate::error::StoreError;
use crate::keys::Stored;
use crate::logs::Logs;
use crate::view::View;

/// The minimum time between two passes.
const INTERVAL: Duration = Duration::from_millis(100);
/// The additional time between two passes while nothing is written.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Entries are moved only from a segment that has not shrunk for this long. A shrinking segment will probably be
/// released soon.
const STABLE: Duration = Duration::from_secs(2);
/// The additional time before a segment with a damaged entry is read again.
const RETRY_DAMAGED: Duration = Duration::from_secs(60);
/// The maximum number of segments that one pass empties by moving entries.
const MAX_MOVES: usize = 8;
/// The number of bytes moved per commit, which blocks other commits.
const MOVE_BYTES: usize = 1 << 20;

/// Ends the thread's wait for a write.
#[derive(Clone)]
pub(crate) struct Waker(SyncSender<()>);

impl Waker {
    /// Also returns the receiver for [`Reclaimer::start`].
    pub(crate) fn new() -> (Self, Receiver<()>) {
        let (sender, receiver) = sync_channel(1);
        (Self(sender), receiver)
    }

    pub(crate) fn wake(&self) {
        // This fails if a wake-up is pending, or if there is no thread.
        let _ = self.0.try_send(());
    }
}

/// The handle of the thread.
pub(crate) struct Reclaimer {
    running: Option<Running>,
}

struct Running {
    stop: Sender<()>,
    waker: Waker,
    thread: JoinHandle<()>,
}

impl Reclaimer {
    /// A handle without a thread.
    pub(crate) const STOPPED: Self = Self { running: None };

    pub(crate) fn start(logs: Arc<Logs>, wake_ups: Receiver<()>) -> Result<Self, StoreError> {
        let (stop, stopped) = channel();
        let waker = logs.reclaimer.clone();
        let run = move || {
            let mut state = State {
                logs: &logs,
                live: BTreeMap::new(),
                pause: INTERVAL,
                warming: Warming::default(),
                filling: None,
                upgrade: Upgrade::Waiting,
            };
            while stopped.recv_timeout(state.pause) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = state.pass() {
                    tracing::warn!(%error, "cannot reclaim disk space; trying again");
                    state.pause = STABLE;
                } else if !state.has_work() {
                    // A write and the timeout both lead to the next pass.
                    let _ = wake_ups.recv_timeout(IDLE_INTERVAL);
                }
            }
        };
        let thread = warren_tasks::spawn_thread("reclaimer", run).map_err(StoreError::file("reclaimer".as_ref()))?;
        Ok(Self { running: Some(Running { stop, waker, thread }) })
    }

    pub(crate) fn stop(&mut self) {
        if let Some(Running { stop, waker, thread }) = self.running.take() {
            drop(stop);
            waker.wake();
            if thread.join().is_err() {
                tracing::warn!("the thread that frees segments has failed");
            }
        }
    }
}

/// The estimated live bytes of a sealed segment.
#[derive(Clone, Copy)]
struct Live {
    bytes: u64,
    size: u64,
    since: Instant,
}

struct State<'a> {
    logs: &'a Logs,
    live: BTreeMap<SegmentId, Live>,
    pause: Duration,
    warming: Warming,
    /// The next spare segment, while it is being filled with zeros. If the process ends first, the next one frees it.
    filling: Option<SegmentFile>,
    upgrade: Upgrade,
}

impl State<'_> {
    /// Whether the next pass has work even if nothing is written.
    fn has_work(&self) -> bool {
        self.filling.is_some() || matches!(self.upgrade, Upgrade::Running(_))
    }

    fn pass(&mut self) -> Result<(), StoreError> {
        let logs = self.logs;
        let began = Instant::now();
        logs.manifest.lock().update();
        if logs.is_rolled_back() {
            return Ok(());
        }
        self.seal_if_unused();
        if logs.segments.has_changed.swap(false, Relaxed) {
            self.measure();
        }
        let mut empty: Vec<SegmentId> = self.live.iter().filter(|(_, it)| it.bytes == 0).map(|(id, _)| *id).collect();
        let sparse = self.sparse();
        // A large store is measured less often, so that this takes a small share of a core.
        self.pause = INTERVAL.max(began.elapsed() * 50);
        for segment in sparse {
            if self.move_entries(segment)? {
                empty.push(segment);
            } else {
                self.live.entry(segment).and_modify(|live| live.since = Instant::now() + RETRY_DAMAGED);
            }
        }
        self.free(&empty)?;
        self.warming.record(logs.segments.small_frames.swap(0, Relaxed), Instant::now());
        logs.segments.release(self.warming.reserve());
        if self.filling.is_none() && !logs.segments.has_spare() && self.warming.take_spare() {
            self.filling = logs.segments.begin_spare()?;
        }
        if let Some(file) = self.filling.take() {
            self.filling = logs.segments.fill_spare(file)?;
        }
        logs.segments.prefers_spare.store(self.warming.reserve() > 0 && logs.segments.has_spare(), Relaxed);
        let began = Instant::now();
        self.upgrade.step(logs, |segment| Ok(live_entries(logs, segment)?.0))?;
        self.pause = self.pause.max((began.elapsed() * 10).min(STABLE));
        Ok(())
    }

    /// Seals the active segment if it is idle and has no live entries.
    fn seal_if_unused(&self) {
        let Some(mut writer) = self.logs.writer.try_lock() else { return };
        if let Some(active) =
            writer.active.take_if(|active| active.is_idle() && live_runs(self.logs, active.id()).is_empty())
        {
            active.seal(&self.logs.segments);
        }
    }

    fn measure(&mut self) {
        let sealed = self.logs.segments.files.lock().sealed.clone();
        let now = Instant::now();
        for (segment, size) in sealed {
            let bytes = live_runs(self.logs, segment).iter().map(|(.., bytes)| bytes).sum();
            if self.live.get(&segment).is_none_or(|known| known.bytes != bytes) {
                self.live.insert(segment, Live { bytes, size, since: now });
            }
        }
    }

    /// The segments whose entries should be moved. They are at most half full, and are chosen only while at least a
    /// fifth of all segment space is unused.
    fn sparse(&self) -> Vec<SegmentId> {
        let used = || self.live.iter().filter(|(_, live)| live.bytes > 0);
        let (live, size) = used().fold((0, 0), |(bytes, size), (_, live)| (bytes + live.bytes, size + live.size));
        if live * 5 > size * 4 {
            return Vec::new();
        }
        let is_sparse = |live: &Live| live.bytes * 2 <= live.size && live.since.elapsed() >= STABLE;
        let mut sparse: Vec<_> = used().filter(|(_, it)| is_sparse(it)).map(|(id, it)| (it.bytes, *id)).collect();
        sparse.sort_unstable();
        sparse.into_iter().take(MAX_MOVES).map(|(_, segment)| segment).collect()
    }

    /// Moves a segment's live entries. Returns false if one of them is damaged. A damaged entry stays in place, and
    /// pins the segment until it is repaired or released.
    fn move_entries(&self, segment: SegmentId) -> Result<bool, StoreError> {
        let (entries, mut is_complete) = live_entries(self.logs, segment)?;
        let frames = Frames::read(&self.logs.segments.directory, segment, &entries)?;
        let mut reader = self.logs.segments.reader();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for placed @ (queue, index, location) in entries {
            let is_verifiable = location.fingerprint.is_some() || frames.confirm(&placed) == Some(true);
            let entry = if is_verifiable { reader.read(queue, index, location)? } else { bytes::Bytes::new() };
            if entry.is_empty() {
                is_complete = false;
                continue;
            }
            bytes += entry.len();
            batch.push((queue, index, location, entry));
            if bytes >= MOVE_BYTES {
                self.rewrite(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        self.rewrite(batch).map(|()| is_complete)
    }

    /// Rewrites entries, unless they were replaced or released since they were read.
    fn rewrite(&self, entries: Vec<(QueueId, Index, Location, bytes::Bytes)>) -> Result<(), StoreError> {
        let mut writer = self.logs.writer.lock();
        let mut writes = Vec::new();
        for (queue, index, location, entry) in entries {
            if self.logs.location(queue, index)? == Some(location) {
                writes.push((queue, Some(Write::Rewrite { entries: vec![(index, entry)], over: None })));
            }
        }
        self.logs.put_locked(&mut writer, &writes, true)
    }

    /// Retires empty segments, and syncs RocksDB's log if they or recent frames need it.
    fn free(&mut self, empty: &[SegmentId]) -> Result<(), StoreError> {
        let logs = self.logs;
        if !empty.is_empty() {
            // The write that released the entries may still be in progress. It must precede this one.
            let writer = logs.writer.lock();
            writer.check()?;
            let meta = logs.family(META)?;
            let mut batch = WriteBatch::default();
            empty.iter().for_each(|segment| logs.segments.usage.lock().remove(*segment, meta, &mut batch));
            logs.db.write(batch)?;
        }
        if logs.has_unsynced_frames.swap(false, Relaxed) || !empty.is_empty() {
            logs.sync()?;
        }
        if !empty.is_empty() {
            logs.segments.retire(empty);
            self.live.retain(|segment, _| !empty.contains(segment));
        }
        Ok(())
    }
}

fn live_runs(logs: &Logs, segment: SegmentId) -> Vec<(QueueId, Range<u64>, u64)> {
    let usage = logs.segments.usage.lock();
    let extents = logs.extents.read();
    usage.live(segment, |queue| extents.get(&queue).copied().unwrap_or_default()).collect()
}

/// The live entries of a segment, and whether the list is known to be complete. An unreadable location may also refer
/// to the segment.
fn live_entries(logs: &Logs, segment: SegmentId) -> Result<(Vec<Placed>, bool), StoreError> {
    let runs = live_runs(logs, segment);
    let view = View::new(&logs.db);
    let mut entries = Vec::new();
    let mut is_complete = true;
    for (queue, indexes, _) in runs {
        view.walk(queue, indexes, |index, stored| {
            match stored {
                Stored::At(location) if location.segment == segment => entries.push((queue, index, location)),
                Stored::Unreadable(_) => is_complete = false,
                Stored::At(_) | Stored::Inline(_) | Stored::Merged(_) | Stored::Missing => {}
            }
            Ok(true)
        })?;
    }
    entries.sort_unstable_by_key(|(queue, index, _)| (*queue, *index));
    entries.dedup();
    Ok((entries, is_complete))
}

//! Reads this node's replicas from the disk. Each call uses a snapshot of its own and reads a bounded amount, so a
//! check of a long log retains neither memory nor disk space. All calls block.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_replication::replica::StoredLog;
use warren_store::{Database, StoreError};
use warren_types::{Index, Position, QueueId};

use super::{Checked, EntryDigest, LogReader, Repairs};
use crate::storage::offloaded::OffloadedError;

/// The maximum number of entries in one step.
const MAX_ENTRIES: u64 = 4096;
/// A page of digests ends after about this many bytes of log, or digests of messages.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_MESSAGES: usize = 16_384;
/// How long a comparison waits for the repair of an entry.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits for a read of the bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a comparison waits for a replica to reach the requested entry, and its polling interval.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(5);
/// RocksDB's tables hold the data of all queues, so they are evicted from the page cache at most this often.
const EVICTION_INTERVAL: Duration = Duration::from_secs(60);

/// The outcome of reading a part of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The bytes of intact entries that were read.
    pub bytes: u64,
    /// The entries that were damaged and have been repaired.
    pub repaired: Vec<Index>,
    /// The entries that are still damaged. Index 0 is the checkpoint.
    pub damaged: Vec<Index>,
}

impl Findings {
    fn add(&mut self, index: Index, checked: &Checked) {
        match checked {
            Checked::Intact(entry) => self.bytes += entry.len() as u64,
            Checked::Repaired(_) => self.repaired.push(index),
            Checked::Damaged => self.damaged.push(index),
            Checked::Released => {}
        }
    }
}

/// The live offsets of a queue after one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LiveOffsets {
    /// The entry.
    pub position: Position,
    /// The offset of the next message.
    pub next: u64,
    /// The live offsets, ascending.
    pub live: Vec<Range<u64>>,
}

/// A replica's state at a requested entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateAt {
    /// The state, derived from the stored checkpoint and entries.
    Known(LiveOffsets),
    /// The replica does not have the entry yet.
    Behind,
    /// The stored checkpoint is already beyond the entry.
    Passed,
    /// The checkpoint or an entry after it is damaged.
    Damaged,
}

/// The result of [`Inspector::state`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateReport {
    /// The state.
    pub state: StateAt,
    /// The last entry in the store.
    pub durable: Index,
    /// The damage that was found, or that the replica knew of.
    pub findings: Findings,
}

/// The result of [`Inspector::entries`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryPage {
    /// The entries before `next` that are in the store and undamaged, ascending.
    pub entries: Vec<EntryDigest>,
    /// The first entry of the next page.
    pub next: Index,
    /// The last entry that the replica had offloaded after the page was read; 0 if there is none.
    #[serde(default)]
    pub offloaded: Index,
    /// The damage that was found.
    pub findings: Findings,
}

/// Checks the replicas in one node's store.
pub struct Inspector {
    database: Arc<Database>,
    repairs: Arc<dyn Repairs>,
    tables_evicted: Mutex<Option<Instant>>,
}

impl Inspector {
    /// Creates an inspector that reports damage to `repairs`.
    #[must_use]
    pub fn new(database: Arc<Database>, repairs: Arc<dyn Repairs>) -> Self {
        Self { database, repairs, tables_evicted: Mutex::default() }
    }

    /// Derives a replica's state from its disk: at another replica's committed entry `at`, or else at its own commit
    /// index. `None` if this node has no replica.
    ///
    /// # Errors
    /// The node is short of a resource, or the log is invalid.
    pub fn state(&self, queue: QueueId, at: Option<Position>) -> Result<Option<StateReport>, StoreError> {
        self.evict_tables();
        // A replica that has committed another entry at that index is not behind: it differs.
        let has_reached = |log: &StoredLog| {
            at.is_none_or(|at| at.index <= log.durable && (at.index <= log.commit || !log.contradicts(at)))
        };
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let log = loop {
            let Some(log) = self.stored_log(queue) else { return Ok(None) };
            if has_reached(&log) || Instant::now() >= deadline {
                break log;
            }
            std::thread::sleep(POLL);
        };
        let durable = log.durable;
        let commit = log.commit.min(log.durable);
        let is_behind = !has_reached(&log);
        let mut findings = Findings::default();
        findings.damaged.extend(log.damage.filter(|damage| damage.lost && !damage.unsynced).map(|damage| damage.entry));
        let report = |state, findings| Ok(Some(StateReport { state, durable, findings }));

        let moment = self.database.snapshot(Duration::ZERO, || {});
        let mut reader = self.reader(queue, log, REPAIR_TIMEOUT);
        let mut recovery = match reader.checkpoint(&moment) {
            Err(StoreError::Damaged { index, .. }) => {
                findings.damaged.push(index);
                return report(StateAt::Damaged, findings);
            }
            read => read?.0,
        };
        let first = recovery.first();
        let checkpoint = recovery.first().before();
        let last = at.map_or(commit.max(checkpoint), |at| at.index);
        if is_behind || checkpoint > last {
            return report(if is_behind { StateAt::Behind } else { StateAt::Passed }, findings);
        }
        let mut pushed = Ok(());
        if first <= last {
            reader.scan(&moment, first, |index, checked| {
                findings.add(index, &checked);
                pushed = recovery.push(index, checked.entry().unwrap_or_default());
                pushed.is_ok() && index < last
            })?;
        }
        pushed.map_err(|error| StoreError::Damaged { queue, index: first, reason: error.to_string() })?;
        let state = match recovery.state_at_end() {
            Some(state) if state.applied().index == last => StateAt::Known(LiveOffsets {
                position: state.applied(),
                next: state.next_offset().0,
                live: state.live().iter().collect(),
            }),
            // The log was replaced in the meantime.
            Some(_) => StateAt::Behind,
            None if findings.damaged.is_empty() => StateAt::Passed,
            None => StateAt::Damaged,
        };
        // The pages count the bytes of these entries.
        report(state, Findings { bytes: 0, ..findings })
    }

    /// Digests the first of these entries that the replica retains. `None` if this node has no replica.
    ///
    /// # Errors
    /// The node is short of a resource, or an entry with a valid checksum is malformed.
    pub fn entries(
        &self,
        queue: QueueId,
        indexes: RangeInclusive<Index>,
        with_messages: bool,
    ) -> Result<Option<EntryPage>, StoreError> {
        let Some(log) = self.stored_log(queue) else { return Ok(None) };
        let mut entries = Vec::new();
        let mut messages = 0;
        let mut malformed = None;
        let (next, findings) = self.read(queue, log, indexes, (PAGE_BYTES, REPAIR_TIMEOUT), |index, entry| {
            match EntryDigest::of(entry, with_messages) {
                Ok(digest) => {
                    messages += digest.messages.len();
                    entries.push(digest);
                }
                Err(error) => malformed = Some(StoreError::Damaged { queue, index, reason: error.to_string() }),
            }
            malformed.is_none() && messages < PAGE_MESSAGES
        })?;
        let offloaded = self.stored_log(queue).filter(|log| !log.offloaded.is_empty()).map_or(Index(0), |log| log.base);
        malformed.map_or(Ok(Some(EntryPage { entries, next, offloaded, findings })), Err)
    }

    /// Verifies some of the offloaded entries from `first` on in the bucket. The page has no digests, because the
    /// replicas share these entries. `None` if this node has no replica.
    ///
    /// # Errors
    /// The bucket does not return the first of the entries.
    pub fn offloaded(&self, queue: QueueId, first: Index) -> Result<Option<EntryPage>, OffloadedError> {
        let Some(log) = self.stored_log(queue) else { return Ok(None) };
        let first = first.max(log.offloaded.start);
        let offloaded = log.base;
        let reader = self.reader(queue, log, Duration::ZERO).with_bucket_timeout(BUCKET_TIMEOUT);
        let read = if first <= offloaded { reader.check_offloaded(first)? } else { Vec::new() };
        let findings = Findings { bytes: read.iter().map(|entry| entry.len() as u64).sum(), ..Findings::default() };
        Ok(Some(EntryPage { entries: Vec::new(), next: Index(first.0 + read.len() as u64), offloaded, findings }))
    }

    pub(super) fn stored_log(&self, queue: QueueId) -> Option<StoredLog> {
        self.repairs.stored_log(queue)
    }

    /// Whether the stored checkpoint is intact. If not, the replica writes a new one.
    pub(super) fn check_checkpoint(&self, queue: QueueId, log: StoredLog) -> Result<bool, StoreError> {
        match self.reader(queue, log, Duration::ZERO).checkpoint(&self.database.snapshot(Duration::ZERO, || {})) {
            Err(StoreError::Damaged { .. }) => Ok(false),
            read => read.map(|_| true),
        }
    }

    /// Passes the first of these entries to `visit`, up to about `max_bytes` or until it returns false. Returns the
    /// index at which to continue, which is beyond `indexes` when none is left.
    pub(super) fn read(
        &self,
        queue: QueueId,
        log: StoredLog,
        indexes: RangeInclusive<Index>,
        (max_bytes, repair_timeout): (usize, Duration),
        mut visit: impl FnMut(Index, &Bytes) -> bool,
    ) -> Result<(Index, Findings), StoreError> {
        let first = log.base.next().max(*indexes.start());
        let last = log.durable.min(*indexes.end());
        let mut findings = Findings::default();
        if first > last {
            return Ok((Index(indexes.end().0.saturating_add(1)), findings));
        }
        let end = last.next().min(Index(first.0 + MAX_ENTRIES));
        self.database.evict_entries(queue, first..end, max_bytes);
        let mut next = first.next();
        let moment = self.database.snapshot(Duration::ZERO, || {});
        self.reader(queue, log, repair_timeout).scan(&moment, first, |index, checked| {
            findings.add(index, &checked);
            next = index.next();
            // After a release, the next step starts at the new base.
            let continues = checked != Checked::Released && checked.entry().is_none_or(|entry| visit(index, &entry));
            continues && next < end && findings.bytes < max_bytes as u64
        })?;
        // The check must not displace the data that clients read.
        self.database.evict_entries(queue, first..next, max_bytes);
        Ok((next, findings))
    }

    pub(super) fn evict_tables(&self) {
        let mut evicted = self.tables_evicted.lock();
        if evicted.is_none_or(|evicted| evicted.elapsed() >= EVICTION_INTERVAL) {
            self.database.evict_tables();
            *evicted = Some(Instant::now());
        }
    }

    fn reader(&self, queue: QueueId, log: StoredLog, repair_timeout: Duration) -> LogReader<'_> {
        LogReader::new(&*self.database, &*self.repairs, queue, log).with_repair_timeout(repair_timeout)
    }
}

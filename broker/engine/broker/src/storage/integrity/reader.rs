//! The only way to read a log outside its shard. Every entry is verified, and damage is reported to the replica.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tracing::error;
use warren_replication::archive::Run;
use warren_replication::record;
use warren_replication::recovery::Recovery;
use warren_replication::replica::StoredLog;
use warren_store::{LogStore, StoreError, StoreSnapshot, is_shortage};
use warren_types::{Epoch, Index, Position, QueueId};

use crate::storage::offloaded::{OffloadedError, OffloadedReader, RETRY_DELAY};

/// How often a reader checks whether an entry has been repaired.
const POLL: Duration = Duration::from_millis(10);
/// How many bytes of offloaded entries a scan reads at a time.
const SCAN_BYTES: usize = 256 << 10;

/// The replicas of this node, as readers of their logs see them. Calls may block, and take effect in order.
pub trait Repairs: Send + Sync {
    /// The log that the store must hold for a queue; `None` if this node has no replica.
    fn stored_log(&self, queue: QueueId) -> Option<StoredLog>;

    /// Reports that the store does not hold this entry intact.
    fn entry_damaged(&self, queue: QueueId, position: Position);

    /// Reports that the stored checkpoint is damaged.
    fn checkpoint_damaged(&self, queue: QueueId);

    /// The reader of the entries that the replicas have offloaded.
    fn offloaded(&self) -> Option<&OffloadedReader> {
        None
    }

    /// The queue's name for log lines.
    fn name(&self, queue: QueueId) -> String;
}

/// Why a log could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Local entries are unreadable.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Offloaded entries are unreadable.
    #[error(transparent)]
    Offloaded(#[from] OffloadedError),
}

/// The result of reading one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Checked {
    /// The entry passed verification.
    Intact(Bytes),
    /// The entry was damaged, and this is its replacement. It may be in another compacted form (§3).
    Repaired(Bytes),
    /// The entry is damaged, and was not repaired in time.
    Damaged,
    /// The store no longer has the entry. It may have been offloaded.
    Released,
}

impl Checked {
    /// The verified entry, if there is one.
    #[must_use]
    pub fn entry(self) -> Option<Bytes> {
        match self {
            Self::Intact(entry) | Self::Repaired(entry) => Some(entry),
            Self::Damaged | Self::Released => None,
        }
    }
}

/// Reads one replica's log, and verifies the checksum, index and epoch of each entry. All methods block.
pub struct LogReader<'a> {
    store: &'a dyn LogStore,
    repairs: &'a dyn Repairs,
    queue: QueueId,
    log: StoredLog,
    /// How long to wait for the repair of an entry. It is zero after one wait has timed out.
    repair_timeout: Duration,
    bucket_timeout: Duration,
    /// The last run of entries that was reported.
    reported: Range<Index>,
    is_recovering: bool,
}

impl<'a> LogReader<'a> {
    /// A reader that expects the entries of `log`, and waits neither for repairs nor for the bucket.
    #[must_use]
    pub fn new(store: &'a dyn LogStore, repairs: &'a dyn Repairs, queue: QueueId, log: StoredLog) -> Self {
        Self {
            store,
            repairs,
            queue,
            log,
            repair_timeout: Duration::ZERO,
            bucket_timeout: Duration::ZERO,
            reported: Index(0)..Index(0),
            is_recovering: false,
        }
    }

    /// Waits up to this long for the repair of a damaged entry.
    #[must_use]
    pub fn with_repair_timeout(self, repair_timeout: Duration) -> Self {
        Self { repair_timeout, ..self }
    }

    /// Waits up to this long for each read of the bucket.
    #[must_use]
    pub fn with_bucket_timeout(self, bucket_timeout: Duration) -> Self {
        Self { bucket_timeout, ..self }
    }

    /// Whether a later reader may succeed where this one found damage: the entry was replaced or released, or its
    /// repair is in progress. No repair starts while the replica leads and no other replica is reachable.
    #[must_use]
    pub const fn is_recovering(&self) -> bool {
        self.is_recovering
    }

    /// Consecutive verified entries from `first` on, of about `max_bytes`. They end before a damaged entry, and are
    /// empty if the log does not have `first`.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if `first` is damaged; otherwise the bucket fails, or the node is short of a resource.
    pub fn read(&mut self, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, ReadError> {
        if !self.log.offloaded.contains(&first) {
            let entries = self.read_store(first, max_bytes)?;
            if !entries.is_empty() {
                return Ok(entries);
            }
            // The entry may have been offloaded meanwhile.
            self.refresh();
            if !self.log.offloaded.contains(&first) {
                return Ok(entries);
            }
        }
        Ok(self.read_bucket(&self.log, first, max_bytes)?)
    }

    /// Passes the entries that a snapshot lacks to `visit`, until it returns false. The snapshot supplies the `runs`,
    /// because the replica may have released the entries since.
    ///
    /// # Errors
    /// The bucket does not return one of the entries.
    pub fn scan_offloaded(
        &self,
        offloaded: Range<Index>,
        runs: &[Run],
        mut visit: impl FnMut(Bytes) -> bool,
    ) -> Result<(), OffloadedError> {
        let log = StoredLog { offloaded, runs: runs.to_vec(), ..self.log.clone() };
        // Entries before the first run have expired, so they hold no live message.
        let mut next = runs.first().map_or(Index(0), |run| run.first).max(log.offloaded.start);
        while next < log.offloaded.end {
            let entries = self.read_bucket(&log, next, SCAN_BYTES)?;
            next.0 += entries.len() as u64;
            if !entries.into_iter().all(&mut visit) {
                break;
            }
        }
        Ok(())
    }

    /// Downloads and verifies some offloaded entries from `first` on, even if they are cached.
    pub(super) fn check_offloaded(&self, first: Index) -> Result<Vec<Bytes>, OffloadedError> {
        self.with_retries(|reader, wait| reader.block_on(reader.read_uncached(self.queue, &self.log, first, wait)))
    }

    fn read_bucket(&self, log: &StoredLog, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, OffloadedError> {
        self.with_retries(|reader, wait| reader.block_on(reader.read(self.queue, log, first, max_bytes, wait)))
    }

    /// Repeats a read while the bucket is unavailable and time remains. Reports a lost entry.
    fn with_retries(
        &self,
        read: impl Fn(&OffloadedReader, Duration) -> Result<Vec<Bytes>, OffloadedError>,
    ) -> Result<Vec<Bytes>, OffloadedError> {
        let reader = self.repairs.offloaded().ok_or_else(|| OffloadedError::Unavailable("no bucket".to_owned()))?;
        let deadline = Instant::now() + self.bucket_timeout;
        loop {
            match read(reader, deadline.saturating_duration_since(Instant::now())) {
                Err(OffloadedError::Unavailable(_)) if Instant::now() + RETRY_DELAY < deadline => {
                    std::thread::sleep(RETRY_DELAY);
                }
                Err(error @ OffloadedError::Lost(..)) => {
                    reader.report(self.queue, &self.repairs.stored_log(self.queue).unwrap_or_default(), &error);
                    return Err(error);
                }
                result => return result,
            }
        }
    }

    fn read_store(&mut self, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        let mut entries = match self.store.read(self.queue, first, max_bytes) {
            Err(error) if !is_shortage(&error) => vec![Bytes::new()],
            read => read?,
        };
        let is_damaged = |nth: &usize| !self.is_intact(record::index_after(first, &entries[..*nth]), &entries[*nth]);
        match (0..entries.len()).find(is_damaged) {
            None => {}
            Some(0) => match self.recover(first)? {
                Checked::Damaged => {
                    let reason = "the entry fails verification".to_owned();
                    return Err(StoreError::Damaged { queue: self.queue, index: first, reason });
                }
                checked => entries = checked.entry().into_iter().collect(),
            },
            Some(intact) => entries.truncate(intact),
        }
        Ok(entries)
    }

    /// Passes the local entries of a snapshot from `first` on to `visit`, until it returns false. A merged entry has its
    /// last index.
    ///
    /// # Errors
    /// The node is short of a resource, or the store fails beyond the durable entries.
    pub fn scan(
        &mut self,
        moment: &StoreSnapshot<'_>,
        first: Index,
        mut visit: impl FnMut(Index, Checked) -> bool,
    ) -> Result<(), StoreError> {
        let mut next = first;
        loop {
            let mut is_suspect = false;
            let scanned = moment.entries(self.queue, next, |index, entry| {
                is_suspect = !self.is_intact(index, &entry);
                next = if is_suspect { index } else { index.next() };
                !is_suspect && visit(index, Checked::Intact(entry))
            });
            match scanned {
                Ok(()) if !is_suspect => return Ok(()),
                Err(error) if is_shortage(&error) || next > self.log.durable => return Err(error),
                _ => {}
            }
            if !visit(next, self.recover(next)?) {
                return Ok(());
            }
            next = next.next();
        }
    }

    /// The checkpoint of a snapshot, ready for the entries that follow it, and the first index of the log.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the checkpoint is damaged, in which case the replica writes a new one; otherwise the
    /// node is short of a resource.
    pub fn checkpoint(&self, moment: &StoreSnapshot<'_>) -> Result<(Recovery, Index), StoreError> {
        let reason = match moment.queue(self.queue) {
            Ok(None) => return Ok((Recovery::empty(self.queue), Index(1))),
            Ok(Some(copied)) => match Recovery::new(self.queue, Epoch(0), copied.checkpoint) {
                Ok(recovery) if recovery.is_intact() && copied.first <= recovery.first() => {
                    return Ok((recovery, copied.first.max(Index(1))));
                }
                Ok(_) => "the checkpoint fails verification".to_owned(),
                Err(error) => error.to_string(),
            },
            Err(error) if is_shortage(&error) => return Err(error),
            Err(error) => error.to_string(),
        };
        error!(queue = self.repairs.name(self.queue), reason, "the checkpoint of this node's replica is damaged");
        self.repairs.checkpoint_damaged(self.queue);
        Err(StoreError::Damaged { queue: self.queue, index: Index(0), reason })
    }

    fn is_intact(&self, index: Index, entry: &Bytes) -> bool {
        record::verify(entry, index).is_ok() && record::position(entry).is_ok_and(|found| !self.log.contradicts(found))
    }

    /// Handles an entry that failed verification.
    fn recover(&mut self, index: Index) -> Result<Checked, StoreError> {
        let checked = self.repair(index)?;
        self.is_recovering |= checked != Checked::Damaged || self.log.damage.is_some();
        Ok(checked)
    }

    fn repair(&mut self, index: Index) -> Result<Checked, StoreError> {
        // A false report would make a leader resign, and both the entry and the expected log may be outdated.
        if !self.reported.contains(&index) {
            self.refresh();
            match self.read_again(index)? {
                Checked::Damaged => self.report_run(index)?,
                Checked::Intact(entry) => return Ok(Checked::Repaired(entry)),
                checked => return Ok(checked),
            }
        }
        let deadline = Instant::now() + self.repair_timeout;
        loop {
            // The replica's state comes first: once it shows no damage, the store has the replacement.
            self.refresh();
            match self.read_again(index)? {
                Checked::Intact(entry) => return Ok(Checked::Repaired(entry)),
                Checked::Damaged if self.log.damage.is_some() && Instant::now() < deadline => std::thread::sleep(POLL),
                Checked::Damaged => {
                    self.repair_timeout = Duration::ZERO;
                    return Ok(Checked::Damaged);
                }
                checked => return Ok(checked),
            }
        }
    }

    /// Reports a damaged entry and the damaged entries that follow it, so that one request repairs them all.
    fn report_run(&mut self, first: Index) -> Result<(), StoreError> {
        let mut last = first;
        while last < self.log.durable && self.read_again(last.next())? == Checked::Damaged {
            last = last.next();
        }
        error!(queue = self.repairs.name(self.queue), %first, %last, "entries of this node's replica are damaged");
        for index in (first.0..=last.0).map(Index) {
            self.repairs.entry_damaged(self.queue, self.log.position(index));
        }
        self.reported = first..last.next();
        Ok(())
    }

    fn refresh(&mut self) {
        self.log = self.repairs.stored_log(self.queue).unwrap_or_default();
    }

    /// Reads an entry as the store has it now.
    fn read_again(&self, index: Index) -> Result<Checked, StoreError> {
        if index <= self.log.base || index > self.log.durable {
            return Ok(Checked::Released);
        }
        match self.store.read(self.queue, index, 1).map(|entries| entries.into_iter().next()) {
            Ok(None) => Ok(Checked::Released),
            Ok(Some(entry)) if self.is_intact(index, &entry) => Ok(Checked::Intact(entry)),
            Err(error) if is_shortage(&error) => Err(error),
            Ok(Some(_)) | Err(_) => Ok(Checked::Damaged),
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use warren_replication::step::Write;
    use warren_store::{Database, Options, open};

    use super::super::testing::{FakeRepairs, entry};
    use super::*;

    const QUEUE: QueueId = QueueId(1);

    /// A store with six entries of epoch 2.
    fn store() -> (Arc<Database>, tempfile::TempDir) {
        let directory = tempfile::tempdir().unwrap();
        let store = open(directory.path(), &Options::new("a")).unwrap();
        let entries = (1..=6).map(|index| entry(2, index)).collect();
        store.commit(&[(QUEUE, Some(Write::Append { first: Index(1), entries }))]).unwrap();
        (store, directory)
    }

    fn scan(repairs: &FakeRepairs, moment: &StoreSnapshot<'_>) -> Vec<Checked> {
        let mut found = Vec::new();
        let visit = |_, checked| {
            found.push(checked);
            true
        };
        repairs.reader().scan(moment, Index(1), visit).unwrap();
        found
    }

    #[test]
    fn unreadable_misplaced_and_stale_entries_are_reported_and_not_returned() {
        let (store, _directory) = store();
        let repairs = FakeRepairs::of(store.clone(), QUEUE);
        for wrong in [Bytes::new(), entry(2, 4), entry(1, 3)] {
            repairs.replace(Index(3), wrong);
            assert_eq!(repairs.reader().read(Index(1), 1 << 20).unwrap(), [entry(2, 1), entry(2, 2)]);
            let read = repairs.reader().read(Index(3), 1 << 20);
            assert!(matches!(read, Err(ReadError::Store(StoreError::Damaged { index: Index(3), .. }))), "{read:?}");
            assert_eq!(repairs.reported(), [Index(3)]);
        }
    }

    #[test]
    fn a_scan_continues_with_the_repaired_entries() {
        let (store, _directory) = store();
        let repairs = FakeRepairs::of(store.clone(), QUEUE);
        [2, 3, 6].into_iter().for_each(|index| repairs.flip(Index(index)));
        let moment = store.snapshot(Duration::ZERO, || {});
        let expected = |damaged: fn(u64) -> Checked| -> Vec<Checked> {
            let checked =
                |index| if [2, 3, 6].contains(&index) { damaged(index) } else { Checked::Intact(entry(2, index)) };
            (1..=6).map(checked).collect()
        };
        assert_eq!(scan(&repairs, &moment), expected(|_| Checked::Damaged));
        assert_eq!(repairs.reported(), [2, 3, 6].map(Index));
        repairs.allow_repairs();
        assert_eq!(scan(&repairs, &moment), expected(|index| Checked::Repaired(entry(2, index))));
        assert_eq!(repairs.reported(), [2, 3, 6].map(Index));
        // The snapshot still has the damage, but the store does not.
        assert_eq!(scan(&repairs, &moment), expected(|index| Checked::Repaired(entry(2, index))));
        assert_eq!(repairs.reported(), []);
    }

    #[test]
    fn a_damaged_checkpoint_is_reported() {
        let (store, _directory) = store();
        let repairs = FakeRepairs::of(store.clone(), QUEUE);
        assert!(repairs.reader().checkpoint(&store.snapshot(Duration::ZERO, || {})).is_ok());
        let checkpoint = Write::Checkpoint { checkpoint: Bytes::from_static(b"not a checkpoint"), release: Index(0) };
        store.commit(&[(QUEUE, Some(checkpoint))]).unwrap();
        assert!(repairs.reader().checkpoint(&store.snapshot(Duration::ZERO, || {})).is_err());
        assert_eq!(repairs.reported(), [Index(0)]);
    }
}

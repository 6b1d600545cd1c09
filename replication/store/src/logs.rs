//! Reads the queues' logs from RocksDB and segments. `writing.rs` and `batch.rs` modify them.
//!
//! Range deletes free the space at the front of a log, and the sweeper frees it where entries were overwritten by
//! smaller ones. Reads start at the known first index, never at the bare queue prefix, because a seek over many deleted
//! keys takes seconds.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::Sender;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::{ColumnFamily, DB, ReadOptions};
use rustc_hash::FxHashMap;
use warren_replication::step::Write;
use warren_types::{Boot, Epoch, Index, QueueId};

use crate::database::{Database, LOG, META, column};
use crate::error::{StoreError, is_shortage, is_table_damage};
use crate::extent::Extent;
use crate::keys::{CHECKPOINT, EPOCH, FIRST, RECEIVED, Stored, damaged, location_key, number};
use crate::merged::MergedRow;
use crate::segments::{Location, SegmentReader, Segments, Waker};
use crate::view::View;
use crate::vouched::SyncedSequence;
use crate::writing::Writer;
use crate::{LogStore, StoredQueue, manifest, rebuild, sweeper};

/// A damaged entry counts as this many bytes, which bounds the number of damaged entries per read.
const DAMAGED_BYTES: usize = 1 << 10;

/// The part of a [`Database`] that its threads share.
pub(crate) struct Logs {
    pub(crate) db: Arc<DB>,
    /// Where each queue's log begins and ends. Changed only under the `writer` lock.
    pub(crate) extents: RwLock<FxHashMap<QueueId, Extent>>,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) segments: Segments,
    pub(crate) may_use_segments: AtomicBool,
    pub(crate) may_use_format_4: AtomicBool,
    /// Whether commits are on disk only as frames.
    pub(crate) has_unsynced_frames: AtomicBool,
    pub(crate) vouched: Mutex<SyncedSequence>,
    pub(crate) manifest: Mutex<manifest::Recorder>,
    pub(crate) sweeper: Sender<sweeper::Request>,
    pub(crate) reclaimer: Waker,
    /// The approximate bytes of all writes since the store was opened.
    pub(crate) written: AtomicU64,
    /// The number of [`crate::StoreSnapshot`]s that exist.
    pub(crate) snapshots: AtomicUsize,
    /// The data directory.
    pub(crate) data: PathBuf,
}

impl LogStore for Database {
    fn commit(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        self.logs.put(batch, true)
    }

    fn write(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        self.logs.put(batch, false)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.logs.sync().inspect_err(|error| self.logs.on_failed_write(error))
    }

    fn stage(&self, entry: &Bytes) -> Result<(), StoreError> {
        match self.logs.uses_segments().then(|| self.logs.segments.stage(entry)) {
            // Without staging, the commit stores the entry itself.
            Some(Err(error)) if is_shortage(&error) => Ok(()),
            staged => staged.unwrap_or(Ok(())),
        }
    }

    fn allow_format_3(&self) {
        self.logs.may_use_segments.store(true, Relaxed);
    }

    fn allow_format_4(&self) {
        self.allow_format_3();
        self.logs.may_use_format_4.store(true, Relaxed);
    }

    fn expect_reads(&self) {
        self.logs.segments.expect_reads();
    }

    fn read(&self, queue: QueueId, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let reader = self.logs.scan(queue, first, |_, entry| {
            bytes += if entry.is_empty() { DAMAGED_BYTES } else { entry.len() };
            entries.push(entry);
            Ok(bytes < max_bytes)
        })?;
        // A read of a single entry is a search probe, not a sequential read.
        if reader.has_read() && max_bytes > 1 {
            self.expect_reads();
            if bytes >= max_bytes {
                reader.prefetch(bytes);
            }
        }
        Ok(entries)
    }

    fn recover(&self) -> Result<Vec<StoredQueue>, StoreError> {
        let mut queues: Vec<StoredQueue> = Vec::new();
        scan_meta(&self.logs.db, |queue, kind, value| {
            if queues.last().is_none_or(|last| last.queue != queue) {
                queues.push(StoredQueue {
                    queue,
                    epoch: Epoch::default(),
                    checkpoint: None,
                    log: (Index(0), Index(0)),
                    received: None,
                    unsynced: false,
                });
            }
            let Some(stored) = queues.last_mut() else { return Ok(()) };
            match kind {
                EPOCH => stored.epoch = Epoch(number(queue, value)?),
                CHECKPOINT => stored.checkpoint = Some(Bytes::copy_from_slice(value)),
                RECEIVED => {
                    let boot = Boot(number(queue, value)?);
                    stored.received = Some(boot);
                    stored.unsynced = !self.clean.contains(&boot);
                }
                FIRST => {}
                _ => return Err(damaged(queue, Index(0), "a record of unknown kind")),
            }
            Ok(())
        })?;
        let extents = self.logs.extents.read();
        for stored in &mut queues {
            let extent = extents.get(&stored.queue).copied().unwrap_or_default();
            stored.log = (Index(extent.first), Index(extent.next));
        }
        Ok(queues)
    }

    fn entries(
        &self,
        queue: QueueId,
        from: Index,
        visit: &mut dyn FnMut(Index, Bytes) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let from = if self.lacks_segments { Index(0) } else { from };
        let first = from.max(self.logs.first(queue));
        self.logs.scan(queue, first, |index, entry| visit(index, entry).map(|()| true)).map(drop)
    }
}

impl Logs {
    pub(crate) fn family(&self, name: &'static str) -> Result<&ColumnFamily, StoreError> {
        column(&self.db, name)
    }

    pub(crate) fn uses_segments(&self) -> bool {
        self.may_use_segments.load(Relaxed)
    }

    pub(crate) fn uses_format_4(&self) -> bool {
        self.may_use_format_4.load(Relaxed)
    }

    /// Whether the database is older than the files next to it. If so, it is no evidence that data is unused.
    pub(crate) fn is_rolled_back(&self) -> bool {
        let vouched = self.vouched.lock().sequence();
        self.db.latest_sequence_number() < vouched
    }

    /// Syncs RocksDB's log.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let sequence = self.db.latest_sequence_number();
        self.db.flush_wal(true)?;
        self.vouched.lock().record(sequence)
    }

    /// Schedules a rebuild of the tables for the next startup, if a write has failed because a table is damaged.
    pub(crate) fn on_failed_write(&self, error: &StoreError) {
        if is_table_damage(error)
            && let Err(error) = rebuild::request(&self.data)
        {
            tracing::error!(%error, "cannot schedule the repair of a damaged table");
        }
    }

    /// The first index of a log.
    pub(crate) fn first(&self, queue: QueueId) -> Index {
        Index(self.extents.read().get(&queue).map_or(0, |extent| extent.first))
    }

    /// Visits the entries from `first` on until `visit` returns false or the log ends.
    pub(crate) fn scan(
        &self,
        queue: QueueId,
        first: Index,
        visit: impl FnMut(Index, Bytes) -> Result<bool, StoreError>,
    ) -> Result<SegmentReader<'_>, StoreError> {
        let mut reader = self.segments.reader();
        // The extent covers only entries that exist both before and after a commit in progress. The snapshot is taken
        // while the extents are locked, so it contains all of those entries regardless of concurrent commits.
        let extents = self.extents.read();
        let extent = extents.get(&queue).copied().unwrap_or_default();
        if !(extent.first..extent.next).contains(&first.0) {
            return Ok(reader);
        }
        let view = View::new(&self.db);
        drop(extents);
        visit_entries(&view, &mut reader, queue, first.0..extent.next, visit).map(|()| reader)
    }

    /// The location of an entry, if it is in a segment.
    pub(crate) fn location(&self, queue: QueueId, index: Index) -> Result<Option<Location>, StoreError> {
        let value = self.db.get_pinned_cf(self.family(LOG)?, location_key(queue, index.0))?;
        Ok(value.and_then(|value| Location::decode(&value)))
    }
}

/// Loads the extent of each log: the start from its record, and the end from its last key.
pub(crate) fn load_extents(db: &DB) -> Result<FxHashMap<QueueId, Extent>, StoreError> {
    let view = View::new(db);
    let mut extents = FxHashMap::default();
    scan_meta(db, |queue, kind, value| {
        let extent: &mut Extent = extents.entry(queue).or_default();
        if kind == FIRST {
            let first = number(queue, value)?;
            let merged_end = view.merged_end(queue)?;
            *extent = Extent { first, next: view.end_of_keys(queue, first.max(merged_end))?, merged_end };
        }
        Ok(())
    })?;
    Ok(extents)
}

fn scan_meta(db: &DB, mut visit: impl FnMut(QueueId, u8, &[u8]) -> Result<(), StoreError>) -> Result<(), StoreError> {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(*b"q");
    options.set_iterate_upper_bound(*b"r");
    let mut iterator = db.raw_iterator_cf_opt(column(db, META)?, options);
    iterator.seek_to_first();
    while let Some((key, value)) = iterator.item() {
        let [b'q', id @ .., kind] = key else {
            return Err(StoreError::Identity("a record under an unknown key"));
        };
        let id = id.try_into().map_err(|_| StoreError::Identity("a record under an unknown key"))?;
        visit(QueueId(u64::from_be_bytes(id)), *kind, value)?;
        iterator.next();
    }
    Ok(iterator.status()?)
}

/// Visits the entries with these indexes until `visit` returns false. A damaged entry is empty.
pub(crate) fn visit_entries(
    view: &View<'_>,
    reader: &mut SegmentReader<'_>,
    queue: QueueId,
    indexes: std::ops::Range<u64>,
    mut visit: impl FnMut(Index, Bytes) -> Result<bool, StoreError>,
) -> Result<(), StoreError> {
    let mut is_logged = false;
    view.walk(queue, indexes, |index, stored| {
        let entry = match stored {
            Stored::Inline(entry) | Stored::Merged(MergedRow { entry, .. }) => Bytes::copy_from_slice(entry),
            Stored::At(location) => reader.read(queue, index, location)?,
            Stored::Missing => Bytes::new(),
            Stored::Unreadable(error) => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::error!(%queue, entry = %index, %error, "cannot read an entry");
                }
                Bytes::new()
            }
        };
        visit(index, entry)
    })
}

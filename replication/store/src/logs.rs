//! The queues' logs in RocksDB and segments, and how they are read. `writing.rs` changes them.
//!
//! Range deletes free the space at the front of a log, and the sweeper frees it where entries were
//! overwritten by smaller ones. Reads start at the known first index, never at the bare queue
//! prefix, since a seek over many deleted keys takes seconds.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rocksdb::{ColumnFamily, DB, DBRawIterator, ReadOptions};
use rustc_hash::FxHashMap;
use warren_replication::step::Write;
use warren_replication::types::{Boot, Epoch, Index, QueueId};

use crate::database::{Database, LOG, META, column};
use crate::error::{StoreError, is_shortage};
use crate::extent::Extent;
use crate::keys::{CHECKPOINT, EPOCH, FIRST, RECEIVED, Stored, damaged, decode_entry, entry_key, location_key, number};
use crate::segments::{Location, SegmentReader, Segments};
use crate::sweeper::Sweeper;
use crate::vouched::Vouched;
use crate::writing::Writer;
use crate::{LogStore, StoredQueue};

/// How many bytes RocksDB reads ahead in a log. Not more than one read asks for, since the iterator takes
/// what was read ahead with it.
const READ_AHEAD: usize = 256 << 10;

/// The part of a [`Database`] that its threads share.
pub(crate) struct Logs {
    pub(crate) db: Arc<DB>,
    /// Where each queue's log begins and ends. Changed only under the `writer` lock.
    pub(crate) extents: RwLock<FxHashMap<QueueId, Extent>>,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) segments: Segments,
    pub(crate) may_use_segments: AtomicBool,
    /// Whether commits are on disk only as frames.
    pub(crate) has_unsynced_frames: AtomicBool,
    pub(crate) vouched: Mutex<Vouched>,
    pub(crate) sweeper: Mutex<Sweeper>,
    /// The directory for logs that an unclean election left behind.
    pub(crate) aside: PathBuf,
}

impl LogStore for Database {
    fn commit(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        self.logs.put(batch, true)
    }

    fn write(&self, batch: &[(QueueId, Option<Write>)]) -> Result<(), StoreError> {
        self.logs.put(batch, false)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.logs.sync()
    }

    fn stage(&self, entry: &Bytes) -> Result<(), StoreError> {
        match self.logs.uses_segments().then(|| self.logs.segments.stage(entry)) {
            // The commit then stores the entry itself.
            Some(Err(error)) if is_shortage(&error) => Ok(()),
            staged => staged.unwrap_or(Ok(())),
        }
    }

    fn allow_format_3(&self) {
        self.logs.may_use_segments.store(true, Relaxed);
    }

    fn expect_reads(&self) {
        self.logs.segments.expect_reads();
    }

    fn read(&self, queue: QueueId, first: Index, max_bytes: usize) -> Result<Vec<Bytes>, StoreError> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let reader = self.logs.scan(queue, first, |_, entry| {
            bytes += entry.len();
            entries.push(entry);
            Ok(bytes < max_bytes)
        })?;
        // A read of one entry is a probe of a search.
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
        self.logs.scan_meta(|queue, kind, value| {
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

    /// Syncs RocksDB's log.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let sequence = self.db.latest_sequence_number();
        self.db.flush_wal(true)?;
        self.vouched.lock().note(sequence)
    }

    /// The first index of a log.
    pub(crate) fn first(&self, queue: QueueId) -> Index {
        Index(self.extents.read().get(&queue).map_or(0, |extent| extent.first))
    }

    /// Finds out where each log begins (from its record) and ends (from its last key).
    pub(crate) fn load_extents(&self) -> Result<(), StoreError> {
        let mut extents = FxHashMap::default();
        self.scan_meta(|queue, kind, value| {
            let extent: &mut Extent = extents.entry(queue).or_default();
            if kind == FIRST {
                let first = number(queue, value)?;
                *extent = Extent { first, next: self.end(queue, first)? };
            }
            Ok(())
        })?;
        *self.extents.write() = extents;
        Ok(())
    }

    /// The index after the last entry at or above `first`.
    fn end(&self, queue: QueueId, first: u64) -> Result<u64, StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(entry_key(queue, first));
        let mut iterator = self.db.raw_iterator_cf_opt(self.family(LOG)?, options);
        iterator.seek_for_prev(entry_key(queue, u64::MAX));
        match iterator.item() {
            Some((key, value)) => Ok(decode_entry(queue, key, value)?.0.0 + 1),
            None => Ok(iterator.status().map(|()| first)?),
        }
    }

    /// Visits the entries from `first` on until `visit` returns false or the log ends. Checks that there
    /// are no gaps.
    pub(crate) fn scan(
        &self,
        queue: QueueId,
        first: Index,
        visit: impl FnMut(Index, Bytes) -> Result<bool, StoreError>,
    ) -> Result<SegmentReader<'_>, StoreError> {
        let mut reader = self.segments.reader();
        // The extent only covers entries that are there both before and after a commit in progress. The
        // iterator's view is fixed while the extents are locked. So it contains all of these entries,
        // whatever is committed meanwhile.
        let extents = self.extents.read();
        let extent = extents.get(&queue).copied().unwrap_or_default();
        if !(extent.first..extent.next).contains(&first.0) {
            return Ok(reader);
        }
        let iterator = self.db.raw_iterator_cf_opt(self.family(LOG)?, read_options(queue, first.0..extent.next));
        drop(extents);
        match visit_entries(iterator, &mut reader, (queue, first), visit)? {
            Some(expected) if expected.0 < extent.next => Err(StoreError::Gap { queue, expected, found: Index(0) }),
            _ => Ok(reader),
        }
    }

    /// Visits what is stored under these indexes, without reading segments.
    pub(crate) fn locations(
        &self,
        queue: QueueId,
        indexes: Range<u64>,
        mut visit: impl FnMut(Index, Stored<'_>),
    ) -> Result<(), StoreError> {
        let mut iterator = self.db.raw_iterator_cf_opt(self.family(LOG)?, read_options(queue, indexes));
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            let (index, stored) = decode_entry(queue, key, value)?;
            visit(index, stored);
            iterator.next();
        }
        Ok(iterator.status()?)
    }

    /// The location of an entry, if it is in a segment.
    pub(crate) fn location(&self, queue: QueueId, index: Index) -> Result<Option<Location>, StoreError> {
        let value = self.db.get_pinned_cf(self.family(LOG)?, location_key(queue, index.0))?;
        Ok(value.and_then(|value| Location::decode(&value)))
    }

    fn scan_meta(&self, mut visit: impl FnMut(QueueId, u8, &[u8]) -> Result<(), StoreError>) -> Result<(), StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(*b"q");
        options.set_iterate_upper_bound(*b"r");
        let mut iterator = self.db.raw_iterator_cf_opt(self.family(META)?, options);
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
}

/// The options for reading these indexes of a log in order.
pub(crate) fn read_options(queue: QueueId, indexes: Range<u64>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_range(entry_key(queue, indexes.start)..entry_key(queue, indexes.end));
    options.set_readahead_size(READ_AHEAD);
    options.fill_cache(false);
    options
}

/// Visits an iterator's entries, which must be consecutive from `first` on. Returns the index after the last
/// one, or `None` if `visit` returned false.
pub(crate) fn visit_entries(
    mut iterator: DBRawIterator<'_>,
    reader: &mut SegmentReader<'_>,
    (queue, first): (QueueId, Index),
    mut visit: impl FnMut(Index, Bytes) -> Result<bool, StoreError>,
) -> Result<Option<Index>, StoreError> {
    let mut expected = first;
    iterator.seek_to_first();
    while let Some((key, value)) = iterator.item() {
        let entry = match decode_entry(queue, key, value)? {
            (found, _) if found != expected => return Err(StoreError::Gap { queue, expected, found }),
            (_, Stored::Inline(entry)) => Bytes::copy_from_slice(entry),
            (_, Stored::At(location)) => reader.read(location)?,
        };
        if !visit(expected, entry)? {
            return Ok(None);
        }
        expected = expected.next();
        iterator.next();
    }
    Ok(iterator.status().map(|()| Some(expected))?)
}

//! Turns the writes of a commit into the changes of RocksDB's keys.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use rocksdb::{ColumnFamily, WriteBatch};
use rustc_hash::FxHashMap;
use warren_replication::step::Write;
use warren_types::{Index, QueueId};

use crate::STAGED_BYTES;
use crate::database::{LOG, META};
use crate::error::{StoreError, is_shortage};
use crate::extent::Extent;
use crate::keys::{CHECKPOINT, EPOCH, FIRST, RECEIVED, Stored, entry_key, location_key, meta_key};
use crate::logs::Logs;
use crate::merged::MergedRow;
use crate::segments::{Location, MIN_ENTRY, fingerprint};
use crate::sweeper::Request;
use crate::view::View;

/// A merge deletes up to this many entries one by one, and more as a range. Every range slows RocksDB's reads until it
/// is compacted, and so does every long run of deleted keys.
const MAX_SINGLE_DELETES: usize = 256;

/// A batch's effect on one queue's extent.
pub(crate) struct Change {
    /// The extent after the writes so far; `None` if the queue was deleted.
    pub(crate) last: Option<Extent>,
    /// The entries that exist before, during and after the batch.
    pub(crate) common: Extent,
}

/// A write batch under construction. RocksDB applies a batch in order, so that a range delete
/// followed by puts into the same range leaves the puts.
pub(crate) struct BatchBuilder<'a> {
    logs: &'a Logs,
    log: &'a ColumnFamily,
    meta: &'a ColumnFamily,
    pub(crate) batch: WriteBatch,
    pub(crate) changed: FxHashMap<QueueId, Change>,
    /// The parts of logs in which many entries were overwritten.
    pub(crate) overwritten: Vec<Request>,
    /// The location of the frame's next entry, if the commit has a frame.
    pub(crate) frame: Option<Location>,
    pub(crate) framed: Vec<&'a Bytes>,
    pub(crate) staged: Vec<Location>,
    pub(crate) is_format_4: bool,
    /// The merged entries that this batch changes, which reads of the database do not show yet. Each is under its last
    /// index, and has its first unless it is deleted.
    merged: BTreeMap<(QueueId, Index), Option<Index>>,
}

impl<'a> BatchBuilder<'a> {
    pub(crate) fn new(
        logs: &'a Logs,
        bytes: usize,
        frame: Option<Location>,
        is_format_4: bool,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            logs,
            log: logs.family(LOG)?,
            meta: logs.family(META)?,
            batch: WriteBatch::with_capacity_bytes(bytes),
            changed: FxHashMap::default(),
            overwritten: Vec::new(),
            frame,
            framed: Vec::new(),
            staged: Vec::new(),
            is_format_4,
            merged: BTreeMap::new(),
        })
    }

    fn extent(&self, queue: QueueId) -> Extent {
        match self.changed.get(&queue) {
            Some(change) => change.last.unwrap_or_default(),
            None => self.logs.extents.read().get(&queue).copied().unwrap_or_default(),
        }
    }

    pub(crate) fn add(&mut self, queue: QueueId, write: Option<&'a Write>) -> Result<(), StoreError> {
        let before = self.extent(queue);
        let Some(write) = write else {
            self.drop_tail(queue, before);
            for kind in [EPOCH, CHECKPOINT, FIRST, RECEIVED] {
                self.batch.delete_cf(self.meta, meta_key(queue, kind));
            }
            self.change(queue, before, None);
            return Ok(());
        };
        let after = before.after(queue, write)?;
        match write {
            Write::Append { first, entries } => {
                (first.0..).zip(entries).for_each(|(index, entry)| self.put_entry(queue, index, entry));
            }
            Write::Truncate { from, .. } => {
                let tail = Extent { first: after.next, ..before };
                assert!(
                    tail.first == tail.next || tail.first >= from.0,
                    "a truncation keeps the entries before its index"
                );
                self.drop_tail(queue, tail);
            }
            Write::Install { checkpoint, .. } => {
                self.drop_tail(queue, before);
                self.batch.put_cf(self.meta, meta_key(queue, CHECKPOINT), checkpoint);
            }
            Write::Epoch(epoch) => {
                self.batch.put_cf(self.meta, meta_key(queue, EPOCH), epoch.0.to_be_bytes());
            }
            Write::Received(Some(boot)) => {
                self.batch.put_cf(self.meta, meta_key(queue, RECEIVED), boot.0.to_be_bytes());
            }
            Write::Received(None) => self.batch.delete_cf(self.meta, meta_key(queue, RECEIVED)),
            Write::Rewrite { entries, over } => {
                entries.iter().try_for_each(|(index, entry)| self.replace_entry(queue, *index, entry))?;
                let part =
                    over.map(|(first, last)| Request::Overwritten(entry_key(queue, first.0), entry_key(queue, last.0)));
                self.overwritten.extend(part);
            }
            Write::Merge { first, last, entry } => {
                let row = MergedRow { first: *first, last: *last, entry };
                match last.0 < before.next {
                    true => self.merge_in_place(queue, row, before)?,
                    false => self.put_merged(queue, row),
                }
            }
            Write::Checkpoint { checkpoint, release } => {
                let dropped = before.first..after.first.min(before.next);
                assert!(
                    dropped.is_empty() || dropped.end - 1 <= release.0,
                    "a checkpoint deletes only released entries"
                );
                self.drop_entries(queue, dropped, before);
                self.batch.put_cf(self.meta, meta_key(queue, CHECKPOINT), checkpoint);
            }
        }
        if after.first != before.first {
            self.batch.put_cf(self.meta, meta_key(queue, FIRST), after.first.to_be_bytes());
        }
        self.change(queue, before, Some(after));
        Ok(())
    }

    fn put_entry(&mut self, queue: QueueId, index: u64, entry: &'a Bytes) {
        let segments = &self.logs.segments;
        let staged = if entry.len() >= STAGED_BYTES { segments.take_staged(entry) } else { None };
        let location = match (staged, &mut self.frame, u32::try_from(entry.len())) {
            (Some(location), ..) => {
                self.staged.push(location);
                location
            }
            (None, Some(next), Ok(length)) if entry.len() >= MIN_ENTRY => {
                let location = Location { length, ..*next };
                next.offset += u64::from(length);
                self.framed.push(entry);
                location
            }
            _ => {
                self.batch.put_cf(self.log, entry_key(queue, index), entry);
                return;
            }
        };
        let fingerprint = self.is_format_4.then(|| fingerprint(queue, Index(index), entry));
        let location = Location { fingerprint, ..location };
        self.batch.put_cf(self.log, location_key(queue, index), location.encode(&mut [0; _]));
        segments.usage.lock().add(queue, index, location, self.meta, &mut self.batch);
    }

    fn replace_entry(&mut self, queue: QueueId, index: Index, entry: &'a Bytes) -> Result<(), StoreError> {
        match self.logs.location(queue, index) {
            Ok(Some(old)) => self.logs.segments.usage.lock().subtract(queue, index.0, old, self.meta, &mut self.batch),
            Err(error) if is_shortage(&error) => return Err(error),
            // The repair of an unreadable location must succeed. The usage of its segment is only an estimate.
            Ok(None) | Err(_) => {}
        }
        self.batch.delete_cf(self.log, entry_key(queue, index.0));
        self.batch.delete_cf(self.log, location_key(queue, index.0));
        self.put_entry(queue, index.0, entry);
        Ok(())
    }

    fn put_merged(&mut self, queue: QueueId, row: MergedRow<'_>) {
        self.batch.put_cf(self.meta, MergedRow::key(queue, row.last.0), row.value());
        self.merged.insert((queue, row.last), Some(row.first));
    }

    /// Replaces entries of the log by a merged one. An earlier merged entry is dropped or overwritten only if the new one
    /// has all its indexes, because nothing else may stand for them.
    fn merge_in_place(&mut self, queue: QueueId, row: MergedRow<'_>, extent: Extent) -> Result<(), StoreError> {
        assert!(row.last.0 < extent.next, "a merge in place ends within the log");
        let view = View::new(&self.logs.db);
        let mut earlier = match view.merged_ending_in(queue, row.first..=row.last) {
            Err(error) if is_shortage(&error) => return Err(error),
            // An unreadable row stands for no index, and may be overwritten.
            found => found.unwrap_or_default(),
        };
        for ((_, last), change) in self.merged.range((queue, row.first)..=(queue, row.last)) {
            match change {
                Some(first) => earlier.insert(*last, *first),
                None => earlier.remove(last),
            };
        }
        let is_within = |first: &Index| row.first <= Index(extent.first).max(*first);
        for (last, _) in earlier.iter().filter(|(last, first)| **last < row.last && is_within(first)) {
            self.batch.delete_cf(self.meta, MergedRow::key(queue, last.0));
            self.merged.insert((queue, *last), None);
        }
        if earlier.get(&row.last).is_none_or(is_within) {
            self.put_merged(queue, row);
        }
        self.drop_single_entries(&view, queue, row)
    }

    /// Drops the other entries that a merged entry replaces. Those are in the database, because the replica has read them.
    fn drop_single_entries(
        &mut self,
        view: &View<'_>,
        queue: QueueId,
        merged: MergedRow<'_>,
    ) -> Result<(), StoreError> {
        let mut replaced = Vec::new();
        view.walk(queue, merged.first.0..merged.last.0 + 1, |index, stored| {
            match stored {
                Stored::Merged(_) => {}
                Stored::At(location) => {
                    self.logs.segments.usage.lock().subtract(queue, index.0, location, self.meta, &mut self.batch);
                    replaced.push(index.0);
                }
                Stored::Inline(_) | Stored::Missing | Stored::Unreadable(_) => replaced.push(index.0),
            }
            Ok(true)
        })?;
        if let [first, .., last] = replaced[..]
            && replaced.len() > MAX_SINGLE_DELETES
        {
            self.batch.delete_range_cf(self.log, entry_key(queue, first), entry_key(queue, last + 1));
            return Ok(());
        }
        for index in replaced {
            self.batch.delete_cf(self.log, entry_key(queue, index));
            self.batch.delete_cf(self.log, location_key(queue, index));
        }
        Ok(())
    }

    /// Drops the last entries of a log, and any later ones that damage has hidden.
    fn drop_tail(&mut self, queue: QueueId, tail: Extent) {
        if tail.first < tail.next {
            self.drop_entries(queue, tail.first..u64::MAX, tail);
        }
    }

    /// Drops the entries of the log with this extent whose last index is in the range.
    fn drop_entries(&mut self, queue: QueueId, indexes: Range<u64>, extent: Extent) {
        let Range { start, end } = indexes;
        if start < end {
            self.batch.delete_range_cf(self.log, entry_key(queue, start), entry_key(queue, end));
        }
        if start < end.min(extent.merged_end) {
            self.batch.delete_range_cf(self.meta, MergedRow::key(queue, start), MergedRow::key(queue, end));
            self.merged.retain(|(of, last), _| *of != queue || !(start..end).contains(&last.0));
        }
    }

    fn change(&mut self, queue: QueueId, before: Extent, last: Option<Extent>) {
        let change = self.changed.entry(queue).or_insert(Change { last, common: before });
        change.last = last;
        change.common = change.common.common(last.unwrap_or_default());
    }
}

//! Reads the keys of the logs from a RocksDB snapshot, so that an unreadable block affects only the entries in it.
//!
//! An iterator merges all tables, so it fails at such a block even if newer values replace the block's entries. A point
//! lookup stops at the newest value, and the tables' Bloom filters keep it away from blocks that lack its key. Reads
//! therefore fall back to lookups where an iterator fails.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use rocksdb::{ColumnFamily, DB, ReadOptions, Snapshot};
use warren_replication::recovery::Recovery;
use warren_types::{Epoch, Index, QueueId};

use crate::database::{LOG, META, column};
use crate::error::{StoreError, is_shortage};
use crate::keys::{CHECKPOINT, FIRST, Stored, decode_entry, entry_key, location_key, meta_key, number};
use crate::merged::MergedRows;

/// RocksDB's read-ahead for a log, in bytes. It does not exceed the size of one read, because the prefetched data is
/// discarded with the iterator.
const READ_AHEAD: usize = 256 << 10;
/// The number of lookups after which another iterator is tried.
const LOOKUPS: u64 = 256;
/// An upper bound for the number of entries in a log.
const MAX_ENTRIES: u64 = 1 << 40;

/// The database at one point in time.
pub(crate) struct View<'a> {
    db: &'a DB,
    snapshot: Snapshot<'a>,
}

/// The result of a lookup, without the value.
#[derive(PartialEq, Eq)]
enum Presence {
    Present,
    Absent,
    Unknown,
}

impl<'a> View<'a> {
    pub(crate) fn new(db: &'a DB) -> Self {
        Self { db, snapshot: db.snapshot() }
    }

    fn log(&self) -> Result<&'a ColumnFamily, StoreError> {
        column(self.db, LOG)
    }

    pub(crate) fn checkpoint(&self, queue: QueueId) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.snapshot.get_cf(column(self.db, META)?, meta_key(queue, CHECKPOINT))?)
    }

    /// The first index of a log, if it ever had an entry.
    pub(crate) fn first(&self, queue: QueueId) -> Result<Option<u64>, StoreError> {
        let value = self.snapshot.get_cf(column(self.db, META)?, meta_key(queue, FIRST))?;
        value.map(|value| number(queue, &value)).transpose()
    }

    fn merged(&self, queue: QueueId) -> Result<MergedRows<'_>, StoreError> {
        Ok(MergedRows::new(&self.snapshot, column(self.db, META)?, queue))
    }

    /// The index after the last merged entry of a log; 0 if it has none.
    pub(crate) fn merged_end(&self, queue: QueueId) -> Result<u64, StoreError> {
        Ok(self.merged(queue)?.end()?)
    }

    /// The first indexes of the merged entries that end at one of these indexes, by their last.
    pub(crate) fn merged_ending_in(
        &self,
        queue: QueueId,
        indexes: RangeInclusive<Index>,
    ) -> Result<BTreeMap<Index, Index>, StoreError> {
        Ok(self.merged(queue)?.ending_in(indexes)?)
    }

    /// Visits each of these indexes in order, until `visit` returns false. A merged entry is visited once, with its last
    /// index.
    ///
    /// # Errors
    /// A resource shortage, or the error of `visit`.
    pub(crate) fn walk(
        &self,
        queue: QueueId,
        indexes: Range<u64>,
        mut visit: impl FnMut(Index, Stored<'_>) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let mut next = indexes.start;
        let end = indexes.end;
        let mut merged = self.merged(queue)?;
        while next < end {
            let mut options = ReadOptions::default();
            options.set_iterate_range(entry_key(queue, next)..entry_key(queue, end));
            options.set_readahead_size(READ_AHEAD);
            options.fill_cache(false);
            let mut iterator = self.snapshot.raw_iterator_cf_opt(self.log()?, options);
            iterator.seek_to_first();
            // The number of entries that the iterator has not supplied, since it has ended, failed, or skipped a gap.
            let mut lookups = 0;
            while next < end && lookups < LOOKUPS {
                let found = iterator.item().and_then(|(key, value)| decode_entry(key, value));
                let continues = match found {
                    Some((index, _)) if index.0 < next => {
                        iterator.next();
                        continue;
                    }
                    Some((index, stored)) if index.0 == next => visit(index, stored)?,
                    _ => match merged.covering(next) {
                        Ok(Some(row)) => {
                            next = row.last.0;
                            visit(row.last, Stored::Merged(row))?
                        }
                        Err(error) if is_shortage(&error) => return Err(error.into()),
                        // The indexes of an unreadable merged entry are missing.
                        Ok(None) | Err(_) => {
                            lookups += 1;
                            self.look_up(queue, next, |stored| visit(Index(next), stored))??
                        }
                    },
                };
                if !continues {
                    return Ok(());
                }
                next += 1;
            }
        }
        Ok(())
    }

    fn look_up<T>(&self, queue: QueueId, index: u64, visit: impl FnOnce(Stored<'_>) -> T) -> Result<T, StoreError> {
        let mut failure = None;
        for key in [&entry_key(queue, index)[..], &location_key(queue, index)] {
            match self.snapshot.get_pinned_cf(self.log()?, key) {
                Ok(Some(value)) => {
                    return Ok(visit(decode_entry(key, &value).map_or(Stored::Missing, |(_, stored)| stored)));
                }
                Ok(None) => {}
                Err(error) if is_shortage(&error) => return Err(error.into()),
                Err(error) => failure = Some(error),
            }
        }
        Ok(visit(failure.as_ref().map_or(Stored::Missing, Stored::Unreadable)))
    }

    fn presence(&self, queue: QueueId, index: u64) -> Result<Presence, StoreError> {
        self.look_up(queue, index, |stored| match stored {
            Stored::Inline(_) | Stored::At(_) | Stored::Merged(_) => Presence::Present,
            Stored::Missing => Presence::Absent,
            Stored::Unreadable(_) => Presence::Unknown,
        })
    }

    /// The index after the last entry at or above `first`. If damage hides the end, the log is reported with an
    /// unreadable last entry, so that the replica knows that it may have lost more (§5.4).
    pub(crate) fn end(&self, queue: QueueId, first: u64) -> Result<u64, StoreError> {
        self.end_of_keys(queue, first.max(self.merged_end(queue)?))
    }

    /// Like [`Self::end`], if no merged entry follows `first`.
    pub(crate) fn end_of_keys(&self, queue: QueueId, first: u64) -> Result<u64, StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(entry_key(queue, first));
        let mut iterator = self.snapshot.raw_iterator_cf_opt(self.log()?, options);
        iterator.seek_for_prev(entry_key(queue, u64::MAX));
        if let Some((index, _)) = iterator.item().and_then(|(key, value)| decode_entry(key, value)) {
            return Ok(index.0 + 1);
        }
        if !iterator.valid() && iterator.status().is_ok() {
            return Ok(first);
        }
        // A Bloom filter's false positive can make one absent key unknown, so its predecessors are checked too.
        let may_exist = |index: u64| {
            (index.saturating_sub(2).max(first)..=index)
                .try_fold(true, |all, index| Ok(all && self.presence(queue, index)? != Presence::Absent))
        };
        if let Some(end) = search(first, may_exist)? {
            return Ok(end);
        }
        // The table has no filter, or its filter is damaged too.
        let readable = search(first, |index| Ok(self.presence(queue, index)? == Presence::Present))?;
        let recovery = Recovery::new(queue, Epoch(0), self.checkpoint(queue)?.map(Into::into));
        Ok(readable.unwrap_or(first).max(recovery.map_or(0, |recovery| recovery.first().0)) + 1)
    }
}

/// The first index from `first` on for which `holds` is false, provided that it is false for all later ones. `None`
/// if there is no such index.
fn search(first: u64, holds: impl Fn(u64) -> Result<bool, StoreError>) -> Result<Option<u64>, StoreError> {
    let mut low = first;
    let mut high = first;
    let mut step = 1;
    while holds(high)? {
        if step >= MAX_ENTRIES {
            return Ok(None);
        }
        low = high + 1;
        high = high.saturating_add(step);
        step *= 2;
    }
    while low < high {
        let middle = low + (high - low) / 2;
        if holds(middle)? { low = middle + 1 } else { high = middle }
    }
    Ok(Some(low))
}

//! The rows of merged entries (§3). The indexes of a merged entry have no keys in `log`. Its row is in `meta`, under
//! (`m`, queue id, last index), and holds the first index and the entry. A damaged block of `log` therefore never stands for
//! more entries than it has keys.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rocksdb::{ColumnFamily, DBRawIterator, ReadOptions, Snapshot};
use warren_types::{Index, QueueId};

const PREFIX: u8 = b'm';

/// A merged entry.
#[derive(Clone, Copy)]
pub(crate) struct MergedRow<'a> {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) entry: &'a [u8],
}

impl<'a> MergedRow<'a> {
    pub(crate) fn key(queue: QueueId, last: u64) -> [u8; 17] {
        let mut key = [PREFIX; 17];
        key[1..9].copy_from_slice(&queue.0.to_be_bytes());
        key[9..].copy_from_slice(&last.to_be_bytes());
        key
    }

    pub(crate) fn value(&self) -> Vec<u8> {
        [&self.first.0.to_be_bytes(), self.entry].concat()
    }

    fn decode((key, value): (&[u8], &'a [u8])) -> Option<Self> {
        let (first, entry) = value.split_first_chunk()?;
        let last = Index(u64::from_be_bytes(*key.last_chunk()?));
        Some(Self { first: Index(u64::from_be_bytes(*first)), last, entry })
    }
}

/// Finds the merged entries of one log, for ascending indexes. It reads nothing until it is asked.
pub(crate) struct MergedRows<'a> {
    snapshot: &'a Snapshot<'a>,
    meta: &'a ColumnFamily,
    queue: QueueId,
    iterator: Option<DBRawIterator<'a>>,
    /// No merged entry stands for the remaining indexes below this one.
    absent_below: u64,
}

impl<'a> MergedRows<'a> {
    pub(crate) const fn new(snapshot: &'a Snapshot<'a>, meta: &'a ColumnFamily, queue: QueueId) -> Self {
        Self { snapshot, meta, queue, iterator: None, absent_below: 0 }
    }

    fn iterator(&mut self) -> &mut DBRawIterator<'a> {
        self.iterator.get_or_insert_with(|| {
            let mut options = ReadOptions::default();
            options.set_iterate_range(MergedRow::key(self.queue, 0)..MergedRow::key(self.queue, u64::MAX));
            self.snapshot.raw_iterator_cf_opt(self.meta, options)
        })
    }

    /// A merged entry that stands for this index.
    pub(crate) fn covering(&mut self, index: u64) -> Result<Option<MergedRow<'_>>, rocksdb::Error> {
        if index < self.absent_below {
            return Ok(None);
        }
        let key = MergedRow::key(self.queue, index);
        let iterator = self.iterator();
        iterator.seek(key);
        // Two passes that ran at the same time may have left shorter entries within a longer one.
        let mut lowest = u64::MAX;
        while lowest > index
            && let Some(row) = iterator.item().and_then(MergedRow::decode)
        {
            lowest = lowest.min(row.first.0);
            if lowest > index {
                iterator.next();
            }
        }
        let status = iterator.status();
        if lowest > index {
            self.absent_below = lowest;
            return status.map(|()| None);
        }
        Ok(self.iterator().item().and_then(MergedRow::decode))
    }

    /// The first indexes of the entries that end at one of these indexes, by their last.
    pub(crate) fn ending_in(
        mut self,
        indexes: RangeInclusive<Index>,
    ) -> Result<BTreeMap<Index, Index>, rocksdb::Error> {
        let key = MergedRow::key(self.queue, indexes.start().0);
        let iterator = self.iterator();
        iterator.seek(key);
        let mut found = BTreeMap::new();
        while let Some(row) = iterator.item().and_then(MergedRow::decode).filter(|row| indexes.contains(&row.last)) {
            found.insert(row.last, row.first);
            iterator.next();
        }
        iterator.status().map(|()| found)
    }

    /// The index after the last merged entry; 0 if there is none.
    pub(crate) fn end(mut self) -> Result<u64, rocksdb::Error> {
        let iterator = self.iterator();
        iterator.seek_to_last();
        iterator.status()?;
        Ok(iterator.item().and_then(MergedRow::decode).map_or(0, |row| row.last.0 + 1))
    }
}

//! Tracks which parts of which logs each segment holds, as *runs* of indexes. Every stored [`Location`] lies within a
//! run of its segment, so a segment is empty once none of its runs overlaps its log. The converse is not true: a run
//! may cover entries that were truncated, rewritten or stored in RocksDB. The size of a run is only an estimate.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use bytes::Buf;
use rocksdb::{ColumnFamily, DB, ReadOptions, WriteBatch};
use warren_types::QueueId;

use super::{Location, SegmentId};
use crate::database::{META, column};
use crate::error::StoreError;
use crate::extent::Extent;

/// The first byte of a run's key in `meta`.
const PREFIX: u8 = b's';
/// A run may span this many consecutive entries that are stored elsewhere.
const MAX_GAP: u64 = 64;

/// A run's segment, queue and first index.
type Key = (SegmentId, QueueId, u64);

#[derive(Clone, Copy)]
struct Run {
    last: u64,
    bytes: u64,
}

/// The runs of all segments. Every change is also added to a write batch.
#[derive(Default)]
pub(crate) struct Usage {
    runs: BTreeMap<Key, Run>,
}

fn encode((segment, queue, first): Key) -> Vec<u8> {
    [&[PREFIX][..], &segment.0.to_be_bytes(), &queue.0.to_be_bytes(), &first.to_be_bytes()].concat()
}

fn put(key: Key, run: Run, meta: &ColumnFamily, batch: &mut WriteBatch) {
    batch.put_cf(meta, encode(key), (u128::from(run.last) << 64 | u128::from(run.bytes)).to_be_bytes());
}

const fn keys_of(segment: SegmentId) -> RangeInclusive<Key> {
    (segment, QueueId(0), 0)..=(segment, QueueId(u64::MAX), u64::MAX)
}

impl Usage {
    pub(super) fn load(db: &DB) -> Result<Self, StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_range([PREFIX]..[PREFIX + 1]);
        let mut iterator = db.raw_iterator_cf_opt(column(db, META)?, options);
        let mut usage = Self::default();
        iterator.seek_to_first();
        while let Some((mut key, mut value)) = iterator.item() {
            if (key.len(), value.len()) != (21, 16) {
                return Err(StoreError::Identity("a record of the wrong size"));
            }
            key.advance(1);
            let key = (SegmentId(key.get_u32()), QueueId(key.get_u64()), key.get_u64());
            usage.runs.insert(key, Run { last: value.get_u64(), bytes: value.get_u64() });
            iterator.next();
        }
        Ok(iterator.status().map(|()| usage)?)
    }

    pub(super) fn last_segment(&self) -> Option<SegmentId> {
        self.runs.last_key_value().map(|((segment, ..), _)| *segment)
    }

    pub(super) fn is_within(&self, exists: impl Fn(SegmentId) -> bool) -> bool {
        self.runs.keys().all(|(segment, ..)| exists(*segment))
    }

    /// The last run of this segment and queue that starts at or before the index.
    fn before(&mut self, key: Key) -> Option<(Key, &mut Run)> {
        self.runs.range_mut((key.0, key.1, 0)..=key).next_back().map(|(key, run)| (*key, run))
    }

    /// Records that an entry is stored at this location.
    pub(crate) fn add(&mut self, queue: QueueId, index: u64, at: Location, meta: &ColumnFamily, to: &mut WriteBatch) {
        let own = (at.segment, queue, index);
        let key = self.before(own).filter(|(_, run)| index <= run.last + MAX_GAP).map_or(own, |(key, _)| key);
        let run = self.runs.entry(key).or_insert(Run { last: index, bytes: 0 });
        *run = Run { last: run.last.max(index), bytes: run.bytes + u64::from(at.length) };
        put(key, *run, meta, to);
    }

    /// Records that the entry at this location was replaced.
    pub(crate) fn subtract(
        &mut self,
        queue: QueueId,
        index: u64,
        at: Location,
        meta: &ColumnFamily,
        to: &mut WriteBatch,
    ) {
        if let Some((key, run)) = self.before((at.segment, queue, index)) {
            run.bytes = run.bytes.saturating_sub(at.length.into());
            put(key, *run, meta, to);
        }
    }

    /// Forgets an empty segment.
    pub(super) fn remove(&mut self, segment: SegmentId, meta: &ColumnFamily, to: &mut WriteBatch) {
        for (key, _) in self.runs.extract_if(keys_of(segment), |_, _| true) {
            to.delete_cf(meta, encode(key));
        }
    }

    /// The parts of a segment's runs that their logs still have, each with its estimated bytes (at least one).
    pub(super) fn live(
        &self,
        segment: SegmentId,
        extent: impl Fn(QueueId) -> Extent,
    ) -> impl Iterator<Item = (QueueId, Range<u64>, u64)> {
        self.runs.range(keys_of(segment)).filter_map(move |(&(_, queue, first), run)| {
            let live = extent(queue).common(Extent { first, next: run.last + 1, merged_end: 0 });
            let share = u128::from(run.bytes) * u128::from(live.next - live.first) / u128::from(run.last + 1 - first);
            (live.first < live.next).then(|| (queue, live.first..live.next, (share as u64).max(1)))
        })
    }
}

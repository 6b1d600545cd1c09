//! Merged entries (§3). One merged entry stands for a run of consecutive entries of one epoch that have no messages left.
//! It is a compacted entry with the position and time of the run's last entry, the offsets of the whole run, and a
//! [`Record::Merged`] as its only record. The records of the run are gone, so a merged entry can never be applied.

use std::ops::{Range, RangeInclusive};

use bytes::{BufMut, Bytes, BytesMut};
use warren_types::{Index, Position};

use super::kinds::MERGED;
use super::{Entry, FIXED, Head, KIND, LENGTH, Layout, Record, RecordError, with_checksum};
use crate::codec::{Malformed, Reader, Writer};

/// The facts that a merged entry keeps about its run.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub(crate) struct Summary {
    pub(crate) first: Index,
    pub(crate) last: Position,
    offsets: Range<u64>,
    /// See [`Entry::time`].
    time: u64,
    /// See [`Entry::max_timestamp`].
    max_timestamp: u64,
    /// See [`Entry::changed_at`].
    changed_at: Option<u64>,
}

impl Summary {
    pub(crate) fn of(entry: &Entry) -> Self {
        Self {
            first: entry.first_index(),
            last: entry.position,
            offsets: entry.offsets(),
            time: entry.time,
            max_timestamp: entry.max_timestamp(),
            changed_at: entry.changed_at(),
        }
    }

    /// The summary of this run and the next entry. `None` if that entry does not continue the run, or if the header
    /// could not count the offsets.
    pub(crate) fn extended(&self, next: &Entry) -> Option<Self> {
        let follows = next.position.epoch == self.last.epoch && next.first_index() == self.last.index.next();
        let offsets = self.offsets.start..next.offsets().end.max(self.offsets.end);
        let fits = u32::try_from(offsets.end - offsets.start).is_ok();
        let changed_at = self.changed_at.or_else(|| next.changed_at());
        (follows && fits).then(|| Self { first: self.first, offsets, changed_at, ..Self::of(next) })
    }

    /// The number of indexes in the run.
    pub(crate) const fn entries(&self) -> u64 {
        self.last.index.0 - self.first.0 + 1
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(FIXED + 48);
        out.put_u32_le(0);
        out.put_u8(Layout::Block.code(true));
        out.put_u64_le(self.last.epoch.0);
        out.put_u64_le(self.last.index.0);
        out.put_u64_le(self.offsets.start);
        // `extended` has checked that the number fits.
        out.put_u32_le((self.offsets.end - self.offsets.start) as u32);
        out.put_u32_le(0);
        out.put_u64_le(self.time);
        out.put_u8(0);
        Record::Merged { first: self.first, max_timestamp: self.max_timestamp, changed_at: self.changed_at }
            .encode(&mut out);
        let length = ((out.len() - FIXED) as u32).to_le_bytes();
        out[LENGTH].copy_from_slice(&length);
        // No run of messages remains.
        out.put_varint(0);
        with_checksum(out)
    }
}

/// Whether an encoded entry is a merged one. No checksum is computed.
#[must_use]
pub fn is_merged(entry: &[u8]) -> bool {
    let has_records = entry.get(LENGTH).is_some_and(|length| length != [0; 4]);
    entry.get(KIND) == Some(&Layout::Block.code(true)) && has_records && entry.get(FIXED) == Some(&MERGED)
}

/// The indexes that an encoded entry stands for: several if it is merged, and otherwise its own. No checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn indexes(entry: &Bytes) -> Result<RangeInclusive<Index>, RecordError> {
    let last = Head::read(entry)?.position.index;
    if !is_merged(entry) {
        return Ok(last..=last);
    }
    let first = Reader::new(entry.get(FIXED + 1..).ok_or(Malformed("cut short"))?).varint()?;
    Ok(Index(first)..=last)
}

/// Whether an encoded entry stands for this index. No checksum is computed.
#[must_use]
pub fn covers(entry: &Bytes, index: Index) -> bool {
    indexes(entry).is_ok_and(|indexes| indexes.contains(&index))
}

/// The index that follows these verified entries, which were read from index `first` on.
#[must_use]
pub fn index_after(first: Index, entries: &[Bytes]) -> Index {
    let last = entries.last().and_then(|entry| super::position(entry).ok());
    last.map_or(first, |last| last.index.next())
}

/// Yields one entry per index from `from` on, for a destination that cannot store a run as one entry. The parts of a merged
/// entry are merged entries too, and the last of them has all of its offsets. Any other entry is yielded unchanged.
pub fn split(entry: &Bytes, from: Index) -> impl Iterator<Item = Bytes> + use<> {
    let run = is_merged(entry).then(|| Entry::decode(entry).ok()).flatten().map(|entry| Summary::of(&entry));
    let unchanged = run.is_none().then(|| entry.clone());
    let parts = run.into_iter().flat_map(move |run| {
        (run.first.max(from).0..=run.last.index.0).map(Index).map(move |index| {
            let end = if index == run.last.index { run.offsets.end } else { run.offsets.start };
            let last = Position { epoch: run.last.epoch, index };
            Summary { first: index, last, offsets: run.offsets.start..end, ..run }.encode()
        })
    });
    unchanged.into_iter().chain(parts)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::single_range_in_vec_init)]

    use super::*;
    use crate::record::{gone, messages, offsets, verify, weights};
    use warren_types::{Epoch, Offset};

    fn entry(epoch: u64, index: u64, offsets: Range<u64>) -> Entry {
        Entry {
            position: Position { epoch: Epoch(epoch), index: Index(index) },
            first_offset: Offset(offsets.start),
            time: 1_000 + index,
            messages: (offsets.end - offsets.start) as u32,
            expiring: false,
            committed: Index(0),
            records: Vec::new(),
        }
    }

    /// Entries 5 to 7, with the offsets 10 to 14.
    fn three() -> Summary {
        let run = Summary::of(&entry(2, 5, 10..12));
        run.extended(&entry(2, 6, 12..12)).unwrap().extended(&entry(2, 7, 12..15)).unwrap()
    }

    #[test]
    fn a_merged_entry_stands_for_each_index_and_offset_of_its_run() {
        let merged = three().encode();
        let verified: Vec<bool> = (4..=8).map(|index| verify(&merged, Index(index)).is_ok()).collect();
        assert_eq!(verified, [false, true, true, true, false]);
        assert_eq!(gone(&merged).unwrap(), [10..15]);
        assert_eq!(messages(&merged).unwrap(), []);
        assert!(weights(&merged).unwrap().is_empty());
        assert_eq!(index_after(Index(6), std::slice::from_ref(&merged)), Index(8));
        let decoded = Entry::decode(&merged).unwrap();
        assert_eq!((decoded.time, decoded.max_timestamp()), (1_007, 1_007));
        assert_eq!(Summary::of(&decoded), three());
    }

    #[test]
    fn a_merged_entry_keeps_the_time_of_the_first_change_in_its_run() {
        let idle = Summary::of(&entry(2, 3, 10..10)).extended(&entry(2, 4, 10..10)).unwrap();
        let changed = idle.extended(&Entry::decode(&three().encode()).unwrap()).unwrap();
        let times = [idle, changed].map(|run| Entry::decode(&run.encode()).unwrap().changed_at());
        assert_eq!(times, [None, Some(1_005)]);
    }

    #[test]
    fn a_run_ends_at_another_epoch_at_a_missing_index_and_at_too_many_offsets() {
        assert_eq!(three().extended(&entry(3, 8, 15..15)), None);
        assert_eq!(three().extended(&entry(2, 9, 15..15)), None);
        assert_eq!(three().extended(&entry(2, 8, 1 << 33..1 << 33)), None);
    }

    #[test]
    fn the_parts_of_a_merged_entry_have_one_index_each_and_all_offsets_together() {
        let parts: Vec<Bytes> = split(&three().encode(), Index(6)).collect();
        let found: Vec<_> = parts.iter().map(|part| (indexes(part).unwrap(), offsets(part).unwrap())).collect();
        assert_eq!(found, [(Index(6)..=Index(6), 10..10), (Index(7)..=Index(7), 10..15)]);
        assert!(parts.iter().all(|part| is_merged(part) && Entry::decode(part).is_ok()));
    }
}

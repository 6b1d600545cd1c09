//! Compacted entries (§3). A replica may rewrite an entry without the bodies of settled messages. The position, time,
//! records and message count stay as the leader encoded them, so a replay yields the same state at every index. A
//! removed message keeps its offset, and is live until its settle is applied.
//!
//! The records are followed by the runs of remaining messages: the number of runs, then for each run the number of
//! removed messages before it and its length.

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use warren_message::{Message, block};
use warren_types::Offset;

use super::{Entry, FIXED, Head, KIND, RecordError, check, messages};
use crate::codec::{Malformed, Reader, Writer};
use crate::ranges::RangeSet;

/// Decodes the runs of messages that remain in a compacted entry. Also returns the byte position after them.
pub(super) fn remaining_runs(
    entry: &Bytes,
    records: usize,
    messages: u32,
) -> Result<(Vec<(u32, u32)>, usize), Malformed> {
    let mut reader = Reader::new(entry.get(records..).ok_or(Malformed("cut short"))?);
    let count = reader.count(2)?;
    let mut runs = Vec::with_capacity(count);
    let mut end = 0;
    for _ in 0..count {
        let first = reader.varint()?.checked_add(end).ok_or(Malformed("range overflows"))?;
        let length = reader.varint()?;
        end =
            first.checked_add(length).filter(|end| *end <= u64::from(messages)).ok_or(Malformed("range overflows"))?;
        // No more than `messages`, which is a u32.
        runs.push((first as u32, length as u32));
    }
    Ok((runs, entry.len() - reader.remaining()))
}

/// Removes the messages that are not in `live` from the entry. Returns `None` if that would save
/// less than a quarter of it. The entry's checksum has been verified; the result has a checksum of
/// its own.
///
/// # Errors
/// [`RecordError`]: the bytes are not a whole entry of a known format.
pub fn compact(entry: &Bytes, live: &RangeSet) -> Result<Option<Bytes>, RecordError> {
    let head = Head::read(entry)?;
    let mut kept_runs: Vec<(u32, u32)> = Vec::new();
    let mut kept = Vec::new();
    let mut drops = false;
    head.rows(entry, |nth, row| {
        let offset = head.first_offset.0.saturating_add(u64::from(nth));
        // A batch is kept entirely while any of its messages is live.
        if live.first_from(offset).is_none_or(|first| first - offset >= u64::from(row.span())) {
            drops = true;
            return;
        }
        add_run(&mut kept_runs, nth, row.span());
        kept.push(row.message(entry));
    })?;
    let bodies: usize = kept.iter().map(|message| message.body.len()).sum();
    let saves_enough = |size: usize| size * 4 <= entry.len() * 3;
    if !drops || !saves_enough(head.records + bodies) {
        return Ok(None);
    }
    Ok(Some(encode(entry, &head, &kept_runs, &kept)?).filter(|compacted| saves_enough(compacted.len())))
}

/// Key compaction's decision about a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Keep the message.
    Keep,
    /// Remove the message.
    Remove,
    /// Replace the batch's body with one that has only some of its records.
    ReplaceBody(Bytes),
}

/// Applies `decide` to each message of the entry (§4.14). Returns `None` if all stay as they are.
///
/// # Errors
/// [`RecordError`]: the bytes are not a whole entry of a known format.
pub fn edit(entry: &Bytes, mut decide: impl FnMut(Offset, &Message) -> Edit) -> Result<Option<Bytes>, RecordError> {
    let head = Head::read(entry)?;
    let mut kept_runs = Vec::new();
    let mut kept = Vec::new();
    let mut is_changed = false;
    head.rows(entry, |nth, row| {
        let message = row.message(entry);
        let edit = decide(Offset(head.first_offset.0.saturating_add(u64::from(nth))), &message);
        is_changed |= edit != Edit::Keep;
        kept.push(match edit {
            Edit::Keep => message,
            Edit::Remove => return,
            Edit::ReplaceBody(body) => Message { body, ..message },
        });
        add_run(&mut kept_runs, nth, row.span());
    })?;
    Ok(is_changed.then(|| encode(entry, &head, &kept_runs, &kept)).transpose()?)
}

fn add_run(runs: &mut Vec<(u32, u32)>, nth: u32, span: u32) {
    match runs.last_mut() {
        Some((first, count)) if *first + *count == nth => *count += span,
        _ => runs.push((nth, span)),
    }
}

/// Encodes the entry with only the messages `kept`, which occupy the runs `kept_runs`.
fn encode(entry: &Bytes, head: &Head, kept_runs: &[(u32, u32)], kept: &[Message]) -> Result<Bytes, Malformed> {
    let mut out = BytesMut::with_capacity(head.records + kept.iter().map(block::max_size).sum::<usize>() + 16);
    out.put_slice(entry.get(..head.records).ok_or(Malformed("cut short"))?);
    out[KIND] = head.layout.code(true);
    out.put_varint(kept_runs.len() as u64);
    let mut end = 0;
    for &(first, count) in kept_runs {
        out.put_varint(u64::from(first - end));
        out.put_varint(u64::from(count));
        end = first + count;
    }
    head.layout.write(kept, &mut out);
    Ok(super::with_checksum(out))
}

/// The offsets of the messages that were removed from an encoded entry. No checksum is computed.
///
/// # Errors
/// [`RecordError`]: too short or of an unknown format.
pub fn gone(entry: &Bytes) -> Result<Vec<Range<u64>>, RecordError> {
    let head = Head::read(entry)?;
    let Some(remaining_runs) = &head.remaining_runs else { return Ok(Vec::new()) };
    let mut gone = Vec::with_capacity(remaining_runs.len() + 1);
    let mut at = 0;
    let offset = |nth: u32| head.first_offset.0.saturating_add(u64::from(nth));
    for (first, count) in remaining_runs.iter().copied().chain([(head.messages, 0)]) {
        gone.push(offset(at)..offset(first));
        at = first + count;
    }
    gone.retain(|range| !range.is_empty());
    Ok(gone)
}

/// Whether both are the same entry. They may differ only in which messages, or records of batches, were removed.
#[must_use]
pub fn is_same(one: &Bytes, other: &Bytes) -> bool {
    if one == other {
        return true;
    }
    let whole = |entry: &Bytes| {
        let head = Head::read(entry).ok()?;
        check(entry).ok()?;
        Some((
            Entry::decode(entry).ok()?,
            entry.slice(FIXED..head.records),
            messages(entry).ok()?,
            head.remaining_runs.is_some(),
        ))
    };
    let (Some(one), Some(other)) = (whole(one), whole(other)) else { return false };
    let is_compacted = one.3 || other.3;
    let is_alike = |one: &Message, other: &Message| {
        one == other || is_compacted && one.envelope.is_batch() && one.has_header_of(other)
    };
    let mut others = other.2.iter().peekable();
    let agree = one.2.iter().all(|(offset, message)| {
        while others.next_if(|(other, _)| other < offset).is_some() {}
        others.next_if(|(other, _)| other == offset).is_none_or(|(_, other)| is_alike(message, other))
    });
    agree && (one.0, one.1) == (other.0, other.1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::single_range_in_vec_init)]

    use proptest::prelude::*;

    use super::*;
    use crate::record::{Layout, Record, offsets, position, time, weights};
    use warren_types::{Boot, Epoch, Incarnation, Index, NodeId, Position, Process, Session};

    fn entry(bodies: &[usize]) -> Bytes {
        entry_in(Layout::Table, bodies)
    }

    fn entry_in(layout: Layout, bodies: &[usize]) -> Bytes {
        let process = Process { node: NodeId(1), incarnation: Incarnation(2), boot: Boot(3) };
        let session = Session::new(process, 4, 5, 6);
        let messages: Vec<Message> = (0u8..)
            .zip(bodies)
            .map(|(nth, length)| Message {
                routing_key: Bytes::from(vec![nth; 3]),
                properties: Bytes::from_static(&[0, 0]),
                body: Bytes::from(vec![nth; *length]),
                ..Message::default()
            })
            .collect();
        let last = 7 + bodies.len() as u64;
        let records = match bodies.len() {
            0 => vec![Record::Watermark(Offset(9))],
            _ => vec![Record::Publish { session, floor: 7, runs: vec![(8, last)] }],
        };
        Entry::encode(layout, Position { epoch: Epoch(3), index: Index(9) }, Offset(100), 55, &records, &messages)
    }

    proptest! {
        /// §3: a compacted entry differs from its original only in the bodies of settled messages.
        /// This also holds if it is compacted again.
        #[test]
        fn compaction_removes_only_settled_messages(
            bodies in proptest::collection::vec(0usize..300, 0..12),
            settled in proptest::collection::vec((95u64..115, 0u64..8), 0..4),
            layout in prop_oneof![Just(Layout::Table), Just(Layout::Block)],
        ) {
            let original = entry_in(layout, &bodies);
            let mut live = RangeSet::new();
            live.insert(0..1_000);
            let mut now = original.clone();
            for (first, count) in settled {
                live.remove(first..first + count);
                let Some(compacted) = compact(&now, &live).unwrap() else { continue };
                prop_assert!(compacted.len() < now.len());
                now = compacted;
                prop_assert!(is_same(&original, &now) && is_same(&now, &original));
                prop_assert_eq!(Entry::decode(&now), Entry::decode(&original));
                prop_assert_eq!(position(&now), position(&original));
                prop_assert_eq!((offsets(&now), time(&now)), (offsets(&original), time(&original)));
                let remaining_runs: Vec<_> = messages(&original).unwrap().into_iter().filter(|(o, _)| live.contains(o.0)).collect();
                prop_assert_eq!(messages(&now).unwrap(), remaining_runs);
                let weighed = weights(&now).unwrap();
                for ((offset, weight), whole) in offsets(&now).unwrap().zip(weighed).zip(weights(&original).unwrap()) {
                    prop_assert_eq!(weight, if live.contains(offset) { whole } else { 0 });
                }
                let gone: Vec<u64> = gone(&now).unwrap().into_iter().flatten().collect();
                prop_assert_eq!(gone, offsets(&now).unwrap().filter(|o| !live.contains(*o)).collect::<Vec<_>>());
            }
        }

        #[test]
        fn a_torn_or_flipped_compacted_entry_is_refused(length in 0usize..200, bit in 0usize..800) {
            let compacted = compact(&entry(&[90, 90, 90, 20]), &RangeSet::from_iter([103..104])).unwrap().unwrap();
            prop_assert!(Entry::decode(&compacted.slice(..length.min(compacted.len() - 1))).is_err());
            let mut flipped = compacted.to_vec();
            let bit = bit % (flipped.len() * 8);
            flipped[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(Entry::decode(&flipped.into()), Err(RecordError::Checksum));
        }
    }

    #[test]
    fn an_entry_that_would_barely_shrink_is_not_compacted() {
        let all = RangeSet::from_iter([0..1_000]);
        assert_eq!(compact(&entry(&[50, 50]), &all), Ok(None));
        assert_eq!(compact(&entry(&[]), &RangeSet::new()), Ok(None));
        let big = RangeSet::from_iter([100..101]);
        assert_eq!(compact(&entry(&[5_000, 50]), &big), Ok(None));
        let empty = compact(&entry(&[5_000, 50]), &RangeSet::new()).unwrap().unwrap();
        assert!(empty.len() < 120, "{} bytes", empty.len());
    }

    #[test]
    fn another_entry_is_not_the_same() {
        assert!(!is_same(&entry(&[1]), &entry(&[1, 1])));
        assert!(!is_same(&entry(&[1]), &entry(&[2])));
    }
}

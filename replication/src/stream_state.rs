//! The state of a stream that its live messages do not imply, for backups and standby sites (§4.10). Open and aborted
//! transactions are implied: a leader derives them from the messages and markers that are copied to it.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use warren_message::Producer;
use warren_types::Offset;

use crate::codec::{Malformed, Reader, Writer};
use crate::exit::Exit;
use crate::notes::{Note, Notes};
use crate::producers::ProducerState;
use crate::queue_state::QueueState;
use crate::ranges::RangeSet;
use crate::replica::Replica;
use crate::step::Proposal;

/// The approximate size of one part, in bytes.
const PART_BYTES: usize = 256 << 10;

/// A stream's producers, positions and next offset at one moment, or a part of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamState {
    /// The offset of the next message. Retention and compaction may have removed the messages before it.
    pub next: Offset,
    /// The offsets that were deleted from the oldest batch, which is copied whole.
    deleted: Range<u64>,
    /// The number of live offsets, if `deleted` is not empty.
    live: u64,
    /// Only [`Note::Producer`] and [`Note::Position`], each with a value.
    notes: Vec<Note>,
}

impl StreamState {
    /// The committed state of a stream.
    #[must_use]
    pub fn of(state: &QueueState) -> Self {
        let mut notes = Vec::new();
        if let Some(all) = state.notes() {
            let producers = all.producers().iter();
            let positions = all.positions().iter();
            notes.extend(producers.map(|(name, it)| Note::Producer { name: name.clone(), state: Some(it.clone()) }));
            notes.extend(positions.map(|(name, it)| Note::Position { name: name.clone(), position: Some(it.clone()) }));
        }
        Self { next: state.next_offset(), deleted: 0..0, live: 0, notes }
    }

    /// Records that the oldest batch begins at `batch`, before the first of the `live` offsets.
    pub fn set_deleted(&mut self, batch: Offset, live: &RangeSet) {
        self.deleted = batch.0..live.first().unwrap_or(batch.0);
        self.live = live.len();
    }

    /// Whether it has neither producers nor positions, nor deleted offsets.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.notes.is_empty() && self.deleted.is_empty()
    }

    /// Moves all positions to this offset, and returns their number.
    pub fn move_positions(&mut self, offset: Offset) -> usize {
        let mut moved = 0;
        for note in &mut self.notes {
            if let Note::Position { position: Some(position), .. } = note {
                position.offset = offset;
                moved += 1;
            }
        }
        moved
    }

    /// Splits it into at least one part, each small enough for a request between nodes.
    #[must_use]
    pub fn split(mut self) -> Vec<Self> {
        let notes = std::mem::take(&mut self.notes);
        let mut bytes = 0;
        let mut parts = Vec::new();
        let mut part = self.clone();
        for note in notes {
            if bytes >= PART_BYTES {
                parts.push(std::mem::replace(&mut part, self.clone()));
                bytes = 0;
            }
            bytes += note.weight();
            part.notes.push(note);
        }
        parts.push(part);
        parts
    }

    /// Appends its encoding. Backups contain it, so every later version must be able to read it.
    pub fn encode(&self, out: &mut BytesMut) {
        for number in [self.next.0, self.deleted.start, self.deleted.end, self.live, self.notes.len() as u64] {
            out.put_varint(number);
        }
        self.notes.iter().for_each(|note| note.encode(out));
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Errors
    /// The bytes are truncated or invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let from = &mut Reader::new(bytes);
        let next = from.varint()?;
        let deleted = from.varint()?..from.varint()?;
        let live = from.varint()?;
        // A log must be able to continue after the next offset.
        if next >= u64::MAX / 2 || deleted.start > deleted.end || deleted.end > next {
            return Err(Malformed("invalid offsets of a stream"));
        }
        let notes = (0..from.count(2)?).map(|_| match Note::decode(from)? {
            note @ (Note::Producer { state: Some(_), .. } | Note::Position { position: Some(_), .. }) => Ok(note),
            _ => Err(Malformed("unexpected note in the state of a stream")),
        });
        Ok(Self { next: Offset(next), deleted, live, notes: notes.collect::<Result<_, _>>()? })
    }

    /// The proposals that give a standby site's copy exactly this state. The copy must have all live messages up to
    /// [`Self::next`]. There are none if it has later messages, which makes this state outdated.
    #[must_use]
    pub fn replace(self, leader: &Replica) -> Vec<Proposal> {
        let none = Notes::default();
        let producers = leader.newest_producers();
        let Some(producers) = producers.filter(|_| leader.next_offset() <= self.next) else { return Vec::new() };
        let positions = leader.queue_state().notes().unwrap_or(&none).positions();
        let mut extra_producers: BTreeSet<&Bytes> = producers.iter().map(|(name, _)| name).collect();
        let mut extra_positions: BTreeSet<&Bytes> = positions.iter().map(|(name, _)| name).collect();
        let mut changed = self.notes;
        changed.retain(|note| match note {
            Note::Producer { name, state } => !extra_producers.remove(name) || producers.get(name) != state.as_ref(),
            Note::Position { name, position } => {
                !extra_positions.remove(name) || positions.get(name) != position.as_ref()
            }
            _ => false,
        });
        // The active site has forgotten these producers, and removed the ends of their transactions. It removes a marker only
        // after the transaction's data, so that data must not be visible here either (§4.14).
        let abort = |name: &&Bytes| {
            let first = producers.get(name)?.open_since()?;
            Some(Note::Aborted { producer: Producer::number_of(name)?, first, marker: Offset(self.next.0 - 1) })
        };
        let aborts: Vec<Note> = extra_producers.iter().filter_map(abort).collect();
        let removed = extra_producers.into_iter().map(|name| Note::Producer { name: name.clone(), state: None });
        let removed = removed
            .chain(extra_positions.into_iter().map(|name| Note::Position { name: name.clone(), position: None }));
        let notes = aborts.into_iter().chain(removed).chain(changed).map(Proposal::Note);
        [Proposal::SkipTo(self.next)].into_iter().chain(notes).chain([Proposal::Flush]).collect()
    }

    /// The proposals that complete the restore of a stream whose messages are committed. The stream may be in use, so
    /// positions and producers that clients have written stay as they are.
    #[must_use]
    pub fn restore(self, leader: &Replica) -> Vec<Proposal> {
        let Self { next, deleted, live, notes } = self;
        let mut proposals = vec![Proposal::SkipTo(next)];
        let now = leader.queue_state().live();
        // Otherwise the stream has messages of its own, and these offsets may be theirs.
        if !deleted.is_empty()
            && now.first() == Some(deleted.start)
            && now.len() - live.min(now.len()) == deleted.end - deleted.start
        {
            proposals.push(Proposal::SettleRanges { ranges: vec![deleted], exit: Exit::Purged });
        }
        let missing = notes.into_iter().filter_map(|note| match note {
            Note::Producer { name, state: Some(saved) } => {
                let state = ProducerState::restore(saved, leader.newest_producers()?.get(&name))?;
                Some(Note::Producer { name, state: Some(state) })
            }
            Note::Position { ref name, .. } if leader.newest_position(name).is_none() => Some(note),
            _ => None,
        });
        proposals.extend(missing.map(Proposal::Note));
        proposals
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::positions::StoredPosition;

    #[test]
    fn parts_round_trip_and_invalid_input_is_an_error() {
        let position = |nth: u64| Note::Position {
            name: nth.to_string().into(),
            position: Some(StoredPosition {
                offset: Offset(nth),
                metadata: vec![7; 100_000].into(),
                time: 5,
                ..Default::default()
            }),
        };
        let state = StreamState { next: Offset(9), deleted: 2..4, live: 5, notes: (0..7).map(position).collect() };
        let encode = |state: &StreamState| {
            let mut out = BytesMut::new();
            state.encode(&mut out);
            out
        };
        let parts: Vec<_> = state.clone().split().iter().map(|it| StreamState::decode(&encode(it)).unwrap()).collect();
        assert_eq!(
            parts.iter().map(|part| (part.next.0, part.notes.len())).collect::<Vec<_>>(),
            [(9, 3), (9, 3), (9, 1)]
        );
        assert_eq!(parts.into_iter().flat_map(|part| part.notes).collect::<Vec<_>>(), state.notes);

        assert!(StreamState::decode(&encode(&state)[..50]).is_err());
        assert!(StreamState::decode(&encode(&StreamState { next: Offset(u64::MAX), ..state.clone() })).is_err());
        assert!(StreamState::decode(&encode(&StreamState { notes: vec![Note::MaxTimestamp(1)], ..state })).is_err());
    }
}

//! The state of a queue that its live messages do not imply, for backups and standby sites: the states of single
//! messages, and deduplication keys. [`crate::stream_state`] has the producers and positions of streams.

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use warren_message::MessageState;
use warren_types::{Offset, Position};

use crate::codec::{Malformed, Reader, Writer, put_states};
use crate::keys::Keys;
use crate::notes::{Note, REFUSED};
use crate::queue_state::QueueState;
use crate::ranges::{self, RangeSet};
use crate::step::Proposal;

/// The maximum number of message states or keys in one log record.
const PER_RECORD: usize = 1_024;

/// The state of a queue at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedState {
    /// The last entry of the queue's log that the state includes.
    pub version: Position,
    /// The states of the live messages that are not new, by offset.
    pub messages: BTreeMap<u64, MessageState>,
    /// The deduplication keys.
    pub keys: Keys,
    /// Only in the backup of a stream: the live offsets whose records key compaction has removed.
    pub compacted: RangeSet,
    /// Whether the messages are those that a former active site hands over.
    pub is_late: bool,
}

impl SavedState {
    /// The committed state of a queue.
    #[must_use]
    pub fn of(state: &QueueState) -> Self {
        let counted = |(offset, count): (Offset, u32)| (offset.0, MessageState { count, ..Default::default() });
        let mut messages: BTreeMap<u64, MessageState> = state.counts().map(counted).collect();
        for offset in state.refused().iter().flatten() {
            messages.entry(offset).or_default().leaving = Some(REFUSED);
        }
        state.notes().into_iter().for_each(|notes| notes.describe(&mut messages));
        Self { version: state.applied(), messages, keys: state.keys().clone(), ..Self::default() }
    }

    /// The number of its message states, keys and compacted ranges.
    #[must_use]
    pub fn len(&self) -> usize {
        self.messages.len() + self.keys.len() + self.compacted.fragments()
    }

    /// Whether it has none of them.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Prepares it for a restore, which gives the `live` messages consecutive offsets.
    pub fn close_gaps(&mut self, live: &RangeSet) {
        let mut moved =
            self.messages.iter_mut().filter_map(|(at, state)| Some((*at, state.moved_back.as_mut()?))).peekable();
        if moved.peek().is_none() {
            return;
        }
        // Each range with the number of live offsets before it.
        let ranges: Vec<_> = live
            .iter()
            .scan(0, |before, range| Some((std::mem::replace(before, *before + (range.end - range.start)), range)))
            .collect();
        let live_below = |offset: u64| {
            let started = &ranges[..ranges.partition_point(|(_, range)| range.start < offset)];
            started.last().map_or(0, |(before, range)| before + (range.end.min(offset) - range.start))
        };
        for (offset, moved) in moved {
            moved.distance = live_below(offset.saturating_add(moved.distance)) - live_below(offset);
        }
    }

    /// Appends its encoding. Backups contain it, so every later version must be able to read it.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_position(self.version);
        out.put_u8(self.is_late.into());
        put_states(out, self.messages.iter().map(|(offset, state)| (*offset, state)));
        self.keys.encode(out);
        ranges::encode(&self.compacted, out);
    }

    /// Reads what [`Self::encode`] wrote.
    ///
    /// # Errors
    /// The bytes are truncated or invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let from = &mut Reader::new(bytes);
        Ok(Self {
            version: from.position()?,
            is_late: from.u8()? != 0,
            messages: from.states()?,
            keys: Keys::decode(from)?,
            compacted: ranges::decode(from)?,
        })
    }

    /// The proposals that give a standby site's copy exactly this state. `copy` is its committed state, and `max_keys`
    /// the maximum number of keys under its rules. `wall` is the wall clock in milliseconds since 1970.
    #[must_use]
    pub fn replace(self, copy: &QueueState, max_keys: u32, wall: u64) -> Vec<Proposal> {
        let Self { messages: mut own, keys: own_keys, .. } = Self::of(copy);
        let mut changed: Vec<_> =
            self.messages.into_iter().filter(|(offset, state)| own.remove(offset).as_ref() != Some(state)).collect();
        changed.extend(own.into_keys().map(|offset| (offset, MessageState::default())));
        // Removals come first, so that they make room.
        let removed = own_keys.iter().filter(|(key, _)| self.keys.until(*key) == 0).map(|(key, _)| (key, 0));
        let expired = copy.time().min(wall);
        let is_new = |&(key, until): &(_, u64)| until > expired && own_keys.until(key) != until;
        let keys: Vec<_> = removed.chain(self.keys.iter().filter(is_new)).collect();
        // The rules may lag behind those of the active site.
        let max_keys = max_keys.max(self.keys.len().try_into().unwrap_or(u32::MAX));
        let notes = changed.chunks(PER_RECORD).map(|states| Proposal::Note(Note::Copied(states.to_vec())));
        notes.chain(keys.chunks(PER_RECORD).map(|keys| Proposal::Keys { keys: keys.to_vec(), max_keys })).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_message::MovedBack;

    use super::*;
    use crate::record::{Entry, Record};
    use warren_types::{Boot, Incarnation, Index, NodeId, Process, Session};

    fn apply(state: &mut QueueState, messages: u32, records: Vec<Record>) {
        let position = Position::default();
        let first_offset = state.next_offset();
        let entry =
            Entry { position, first_offset, time: 100, messages, expiring: false, committed: Index(0), records };
        state.apply(&entry, None);
    }

    /// Six messages, of which the last was refused and is kept for dead-lettering.
    fn original() -> QueueState {
        let session = Session::new(Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) }, 1, 1, 0);
        let mut state = QueueState::default();
        let records = vec![
            Record::Publish { session, floor: 1, runs: vec![(1, 5)] },
            Record::Refuse { session, floor: 1, runs: vec![(6, 6)], kept: true },
            Record::Keys { keys: vec![(7, 700), (8, 800)], max_keys: 9 },
            Record::Return { offsets: vec![(Offset(0), 1), (Offset(1), 1), (Offset(2), 1)] },
            Record::Note(Note::Paused(vec![(0, 500)])),
            Record::Note(Note::MovedBack(vec![2, 1])),
            Record::Note(Note::Annotated(3, vec![("name".into(), "value".into())])),
        ];
        apply(&mut state, 6, records);
        state
    }

    #[test]
    fn a_copy_gets_exactly_the_state_of_its_original() {
        let original = original();
        let mut copy = QueueState::default();
        let outdated = vec![
            Record::Return { offsets: vec![(Offset(4), 1)] },
            Record::Note(Note::Paused(vec![(1, 9), (4, 9)])),
            Record::Keys { keys: vec![(6, 600), (7, 999)], max_keys: 9 },
        ];
        apply(&mut copy, 6, outdated);
        let records =
            SavedState::of(&original).replace(&copy, 0, 100).into_iter().filter_map(|proposal| match proposal {
                Proposal::Note(note) => Some(Record::Note(note)),
                Proposal::Keys { keys, max_keys } => Some(Record::Keys { keys, max_keys }),
                _ => None,
            });
        apply(&mut copy, 0, records.collect());
        assert_eq!(SavedState::of(&copy), SavedState::of(&original));
        assert_eq!(copy.notes().unwrap().moved_back(), [(2, 6), (1, 6)]);
        assert_eq!(SavedState::of(&copy).messages[&5].leaving, Some(REFUSED));
        assert_eq!(SavedState::of(&original).replace(&copy, 0, 100), []);
    }

    #[test]
    fn a_copy_whose_clock_was_ahead_gets_the_keys() {
        let mut original = QueueState::default();
        let keys = vec![(7, 90)];
        let records = vec![Record::Keys { keys: keys.clone(), max_keys: 9 }];
        let (position, first_offset, committed) = Default::default();
        original
            .apply(&Entry { position, first_offset, time: 10, messages: 0, expiring: false, committed, records }, None);
        let mut copy = QueueState::default();
        apply(&mut copy, 0, Vec::new());
        assert_eq!(SavedState::of(&original).replace(&copy, 9, 10), [Proposal::Keys { keys, max_keys: 9 }]);
    }

    #[test]
    fn a_restore_counts_only_live_messages_for_a_move_to_the_back() {
        let mut saved = SavedState::of(&original());
        saved.close_gaps(&[1..3, 4..5, 6..9].into_iter().collect());
        let moved = [1, 2].map(|offset| saved.messages[&offset].moved_back.unwrap());
        assert_eq!(moved, [MovedBack { distance: 3, number: 2 }, MovedBack { distance: 2, number: 1 }]);
    }

    #[test]
    fn the_encoding_round_trips_and_a_truncated_one_is_an_error() {
        let saved =
            SavedState { compacted: [0..4, 6..9].into_iter().collect(), is_late: true, ..SavedState::of(&original()) };
        let mut out = BytesMut::new();
        saved.encode(&mut out);
        assert_eq!(SavedState::decode(&out).unwrap(), saved);
        assert!((0..out.len()).all(|end| SavedState::decode(&out[..end]).is_err()));
    }
}

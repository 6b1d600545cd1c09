//! Notes (§3) record decisions of a leader that do not change which messages are live, but that its successor must
//! honour. The core only stores them. A note about a message is removed when the message is settled.

mod encoding;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::{Annotation, Message, MessageState, MovedBack};
use warren_types::{Index, Offset, Process};

use crate::archive::{self, Archive};
use crate::counters::Counters;
use crate::positions::{Positions, StoredPosition};
use crate::producers::{ProducerState, Producers};
use crate::ranges::RangeSet;
use crate::recipients::Recipients;
use crate::record::Entry;

/// The reason in a [`Note::Leaving`] for a message that exceeds a length limit.
pub const REFUSED: u8 = 2;

/// One decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Note {
    /// Each of these offsets is not delivered before the time given with it (milliseconds since
    /// 1970). The message's next return ends the note.
    Paused(Vec<(u64, u64)>),
    /// These offsets go to the back of the queue, in this order, or to its front if its rules say so. A message's next
    /// return ends the note.
    MovedBack(Vec<u64>),
    /// These messages are permanently hidden from consumers, and wait to be accepted by another queue.
    Leaving {
        /// The leader's code for the reason.
        reason: u8,
        /// Their offsets.
        offsets: RangeSet,
    },
    /// Replaces the previous usage.
    Usage(Usage),
    /// Replaces the previous counters.
    Counters(Box<Counters>),
    /// Replaces the previous list of recent purges.
    Purges(Vec<Purge>),
    /// Replaces or removes the state of a named producer.
    Producer {
        /// The producer.
        name: Bytes,
        /// `None` removes it.
        state: Option<ProducerState>,
    },
    /// Replaces or removes the stored position of a named consumer.
    Position {
        /// The consumer.
        name: Bytes,
        /// `None` removes it.
        position: Option<StoredPosition>,
    },
    /// Replaces the previous recipients.
    Recipients(Recipients),
    /// A transaction was aborted (§4.12). The note ends when the marker is settled, or expires (§4.14).
    Aborted {
        /// The producer's number.
        producer: u64,
        /// The offset of the transaction's first message.
        first: Offset,
        /// The offset of its marker.
        marker: Offset,
    },
    /// No message up to this entry has a higher timestamp, in milliseconds since 1970.
    MaxTimestamp(u64),
    /// Replaces the annotations that consumers have added to the message with this offset.
    Annotated(u64, Vec<Annotation>),
    /// Replaces the delivery counts of the messages with these offsets, and all notes on them, with their state in the
    /// queue that they were copied from. Requires storage format 4.
    Copied(Vec<(u64, MessageState)>),
    /// Replaces the previous exemption. Requires storage format 4.
    Exemption(Exemption),
    /// No message at or above this offset was delivered, unless its delivery count says so (§6.8). The next
    /// [`Note::Recipients`], watermark or unclean election ends the note. Requires storage format 4.
    Undelivered(Offset),
    /// Replaces an archive with a lower version (§7). Requires storage format 5.
    Archive(Box<Archive>),
}

/// Copied messages may exceed the length limits under which they arrived, for as long as any of them is live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Exemption {
    /// The offset after the last copied message.
    pub below: Offset,
    /// The limit on the number of messages. Changing the limit ends the exemption.
    pub max_length: Option<u64>,
    /// The limit on bytes. Changing the limit ends the exemption.
    pub max_bytes: Option<u64>,
}

/// A purge and its result, so that a repeated request gets the same answer and removes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Purge {
    /// The entry node.
    pub from: Process,
    /// The entry node's number for the request.
    pub request: u64,
    /// How many messages were removed.
    pub messages: u64,
}

/// The usage of a queue that is deleted automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Usage {
    /// An auto-delete queue has had a consumer.
    pub had_consumer: bool,
    /// Set while a queue that expires is unused.
    pub idle: Option<Idle>,
}

/// The time for which a queue has been unused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Idle {
    /// Its last use, in milliseconds since 1970.
    pub since: u64,
    /// The `x-expires` in effect, in milliseconds. Changing it restarts the timer.
    pub expires: u64,
}

/// The notes in effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Notes {
    paused: BTreeMap<u64, u64>,
    /// By offset: the queue's next offset at the time of the move, and the number of the move.
    moved_back: BTreeMap<u64, (u64, u64)>,
    /// The number of the last move. It is reset when `moved_back` is empty, so that a replica that joins later assigns
    /// the same numbers.
    moves: u64,
    leaving: BTreeMap<u8, RangeSet>,
    annotated: BTreeMap<u64, Vec<Annotation>>,
    queue: QueueNotes,
}

/// The notes about the queue as a whole. Each replaces its predecessor, so replaying a log over a later state yields
/// that state again (§5.3).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct QueueNotes {
    usage: Usage,
    counters: Option<Counters>,
    purges: Vec<Purge>,
    producers: Producers,
    positions: Positions,
    /// The first offsets of aborted transactions, by producer and marker.
    aborted: BTreeMap<(u64, Offset), Offset>,
    /// Their markers and producers. The aborts of a standby have no markers, and may share an offset.
    abort_markers: BTreeSet<(u64, u64)>,
    max_timestamp: Option<u64>,
    recipients: Option<Recipients>,
    exemption: Option<Exemption>,
    undelivered: Option<Offset>,
    archive: Option<Box<Archive>>,
}

impl QueueNotes {
    /// The notes that result in this state.
    fn list(&self) -> Vec<Note> {
        let producer =
            |(name, state): (&Bytes, &ProducerState)| Note::Producer { name: name.clone(), state: Some(state.clone()) };
        let position =
            |(name, it): (&Bytes, &StoredPosition)| Note::Position { name: name.clone(), position: Some(it.clone()) };
        let mut notes = vec![Note::Usage(self.usage), Note::Purges(self.purges.clone())];
        notes.extend(self.counters.map(|counters| Note::Counters(Box::new(counters))));
        notes.extend(self.recipients.clone().map(Note::Recipients));
        notes.extend(self.producers.iter().map(producer).chain(self.positions.iter().map(position)));
        notes.extend(self.aborted.iter().map(|(&(producer, marker), &first)| Note::Aborted {
            producer,
            first,
            marker,
        }));
        notes.extend(self.max_timestamp.map(Note::MaxTimestamp));
        notes.extend(self.exemption.map(Note::Exemption));
        notes.extend(self.archive.clone().map(Note::Archive));
        // It follows the recipients, which would end it.
        notes.extend(self.undelivered.map(Note::Undelivered));
        notes
    }
}

impl Notes {
    /// The paused offsets in this range, each with the end of its pause. That time may have passed.
    pub fn paused(&self, offsets: Range<u64>) -> impl Iterator<Item = (u64, u64)> {
        self.paused.range(offsets).map(|(offset, until)| (*offset, *until))
    }

    /// Whether any offset in this range was moved back.
    #[must_use]
    pub fn has_moved_back(&self, offsets: Range<u64>) -> bool {
        self.moved_back.range(offsets).next().is_some()
    }

    /// The offsets that were moved back, in that order. Each is behind all messages below the
    /// offset given with it.
    #[must_use]
    pub fn moved_back(&self) -> Vec<(u64, u64)> {
        let mut moved: Vec<_> = self.moved_back.iter().map(|(offset, position)| (*position, *offset)).collect();
        moved.sort_unstable();
        moved.into_iter().map(|((next, _), offset)| (offset, next)).collect()
    }

    /// The messages that are leaving, by the code of their reason.
    pub fn leaving(&self) -> impl Iterator<Item = (u8, &RangeSet)> {
        self.leaving.iter().map(|(reason, offsets)| (*reason, offsets))
    }

    /// The annotations that consumers have added to a message.
    #[inline]
    #[must_use]
    pub fn annotations(&self, offset: u64) -> Option<&[Annotation]> {
        self.annotated.get(&offset).map(Vec::as_slice)
    }

    /// The last usage that was noted.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.queue.usage
    }

    /// The last counters that were noted.
    #[must_use]
    pub fn counters(&self) -> Option<Counters> {
        self.queue.counters
    }

    /// The recent purges, oldest first.
    #[must_use]
    pub fn purges(&self) -> &[Purge] {
        &self.queue.purges
    }

    /// The named producers.
    #[must_use]
    pub fn producers(&self) -> &Producers {
        &self.queue.producers
    }

    /// The stored positions of named consumers.
    #[must_use]
    pub fn positions(&self) -> &Positions {
        &self.queue.positions
    }

    /// The first offset of the aborted transaction that this producer's message belongs to, if there is one.
    #[must_use]
    pub fn aborted_from(&self, producer: u64, offset: Offset) -> Option<Offset> {
        let (_, first) = self.queue.aborted.range((producer, offset)..=(producer, Offset(u64::MAX))).next()?;
        Some(*first).filter(|first| *first <= offset)
    }

    /// Whether the message is data or the marker of an aborted transaction.
    #[must_use]
    pub fn is_aborted(&self, offset: Offset, message: &Message) -> bool {
        message.envelope.transaction().is_some_and(|it| self.aborted_from(it.producer, offset).is_some())
    }

    /// The offset of the oldest marker of an aborted transaction.
    #[must_use]
    pub fn first_abort_marker(&self) -> Option<Offset> {
        self.queue.abort_markers.first().map(|(marker, _)| Offset(*marker))
    }

    /// The number of aborted transactions whose markers are live, and have not expired.
    #[must_use]
    pub fn aborted_transactions(&self) -> usize {
        self.queue.aborted.len()
    }

    /// The last [`Note::MaxTimestamp`].
    #[must_use]
    pub fn max_timestamp(&self) -> Option<u64> {
        self.queue.max_timestamp
    }

    /// The last recipients that were noted.
    #[must_use]
    pub fn recipients(&self) -> Option<&Recipients> {
        self.queue.recipients.as_ref()
    }

    /// The last exemption that was noted.
    #[must_use]
    pub fn exemption(&self) -> Option<Exemption> {
        self.queue.exemption
    }

    /// The offset of the [`Note::Undelivered`] in effect.
    #[must_use]
    pub fn undelivered(&self) -> Option<Offset> {
        self.queue.undelivered
    }

    pub(crate) fn archive(&self) -> Option<&Archive> {
        self.queue.archive.as_deref()
    }

    /// Tracks the last entry that the archive must reach. Call it after the entry's notes have been applied.
    pub(crate) fn track_change(&mut self, entry: &Entry) {
        // Nothing tracks the entries before an archive's first note, so that note counts for them.
        if let Some(archive) = &mut self.queue.archive
            && (archive.changed == Index(0) || archive::affects_restore(entry))
        {
            archive.changed = archive.changed.max(entry.position.index);
        }
    }

    /// Ends the [`Note::Undelivered`].
    pub(crate) fn watermark_raised(&mut self) {
        self.queue.undelivered = None;
    }

    /// Adds the notes on messages to their states.
    pub(crate) fn describe(&self, states: &mut BTreeMap<u64, MessageState>) {
        for (offset, until) in &self.paused {
            states.entry(*offset).or_default().paused_until = Some(*until);
        }
        for (&offset, &(next, number)) in &self.moved_back {
            states.entry(offset).or_default().moved_back =
                Some(MovedBack { distance: next.saturating_sub(offset), number });
        }
        for (reason, offsets) in &self.leaving {
            offsets.iter().flatten().for_each(|offset| states.entry(offset).or_default().leaving = Some(*reason));
        }
        for (offset, annotations) in &self.annotated {
            states.entry(*offset).or_default().annotations.clone_from(annotations);
        }
    }

    /// Replaces all notes on a message.
    fn replace(&mut self, offset: u64, state: &MessageState) {
        self.forget(offset..offset + 1);
        self.paused.extend(state.paused_until.map(|until| (offset, until)));
        if let Some(MovedBack { distance, number }) = state.moved_back {
            self.moved_back.insert(offset, (offset.saturating_add(distance), number));
            self.moves = self.moves.max(number);
        }
        if let Some(reason) = state.leaving {
            self.leaving.entry(reason).or_default().insert_one(offset);
        }
        if !state.annotations.is_empty() {
            self.annotated.insert(offset, state.annotations.clone());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.counters.is_none() && *self == Self::default()
    }

    /// The approximate bytes that the tables of producers, positions and aborted transactions take in a checkpoint.
    pub(crate) fn table_bytes(&self) -> usize {
        let QueueNotes { producers, positions, aborted, .. } = &self.queue;
        producers.count() * 48 + positions.iter().len() * 48 + positions.metadata_bytes() + aborted.len() * 16
    }

    /// A copy with only the notes about the queue as a whole.
    pub(crate) fn without_messages(&self) -> Self {
        Self { queue: self.queue.clone(), ..Self::default() }
    }

    /// Applies a note, ignoring offsets that are not live. `next` is the queue's next offset.
    pub(crate) fn apply(&mut self, note: &Note, live: &RangeSet, next: u64) {
        match note {
            Note::Paused(pauses) => self.paused.extend(pauses.iter().copied().filter(|(at, _)| live.contains(*at))),
            Note::MovedBack(offsets) => {
                for offset in offsets.iter().filter(|offset| live.contains(**offset)) {
                    self.moves = self.moves.saturating_add(1);
                    self.moved_back.insert(*offset, (next, self.moves));
                }
            }
            Note::Leaving { reason, offsets } => {
                for noted in offsets.iter() {
                    for range in live.iter_from(noted.start).take_while(|range| range.start < noted.end) {
                        self.leaving.entry(*reason).or_default().insert(range.start..range.end.min(noted.end));
                    }
                }
            }
            Note::Annotated(offset, annotations) => {
                self.annotated.extend(live.contains(*offset).then(|| (*offset, annotations.clone())));
            }
            Note::Copied(states) => {
                let states = states.iter().filter(|(offset, _)| live.contains(*offset));
                states.for_each(|(offset, state)| self.replace(*offset, state));
            }
            Note::Exemption(exemption) => self.queue.exemption = Some(*exemption),
            Note::Usage(usage) => self.queue.usage = *usage,
            Note::Counters(counters) => self.queue.counters = Some(**counters),
            Note::Purges(purges) => self.queue.purges.clone_from(purges),
            Note::Producer { name, state } => self.queue.producers.set(name, state.clone()),
            Note::Position { name, position } => self.queue.positions.set(name, position.as_ref()),
            Note::Aborted { producer, first, marker } => {
                self.queue.aborted.insert((*producer, *marker), *first);
                self.queue.abort_markers.insert((marker.0, *producer));
            }
            Note::MaxTimestamp(time) => self.queue.max_timestamp = Some(*time),
            Note::Recipients(recipients) => {
                self.queue.recipients = Some(recipients.clone());
                self.queue.undelivered = None;
            }
            Note::Undelivered(offset) => self.queue.undelivered = Some(*offset),
            Note::Archive(next) => {
                let archive = self.queue.archive.get_or_insert_default();
                if archive.version < next.version {
                    let changed = archive.changed.max(next.changed);
                    archive.clone_from(next);
                    archive.changed = changed;
                }
            }
        }
    }

    /// Removes the pauses and moves of returned messages.
    pub(crate) fn returned(&mut self, offsets: Range<u64>) {
        self.paused.extract_if(offsets.clone(), |_, _| true).for_each(drop);
        self.moved_back.extract_if(offsets, |_, _| true).for_each(drop);
        if self.moved_back.is_empty() {
            self.moves = 0;
        }
    }

    /// Removes all notes on settled messages.
    pub(crate) fn settled(&mut self, offsets: Range<u64>) {
        if !self.queue.aborted.is_empty() {
            self.forget_aborted(offsets.clone());
        }
        self.forget(offsets);
    }

    /// Removes the notes of the aborted transactions whose markers are in this range.
    pub(crate) fn forget_aborted(&mut self, markers: Range<u64>) {
        for (marker, producer) in self.queue.abort_markers.extract_if((markers.start, 0)..(markers.end, 0), |_| true) {
            self.queue.aborted.remove(&(producer, Offset(marker)));
        }
    }

    /// Removes the notes that make up the states of these messages.
    fn forget(&mut self, offsets: Range<u64>) {
        if !self.annotated.is_empty() {
            self.annotated.extract_if(offsets.clone(), |_, _| true).for_each(drop);
        }
        if self.leaving.is_empty() && self.paused.is_empty() && self.moved_back.is_empty() {
            return;
        }
        self.leaving.retain(|_, leaving| {
            leaving.remove(offsets.clone());
            !leaving.is_empty()
        });
        self.returned(offsets);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec::Reader;
    use warren_types::{Boot, Incarnation, NodeId};

    const USED: Usage = Usage { had_consumer: true, idle: Some(Idle { since: 1 << 40, expires: 60_000 }) };

    fn set(range: Range<u64>) -> RangeSet {
        RangeSet::from_iter([range])
    }

    fn examples() -> [Note; 19] {
        let from = Process { node: NodeId(1), incarnation: Incarnation(2), boot: Boot(3) };
        let mut producers = Producers::default();
        let producer = warren_message::Producer { name: "p".into(), epoch: 1, sequence: 7, allows_gaps: true };
        let transaction = warren_message::Transactional { producer: 1, epoch: 1, part: warren_message::Part::Data };
        producers.record(b"p", Some(&producer), Some(transaction), 3, Offset(90));
        [
            Note::Counters(Box::new(Counters { stored: 9, engine: [5; 5], ..Counters::default() })),
            Note::Purges(vec![Purge { from, request: 4, messages: 300 }]),
            Note::Producer { name: "p".into(), state: producers.get(b"p").cloned() },
            Note::Producer { name: "q".into(), state: None },
            Note::Position {
                name: "c".into(),
                position: Some(StoredPosition {
                    offset: Offset(0),
                    metadata: "m".into(),
                    time: 5,
                    author: crate::positions::Author::named("u", crate::positions::Role::Group),
                }),
            },
            Note::Aborted { producer: 4, first: Offset(5), marker: Offset(12) },
            Note::MaxTimestamp(77),
            Note::Copied(vec![
                (7, MessageState::default()),
                (20, MessageState { leaving: Some(1), ..Default::default() }),
            ]),
            Note::Exemption(Exemption { below: Offset(9), max_length: Some(4), max_bytes: None }),
            Note::Annotated(9, vec![("name".into(), "value".into())]),
            Note::Annotated(20, vec![("name".into(), "value".into())]),
            Note::Position { name: "d".into(), position: None },
            Note::Paused(vec![(1, 500), (2, 900), (20, 1)]),
            Note::MovedBack(vec![4, 3, 21]),
            Note::Leaving { reason: 2, offsets: set(8..30) },
            Note::Recipients(Recipients { generation: 2, processes: vec![from], is_unordered: true }),
            Note::Undelivered(Offset(3)),
            Note::Usage(Usage::default()),
            Note::Usage(USED),
        ]
    }

    fn applied() -> Notes {
        let mut notes = Notes::default();
        examples().iter().for_each(|note| notes.apply(note, &set(0..10), 10));
        notes
    }

    #[test]
    fn notes_apply_only_to_live_messages_and_end_with_them() {
        let mut notes = applied();
        assert_eq!(notes.paused(0..99).collect::<Vec<_>>(), [(1, 500), (2, 900)]);
        assert_eq!(notes.moved_back(), [(4, 10), (3, 10)]);
        assert_eq!(notes.leaving().collect::<Vec<_>>(), [(2, &set(8..10))]);
        assert_eq!([9, 20].map(|offset| notes.annotations(offset).is_some()), [true, false]);
        notes.returned(2..4);
        assert_eq!((notes.paused(0..99).count(), notes.moved_back()), (1, vec![(4, 10)]));
        notes.settled(0..10);
        assert_eq!((notes.usage(), notes.positions().iter().len()), (USED, 1));
        assert_eq!(notes, applied().without_messages());
        let aborted =
            [(4, 4), (4, 11), (3, 11), (4, 13)].map(|(producer, at)| notes.aborted_from(producer, Offset(at)));
        assert_eq!(aborted, [None, Some(Offset(5)), None, None]);
        notes.settled(10..13);
        assert_eq!(notes.aborted_transactions(), 0);
    }

    #[test]
    fn encodings_round_trip_and_a_truncated_one_is_an_error() {
        for note in examples() {
            let mut out = BytesMut::new();
            note.encode(&mut out);
            assert_eq!(Note::decode(&mut Reader::new(&out)).unwrap(), note);
            assert!((0..out.len()).all(|end| Note::decode(&mut Reader::new(&out[..end])).is_err()));
        }
        let mut out = BytesMut::new();
        applied().encode(&mut out);
        assert_eq!(Notes::decode(&mut Reader::new(&out)).unwrap(), applied());
        assert!((0..out.len()).all(|end| Notes::decode(&mut Reader::new(&out[..end])).is_err()));
    }
}

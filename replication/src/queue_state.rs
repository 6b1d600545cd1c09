//! The state of a queue, derived from its committed log: live offsets, delivery counts, watermark,
//! sessions, reservations and notes. It never contains anything uncommitted (§5.2). Replicas with the same log
//! differ only in the aborted transactions that their key compaction has removed (§4.14).

use std::collections::BTreeMap;

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};
use warren_types::{Confirm, Offset, Position, mutate};

use crate::archive::Archive;
use crate::codec::{Malformed, Reader, Writer};
use crate::keys::Keys;
use crate::notes::{Note, Notes};
use crate::ranges::{self, RangeSet};
use crate::record::{Entry, Record};
use crate::reserved::Reserved;
use crate::session::SessionTable;
use crate::step::Committed;

/// A queue's state at one committed index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct QueueState {
    applied: Position,
    /// The latest time of an entry.
    time: u64,
    next_offset: Offset,
    watermark: Offset,
    live: RangeSet,
    /// Live offsets of entries in which any message is special ([`warren_message::EncodedEnvelope::is_special`]).
    expiring: RangeSet,
    /// Live offsets of refused messages that are kept in order to be dead-lettered.
    refused: RangeSet,
    keys: Keys,
    counts: BTreeMap<u64, u32>,
    reserved: Reserved,
    sessions: SessionTable,
    /// `None` if there are none, as in most queues.
    notes: Option<Box<Notes>>,
}

impl QueueState {
    /// The last entry that this state includes.
    #[must_use]
    pub fn applied(&self) -> Position {
        self.applied
    }

    /// The latest time of an entry that this state includes ([`Entry::time`]).
    #[must_use]
    pub fn time(&self) -> u64 {
        self.time
    }

    /// The offsets of messages that are not settled.
    #[must_use]
    pub fn live(&self) -> &RangeSet {
        &self.live
    }

    /// Live offsets that include every special message ([`warren_message::EncodedEnvelope::is_special`]).
    #[must_use]
    pub fn expiring(&self) -> &RangeSet {
        &self.expiring
    }

    /// The live messages that were refused on arrival and are only there to be dead-lettered.
    #[must_use]
    pub fn refused(&self) -> &RangeSet {
        &self.refused
    }

    /// The deduplication keys of accepted messages.
    #[must_use]
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// How often the message was delivered and returned.
    #[must_use]
    pub fn count(&self, offset: Offset) -> u32 {
        self.counts.get(&offset.0).copied().unwrap_or(0)
    }

    /// All delivery counts that are not 0, ascending by offset.
    pub fn counts(&self) -> impl Iterator<Item = (Offset, u32)> + '_ {
        self.counts.iter().map(|(&offset, &count)| (Offset(offset), count))
    }

    /// The live messages that are reserved for a site: only its links may get them (§4.9).
    #[must_use]
    pub fn reserved(&self) -> &Reserved {
        &self.reserved
    }

    /// No message at or above this offset was ever delivered.
    #[must_use]
    pub fn watermark(&self) -> Offset {
        self.watermark
    }

    /// The offset that the next message gets.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// The first offset of an open transaction, or else the next offset (§4.12).
    #[must_use]
    pub fn stable_offset(&self) -> Offset {
        self.notes().and_then(|notes| notes.producers().first_unstable()).unwrap_or(self.next_offset)
    }

    /// The sessions and their accepted publishes.
    #[must_use]
    pub fn sessions(&self) -> &SessionTable {
        &self.sessions
    }

    /// The notes in effect, if there are any.
    #[must_use]
    pub fn notes(&self) -> Option<&Notes> {
        self.notes.as_deref()
    }

    /// The archive, once anything has been uploaded (§7).
    #[must_use]
    pub fn archive(&self) -> Option<&Archive> {
        self.notes()?.archive()
    }

    /// Moves the applied position without changing the state, which already includes the entry there (§7.3).
    pub(crate) fn pass(&mut self, position: Position) {
        self.applied = position;
    }

    /// See [`crate::Replica::forget_aborted`].
    pub(crate) fn forget_aborted(&mut self, below: Offset) {
        self.notes.iter_mut().for_each(|notes| notes.forget_aborted(0..below.0));
        self.notes.take_if(|notes| notes.is_empty());
    }

    /// Roughly the encoded size in bytes of the parts that grow with a backlog.
    pub(crate) fn approximate_size(&self) -> u64 {
        let fragments = self.live.fragments() + self.expiring.fragments();
        (self.keys.len() * 24 + self.counts.len() * 8 + fragments * 4 + self.notes().map_or(0, Notes::table_bytes))
            as u64
    }

    /// The queue state at the base of a log, where all earlier messages are settled. The sessions, the watermark and
    /// the queue-wide notes may be from a later index, because replaying entries over them has no effect (§5.3).
    pub(crate) fn at_base(&self, base: Position, next_offset: Offset) -> Self {
        let sessions = self.sessions.clone();
        mutate!(InstallWithoutSessions: let sessions = SessionTable::default());
        Self {
            applied: base,
            time: self.time,
            next_offset,
            watermark: self.watermark,
            live: RangeSet::new(),
            expiring: RangeSet::new(),
            refused: RangeSet::new(),
            keys: self.keys.clone(),
            counts: BTreeMap::new(),
            reserved: Reserved::default(),
            sessions,
            notes: self.notes().map(Notes::without_messages).filter(|notes| !notes.is_empty()).map(Box::new),
        }
    }

    /// Applies the next committed entry, and adds its effects to `effects` if given.
    pub(crate) fn apply(&mut self, entry: &Entry, mut effects: Option<&mut Committed>) {
        let offsets = entry.offsets();
        self.applied = entry.position;
        self.next_offset = self.next_offset.max(Offset(offsets.end));
        self.time = self.time.max(entry.time);
        if entry.expiring {
            self.expiring.insert(offsets.clone());
        }
        let mut next = offsets.start;
        self.live.insert(offsets);
        for record in &entry.records {
            match record {
                Record::Publish { session, floor, runs } => {
                    self.sessions.publish(*session, *floor, runs);
                    if let Some(effects) = effects.as_deref_mut() {
                        effects.confirmed.push((*session, confirms(runs, Some(Offset(next)))));
                    }
                    next += total(runs);
                }
                Record::Refuse { session, floor, runs, kept } => {
                    if *kept {
                        self.refused.insert(next..next + total(runs));
                        next += total(runs);
                    }
                    self.sessions.refuse(*session, *floor, runs);
                    if let Some(effects) = effects.as_deref_mut() {
                        effects.refused.push((*session, runs.clone()));
                    }
                }
                Record::Duplicate { session, floor, runs, offset } => {
                    self.sessions.publish(*session, *floor, runs);
                    if let Some(effects) = effects.as_deref_mut() {
                        effects.confirmed.push((*session, confirms(runs, *offset)));
                    }
                }
                Record::Arrived { queue, floor, runs } => self.sessions.arrived(*queue, *floor, runs),
                Record::Keys { keys, max_keys } => self.keys.apply(keys, entry.time, *max_keys as usize),
                Record::Settle { ranges, .. } => {
                    for &(first, last) in ranges {
                        self.settle(first, last, effects.as_deref_mut());
                    }
                }
                Record::Return { offsets } => {
                    for &(offset, count) in offsets {
                        let counts = self.live.contains(offset.0) && count == self.count(offset) + 1;
                        mutate!(CountAnyReturn: let counts = self.live.contains(offset.0));
                        if counts {
                            self.counts.insert(offset.0, count);
                            self.notes.iter_mut().for_each(|notes| notes.returned(offset.0..offset.0 + 1));
                        }
                        if let Some(effects) = effects.as_deref_mut() {
                            if counts {
                                effects.returned.push((offset, count));
                            } else {
                                effects.ignored.push(offset.0..offset.0.saturating_add(1));
                            }
                        }
                    }
                }
                Record::Reserve { site, first, runs } => {
                    let offsets = runs.iter().flat_map(|&(first, last)| first..=last);
                    let mut counted = Vec::new();
                    for (offset, number) in offsets.zip(*first..) {
                        if self.live.contains(offset) && self.reserved.insert(offset, site, number) {
                            counted.push(offset);
                        }
                    }
                    if let Some(effects) = effects.as_deref_mut().filter(|_| !counted.is_empty()) {
                        effects.reserved.push((site.clone(), counted));
                    }
                }
                Record::Reclaim { ranges } => {
                    for &(first, last) in ranges {
                        self.reserved.remove(first..last.saturating_add(1), |offset| {
                            if let Some(effects) = effects.as_deref_mut() {
                                effects.reclaimed.push(offset);
                            }
                        });
                    }
                }
                Record::Note(note) => self.note(note),
                Record::Watermark(Offset(0)) | Record::Merged { .. } => {}
                Record::Watermark(offset) => self.raise_watermark(*offset),
                Record::EndSession(session) => self.sessions.end(session),
                Record::EndOrigin(queue) => self.sessions.end_origin(queue),
                Record::EpochStart { unclean, .. } => {
                    if *unclean {
                        // The previous watermark may be among the missing entries.
                        self.raise_watermark(entry.first_offset);
                    }
                }
            }
        }
        self.notes.iter_mut().for_each(|notes| notes.track_change(entry));
        self.notes.take_if(|notes| notes.is_empty());
        if let Some(effects) = effects {
            effects.watermark = self.watermark;
        }
    }

    fn raise_watermark(&mut self, offset: Offset) {
        self.watermark = self.watermark.max(offset);
        self.notes.iter_mut().for_each(|notes| notes.watermark_raised());
    }

    fn note(&mut self, note: &Note) {
        if let Note::Copied(states) = note {
            for (offset, state) in states.iter().filter(|(offset, _)| self.live.contains(*offset)) {
                match state.count {
                    0 => self.counts.remove(offset),
                    count => self.counts.insert(*offset, count),
                };
            }
        }
        self.notes.get_or_insert_default().apply(note, &self.live, self.next_offset.0);
    }

    /// Settles the live messages in the inclusive range permanently.
    fn settle(&mut self, first: u64, last: u64, effects: Option<&mut Committed>) {
        let end = last.saturating_add(1);
        if !self.counts.is_empty() {
            let counted: Vec<u64> = self.counts.range(first..end).map(|(&offset, _)| offset).collect();
            for offset in counted {
                self.counts.remove(&offset);
            }
        }
        if !self.reserved.is_empty() {
            self.reserved.remove(first..end, |_| {});
        }
        if let Some(notes) = &mut self.notes {
            notes.settled(first..end);
        }
        for marked in [&mut self.expiring, &mut self.refused] {
            if !marked.is_empty() {
                marked.remove(first..end);
            }
        }
        let Some(effects) = effects else {
            self.live.remove(first..end);
            return;
        };
        // The range may have far more offsets than the queue ever had messages, since an unclean
        // election leaves a gap of offsets (§6.3).
        let mut at = first;
        self.live.take(first..end, |gone| {
            effects.ignored.extend((at < gone.start).then_some(at..gone.start));
            at = gone.end;
            effects.settled.push(gone);
        });
        if at < end {
            mutate!(SettleTwice: effects.settled.push(at..end));
            effects.ignored.push(at..end);
        }
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_position(self.applied);
        out.put_varint(self.time);
        out.put_varint(self.next_offset.0);
        out.put_varint(self.watermark.0);
        ranges::encode(&self.live, out);
        ranges::encode(&self.expiring, out);
        ranges::encode(&self.refused, out);
        self.keys.encode(out);
        out.put_varint(self.counts.len() as u64);
        for (offset, count) in &self.counts {
            out.put_varint(*offset);
            out.put_u32_le(*count);
        }
        self.reserved.encode(out);
        self.sessions.encode(out);
        if let Some(notes) = &self.notes {
            notes.encode(out);
        }
    }

    /// Decodes the notes that follow the rest of the state in a checkpoint whose version includes them.
    pub(crate) fn decode_notes(&mut self, from: &mut Reader<'_>) -> Result<(), Malformed> {
        self.notes = Some(Box::new(Notes::decode(from)?)).filter(|notes| !notes.is_empty());
        Ok(())
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut queue_state = Self {
            applied: from.position()?,
            time: from.varint()?,
            next_offset: Offset(from.varint()?),
            watermark: Offset(from.varint()?),
            live: ranges::decode(from)?,
            expiring: ranges::decode(from)?,
            refused: ranges::decode(from)?,
            keys: Keys::decode(from)?,
            ..Self::default()
        };
        for _ in 0..from.count(5)? {
            queue_state.counts.insert(from.varint()?, from.u32()?);
        }
        queue_state.reserved = Reserved::decode(from)?;
        queue_state.sessions = SessionTable::decode(from)?;
        Ok(queue_state)
    }
}

/// The confirms for these sequences, whose messages have consecutive offsets from `offset` on.
fn confirms(runs: &[(u64, u64)], mut offset: Option<Offset>) -> Vec<Confirm> {
    let confirm = |&(first, last): &(u64, u64)| {
        let confirm = Confirm { first, last, offset };
        offset = confirm.offset_of(last + 1);
        confirm
    };
    runs.iter().map(confirm).collect()
}

/// The number of sequences in these inclusive ranges. The entry was checked when it was decoded.
fn total(runs: &[(u64, u64)]) -> u64 {
    runs.iter().map(|(first, last)| last - first + 1).sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::single_range_in_vec_init)]

    use super::*;
    use crate::message::SettleReason;
    use warren_types::{Boot, Epoch, Incarnation, Index, NodeId, Process, Session};

    fn session() -> Session {
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        Session::new(process, 1, 1, 0)
    }

    fn entry(index: u64, first_offset: u64, messages: u32, records: Vec<Record>) -> Entry {
        let position = Position { epoch: Epoch(1), index: Index(index) };
        let first_offset = Offset(first_offset);
        Entry { position, first_offset, time: 1_000 + index, messages, expiring: false, committed: Index(0), records }
    }

    fn publish(index: u64, first_offset: u64, messages: u32) -> Entry {
        let runs = vec![(first_offset + 1, first_offset + u64::from(messages))];
        entry(index, first_offset, messages, vec![Record::Publish { session: session(), floor: 1, runs }])
    }

    fn settle(ranges: &[(u64, u64)]) -> Record {
        Record::Settle { reason: SettleReason::Acked, ranges: ranges.to_vec() }
    }

    /// §3, §6.8: settles and returns are idempotent.
    #[test]
    fn a_second_settle_and_a_stale_return_are_reported_as_ignored() {
        let mut queue_state = QueueState::default();
        queue_state.apply(&publish(1, 0, 4), None);
        let returns = |offsets: &[(u64, u32)]| Record::Return {
            offsets: offsets.iter().map(|&(offset, count)| (Offset(offset), count)).collect(),
        };
        let mut first = Committed::default();
        queue_state.apply(&entry(2, 4, 0, vec![settle(&[(0, 1)]), returns(&[(2, 1), (0, 1)])]), Some(&mut first));
        assert_eq!(first.settled.into_iter().flatten().collect::<Vec<_>>(), [0, 1]);
        assert_eq!(first.returned, [(Offset(2), 1)]);
        assert_eq!(first.ignored, [0..1]);
        let mut second = Committed::default();
        queue_state.apply(&entry(3, 4, 0, vec![settle(&[(1, 3), (9, 9)]), returns(&[(2, 1)])]), Some(&mut second));
        assert_eq!(second.settled.into_iter().flatten().collect::<Vec<_>>(), [2, 3]);
        assert_eq!(second.returned, []);
        assert_eq!(second.ignored, [1..2, 9..10, 2..3]);
        assert_eq!(queue_state.count(Offset(2)), 0);
        assert!(queue_state.live().is_empty());
    }

    /// §6.3: the cost of a settle depends on the messages, not on offsets that an unclean election
    /// has skipped.
    #[test]
    fn a_settle_across_a_gap_of_offsets_reports_the_gap_as_one_range() {
        let gap = 1 << 32;
        let mut queue_state = QueueState::default();
        queue_state.apply(&publish(1, 0, 2), None);
        queue_state.apply(&publish(2, gap, 2), None);
        let mut effects = Committed::default();
        queue_state.apply(&entry(3, gap + 2, 0, vec![settle(&[(0, gap)])]), Some(&mut effects));
        assert_eq!(effects.settled, [0..2, gap..gap + 1]);
        assert_eq!(effects.ignored, [2..gap]);
    }

    #[test]
    fn a_return_counts_only_if_it_is_the_next() {
        let mut queue_state = QueueState::default();
        queue_state.apply(&publish(1, 0, 1), None);
        for (index, count, stored) in [(2, 2, 0), (3, 1, 1), (4, 1, 1), (5, 3, 1), (6, 2, 2)] {
            queue_state.apply(&entry(index, 1, 0, vec![Record::Return { offsets: vec![(Offset(0), count)] }]), None);
            assert_eq!(queue_state.count(Offset(0)), stored);
        }
    }

    /// §4.9: a reservation ends when the message is settled or reclaimed.
    #[test]
    fn a_message_is_reserved_once_until_it_is_settled_or_reclaimed() {
        let site = |name: &'static str| bytes::Bytes::from_static(name.as_bytes());
        let reserve = |name, first, runs| Record::Reserve { site: site(name), first, runs };
        let mut queue_state = QueueState::default();
        queue_state.apply(&publish(1, 0, 5), None);
        let mut first = Committed::default();
        queue_state.apply(&entry(2, 5, 0, vec![reserve("a", 70, vec![(3, 4), (1, 1)])]), Some(&mut first));
        assert_eq!(first.reserved, [(site("a"), vec![3, 4, 1])]);
        let mut second = Committed::default();
        let records = vec![settle(&[(4, 4)]), reserve("b", 80, vec![(0, 4)]), Record::Reclaim { ranges: vec![(0, 1)] }];
        queue_state.apply(&entry(3, 5, 0, records), Some(&mut second));
        assert_eq!(second.reserved, [(site("b"), vec![0, 2])]);
        assert_eq!(second.reclaimed, [0, 1]);
        let reserved: Vec<_> = queue_state.reserved().iter().map(|(offset, site)| (offset, site.clone())).collect();
        assert_eq!(reserved, [(2, site("b")), (3, site("a"))]);
        assert_eq!(queue_state.reserved().reservation(2).map(|reservation| reservation.number), Some(82));
        let mut bytes = BytesMut::new();
        queue_state.encode(&mut bytes);
        assert_eq!(QueueState::decode(&mut Reader::new(&bytes)).unwrap(), queue_state);
    }

    /// §5.3: the base's queue state with a later session table, then the log, gives
    /// the same state as the log alone.
    #[test]
    fn replay_from_the_base_gives_the_same_state() {
        let log = [
            publish(1, 0, 2),
            entry(2, 2, 0, vec![settle(&[(0, 1)])]),
            publish(3, 2, 3),
            entry(4, 5, 0, vec![Record::Return { offsets: vec![(Offset(3), 1)] }, Record::Watermark(Offset(5))]),
            entry(5, 5, 0, vec![settle(&[(2, 2)])]),
        ];
        let mut whole = QueueState::default();
        for entry in &log {
            whole.apply(entry, None);
        }
        let mut installed = whole.at_base(log[1].position, Offset(2));
        for entry in &log[2..] {
            installed.apply(entry, None);
        }
        assert_eq!(installed, whole);
    }

    #[test]
    fn a_queue_state_round_trips() {
        let mut queue_state = QueueState::default();
        queue_state.apply(&Entry { expiring: true, ..publish(1, 0, 9) }, None);
        queue_state
            .apply(&entry(2, 9, 0, vec![settle(&[(1, 2)]), Record::Return { offsets: vec![(Offset(5), 1)] }]), None);
        queue_state.apply(&entry(3, 9, 0, vec![Record::Watermark(Offset(7))]), None);
        let mut bytes = BytesMut::new();
        queue_state.encode(&mut bytes);
        assert_eq!(QueueState::decode(&mut Reader::new(&bytes)).unwrap(), queue_state);
        assert_eq!((queue_state.time(), queue_state.expiring()), (1_003, queue_state.live()));
    }
}

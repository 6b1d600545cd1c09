//! The session table, with which a queue detects resent publishes (§4.8). For each session it holds the floor, and the
//! exact set of accepted sequences at or above the floor. A publisher never resends a sequence below its floor.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use warren_message::RemoteQueue;
use warren_types::{QueueId, Session};

use crate::codec::{Malformed, Reader, Sender, Writer};
use crate::ranges::{self, RangeSet};

/// The maximum number of ranges in an origin's set. Messages that were routed elsewhere leave gaps while older messages
/// are still in flight.
const MAX_FRAGMENTS: usize = 1 << 16;

/// The accepted and refused sequences of one session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Taken {
    floor: u64,
    taken: RangeSet,
    /// The highest sequence that was refused.
    refused: u64,
}

/// The status of one sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sequence {
    /// Accepted. It is confirmed once its record is committed.
    Taken,
    /// Refused: it is at most the highest sequence, and not in the set.
    Refused,
    /// Below the floor: the publisher no longer waits for a reply.
    Settled,
    /// Not seen yet: it is above the highest sequence.
    New,
}

impl Taken {
    /// The highest sequence that was accepted, was refused, or is below the floor.
    #[must_use]
    pub fn highest(&self) -> u64 {
        self.taken.last().unwrap_or(0).max(self.floor.saturating_sub(1)).max(self.refused)
    }

    /// The status of this sequence.
    #[must_use]
    pub fn look_up(&self, sequence: u64) -> Sequence {
        if sequence < self.floor {
            Sequence::Settled
        } else if self.taken.contains(sequence) {
            Sequence::Taken
        } else if sequence <= self.highest() {
            Sequence::Refused
        } else {
            Sequence::New
        }
    }

    /// The accepted sequences, as ascending ranges. Sequences below the floor count as accepted.
    pub fn taken(&self) -> impl Iterator<Item = Range<u64>> {
        std::iter::once(0..self.floor).filter(|below| !below.is_empty()).chain(self.taken.iter())
    }

    fn raise_floor(&mut self, floor: u64) {
        if floor > self.floor {
            self.taken.remove(self.floor..floor);
            self.floor = floor;
        }
    }
}

/// The sessions of a queue, and its origins: the queues of other sites from which links deliver messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SessionTable {
    sessions: BTreeMap<Session, Taken>,
    origins: BTreeMap<RemoteQueue, Taken>,
}

impl SessionTable {
    /// The approximate size of the table in a checkpoint, in bytes.
    pub(crate) fn approximate_size(&self) -> u64 {
        48 * (self.sessions.len() + self.origins.len()) as u64
    }

    /// The sequences of this session, if it is known.
    #[must_use]
    pub fn get(&self, session: &Session) -> Option<&Taken> {
        self.sessions.get(session)
    }

    /// The sequences received from this origin, if it is known.
    #[must_use]
    pub fn origin(&self, queue: &RemoteQueue) -> Option<&Taken> {
        self.origins.get(queue)
    }

    /// The origins, in ascending order.
    pub fn origins(&self) -> impl Iterator<Item = &RemoteQueue> {
        self.origins.keys()
    }

    /// Earlier origins with the same name and site. Those queues were deleted, so they send no more messages.
    pub fn outdated(&self, queue: &RemoteQueue) -> impl Iterator<Item = &RemoteQueue> {
        // Partitions with other numbers are separate sources.
        let first = RemoteQueue { queue: QueueId(0).with_partition(QueueId(queue.queue).partition()).0, ..*queue };
        self.origins.range(first..*queue).map(|(queue, _)| queue)
    }

    /// The sessions, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (&Session, &Taken)> {
        self.sessions.iter()
    }

    /// The entry of the session with its floor raised. It is created if it does not exist.
    pub(crate) fn enter(&mut self, session: Session, floor: u64) -> &mut Taken {
        let taken = self.sessions.entry(session).or_default();
        taken.raise_floor(floor);
        taken
    }

    /// Applies a record of publishes. This is idempotent, even if the table is already ahead.
    pub(crate) fn publish(&mut self, session: Session, floor: u64, runs: &[(u64, u64)]) {
        self.enter(session, floor).take_runs(runs);
    }

    /// Like `enter`, for an origin.
    pub(crate) fn enter_origin(&mut self, queue: RemoteQueue, floor: u64) -> &mut Taken {
        let taken = self.origins.entry(queue).or_default();
        taken.raise_floor(floor);
        taken
    }

    /// Applies a record of messages that arrived over a link. This is idempotent.
    pub(crate) fn arrived(&mut self, queue: RemoteQueue, floor: u64, runs: &[(u64, u64)]) {
        let taken = self.enter_origin(queue, floor);
        taken.take_runs(runs);
        taken.bound();
    }

    /// Applies a record of refusals. This is idempotent.
    pub(crate) fn refuse(&mut self, session: Session, floor: u64, runs: &[(u64, u64)]) {
        let taken = self.enter(session, floor);
        for &(_, last) in runs {
            taken.refuse(last);
        }
    }

    /// Removes a session. Only a record may do this (§4.8).
    pub(crate) fn end(&mut self, session: &Session) {
        self.sessions.remove(session);
    }

    pub(crate) fn end_origin(&mut self, queue: &RemoteQueue) {
        self.origins.remove(queue);
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_varint((self.sessions.len() + self.origins.len()) as u64);
        for (session, taken) in &self.sessions {
            out.put_session(session);
            taken.encode(out);
        }
        for (queue, taken) in &self.origins {
            out.put_remote_queue(queue);
            taken.encode(out);
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut table = Self::default();
        for _ in 0..from.count(30)? {
            let sender = from.sender()?;
            let taken = Taken { floor: from.varint()?, taken: ranges::decode(from)?, refused: from.varint()? };
            match sender {
                Sender::Session(session) => table.sessions.insert(session, taken),
                Sender::RemoteQueue(queue) => table.origins.insert(queue, taken),
            };
        }
        Ok(table)
    }
}

impl Taken {
    /// Refuses the sequence. Lower ones that are not in the set count as refused too.
    pub(crate) fn refuse(&mut self, sequence: u64) {
        self.refused = self.refused.max(sequence);
    }

    /// Bounds the set, because gaps may never close. The oldest range is dropped, so a message in it counts as new if
    /// it is resent.
    fn bound(&mut self) {
        while self.taken.fragments() > MAX_FRAGMENTS {
            let Some(oldest) = self.taken.iter().next() else { return };
            self.taken.remove(oldest);
        }
    }

    fn take_runs(&mut self, runs: &[(u64, u64)]) {
        for &(first, last) in runs {
            self.take(first, last);
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_varint(self.floor);
        ranges::encode(&self.taken, out);
        out.put_varint(self.refused);
    }

    /// Adds the inclusive range to the set, without the part below the floor.
    pub(crate) fn take(&mut self, first: u64, last: u64) {
        self.taken.insert(first.max(self.floor)..last.saturating_add(1));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use warren_types::{Boot, Incarnation, NodeId, Process};

    fn session() -> Session {
        let process = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(1) };
        Session::new(process, 1, 1, 0)
    }

    #[test]
    fn a_lookup_distinguishes_accepted_refused_settled_and_new_sequences() {
        let mut table = SessionTable::default();
        table.publish(session(), 4, &[(4, 5), (8, 8)]);
        let taken = table.get(&session()).unwrap();
        assert_eq!(taken.look_up(3), Sequence::Settled);
        assert_eq!(taken.look_up(5), Sequence::Taken);
        assert_eq!(taken.look_up(6), Sequence::Refused);
        assert_eq!(taken.look_up(8), Sequence::Taken);
        assert_eq!(taken.look_up(9), Sequence::New);
        assert_eq!(taken.highest(), 8);
    }

    #[test]
    fn the_highest_refused_sequence_stays_refused() {
        let mut table = SessionTable::default();
        table.publish(session(), 1, &[(1, 2)]);
        table.refuse(session(), 1, &[(3, 4)]);
        let taken = table.get(&session()).unwrap();
        assert_eq!((taken.look_up(4), taken.look_up(5), taken.highest()), (Sequence::Refused, Sequence::New, 4));
    }

    #[test]
    fn a_floor_above_all_sequences_empties_the_set() {
        let mut table = SessionTable::default();
        table.publish(session(), 1, &[(1, 5)]);
        table.publish(session(), 20, &[]);
        let taken = table.get(&session()).unwrap();
        assert_eq!(taken.highest(), 19);
        assert_eq!(taken.look_up(19), Sequence::Settled);
        assert_eq!(taken.look_up(20), Sequence::New);
    }

    #[test]
    fn replay_over_a_later_table_changes_nothing() {
        let mut table = SessionTable::default();
        table.publish(session(), 1, &[(1, 5)]);
        table.publish(session(), 4, &[(6, 9)]);
        let later = table.clone();
        table.publish(session(), 1, &[(1, 5)]);
        assert_eq!(table, later);
    }

    #[test]
    fn an_origins_gaps_are_bounded_and_evicted_sequences_count_as_new() {
        let mut table = SessionTable::default();
        let origin = RemoteQueue { cluster: 1, name: 2, queue: 3 };
        for sequence in (2..).step_by(2).take(MAX_FRAGMENTS + 10) {
            table.arrived(origin, 1, &[(sequence, sequence)]);
        }
        let taken = table.origin(&origin).unwrap();
        assert_eq!(taken.taken.fragments(), MAX_FRAGMENTS);
        assert_eq!(taken.look_up(2), Sequence::Refused);
        assert_eq!(taken.look_up(22), Sequence::Taken);
    }

    #[test]
    fn the_table_round_trips() {
        let mut table = SessionTable::default();
        table.publish(session(), 2, &[(3, 5), (7, 9)]);
        table.refuse(session(), 2, &[(11, 12)]);
        table.arrived(RemoteQueue { cluster: 1, name: 2, queue: 3 }, 1, &[(4, 6)]);
        let mut bytes = BytesMut::new();
        table.encode(&mut bytes);
        assert_eq!(SessionTable::decode(&mut Reader::new(&bytes)).unwrap(), table);
    }
}

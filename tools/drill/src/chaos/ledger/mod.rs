//! The checker. A ledger records what the clients of one flow saw, and compares that with the flow's guarantees.
//!
//! A message is published once and never retried, so every duplicate comes from the broker. A message without a
//! confirm may or may not have been stored, at any later time.

mod past;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes, BytesMut};
use rand::rngs::SmallRng;
use rand::{RngCore, SeedableRng};
use warren_load::{Bodies, STAMP_SIZE, Stamp};
use warren_types::plural;

use self::past::{Consumed, Times};
pub(super) use self::past::{RestoreBounds, now};

/// The maximum number of violations that a ledger describes. One bug often causes thousands.
const MAX_VIOLATIONS: usize = 3;

/// The order in which the messages of one key are delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Any,
    /// Publish order, except for deliveries that are marked as redelivered.
    Fifo,
    /// Publish order without exception, as in message groups.
    Strict,
}

/// When a message may be delivered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duplicates {
    Allowed,
    /// Only if it is marked as redelivered, or read again at the same offset.
    Marked,
}

/// The guarantees of a flow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Guarantees {
    pub(super) order: Order,
    pub(super) duplicates: Duplicates,
    /// The messages take this many keys in turn: priorities, groups, record keys or topics.
    pub(super) keys: u64,
    /// Whether a message replaces the earlier ones of its key, as in compacted topics and retained messages.
    pub(super) keeps_latest: bool,
}

impl Guarantees {
    pub(super) const QUEUE: Self =
        Self { order: Order::Fifo, duplicates: Duplicates::Marked, keys: 1, keeps_latest: false };
    pub(super) const AT_LEAST_ONCE: Self = Self { order: Order::Any, duplicates: Duplicates::Allowed, ..Self::QUEUE };
}

/// A message to publish.
#[derive(Clone, Debug)]
pub(super) struct Message {
    pub(super) sequence: u64,
    pub(super) key: u64,
    pub(super) body: Bytes,
}

/// How a message was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    First,
    Redelivered,
    /// At this offset of a log.
    At(u64),
}

/// One delivery of a message to a copy.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    sequence: u64,
    delivery: Delivery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Unknown,
    Confirmed,
    /// It was aborted or deleted, and must not be delivered.
    Removed,
}

/// The history of one flow. Each of its *copies*, such as the queues behind a fanout, must receive all messages.
#[derive(Debug)]
pub(super) struct Ledger {
    flow: u32,
    guarantees: Guarantees,
    /// By sequence number.
    outcomes: Vec<Outcome>,
    /// The deliveries of each copy, in order of arrival.
    copies: Vec<Vec<Arrival>>,
    /// Messages below this sequence number may have been deleted on request.
    deletable_below: u64,
    violations: Vec<String>,
    times: Times,
}

/// The body of a message. It is incompressible, and its stamp determines all its bytes.
fn body(flow: u32, sequence: u64, size: usize) -> Bytes {
    let size = size.max(STAMP_SIZE);
    let stamp = Stamp { run: flow, publisher: u32::try_from(size).unwrap_or(u32::MAX), sequence, intended: 0 };
    let mut body = BytesMut::with_capacity(size);
    body.put(Bodies::new(STAMP_SIZE).stamped(&stamp));
    body.resize(size, 0);
    SmallRng::seed_from_u64(u64::from(flow) << 40 | sequence).fill_bytes(&mut body[STAMP_SIZE..]);
    body.freeze()
}

impl Ledger {
    pub(super) fn new(flow: u32, guarantees: Guarantees, copies: usize) -> Self {
        let copies = vec![Vec::new(); copies];
        Self {
            flow,
            guarantees,
            outcomes: Vec::new(),
            copies,
            deletable_below: 0,
            violations: Vec::new(),
            times: Times::default(),
        }
    }

    /// The number of messages so far, which is the next sequence number.
    pub(super) fn published(&self) -> u64 {
        self.outcomes.len() as u64
    }

    /// The confirmed messages that have not been removed.
    pub(super) fn confirmed(&self) -> impl DoubleEndedIterator<Item = u64> {
        (0..self.published()).filter(|sequence| self.outcome(*sequence) == Outcome::Confirmed)
    }

    fn outcome(&self, sequence: u64) -> Outcome {
        self.outcomes[sequence as usize]
    }

    fn key(&self, sequence: u64) -> u64 {
        sequence % self.guarantees.keys
    }

    /// Creates the next message, with a body of `size` bytes.
    pub(super) fn publish(&mut self, size: usize) -> Message {
        let sequence = self.published();
        self.outcomes.push(Outcome::Unknown);
        self.times.sent.push(now());
        Message { sequence, key: self.key(sequence), body: body(self.flow, sequence, size) }
    }

    pub(super) fn confirm(&mut self, sequence: u64) {
        self.outcomes[sequence as usize] = Outcome::Confirmed;
        self.times.confirmed.entry(sequence).or_insert_with(now);
    }

    /// Records that a message must never be delivered.
    pub(super) fn remove(&mut self, sequence: u64) {
        self.outcomes[sequence as usize] = Outcome::Removed;
    }

    /// Allows the loss of all messages below `sequence`, and returns the previous limit.
    pub(super) fn allow_deletion(&mut self, sequence: u64) -> u64 {
        std::mem::replace(&mut self.deletable_below, sequence)
    }

    pub(super) fn violate(&mut self, violation: String) {
        if self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(violation);
        }
    }

    /// Records a delivery, and verifies every byte of its body.
    pub(super) fn deliver(&mut self, copy: usize, received: &[u8], delivery: Delivery) {
        let stamp = Stamp::read(received);
        let is_intact = |stamp: Stamp| body(stamp.run, stamp.sequence, received.len()) == received;
        self.deliver_stamp(copy, stamp.filter(|stamp| is_intact(*stamp)), delivery);
    }

    /// Records a delivery of which only the stamp is known.
    pub(super) fn deliver_stamp(&mut self, copy: usize, stamp: Option<Stamp>, delivery: Delivery) {
        match stamp {
            Some(stamp) if stamp.run == self.flow && stamp.sequence < self.published() => {
                self.copies[copy].push(Arrival { sequence: stamp.sequence, delivery });
                if !matches!(delivery, Delivery::At(_)) {
                    self.times.consumed.push(Consumed { sequence: stamp.sequence, at: now() });
                }
            }
            Some(_) => self.violate("received a message of another flow".to_owned()),
            None => self.violate("received a corrupt message".to_owned()),
        }
    }

    /// The offset after the highest one that a copy has received.
    pub(super) fn next_offset(&self, copy: usize) -> u64 {
        let mut next = 0;
        for arrival in &self.copies[copy] {
            if let Delivery::At(offset) = arrival.delivery {
                next = next.max(offset + 1);
            }
        }
        next
    }

    /// A ledger with the outcomes so far and one empty copy, to check a backup that begins now.
    pub(super) fn snapshot(&self) -> Self {
        Self { outcomes: self.outcomes.clone(), ..Self::new(self.flow, self.guarantees, 1) }
    }

    /// Adds the messages that were published since this snapshot was taken. The backup may contain them.
    pub(super) fn extend_to(&mut self, published: u64) {
        self.outcomes.resize(published as usize, Outcome::Unknown);
    }

    /// Describes the confirmed messages that a copy has not received yet, if there are any.
    pub(super) fn missing(&self) -> Option<String> {
        self.copies.iter().enumerate().find_map(|(copy, deliveries)| {
            let missing = if self.guarantees.keeps_latest { self.outdated(deliveries) } else { self.lost(deliveries) };
            let first = missing.first()?;
            let last = missing.last()?;
            let count = plural(missing.len(), "confirmed message");
            Some(format!("copy {copy} lacks {count} between {first} and {last}, of {}", self.published()))
        })
    }

    fn lost(&self, deliveries: &[Arrival]) -> Vec<u64> {
        let delivered: BTreeSet<u64> = deliveries.iter().map(|arrival| arrival.sequence).collect();
        self.confirmed().filter(|sequence| *sequence >= self.deletable_below && !delivered.contains(sequence)).collect()
    }

    /// The last confirmed message of each key, unless it or an unconfirmed one is the key's value.
    fn outdated(&self, deliveries: &[Arrival]) -> Vec<u64> {
        let values: BTreeMap<u64, u64> =
            deliveries.iter().map(|arrival| (self.key(arrival.sequence), arrival.sequence)).collect();
        let latest: BTreeMap<u64, u64> = self.confirmed().map(|sequence| (self.key(sequence), sequence)).collect();
        let is_current = |key: &u64, latest: u64| {
            values.get(key).is_some_and(|value| *value == latest || self.outcome(*value) == Outcome::Unknown)
        };
        latest.iter().filter(|(key, latest)| !is_current(key, **latest)).map(|(_, latest)| *latest).collect()
    }

    /// All violations so far. Missing messages may still arrive, and are not included.
    pub(super) fn violations(&self) -> Vec<String> {
        let per_copy = self.copies.iter().flat_map(|copy| [self.repeated(copy), self.reordered(copy)]);
        let all = per_copy.chain([self.resurrected(), self.moved()]).flatten();
        self.violations.iter().cloned().chain(all).collect()
    }

    fn resurrected(&self) -> Option<String> {
        let is_removed = |arrival: &&Arrival| self.outcome(arrival.sequence) == Outcome::Removed;
        let sequence = self.copies.iter().flatten().find(is_removed)?.sequence;
        Some(format!("message {sequence} was delivered although it was aborted or deleted"))
    }

    fn repeated(&self, deliveries: &[Arrival]) -> Option<String> {
        if self.guarantees.duplicates == Duplicates::Allowed {
            return None;
        }
        let mut seen = BTreeMap::new();
        for &Arrival { sequence, delivery } in deliveries {
            let is_duplicate = match seen.insert(sequence, delivery) {
                None => false,
                Some(earlier @ Delivery::At(_)) => earlier != delivery,
                Some(_) => delivery == Delivery::First,
            };
            if is_duplicate {
                return Some(format!("message {sequence} was duplicated"));
            }
        }
        None
    }

    /// An offset that held two different messages, in any copy.
    fn moved(&self) -> Option<String> {
        let mut log = BTreeMap::new();
        for &Arrival { sequence, delivery } in self.copies.iter().flatten() {
            let Delivery::At(offset) = delivery else { continue };
            if let Some(earlier) = log.insert(offset, sequence)
                && earlier != sequence
            {
                return Some(format!("offset {offset} held message {earlier}, and later message {sequence}"));
            }
        }
        None
    }

    fn reordered(&self, deliveries: &[Arrival]) -> Option<String> {
        let mut highest = BTreeMap::new();
        let mut offsets = BTreeSet::new();
        for &Arrival { sequence, delivery } in deliveries {
            if self.outcome(sequence) != Outcome::Confirmed {
                continue;
            }
            let must_be_in_order = match (self.guarantees.order, delivery) {
                (Order::Any, _) | (Order::Fifo, Delivery::Redelivered) => false,
                // A reader may return to an offset.
                (_, Delivery::At(offset)) => offsets.insert(offset),
                _ => true,
            };
            if !must_be_in_order {
                continue;
            }
            if let Some(later) = highest.insert(self.key(sequence), sequence)
                && later > sequence
            {
                return Some(format!("message {sequence} was delivered after message {later}"));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::Delivery::{At, First, Redelivered};
    use super::*;

    /// Four messages, of which the last is unconfirmed, and these deliveries.
    fn ledger(guarantees: Guarantees, deliveries: &[(usize, Delivery)]) -> Ledger {
        let mut ledger = Ledger::new(7, guarantees, 1);
        let messages = [100, 5000, 0, 100].map(|size| ledger.publish(size));
        (0..3).for_each(|sequence| ledger.confirm(sequence));
        deliveries.iter().for_each(|(nth, delivery)| ledger.deliver(0, &messages[*nth].body, *delivery));
        ledger
    }

    #[test]
    fn redeliveries_and_late_unconfirmed_messages_are_legal() {
        for deliveries in [
            &[(3, First), (0, First), (2, First), (1, Redelivered), (0, Redelivered)][..],
            &[(0, At(0)), (1, At(1)), (0, At(0)), (1, At(1)), (2, At(2))],
        ] {
            let ledger = ledger(Guarantees::QUEUE, deliveries);
            assert_eq!((ledger.violations(), ledger.missing()), (vec![], None));
        }
    }

    #[test]
    fn each_anomaly_is_reported() {
        let strict = Guarantees { order: Order::Strict, keys: 2, ..Guarantees::QUEUE };
        for (guarantees, deliveries, expected) in [
            (Guarantees::QUEUE, &[(0, First), (0, First)][..], "message 0 was duplicated"),
            (Guarantees::QUEUE, &[(0, At(0)), (0, At(1))], "message 0 was duplicated"),
            (Guarantees::QUEUE, &[(3, At(0)), (1, At(0))], "offset 0 held message 3, and later message 1"),
            (Guarantees::QUEUE, &[(1, First), (0, First)], "message 0 was delivered after message 1"),
            (strict, &[(2, First), (1, First), (0, Redelivered)], "message 0 was delivered after message 2"),
        ] {
            assert_eq!(ledger(guarantees, deliveries).violations(), [expected]);
        }
    }

    #[test]
    fn foreign_corrupt_and_removed_messages_are_reported() {
        let mut ledger = ledger(Guarantees::AT_LEAST_ONCE, &[(1, First)]);
        ledger.deliver(0, &body(8, 0, 100), First);
        ledger.deliver(0, &body(7, 0, 100)[..99], First);
        ledger.remove(1);
        let found = ledger.violations().join("; ");
        assert!(["another flow", "corrupt", "message 1 was delivered although"].iter().all(|it| found.contains(it)));
    }

    #[test]
    fn loss_is_reported_unless_the_messages_were_deleted_or_replaced() {
        let mut queue = ledger(Guarantees::QUEUE, &[(2, First)]);
        assert_eq!(queue.missing().as_deref(), Some("copy 0 lacks 2 confirmed messages between 0 and 1, of 4"));
        queue.allow_deletion(2);
        assert_eq!(queue.missing(), None);

        let table = Guarantees { keys: 2, keeps_latest: true, ..Guarantees::AT_LEAST_ONCE };
        assert_eq!(ledger(table, &[(2, First), (3, First)]).missing(), None);
        assert!(ledger(table, &[(2, First), (1, First), (0, First)]).missing().is_some());
    }
}

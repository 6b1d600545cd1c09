//! Tracks the publishes of one channel: the queues that have yet to answer each of them, and the confirms that are due.
//!
//! Every publish has a sequence number, even without confirms. Queues deduplicate by that number (REPLICATION.md §4.8),
//! and unanswered publishes count against the connection's publish budget.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use warren_shard::step::Refusal;
use warren_types::QueueId;

/// A confirm for the publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    /// All queues have accepted the publish with this tag.
    Ack {
        /// The publish's number. The first publish after confirms were enabled is 1.
        tag: u64,
        /// Whether the confirm also covers all lower tags that are still unconfirmed.
        multiple: bool,
    },
    /// A queue has rejected the publish with this tag.
    Nack {
        /// The publish's number. The first publish after confirms were enabled is 1.
        tag: u64,
    },
}

/// Publishes that queues have not answered yet, and confirms that are not sent yet.
#[derive(Debug)]
pub(crate) struct ConfirmTracker {
    /// The sequence number of `slots[0]`.
    first: u64,
    slots: VecDeque<Slot>,
    /// The last sequence number before confirms were enabled; `None` if they are not enabled.
    base: Option<u64>,
    /// Publishes that all queues have answered since the last [`ConfirmTracker::take_due`]: the
    /// sequence number, and whether to confirm it.
    due: Vec<(u64, bool)>,
    /// By sequence number: the first queue that has refused a publish, until the confirm is sent.
    refusals: BTreeMap<u64, (QueueId, Refusal)>,
    /// The number of publishes that wait for a queue.
    waiting: usize,
    /// Their size in bytes.
    bytes: usize,
    /// The answers that they wait for, beyond one for each.
    copies: usize,
}

#[derive(Debug)]
struct Slot {
    awaited: Awaited,
    rejected: bool,
    bytes: u32,
}

/// The queues that have yet to answer a publish. Nearly always there is one.
#[derive(Debug)]
enum Awaited {
    None,
    One(QueueId),
    Many(Box<Fanout>),
}

#[derive(Debug)]
struct Fanout {
    /// Sorted. Shared with the cached route.
    targets: Arc<[QueueId]>,
    /// One bit for each target, set once it has answered.
    answered: Vec<u64>,
    left: usize,
}

impl Awaited {
    fn new(targets: &Arc<[QueueId]>) -> Self {
        match targets.len() {
            0 => Self::None,
            1 => Self::One(targets[0]),
            left => Self::Many(Box::new(Fanout {
                targets: Arc::clone(targets),
                answered: vec![0; left.div_ceil(64)],
                left,
            })),
        }
    }

    fn contains(&self, queue: QueueId) -> bool {
        match self {
            Self::None => false,
            Self::One(waited) => *waited == queue,
            Self::Many(fanout) => fanout
                .targets
                .binary_search(&queue)
                .is_ok_and(|index| fanout.answered[index / 64] & (1u64 << (index % 64)) == 0),
        }
    }

    /// Records a queue's answer. Returns whether it was awaited.
    fn remove(&mut self, queue: QueueId) -> bool {
        match self {
            Self::None => false,
            Self::One(waited) => {
                let hit = *waited == queue;
                if hit {
                    *self = Self::None;
                }
                hit
            }
            Self::Many(fanout) => {
                let Ok(index) = fanout.targets.binary_search(&queue) else { return false };
                let word = index / 64;
                let bit = 1u64 << (index % 64);
                if fanout.answered[word] & bit != 0 {
                    return false;
                }
                fanout.answered[word] |= bit;
                fanout.left -= 1;
                if fanout.left == 0 {
                    *self = Self::None;
                }
                true
            }
        }
    }
}

impl ConfirmTracker {
    /// Creates an empty tracker whose first publish gets this sequence number.
    #[inline]
    pub(crate) fn new(first: u64) -> Self {
        Self {
            first,
            slots: VecDeque::new(),
            base: None,
            due: Vec::new(),
            refusals: BTreeMap::new(),
            waiting: 0,
            bytes: 0,
            copies: 0,
        }
    }

    /// Confirms all later publishes, with tags that start at 1. Repeating the call has no effect.
    pub(crate) fn enable(&mut self) {
        let before_next = self.next_sequence() - 1;
        self.base.get_or_insert(before_next);
    }

    /// Whether confirms are enabled.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.base.is_some()
    }

    /// The sequence number of the next publish.
    #[inline]
    pub(crate) fn next_sequence(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// Records a publish of this many bytes to these queues (sorted, without duplicates) and
    /// returns its sequence number. Without any queue it is confirmed immediately.
    pub(crate) fn publish(&mut self, targets: &Arc<[QueueId]>, bytes: usize) -> u64 {
        let sequence = self.next_sequence();
        let awaited = Awaited::new(targets);
        if matches!(awaited, Awaited::None) {
            self.due.push((sequence, true));
            self.slots.push_back(Slot { awaited, rejected: false, bytes: 0 });
        } else {
            self.waiting += 1;
            self.copies += targets.len() - 1;
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            self.bytes += bytes as usize;
            self.slots.push_back(Slot { awaited, rejected: false, bytes });
        }
        sequence
    }

    /// Records a publish that is sent to no queue and must not be confirmed.
    pub(crate) fn reject(&mut self) {
        self.due.push((self.next_sequence(), false));
        self.slots.push_back(Slot { awaited: Awaited::None, rejected: true, bytes: 0 });
    }

    /// Records a queue's answer to these publishes (inclusive ranges of sequence numbers).
    /// Unexpected and repeated answers are ignored.
    pub(crate) fn on_answer(&mut self, queue: QueueId, ranges: &[(u64, u64)], accepted: bool) {
        let end = self.next_sequence();
        for &(low, high) in ranges {
            for sequence in low.max(self.first)..high.saturating_add(1).min(end) {
                let slot = &mut self.slots[(sequence - self.first) as usize];
                if !slot.awaited.remove(queue) {
                    continue;
                }
                slot.rejected |= !accepted;
                if matches!(slot.awaited, Awaited::None) {
                    self.waiting -= 1;
                    self.bytes -= slot.bytes as usize;
                    self.due.push((sequence, !slot.rejected));
                } else {
                    self.copies -= 1;
                }
            }
        }
    }

    /// Records why a queue refuses these publishes. Call it before [`ConfirmTracker::on_answer`].
    pub(crate) fn note_refusal(&mut self, queue: QueueId, ranges: &[(u64, u64)], why: Refusal) {
        let Some(base) = self.base else { return };
        for &(low, high) in ranges {
            for sequence in low.max(self.first).max(base + 1)..high.saturating_add(1).min(self.next_sequence()) {
                if self.slots[(sequence - self.first) as usize].awaited.contains(queue) {
                    self.refusals.entry(sequence).or_insert((queue, why));
                }
            }
        }
    }

    /// Takes the refusals of the publishes whose confirms are due, by tag.
    #[inline]
    pub(crate) fn take_refusals(&mut self) -> BTreeMap<u64, (QueueId, Refusal)> {
        let Some(base) = self.base.filter(|_| !self.refusals.is_empty()) else { return BTreeMap::new() };
        let refused = self.due.iter().filter_map(|(sequence, _)| self.refusals.remove_entry(sequence));
        refused.map(|(sequence, refusal)| (sequence - base, refusal)).collect()
    }

    /// Whether the oldest publish waits for one of these queues, although nearly all later publishes are answered.
    #[inline]
    pub(crate) fn is_lagging(&self, targets: &[QueueId]) -> bool {
        self.slots.len() > MIN_LAG + LAG_RATIO * self.waiting
            && self.slots.front().is_some_and(|oldest| targets.iter().any(|queue| oldest.awaited.contains(*queue)))
    }

    /// The number of publishes that wait for a queue.
    #[inline]
    pub(crate) fn waiting(&self) -> usize {
        self.waiting
    }

    /// The size of these publishes in bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The answers that these publishes wait for, beyond one for each.
    pub(crate) fn copies(&self) -> usize {
        self.copies
    }

    /// Whether [`ConfirmTracker::take_due`] has any confirms.
    #[inline]
    pub(crate) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// How many acks and nacks the next [`ConfirmTracker::take_due`] represents.
    #[inline]
    pub(crate) fn count_due(&self) -> (u64, u64) {
        let Some(base) = self.base else { return (0, 0) };
        let count =
            |wanted| self.due.iter().filter(|(sequence, accepted)| *sequence > base && *accepted == wanted).count();
        (count(true) as u64, count(false) as u64)
    }

    /// Takes the confirms that are due, nacks first. An ack with `multiple` covers all lower tags
    /// that the client still waits for. So it must not pass a publish that a queue has not
    /// answered, nor a nack that has not been sent.
    pub(crate) fn take_due(&mut self, mut send: impl FnMut(Confirm)) {
        self.due.sort_unstable();
        while self.slots.front().is_some_and(|slot| matches!(slot.awaited, Awaited::None)) {
            self.slots.pop_front();
            self.first += 1;
        }
        if let Some(base) = self.base {
            for &(sequence, _) in self.due.iter().filter(|&&(sequence, accepted)| sequence > base && !accepted) {
                send(Confirm::Nack { tag: sequence - base });
            }
            let mut acks = self.due.iter().filter(|&&(sequence, accepted)| sequence > base && accepted).peekable();
            let mut last_below = None;
            let mut below = 0;
            while let Some(&&(sequence, _)) = acks.peek() {
                if sequence >= self.first {
                    break;
                }
                last_below = Some(sequence);
                below += 1;
                acks.next();
            }
            if let Some(sequence) = last_below {
                send(Confirm::Ack { tag: sequence - base, multiple: below > 1 });
            }
            for &(sequence, _) in acks {
                send(Confirm::Ack { tag: sequence - base, multiple: false });
            }
        }
        self.due.clear();
        if self.due.capacity() > IDLE_CAPACITY && self.waiting == 0 {
            self.due.shrink_to(IDLE_CAPACITY);
            self.slots.shrink_to(IDLE_CAPACITY);
        }
    }
}

/// The capacity that an idle channel may retain after a burst.
const IDLE_CAPACITY: usize = 1024;
/// A queue lags if the publishes since its oldest unanswered one exceed this number, plus [`LAG_RATIO`] for each
/// unanswered publish.
const MIN_LAG: usize = 64;
const LAG_RATIO: usize = 8;

/// The unanswered publishes of all trackers of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unconfirmed {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
    /// See [`ConfirmTracker::copies`].
    pub(crate) copies: usize,
}

impl Unconfirmed {
    /// Changes one of the trackers and adjusts the totals.
    #[inline]
    pub(crate) fn update<T>(
        &mut self,
        tracker: &mut ConfirmTracker,
        change: impl FnOnce(&mut ConfirmTracker) -> T,
    ) -> T {
        self.release(tracker);
        let result = change(tracker);
        self.messages += tracker.waiting;
        self.bytes += tracker.bytes;
        self.copies += tracker.copies;
        result
    }

    /// Removes a tracker's publishes from the totals.
    #[inline]
    pub(crate) fn release(&mut self, tracker: &ConfirmTracker) {
        self.messages -= tracker.waiting;
        self.bytes -= tracker.bytes;
        self.copies -= tracker.copies;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    fn queues(ids: &[u64]) -> Arc<[QueueId]> {
        ids.iter().copied().map(QueueId).collect()
    }

    fn answers(tracker: &mut ConfirmTracker) -> Vec<Confirm> {
        let mut out = Vec::new();
        tracker.take_due(|answer| out.push(answer));
        out
    }

    #[test]
    fn contiguous_confirms_become_one_multiple_ack() {
        let mut tracker = ConfirmTracker::new(1);
        tracker.enable();
        for _ in 0..5 {
            tracker.publish(&queues(&[7]), 10);
        }
        tracker.on_answer(QueueId(7), &[(1, 3)], true);
        assert_eq!(answers(&mut tracker), [Confirm::Ack { tag: 3, multiple: true }]);
        assert_eq!((tracker.waiting(), tracker.bytes()), (2, 20));
        tracker.on_answer(QueueId(7), &[(5, 5)], true);
        assert_eq!(answers(&mut tracker), [Confirm::Ack { tag: 5, multiple: false }]);
        tracker.on_answer(QueueId(7), &[(4, 4)], true);
        assert_eq!(answers(&mut tracker), [Confirm::Ack { tag: 4, multiple: false }]);
        assert_eq!((tracker.waiting(), tracker.bytes()), (0, 0));
    }

    #[test]
    fn one_refusal_among_several_queues_is_a_nack_once_all_have_answered() {
        let mut tracker = ConfirmTracker::new(1);
        tracker.enable();
        tracker.publish(&queues(&[1, 2]), 1);
        tracker.on_answer(QueueId(1), &[(1, 1)], false);
        assert_eq!(answers(&mut tracker), []);
        tracker.on_answer(QueueId(2), &[(1, 1)], true);
        assert_eq!(answers(&mut tracker), [Confirm::Nack { tag: 1 }]);
    }

    #[test]
    fn publishes_before_enabling_are_not_confirmed_or_numbered() {
        let mut tracker = ConfirmTracker::new(41);
        assert_eq!(tracker.publish(&queues(&[1]), 1), 41);
        tracker.enable();
        assert_eq!(tracker.publish(&queues(&[1]), 1), 42);
        tracker.enable();
        tracker.on_answer(QueueId(1), &[(1, 100)], true);
        assert_eq!(tracker.count_due(), (1, 0));
        assert_eq!(answers(&mut tracker), [Confirm::Ack { tag: 1, multiple: false }]);
    }

    #[test]
    fn a_publish_to_no_queue_is_confirmed_immediately() {
        let mut tracker = ConfirmTracker::new(1);
        tracker.enable();
        tracker.publish(&queues(&[]), 9);
        assert_eq!(tracker.bytes(), 0);
        assert_eq!(answers(&mut tracker), [Confirm::Ack { tag: 1, multiple: false }]);
    }

    #[test]
    fn unexpected_and_repeated_answers_are_ignored() {
        let mut tracker = ConfirmTracker::new(5);
        tracker.enable();
        tracker.publish(&queues(&[1, 2]), 1);
        for _ in 0..2 {
            tracker.on_answer(QueueId(1), &[(0, 3), (5, 5), (9, u64::MAX)], true);
            tracker.on_answer(QueueId(3), &[(5, 5)], false);
        }
        assert_eq!(answers(&mut tracker), []);
        assert_eq!(tracker.waiting(), 1);
    }

    /// A step of the test below.
    #[derive(Clone, Debug)]
    enum Step {
        Publish(BTreeSet<u64>),
        Answer { queue: u64, low: u64, length: u64, accepted: bool },
        Send,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            proptest::collection::btree_set(1u64..5, 0..4).prop_map(Step::Publish),
            (1u64..6, 0u64..40, 0u64..10, proptest::bool::weighted(0.8))
                .prop_map(|(queue, low, length, accepted)| Step::Answer { queue, low, length, accepted }),
            Just(Step::Send),
        ]
    }

    proptest! {
        /// Compares with a model of the client: each publish gets exactly one confirm, the right
        /// one, and never before all its queues have answered.
        #[test]
        fn every_publish_is_answered_exactly_once_and_never_early(steps in proptest::collection::vec(step(), 0..200)) {
            let mut tracker = ConfirmTracker::new(1);
            tracker.enable();
            let mut pending: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
            let mut rejected: BTreeSet<u64> = BTreeSet::new();
            let mut unanswered: BTreeSet<u64> = BTreeSet::new();
            let mut published = 0;
            for step in steps.into_iter().chain((1..5).map(|queue| Step::Answer { queue, low: 0, length: 1000, accepted: true })).chain([Step::Send]) {
                match step {
                    Step::Publish(targets) => {
                        let ids: Vec<u64> = targets.iter().copied().collect();
                        published = tracker.publish(&queues(&ids), 3);
                        unanswered.insert(published);
                        pending.insert(published, targets);
                    }
                    Step::Answer { queue, low, length, accepted } => {
                        tracker.on_answer(QueueId(queue), &[(low, low + length)], accepted);
                        for (sequence, awaited) in pending.range_mut(low..=low + length) {
                            if awaited.remove(&queue) && !accepted {
                                rejected.insert(*sequence);
                            }
                        }
                    }
                    Step::Send => {
                        let mut sent = Vec::new();
                        tracker.take_due(|answer| sent.push(answer));
                        for answer in sent {
                            let (covered, accepted): (Vec<u64>, bool) = match answer {
                                Confirm::Ack { tag, multiple: true } => (unanswered.range(..=tag).copied().collect(), true),
                                Confirm::Ack { tag, multiple: false } => (vec![tag], true),
                                Confirm::Nack { tag } => (vec![tag], false),
                            };
                            for sequence in covered {
                                prop_assert!(unanswered.remove(&sequence), "answered twice: {sequence}");
                                prop_assert!(pending[&sequence].is_empty(), "answered early: {sequence}");
                                prop_assert_eq!(accepted, !rejected.contains(&sequence));
                            }
                        }
                        let open = pending.values().filter(|awaited| !awaited.is_empty()).count();
                        prop_assert_eq!(tracker.waiting(), open);
                        prop_assert_eq!(tracker.bytes(), 3 * open);
                        prop_assert_eq!(unanswered.len(), open);
                    }
                }
            }
            prop_assert_eq!(tracker.next_sequence(), published + 1);
            prop_assert!(unanswered.is_empty());
        }
    }

    #[test]
    fn only_a_queue_that_others_have_overtaken_is_lagging() {
        let stalled = QueueId(1);
        let healthy = QueueId(2);
        let mut tracker = ConfirmTracker::new(1);
        tracker.publish(&queues(&[1, 2]), 10);
        for _ in 0..200 {
            tracker.publish(&queues(&[2]), 10);
        }
        assert!(!tracker.is_lagging(&[stalled]));
        tracker.on_answer(healthy, &[(1, 201)], true);
        assert!(tracker.is_lagging(&[stalled]));
        assert!(!tracker.is_lagging(&[healthy]));
        tracker.on_answer(stalled, &[(1, 1)], true);
        assert!(!tracker.is_lagging(&[stalled]));
    }
}

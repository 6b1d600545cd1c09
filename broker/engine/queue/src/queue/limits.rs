//! Priorities, expiry, length limits and the retirement of single messages.

use std::hash::Hash;
use std::ops::Range;

use super::{Arrival, Queue, Stage};
use crate::MAX_DUE;
use crate::requeued::FRONT;

/// How long after its due time a newly committed message is still offered to waiting consumers, in milliseconds. It
/// covers a commit that waits for the removal of a crashed mirror, but not one that waits for a node to return.
const MAX_FRESH_OVERDUE: u64 = 5_000;

/// A number of messages, and the bytes of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The number of messages.
    pub messages: u64,
    /// The bytes of their bodies.
    pub bytes: u64,
}

impl Volume {
    /// This many of its messages, if all have the same size.
    #[must_use]
    pub fn part(self, messages: u64) -> Self {
        let messages = messages.min(self.messages);
        let bytes = (u128::from(self.bytes) * u128::from(messages)).checked_div(self.messages.into()).unwrap_or(0);
        Self { messages, bytes: bytes as u64 }
    }
}

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Adds a committed message. If it is in the queue already, only its priority, due time and body size are updated.
    pub fn arrived(&mut self, arrival: Arrival) {
        let Arrival { offset, priority, due, weight, body } = arrival;
        self.ready.weigh(offset, body);
        if let Some(due) = due {
            self.timetable.put(offset, due);
        }
        self.reserved.set_lane(offset, priority);
        if self.contains(offset) {
            self.sizes.weigh_one(offset, weight);
        } else {
            self.sizes.add(offset, weight);
            self.ready.insert(offset, priority);
        }
        self.next = self.next.max(offset + 1);
    }

    /// Adds committed messages with the lowest priority and no size. [`Self::arrived`] and [`Self::raise`] supply their
    /// metadata later.
    pub fn add_unexamined(&mut self, offsets: Range<u64>) {
        self.next = self.next.max(offsets.end);
        self.sizes.add_unweighed(offsets.clone());
        self.ready.insert_range(offsets);
    }

    /// Incrementally removes the due times of messages that have left the queue.
    #[inline]
    pub(super) fn sweep_due_times(&mut self) {
        if !self.timetable.is_large() {
            return;
        }
        let ready = &self.ready;
        let holds = &self.holds;
        let reserved = &self.reserved;
        let delayed = &self.delayed;
        let is_live = |offset| {
            ready.contains(offset)
                || holds.contains_key(&offset)
                || reserved.contains(offset)
                || delayed.contains(offset)
        };
        self.timetable.sweep(ready.all().len() + holds.len() as u64 + reserved.idle() + delayed.len(), is_live);
    }

    /// Clears all due times, before the messages are examined again.
    pub fn clear_due_times(&mut self) {
        self.timetable.clear();
        self.is_behind = false;
        self.holds.values_mut().for_each(|hold| hold.overdue = false);
        self.reserved.clear_overdue();
    }

    /// When the next message may be due. That message may have left the queue already.
    #[must_use]
    pub fn next_due(&self) -> Option<u64> {
        if self.overdue.is_empty() { self.timetable.next() } else { Some(0) }
    }

    /// Retires the ready messages that are due, and returns them in order of their due times. A held message is retired
    /// when it is returned. Messages from `fresh` on are left for the next call, because waiting consumers must be
    /// offered them first, unless they are overdue by more than five seconds.
    ///
    /// It examines at most [`MAX_DUE`] messages. See [`Queue::is_behind`].
    pub fn take_due(&mut self, now: u64, fresh: u64) -> Vec<u64> {
        self.take_due_except(now, fresh, |_, _| false)
    }

    /// Like [`Self::take_due`], but the due messages that `is_exempt` accepts stay, and lose their due times.
    pub fn take_due_except(&mut self, now: u64, fresh: u64, is_exempt: impl Fn(&Self, u64) -> bool) -> Vec<u64> {
        let mut due = std::mem::take(&mut self.overdue);
        let examined = self.timetable.take_with_times(now);
        self.is_behind = examined.len() == MAX_DUE && self.timetable.next().is_some_and(|next| next <= now);
        for (time, offset) in examined {
            if is_exempt(self, offset) {
                continue;
            }
            if offset >= fresh && now - time <= MAX_FRESH_OVERDUE {
                self.timetable.put(offset, time);
            } else if self.ready.remove(offset).is_some() || self.delayed.expire(offset) {
                self.leaving.insert_one(offset);
                due.push(offset);
            } else if let Some(hold) = self.holds.get_mut(&offset) {
                hold.overdue = true;
            } else {
                self.reserved.mark_due(offset);
            }
        }
        due
    }

    /// Whether the last [`Queue::take_due`] has left messages that are due. They still count as ready, but must not be
    /// delivered.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.is_behind && self.timetable.next().is_some()
    }

    /// The ready messages that a consumer without a selector has room for. They wait only for the next turn, the consumer's
    /// socket or the end of a pause, so length limits do not drop them. Their bytes are estimated from the mean.
    #[must_use]
    pub fn awaited(&self) -> Volume {
        let ready = self.ready.all();
        let unblocked = self.ready.unblocked().len();
        let messages = if unblocked == 0 { 0 } else { self.consumers.room(|it| it.is_none(), unblocked) };
        Volume { messages: ready.len(), bytes: ready.body_bytes() }.part(messages)
    }

    /// How many further messages the consumers have room for after the [awaited](Self::awaited) ones, up to `max`.
    #[must_use]
    pub fn spare_room(&self, max: u64) -> u64 {
        let awaited = self.awaited().messages;
        self.consumers.room(|_| true, awaited.saturating_add(max)) - awaited
    }

    /// Retires messages from the head of the queue until it is within these limits on the number of ready messages and
    /// on the bytes of their bodies.
    pub fn take_excess(&mut self, max_length: Option<u64>, max_bytes: Option<u64>) -> Vec<u64> {
        let mut excess = Vec::new();
        while self.exceeds(max_length, max_bytes) {
            let Some(offset) = self.ready.drop_head() else { break };
            self.leaving.insert_one(offset);
            excess.push(offset);
        }
        excess
    }

    /// Whether the ready messages exceed one of these limits.
    #[must_use]
    pub fn exceeds(&self, max_length: Option<u64>, max_bytes: Option<u64>) -> bool {
        let ready = self.ready.all();
        max_length.is_some_and(|max| ready.len() > max) || max_bytes.is_some_and(|max| ready.body_bytes() > max)
    }

    /// Moves a ready message before all others, except those that were moved there earlier.
    pub fn move_to_front(&mut self, offset: u64) {
        self.restore_move_to_back(offset, FRONT);
    }

    /// Moves a ready message behind all messages that are in the queue now.
    pub fn move_to_back(&mut self, offset: u64) {
        self.ready.move_to_back(offset, self.next);
    }

    /// Restores an earlier leader's [`Queue::move_to_back`], which it made when the next offset was `next`.
    pub fn restore_move_to_back(&mut self, offset: u64, next: u64) {
        if let Some(lane) = self.ready.remove(offset) {
            self.ready.insert(offset, lane);
            self.ready.move_to_back(offset, next);
        }
    }

    /// Bytes of the bodies of ready messages, if a rule limits them; otherwise 0.
    #[must_use]
    pub fn body_bytes(&self) -> u64 {
        self.ready.all().body_bytes()
    }

    /// Bytes of the bodies of all messages, ready or not, if a rule limits them; otherwise 0.
    #[must_use]
    pub fn total_body_bytes(&self) -> u64 {
        self.ready.all().total_body_bytes()
    }

    /// The mean body size of all messages, ready or not, if a rule limits bytes; otherwise 0.
    #[must_use]
    pub fn mean_body_size(&self) -> u64 {
        self.ready.all().mean_body_size()
    }

    /// Makes a message unavailable until it is settled, and ends its hold, if any. Returns false if it is leaving
    /// already, or is not in the queue.
    pub fn retire(&mut self, offset: u64) -> bool {
        if let Some(hold) = self.holds.get(&offset) {
            if hold.stage == Stage::Settling {
                return false;
            }
            if let Some(hold) = self.holds.remove(&offset) {
                self.end_hold(hold);
            }
            self.reserved.forget(offset);
            return self.leaving.insert_one(offset);
        }
        (self.ready.remove(offset).is_some() || self.delayed.remove(offset) || self.reserved.forget(offset))
            && self.leaving.insert_one(offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Rules, Window};

    #[test]
    fn consumers_keep_their_order_whichever_node_claims_first() {
        let leader = |epoch: u64| {
            let mut queue: Queue<u8> = Queue::new(Window::default(), [], 0, 0);
            queue.adopt(&Rules { single_active: true, ..Rules::default() });
            queue.number_consumers_from(epoch << 32);
            queue
        };
        let mut old = leader(1);
        let mut new = leader(2);
        old.open();
        (0..3).for_each(|key| assert_eq!(old.attach(key, Options::default()), Ok(())));
        for key in (0..3).rev() {
            assert_eq!(new.attach(key, Options::default()), Ok(()));
            let (attached, activated) = old.standing(&key).unwrap_or_default();
            new.restore_standing(&key, attached, activated);
        }
        new.open();
        for key in 0..3 {
            assert_eq!(new.sole_consumer(), Some(key));
            new.detach(&key);
        }
    }

    #[test]
    fn due_times_of_settled_messages_are_freed() {
        let mut queue: Queue<u8> = Queue::new(Window::default(), [], 0, 0);
        for offset in 0..10_000 {
            queue.arrived(Arrival { offset, priority: 0, due: Some(1_000_000 + offset), weight: 1, body: 1 });
            queue.settle(offset);
            queue.settled(offset);
        }
        assert!(queue.timetable.runs() < 3_000, "{} runs", queue.timetable.runs());
    }

    #[test]
    fn high_messages_get_two_of_three_deliveries_and_cannot_block_the_queue() {
        let mut queue: Queue<u8> = Queue::new(Window::default(), [], 0, 0);
        queue.adopt(&Rules { priorities: crate::Priorities::NormalAndHigh, ..Rules::default() });
        for offset in 0..9 {
            queue.arrived(Arrival { offset, priority: u8::from(offset >= 3), due: None, weight: 1, body: 1 });
        }
        queue.set_watermark(9);
        queue.open();
        queue.move_to_back(3);
        let order: Vec<u64> = std::iter::from_fn(|| queue.get(0, 1, 0)).map(|got| got.offset).collect();
        assert_eq!(order, [4, 5, 0, 6, 7, 1, 8, 2, 3]);
    }
}

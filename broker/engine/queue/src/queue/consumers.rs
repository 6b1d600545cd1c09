//! Attaching consumers, their flow control, and their order.

use std::hash::Hash;

use super::Queue;
use crate::consumers::{ExclusiveUse, Options};
use crate::credit::Credit;

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Attaches a consumer behind the others. If it is attached already, it is renewed: its delivery window is empty
    /// again, and it is no longer suspended.
    ///
    /// # Errors
    /// [`ExclusiveUse`] if another consumer has the queue exclusively, or if this one wants that and there are others.
    pub fn attach(&mut self, key: K, options: Options) -> Result<(), ExclusiveUse> {
        self.attach_with(key, options, None)
    }

    /// Detaches a consumer, which keeps its messages. Returns false if it was not attached, or is a link of another
    /// site.
    pub fn detach(&mut self, key: &K) -> bool {
        let selection = self.consumers.selection(key);
        let was = self.consumers.detach(key);
        self.release_if_unused(selection);
        if self.open {
            self.consumers.elect_active();
        }
        was
    }

    /// Limits the messages that a consumer holds, in addition to its prefetch, until it is attached
    /// again. A share of 0 pauses it.
    pub fn set_share(&mut self, key: &K, share: Option<u32>) {
        self.consumers.set_share(key, share);
    }

    /// Stops deliveries to a consumer until it is attached again.
    pub fn suspend(&mut self, key: &K) {
        self.consumers.suspend(key);
    }

    /// Whether this consumer is attached.
    #[must_use]
    pub fn is_attached(&self, key: &K) -> bool {
        self.consumers.is_attached(key)
    }

    /// The attached consumers, in the order in which they were attached.
    #[must_use]
    pub fn consumers(&self) -> Vec<K> {
        self.consumers.keys()
    }

    /// Limits the unacknowledged messages of each consumer, whatever its prefetch.
    pub fn set_max_unacked(&mut self, max: Option<u32>) {
        self.consumers.set_max_unacked(max);
    }

    /// See [`Self::set_max_unacked`].
    #[must_use]
    pub fn max_unacked(&self) -> Option<u32> {
        self.consumers.max_unacked
    }

    /// A consumer that has room: the next one without a selector, or else one with a selector.
    #[must_use]
    pub fn next_consumer(&self) -> Option<K> {
        let selective = || self.selections().find_map(|id| self.consumers.front_in(Some(id)));
        self.consumers.key(self.consumers.front().or_else(selective)?)
    }

    /// The single active consumer, or the one that has the queue exclusively.
    #[must_use]
    pub fn sole_consumer(&self) -> Option<K> {
        self.consumers.sole()
    }

    /// Numbers attachments and activations from here on, above those of all earlier leaders.
    pub fn number_consumers_from(&mut self, first: u64) {
        self.consumers.number_from(first);
    }

    /// The numbers of a consumer's attachment and of its activation as the single active consumer.
    /// The second is 0 if it was never active.
    #[must_use]
    pub fn standing(&self, key: &K) -> Option<(u64, u64)> {
        self.consumers.standing(key)
    }

    /// Restores the [`Queue::standing`] that an earlier leader gave a consumer. It is ignored if it is 0,
    /// and once the queue is open: a late consumer has lost its place.
    pub fn restore_standing(&mut self, key: &K, attached: u64, activated: u64) {
        if !self.open && attached != 0 {
            self.consumers.restore_standing(key, attached, activated);
        }
    }

    /// This many deliveries to the consumer were written to its socket.
    pub fn written(&mut self, key: &K, messages: u32) {
        self.consumers.written(key, messages);
    }

    /// Limits a consumer to `credit` more messages, counted from its first `received` deliveries since it was
    /// last attached.
    pub fn grant(&mut self, key: &K, received: u32, credit: u32) {
        self.consumers.change_credit(key, |it| it.grant(received, credit));
    }

    /// Restores the credit for a delivery that was never sent.
    pub fn refund(&mut self, key: &K) {
        self.consumers.change_credit(key, Credit::refund);
    }

    /// Ends a consumer's credit unless messages are waiting for it. Returns whether it has no credit left.
    pub fn drain(&mut self, key: &K) -> bool {
        let has_more = self.has_candidate_for(key).unwrap_or_else(|| self.head().is_some());
        if !has_more || self.consumers.is_paused || self.sole_consumer().is_some_and(|sole| sole != *key) {
            self.consumers.change_credit(key, Credit::drain);
        }
        self.consumers.credit(key).is_none_or(|left| left == 0)
    }

    /// The turn that the next consumer gets when it joins the end of the round robin.
    #[must_use]
    pub fn next_turn(&self) -> u64 {
        self.consumers.next_turn()
    }

    /// A consumer's last turn.
    #[must_use]
    pub fn turn(&self, key: &K) -> Option<u64> {
        self.consumers.turn(key)
    }

    /// The consumers in the round robin whose turn is at least `first`.
    #[must_use]
    pub fn turns_from(&self, first: u64) -> Vec<K> {
        let turns = self.consumers.turns().into_iter().filter(|(turn, _)| *turn >= first);
        turns.filter_map(|(_, slot)| self.consumers.key(slot)).collect()
    }

    /// Restores the turns that an earlier leader gave to these consumers.
    pub fn restore_turns(&mut self, turns: &[(K, u64)]) {
        self.consumers.restore_turns(turns);
    }
}

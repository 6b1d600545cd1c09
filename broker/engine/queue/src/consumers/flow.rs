//! Limits on a consumer that change while it is attached, and its place in the round robin.

use std::hash::Hash;

use super::{Consumer, Consumers, Holder};
use crate::credit::Credit;
use crate::selections::SelectionId;

impl<K: Copy + Eq + Hash> Consumers<K> {
    pub(super) fn consumer(&self, key: &K) -> Option<&Consumer> {
        self.get(*self.by_key.get(key)?)?.consumer.as_ref()
    }

    /// Changes a consumer, which may gain or lose its room for messages.
    fn change(&mut self, key: &K, change: impl FnOnce(&mut Consumer)) {
        let Some(&slot) = self.by_key.get(key) else { return };
        let Some(holder) = self.get_mut(slot) else { return };
        let Some(consumer) = holder.consumer.as_mut() else { return };
        let awaited = consumer.awaits_share();
        change(consumer);
        let awaits = consumer.awaits_share();
        let is_full = consumer.is_full(holder.held);
        self.awaiting_shares = self.awaiting_shares + u32::from(awaits) - u32::from(awaited);
        if is_full {
            self.leave_rotation(slot);
        } else {
            self.enter_rotation(slot);
        }
    }

    pub(crate) fn set_share(&mut self, key: &K, share: Option<u32>) {
        self.change(key, |consumer| consumer.share = share);
    }

    /// A consumer that is waiting already gets one more message under a lower limit.
    pub(crate) fn set_max_unacked(&mut self, max: Option<u32>) {
        self.max_unacked = max;
        (0..self.slots.len() as u32).for_each(|slot| self.enter_rotation(slot));
    }

    pub(crate) fn change_credit(&mut self, key: &K, change: impl FnOnce(&mut Credit)) {
        self.change(key, |consumer| change(&mut consumer.credit));
    }

    pub(crate) fn credit(&self, key: &K) -> Option<u32> {
        self.consumer(key).map(|consumer| consumer.credit.left())
    }

    /// How many more messages the consumers accept without settling any, or `max` if that is less. A consumer whose
    /// window is full of bytes counts, because it waits only for its socket. A pause does not change the room.
    pub(crate) fn room(&self, selection: impl Fn(Option<SelectionId>) -> bool, max: u64) -> u64 {
        if self.attached == 0 || self.challenger().is_some() {
            return 0;
        }
        let mut room = 0;
        for (holder, slot) in self.slots.iter().zip(0..) {
            let Some(Holder { held, consumer: Some(consumer), .. }) = holder else { continue };
            let is_served = !consumer.suspended && (!self.single || self.active == Some(slot));
            if is_served && consumer.options.site.is_none() && selection(consumer.selection) {
                room += consumer.room(*held, self.window).min(consumer.credit.left().into());
            }
            if room >= max {
                return max;
            }
        }
        room
    }

    pub(crate) fn next_turn(&self) -> u64 {
        self.next_turn
    }

    /// The turns and slots of the consumers that wait for a message, in the order of service.
    pub(crate) fn turns(&self) -> Vec<(u64, u32)> {
        let waiting = self.slots.iter().zip(0..).filter_map(|(holder, slot)| {
            let consumer = holder.as_ref()?.consumer.as_ref()?;
            (consumer.ticket.is_some() && consumer.options.site.is_none()).then_some((consumer.turn, slot))
        });
        let mut turns: Vec<(u64, u32)> = waiting.collect();
        turns.sort_unstable();
        turns
    }

    pub(crate) fn turn(&self, key: &K) -> Option<u64> {
        self.consumer(key).map(|consumer| consumer.turn)
    }

    /// Restores the turns of consumers, and sorts the wait lists accordingly.
    pub(crate) fn restore_turns(&mut self, turns: &[(K, u64)]) {
        for (key, turn) in turns {
            self.change(key, |consumer| consumer.turn = *turn);
            self.next_turn = self.next_turn.max(turn.saturating_add(1));
        }
        let next_turn = self.next_turn;
        for (turn, slot) in self.turns() {
            self.leave_rotation(slot);
            self.next_turn = turn;
            self.enter_rotation(slot);
        }
        self.next_turn = next_turn;
    }
}

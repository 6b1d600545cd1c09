//! The wait lists of the consumers that have room.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::Hash;

use serde::{Deserialize, Serialize};

use super::{Consumers, is_listed};
use crate::selections::SelectionId;
use crate::wait_list::WaitList;

/// A wait list for each consumer priority.
pub(super) type Rotation = BTreeMap<Reverse<i32>, WaitList>;

/// The consumers that have the same selector.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Selective {
    pub(super) attached: u32,
    pub(super) rotation: Rotation,
}

impl<K: Copy + Eq + Hash> Consumers<K> {
    /// The slot of the consumer without a selector whose turn it is.
    #[inline]
    pub(crate) fn front(&self) -> Option<u32> {
        self.front_in(None)
    }

    /// The slot of the consumer with this selection whose turn it is.
    #[inline]
    pub(crate) fn front_in(&self, selection: Option<SelectionId>) -> Option<u32> {
        if self.is_paused {
            return None;
        }
        if self.single {
            let active = self.get(self.active?)?.consumer.as_ref()?;
            let is_waiting = active.ticket.is_some() && active.selection == selection;
            return self.active.filter(|_| is_waiting && self.challenger().is_none());
        }
        let rotation = match selection {
            Some(id) => &self.selective.get(&id)?.rotation,
            None => &self.rotation,
        };
        rotation.values().find_map(WaitList::front)
    }

    /// Whether a consumer without a negative priority has room, or would ask its channel for a share.
    pub(crate) fn is_wanting(&self) -> bool {
        let has_room = |rotation: &Rotation| rotation.range(..=Reverse(0)).any(|(_, wait_list)| !wait_list.is_empty());
        let is_selecting = || self.selective.values().any(|it| has_room(&it.rotation));
        !self.is_paused && (self.awaiting_shares > 0 || has_room(&self.rotation) || is_selecting())
    }

    /// The priority and the ticket of a consumer that has room.
    pub(crate) fn rank(&self, slot: u32) -> Option<(i32, u64)> {
        let consumer = self.get(slot)?.consumer.as_ref()?;
        Some((consumer.options.priority, consumer.ticket?))
    }

    pub(crate) fn selection(&self, key: &K) -> Option<SelectionId> {
        self.consumer(key)?.selection
    }

    pub(crate) fn selections(&self) -> impl Iterator<Item = SelectionId> {
        self.selective.keys().copied()
    }

    pub(crate) fn uses(&self, id: SelectionId) -> bool {
        self.selective.contains_key(&id)
    }

    /// The slot of an attached consumer that is not a link of another site.
    pub(crate) fn slot_of_consumer(&self, key: &K) -> Option<u32> {
        self.consumer(key).filter(|consumer| consumer.options.site.is_none()).and(self.by_key.get(key).copied())
    }

    /// Moves the consumer in this slot to another selection. Returns its previous one.
    pub(crate) fn change_selection(&mut self, slot: u32, selection: Option<SelectionId>) -> Option<SelectionId> {
        self.leave_rotation(slot);
        let before = std::mem::replace(&mut self.get_mut(slot)?.consumer.as_mut()?.selection, selection);
        selection.into_iter().for_each(|id| self.selective.entry(id).or_default().attached += 1);
        self.leave_selection(before);
        self.enter_rotation(slot);
        before
    }

    /// Releases the selection of a consumer that is in no wait list.
    pub(super) fn leave_selection(&mut self, selection: Option<SelectionId>) {
        let Some((id, selective)) = selection.and_then(|id| Some((id, self.selective.get_mut(&id)?))) else { return };
        selective.attached -= 1;
        selective.rotation.retain(|_, wait_list| !wait_list.is_empty());
        if selective.attached == 0 {
            self.selective.remove(&id);
        }
    }

    pub(super) fn enter_rotation(&mut self, slot: u32) {
        let window = self.window;
        let Some(holder) = self.slots.get_mut(slot as usize).and_then(Option::as_mut) else { return };
        let Some(consumer) = holder.consumer.as_mut() else { return };
        let options = consumer.options;
        let room = !consumer.suspended
            && consumer.unwritten.len() < window.messages
            && consumer.unwritten_bytes < window.bytes
            && self.max_unacked.is_none_or(|max| holder.held < max)
            && !consumer.is_full(holder.held);
        if room && consumer.ticket.is_none() {
            let ticket = self.next_ticket;
            self.next_ticket += 1;
            consumer.ticket = Some(ticket);
            consumer.turn = self.next_turn;
            self.next_turn = self.next_turn.saturating_add(1);
            let selective = consumer.selection.and_then(|id| self.selective.get_mut(&id));
            let rotation = selective.map_or(&mut self.rotation, |selective| &mut selective.rotation);
            let wait_list = match options.site.and_then(|site| self.links.get_mut(site as usize)) {
                Some(links) => &mut links.wait_list,
                None => rotation.entry(Reverse(options.priority)).or_default(),
            };
            wait_list.enter(slot, ticket);
        }
    }

    pub(super) fn leave_rotation(&mut self, slot: u32) {
        let Some(consumer) =
            self.slots.get_mut(slot as usize).and_then(Option::as_mut).and_then(|h| h.consumer.as_mut())
        else {
            return;
        };
        let Some(ticket) = consumer.ticket.take() else { return };
        let options = consumer.options;
        let selective = consumer.selection.and_then(|id| self.selective.get_mut(&id));
        let rotation = selective.map_or(&mut self.rotation, |selective| &mut selective.rotation);
        let wait_list = match options.site.and_then(|site| self.links.get_mut(site as usize)) {
            Some(links) => Some(&mut links.wait_list),
            None => rotation.get_mut(&Reverse(options.priority)),
        };
        if let Some(wait_list) = wait_list {
            wait_list.leave(ticket, |(other, its_ticket)| is_listed(&self.slots, other, its_ticket));
        }
    }
}

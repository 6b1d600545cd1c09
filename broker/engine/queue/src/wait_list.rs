//! A FIFO list from which a consumer can leave at any position in amortized constant time.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

/// A slot with its ticket. Tickets grow, and each is used only once.
type Place = (u32, u64);

/// Slots in the order in which they entered.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct WaitList {
    /// Entries other than the first may belong to consumers that have left.
    places: VecDeque<Place>,
    left: usize,
}

impl WaitList {
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(crate) fn front(&self) -> Option<u32> {
        self.places.front().map(|(slot, _)| *slot)
    }

    pub(crate) fn enter(&mut self, slot: u32, ticket: u64) {
        self.places.push_back((slot, ticket));
    }

    /// Removes the consumer with this ticket. `is_listed` determines whether another entry is still valid.
    pub(crate) fn leave(&mut self, ticket: u64, is_listed: impl Fn(Place) -> bool) {
        self.left += 1;
        let gone = |place: Place| place.1 == ticket || !is_listed(place);
        while self.places.pop_front_if(|place| gone(*place)).is_some() {
            self.left -= 1;
        }
        if self.left * 2 > self.places.len() {
            self.places.retain(|place| !gone(*place));
            self.left = 0;
        }
    }

    /// The slots that are still in the list.
    pub(crate) fn listed(&self, is_listed: impl Fn(Place) -> bool) -> impl Iterator<Item = u32> {
        self.places.iter().filter(move |place| is_listed(**place)).map(|(slot, _)| *slot)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    use super::*;

    /// Compares the list with an ordered map.
    #[test]
    fn the_first_entry_is_always_listed() {
        let mut random = 7_u64;
        let mut wait_list = WaitList::default();
        let listed = RefCell::new(BTreeMap::new());
        for ticket in 0..20_000_u64 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let slot = (random >> 33) as u32 % 1000;
            let before = listed.borrow().iter().find(|(_, held)| **held == slot).map(|(ticket, _)| *ticket);
            if let Some(before) = before {
                listed.borrow_mut().remove(&before);
                wait_list.leave(before, |place| listed.borrow().contains_key(&place.1));
            } else {
                listed.borrow_mut().insert(ticket, slot);
                wait_list.enter(slot, ticket);
            }
            assert_eq!(wait_list.front(), listed.borrow().values().next().copied());
            assert!(wait_list.places.len() <= listed.borrow().len() * 2);
        }
        let all: Vec<u32> = wait_list.listed(|place| listed.borrow().contains_key(&place.1)).collect();
        assert_eq!(all, listed.borrow().values().copied().collect::<Vec<_>>());
    }
}

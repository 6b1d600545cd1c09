//! Exchanges that send each message to one of their destinations: `x-random`, `x-local-random` and
//! `x-modulus-hash`. Binding keys have no effect.

use std::hash::{BuildHasher, Hasher, RandomState};

use warren_catalog::Destination;

use super::hashed::hash;
use super::locality::Localities;
use super::targets::Found;

/// Destinations, each with its number of bindings.
#[derive(Debug, Default)]
pub(super) struct OneOf(Vec<(Destination, u32)>);

impl OneOf {
    pub(super) fn insert(&mut self, destination: Destination) {
        match self.0.binary_search_by(|(known, _)| known.cmp(&destination)) {
            Ok(index) => self.0[index].1 += 1,
            Err(index) => self.0.insert(index, (destination, 1)),
        }
    }

    pub(super) fn remove(&mut self, destination: &Destination) {
        if let Ok(index) = self.0.binary_search_by(|(known, _)| known.cmp(destination)) {
            self.0[index].1 -= 1;
            if self.0[index].1 == 0 {
                self.0.remove(index);
            }
        }
    }

    fn destinations(&self) -> impl Iterator<Item = &Destination> {
        self.0.iter().map(|(destination, _)| destination)
    }

    fn nth<'a>(&'a self, number: u64, found: &mut Found<'a>) {
        if let Some(nth) = number.checked_rem(self.0.len() as u64) {
            found.add(&self.0[nth as usize].0);
        }
    }

    pub(super) fn at_random<'a>(&'a self, found: &mut Found<'a>) {
        self.nth(random(), found);
    }

    /// All nodes choose the same destination for a key, as long as the destinations stay the same.
    pub(super) fn by_hash<'a>(&'a self, routing_key: &str, found: &mut Found<'a>) {
        self.nth(hash(routing_key.as_bytes()), found);
    }

    /// Chooses among the queues that this node leads, or else among those that it mirrors.
    pub(super) fn locally<'a>(&'a self, localities: &Localities, found: &mut Found<'a>) {
        let Some(best) = self.destinations().filter_map(|destination| localities.of(destination)).max() else { return };
        let nearest = || self.destinations().filter(|destination| localities.of(destination) == Some(best));
        if let Some(destination) = nearest().nth((random() % nearest().count() as u64) as usize) {
            found.add(destination);
        }
    }
}

/// Every new `RandomState` has different keys, so the hash of no input is a random number.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use std::collections::BTreeSet;

    use warren_types::QueueId;

    use super::*;

    #[test]
    fn each_message_has_one_destination_and_all_destinations_are_used() {
        let mut exchange = OneOf::default();
        let queue = |id| Destination::Queue(QueueId(id));
        for id in [2, 1, 3, 1] {
            exchange.insert(queue(id));
        }
        exchange.remove(&queue(3));
        exchange.remove(&queue(1));
        let mut seen = BTreeSet::new();
        for _ in 0..200 {
            let mut found = Found::default();
            exchange.at_random(&mut found);
            assert_eq!(found.queues.len(), 1);
            seen.insert(found.queues[0].0);
        }
        assert_eq!(seen, BTreeSet::from([1, 2]));
    }
}

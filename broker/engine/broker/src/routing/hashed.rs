//! Consistent-hash exchanges: each message goes to one destination, which is chosen by a hash of
//! its routing key, a header or a property. A binding's key is the weight of its destination. All
//! nodes choose the same one, because the hash and the order of the destinations depend on the
//! catalog alone.
//!
//! Each destination has as many buckets as its weight. They are laid end to end in the order of the
//! destinations (queues: in order of creation), and jump consistent hash chooses a bucket. So a
//! destination that is added at the end takes its share from each of the others, and nothing else
//! moves. A change costs a pass over the exchange's destinations.

use std::collections::BTreeMap;
use std::hash::Hasher;

use fnv::FnvHasher;
use warren_catalog::{Destination, HashOn};
use warren_queue::partition::jump_hash;

use super::message::RoutingInput;
use super::targets::Found;

/// Destinations by weight.
#[derive(Debug)]
pub(super) struct ConsistentHash {
    on: HashOn,
    /// The sum of the weights, and the number of bindings.
    weights: BTreeMap<Destination, (u64, u32)>,
    /// For each destination, the end of its buckets.
    ends: Vec<(u64, Destination)>,
}

impl ConsistentHash {
    pub(super) fn new(on: HashOn) -> Self {
        Self { on, weights: BTreeMap::new(), ends: Vec::new() }
    }

    /// Whether the hash is of something other than the routing key.
    pub(super) fn reads_properties(&self) -> bool {
        self.on != HashOn::RoutingKey
    }

    pub(super) fn insert(&mut self, key: &str, destination: Destination) {
        let (weight, bindings) = self.weights.entry(destination).or_default();
        *weight += weight_of(key);
        *bindings += 1;
        self.assign_buckets();
    }

    pub(super) fn remove(&mut self, key: &str, destination: &Destination) {
        if let Some((weight, bindings)) = self.weights.get_mut(destination) {
            *weight -= weight_of(key).min(*weight);
            *bindings -= 1;
            if *bindings == 0 {
                self.weights.remove(destination);
            }
            self.assign_buckets();
        }
    }

    fn assign_buckets(&mut self) {
        let mut end = 0;
        self.ends.clear();
        self.ends.extend(self.weights.iter().map(|(destination, (weight, _))| {
            end += weight;
            (end, destination.clone())
        }));
    }

    pub(super) fn route<'a>(&'a self, message: &RoutingInput<'_>, found: &mut Found<'a>) {
        let Some((total, _)) = self.ends.last() else { return };
        let bucket = jump_hash(self.hash(message), *total);
        let index = self.ends.partition_point(|(end, _)| *end <= bucket);
        if let Some((_, destination)) = self.ends.get(index) {
            found.add(destination);
        }
    }

    /// All messages without the header or property have the same hash.
    fn hash(&self, message: &RoutingInput<'_>) -> u64 {
        match &self.on {
            HashOn::RoutingKey => hash(message.keys.first().map_or(&[][..], |key| key.as_bytes())),
            HashOn::Header(name) => {
                let value = message.headers().and_then(|headers| headers.get(name));
                value.map_or_else(
                    || hash(&[]),
                    |value| hash(&warren_fields::FieldArray::from_iter([value]).as_bytes()[..]),
                )
            }
            HashOn::CorrelationId => {
                hash(message.metadata.and_then(|it| it.correlation_id.as_deref()).unwrap_or_default())
            }
            HashOn::MessageId => hash(message.metadata.and_then(|it| it.message_id.as_deref()).unwrap_or_default()),
            HashOn::Timestamp => {
                let timestamp = message.metadata.and_then(|it| it.timestamp);
                timestamp.map_or_else(|| hash(&[]), |seconds| hash(&seconds.to_be_bytes()))
            }
        }
    }
}

/// The weight in a binding key. The catalog only accepts positive numbers. Very large ones are
/// capped, so that sums cannot overflow.
fn weight_of(key: &str) -> u64 {
    key.parse::<i128>().ok().and_then(|weight| u64::try_from(weight).ok()).unwrap_or(u64::MAX).clamp(1, u32::MAX.into())
}

/// FNV-1a with its bits mixed afterwards. It must never change, because nodes of different releases have to agree.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let mut fnv = FnvHasher::default();
    fnv.write(bytes);
    let mut hash = fnv.finish();
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_amqp::{FieldTable, Value};
    use warren_convert::Metadata;
    use warren_types::QueueId;

    use super::*;
    use crate::ports::Addressed;

    #[test]
    fn the_hash_is_stable_across_releases() {
        assert_eq!(hash(b""), 0xefd0_1f60_ba99_2926);
        assert_eq!(hash(b"orders.eu"), 0x96a0_b920_bfad_9a82);
    }

    fn queue(id: u64) -> Destination {
        Destination::Queue(QueueId(id))
    }

    fn of(on: HashOn, weights: &[(u64, &str)]) -> ConsistentHash {
        let mut exchange = ConsistentHash::new(on);
        weights.iter().for_each(|(id, weight)| exchange.insert(weight, queue(*id)));
        exchange
    }

    fn route(exchange: &ConsistentHash, key: &str, metadata: Option<&Metadata>) -> u64 {
        let mut found = Found::default();
        exchange.route(&RoutingInput::new(Addressed { keys: &[key], topic: None, metadata }), &mut found);
        let [queue] = found.queues[..] else { panic!("{:?}", found.queues) };
        queue.0
    }

    fn shares(exchange: &ConsistentHash) -> Vec<u64> {
        (0..10_000).map(|n| route(exchange, &format!("key {n}"), None)).collect()
    }

    #[test]
    fn a_message_goes_to_one_destination_by_its_weight() {
        let exchange = of(HashOn::RoutingKey, &[(1, "1"), (2, "2"), (3, "1")]);
        let chosen = shares(&exchange);
        for (id, share) in [(1, 2500), (2, 5000), (3, 2500)] {
            let got = chosen.iter().filter(|queue| **queue == id).count();
            assert!(got.abs_diff(share) < 300, "queue {id}: {got}");
        }
        let empty = of(HashOn::RoutingKey, &[]);
        let mut found = Found::default();
        empty.route(&RoutingInput::new(Addressed { keys: &["k"], ..Addressed::default() }), &mut found);
        assert!(found.queues.is_empty());
    }

    #[test]
    fn a_new_destination_takes_its_share_and_moves_nothing_else() {
        let mut exchange = of(HashOn::RoutingKey, &[(1, "1"), (2, "1"), (3, "1")]);
        let before = shares(&exchange);
        exchange.insert("1", queue(4));
        let after = shares(&exchange);
        assert!(before.iter().zip(&after).all(|(before, after)| before == after || *after == 4));
        assert!(after.iter().filter(|queue| **queue == 4).count().abs_diff(2500) < 300);
        exchange.remove("1", &queue(4));
        assert_eq!(shares(&exchange), before);
    }

    #[test]
    fn the_choice_is_the_same_in_every_release() {
        let exchange = of(HashOn::RoutingKey, &[(1, "10"), (2, "10"), (3, "10")]);
        let chosen: Vec<u64> = ["a", "b", "c", "order.1", "order.2", ""].map(|key| route(&exchange, key, None)).into();
        assert_eq!(chosen, [3, 3, 3, 3, 2, 1]);
    }

    #[test]
    fn headers_and_properties_decide_instead_of_the_key() {
        let by = |headers: FieldTable, id: Option<&'static str>, timestamp| {
            let message_id = id.map(Into::into);
            let correlation_id = id.map(Into::into);
            Metadata { headers: Some(headers), message_id, correlation_id, timestamp, ..Metadata::default() }
        };
        let weights = [(1, "1"), (2, "1"), (3, "1"), (4, "1"), (5, "1"), (6, "1"), (7, "1")];
        let mut seen = std::collections::BTreeSet::new();
        for n in 0..50_i32 {
            let id: &'static str = Box::leak(n.to_string().into_boxed_str());
            let metadata = by(FieldTable::from([("h", Value::from(n))]), Some(id), Some(n.unsigned_abs().into()));
            for on in [HashOn::Header("h".into()), HashOn::MessageId, HashOn::CorrelationId, HashOn::Timestamp] {
                let exchange = of(on.clone(), &weights);
                assert!(exchange.reads_properties());
                let chosen = route(&exchange, "a", Some(&metadata));
                assert_eq!(chosen, route(&exchange, "b", Some(&metadata)));
                seen.insert((format!("{on:?}"), chosen));
            }
        }
        assert_eq!(seen.len(), 4 * 7);
        // Messages without the header have a destination, too.
        let exchange = of(HashOn::Header("h".into()), &weights);
        assert_eq!(route(&exchange, "a", None), route(&exchange, "b", Some(&by(FieldTable::default(), None, None))));
    }
}

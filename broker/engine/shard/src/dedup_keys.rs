//! The keys for deduplication (§4.8): hashes of a message's deduplication value. There is one key for the queue itself
//! if it deduplicates, and one for each deduplicating exchange that the message has passed. Keys are stored in the log,
//! so their computation must never change.

use warren_message::{Annotations, Message};
use warren_queue::{Capability, Rules};
use warren_replication::keys::Key;
use warren_replication::step::Terms;

/// Whether these rules deduplicate messages.
pub(crate) fn is_enabled(rules: &Rules) -> bool {
    rules.deduplicate.is_some() || !rules.exchange_dedups.is_empty()
}

/// Adds the keys of sealed messages to their terms.
pub(crate) fn terms(rules: &Rules, messages: &[(u64, Message)], terms: &mut Terms) {
    let annotations = |message: &Message| message.envelope.decode().unwrap_or_default().annotations;
    terms.keys = messages.iter().map(|(_, message)| keys(rules, &message.exchange, &annotations(message))).collect();
    terms.max_keys = max_keys(rules);
}

/// The maximum number of keys that a queue remembers.
pub(crate) fn max_keys(rules: &Rules) -> u32 {
    let exchanges = rules.exchange_dedups.iter().map(|dedup| (&dedup.via, dedup.cache.values));
    let exchanges: std::collections::BTreeMap<_, _> = exchanges.collect();
    let own = rules.deduplicate.map(|dedup| dedup.cache.values);
    exchanges.into_values().chain(own).fold(0, u32::saturating_add)
}

/// The longest time for which these rules keep a key, in milliseconds.
pub(crate) fn max_window(rules: &Rules) -> u64 {
    let own = rules.deduplicate.map(|dedup| dedup.cache.window);
    rules.exchange_dedups.iter().map(|dedup| dedup.cache.window).chain(own).max().unwrap_or(0)
}

/// The message's key for the queue itself, if the queue deduplicates.
pub(crate) fn queue_key(rules: &Rules, annotations: &Annotations) -> Option<Key> {
    rules.deduplicate.and(annotations.deduplication_value.as_ref()).map(|value| hash(value.iter()))
}

/// A message's keys, each with its lifetime in milliseconds. The queue's own key comes first.
fn keys(rules: &Rules, exchange: &[u8], annotations: &Annotations) -> Vec<(Key, u64)> {
    let Some(value) = &annotations.deduplication_value else { return Vec::new() };
    // A key that leaves with its message needs no time, but a leader of an earlier release relies on it.
    let is_timed = !(rules.releases_keys() && rules.supports(Capability::UntimedKeys));
    let own = rules.deduplicate.map(|dedup| (hash(value.iter()), if is_timed { dedup.cache.window } else { 0 }));
    let exchanges = rules.exchange_dedups.iter().filter(|dedup| dedup.exchange == exchange).map(|dedup| {
        let scoped = b"x".iter().chain(&dedup.via).chain(&[0]).chain(value);
        (hash(scoped), annotations.deduplication_ttl.unwrap_or(dedup.cache.window))
    });
    own.into_iter().chain(exchanges).collect()
}

/// FNV-1a of 128 bits.
pub(crate) fn hash<'a>(bytes: impl Iterator<Item = &'a u8>) -> Key {
    const BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    bytes.fold(BASIS, |hash, byte| (hash ^ u128::from(*byte)).wrapping_mul(PRIME))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use bytes::Bytes;
    use warren_amqp::{PropertiesBuilder, Value};
    use warren_convert::CODEC;
    use warren_queue::{DedupCache, ExchangeDedup};

    use super::*;

    fn message(exchange: &'static str, headers: &[(&'static str, Value)]) -> Message {
        let headers = headers.iter().map(|(name, value)| (Bytes::from_static(name.as_bytes()), value.clone()));
        let properties = PropertiesBuilder { headers: Some(headers.collect()), ..PropertiesBuilder::default() };
        let properties = properties.encode();
        let exchange = exchange.into();
        Message { exchange, envelope: CODEC.bare_envelope(&properties).encode(), properties, ..Message::default() }
    }

    fn dedup(exchange: &'static str, via: &'static str) -> ExchangeDedup {
        let cache = DedupCache { window: 50, values: 5 };
        ExchangeDedup { exchange: exchange.into(), via: via.into(), cache }
    }

    #[test]
    fn the_queue_and_each_exchange_have_separate_keys() {
        let value = || ("x-deduplication-header", Value::from("v"));
        let rules = Rules {
            deduplicate: Some(DedupCache { window: 9, values: 7 }.into()),
            exchange_dedups: vec![dedup("a", "a"), dedup("b", "a"), dedup("a", "c")],
            ..Rules::default()
        };
        let of = |message: &Message| keys(&rules, &message.exchange, &CODEC.envelope_of(message).annotations);
        let by_a = of(&message("a", &[value()]));
        let by_b = of(&message("b", &[value()]));
        let direct = of(&message("", &[value()]));
        assert_eq!((by_a.len(), by_b.len(), direct.len()), (3, 2, 1));
        assert_eq!((by_a[0], by_a[1].0), (direct[0], by_b[1].0), "by the same exchange, wherever it was published");
        assert!(by_a[1].0 != by_a[2].0 && by_a[0].0 != by_a[1].0);
        assert_eq!((by_a[0], by_a[1]), ((hash(b"Sv".iter()), 9), (hash(b"xa\0Sv".iter()), 50)), "as logs have them");
        let with_ttl = of(&message("a", &[value(), ("x-cache-ttl", Value::from(3))]));
        assert_eq!((with_ttl[0].1, with_ttl[1].1), (9, 3));
        assert_eq!(of(&message("a", &[])), []);
        let mut of_two = Terms::default();
        terms(&rules, &[(1, message("a", &[value()])), (2, message("a", &[]))], &mut of_two);
        assert_eq!((of_two.keys[0].len(), of_two.keys[1].len(), of_two.max_keys), (3, 0, 17));
        assert!(is_enabled(&rules) && !is_enabled(&Rules::default()));
    }
}

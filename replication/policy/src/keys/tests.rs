//! Compares the table with the lists in the source of RabbitMQ 4.2.5, as far as policies can have their keys.

use std::collections::BTreeSet;

use super::*;

fn names(is_listed: impl Fn(&Key) -> bool) -> BTreeSet<&'static str> {
    ALL.iter().filter(|key| is_listed(key)).map(|key| key.name).collect()
}

fn words(text: &'static str) -> BTreeSet<&'static str> {
    text.split_whitespace().collect()
}

#[test]
fn the_foreign_keys_are_rabbitmqs_unsupported_policies() {
    let foreign = |kind| names(|key| key.is_foreign_to(kind));
    let classic = "max-age stream-max-segment-size-bytes initial-cluster-size delivery-limit dead-letter-strategy \
                   max-in-memory-length max-in-memory-bytes target-group-size";
    let quorum = "queue-mode ha-mode ha-params ha-sync-mode ha-promote-on-shutdown ha-promote-on-failure \
                  queue-master-locator max-age stream-max-segment-size-bytes initial-cluster-size";
    let stream = "expires message-ttl dead-letter-exchange dead-letter-routing-key max-length max-in-memory-length \
                  max-in-memory-bytes overflow queue-mode delivery-limit ha-mode ha-params ha-sync-mode \
                  ha-promote-on-shutdown ha-promote-on-failure queue-master-locator dead-letter-strategy \
                  target-group-size";
    assert_eq!(QueueType::ALL.map(foreign), [classic, quorum, stream].map(words));
}

/// Nodes of different releases must decide alike.
#[test]
fn the_refused_arguments_are_those_of_all_releases() {
    let refused = |kind| names(|key| refuses_argument(kind, &format!("x-{}", key.name)));
    let classic = "delivery-limit dead-letter-strategy max-in-memory-length max-in-memory-bytes max-age \
                   quorum-initial-group-size initial-cluster-size stream-max-segment-size-bytes stream-filter-size-bytes";
    let quorum = "max-priority queue-mode queue-version queue-master-locator initial-cluster-size max-age \
                  stream-max-segment-size-bytes stream-filter-size-bytes";
    let stream = "queue-mode queue-version queue-master-locator expires message-ttl dead-letter-exchange \
                  dead-letter-routing-key dead-letter-strategy max-length max-in-memory-length max-in-memory-bytes \
                  max-priority overflow single-active-consumer delivery-limit quorum-initial-group-size \
                  delayed-retry-type delayed-retry-min delayed-retry-max delayed-retry-multiplier message-groups partitions";
    assert_eq!(QueueType::ALL.map(refused), [classic, quorum, stream].map(words));
}

#[test]
fn no_policy_can_set_an_expiry_of_zero() {
    let values = EXPIRES.values.unwrap();
    assert_eq!([-1, 0, 1].map(|millis| values.accepts(&Setting::Number(millis))), [false, false, true]);
}

//! Compiles a queue's rules from its entry in the catalog.

use std::sync::Arc;

use bytes::Bytes;
use warren_broker::operations::queue_selector;
use warren_catalog::{Arguments, Capability, Queue, State, Value, history, mqtt, retention, standby, streams};
use warren_policy::{DelayedRetry, Limits, RetryType};
use warren_queue::partition::Partition;
use warren_queue::{
    ArchiveRules, DeadLetter, DedupCache, ExchangeDedup, GroupRules, KeyCompaction, Kind, Overflow, Priorities,
    QueueDedup, RetentionMode, Retry, Returns, Rules, StreamRules,
};
use warren_replication::types::QueueId;

/// By default, how many values de-duplication remembers.
const VALUES: u32 = 1_000_000;
/// By default, for how long (ms): a hundred years. If there are too many values, the oldest are
/// forgotten first.
const FOREVER: u64 = 100 * 365 * 86_400_000;
/// RabbitMQ 4's default delivery limit. Where RabbitMQ drops the message, Warren moves it to the back.
const RETURNS_IN_PLACE: u32 = 20;
/// Kafka's default for how long tombstones stay: a day, in milliseconds.
const TOMBSTONE_RETENTION: u64 = 86_400_000;
const STRATEGY: &str = "x-dead-letter-strategy";

/// The rules of a queue. The catalog checked its arguments when it was declared; any that still
/// make no sense are ignored.
pub(super) fn rules(state: &State, id: QueueId, queue: &Queue, has_bucket: bool) -> Arc<Rules> {
    // A standby or a restored cluster may lack a bucket. Its replicas would wait for uploads until their disks are full.
    let archiving = state.archiving(id).filter(|_| has_bucket);
    let common = Rules {
        standby: standby::is_passive(state),
        cluster_version: state.rules_version(),
        archive: archiving.map(|archiving| ArchiveRules { local_bytes: archiving.local_bytes }),
        ..Rules::default()
    };
    if queue.is_mqtt_state_stream() {
        // No policy may limit its age or size.
        let compaction =
            Some(KeyCompaction { tombstone_retention: mqtt::TOMBSTONE_RETENTION, ..KeyCompaction::default() });
        return Arc::new(Rules { kind: Kind::Stream(StreamRules { compaction, ..StreamRules::default() }), ..common });
    }
    if queue.is_history() {
        let retention = RetentionMode::History(history::length(&queue.arguments));
        return Arc::new(Rules { kind: Kind::Stream(StreamRules { retention, ..StreamRules::default() }), ..common });
    }
    if queue.is_delay_queue() {
        return Arc::new(Rules { kind: Kind::Delayed, ..common });
    }
    let text = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let dedup = state.exchange_dedups(queue).into_iter().map(|dedup| {
        let cache = DedupCache { window: dedup.ttl.unwrap_or(FOREVER), values: dedup.size };
        ExchangeDedup { exchange: text(dedup.exchange), via: text(dedup.via), cache }
    });
    let mut rules = compile(&queue.arguments, &queue.plan.limits, state.policies().max_age(queue));
    if let Some(dead_letter) = rules.dead_letter.as_mut().filter(|_| !queue.arguments.contains_key(STRATEGY)) {
        dead_letter.at_least_once = state.policies().keeps_dead_letters(queue);
    }
    rules.archive = common.archive;
    rules.paused = state.pause(queue).is_some();
    if queue.is_link_buffer() {
        // Only a link that reconnects returns messages, and they must keep their order.
        let Rules { standby, cluster_version, .. } = common;
        let (traced, max_returns_in_place) = (state.policies().traces(queue), None);
        let partition = partition(state, id);
        return Arc::new(Rules {
            is_link_buffer: true,
            standby,
            cluster_version,
            traced,
            max_returns_in_place,
            partition,
            ..rules
        });
    }
    if let Kind::Stream(stream) = &mut rules.kind
        && !common.supports(Capability::KeyCompaction)
    {
        stream.compaction = None;
    }
    let is_held = state.partitioning(id).holds_groups(id.partition());
    let delays = state.with_retry_defaults(queue, state.policies().delayed_retry(queue));
    if state.is_quorum_queue_of_4_3(queue) {
        rules = as_in_4_3(rules, &delays);
    }
    Arc::new(Rules {
        exchange_dedups: dedup.collect(),
        cluster_version: common.cluster_version,
        keeps_backlog_unmarked: queue.name.starts_with(mqtt::GROUP_PREFIX),
        standby: common.standby,
        groups: state.message_groups(id).map(|key| GroupRules { key, is_held }),
        selector: queue_selector(&queue.arguments).filter(|_| common.supports(Capability::Selectors)),
        partition: partition(state, id),
        // Every use of the queue reaches partition 0, which deletes all partitions.
        expires: rules.expires.filter(|_| id.partition() == 0),
        traced: state.policies().traces(queue),
        retry: retry(&delays),
        disconnected_timeout: disconnected_timeout(state, queue).unwrap_or(0),
        ..rules
    })
}

/// The lower of the argument and the policy key. As in RabbitMQ, only quorum queues have this timeout.
fn disconnected_timeout(state: &State, queue: &Queue) -> Option<u64> {
    if queue.kind() != warren_policy::QueueType::Quorum {
        return None;
    }
    let argument = queue.arguments.get("x-consumer-disconnected-timeout").and_then(Value::as_integer);
    argument
        .and_then(|millis| u64::try_from(millis).ok())
        .into_iter()
        .chain(state.policies().disconnected_timeout(queue))
        .min()
}

/// Changes the rules of a quorum queue to those of RabbitMQ 4.3.
fn as_in_4_3(rules: Rules, delays: &DelayedRetry) -> Rules {
    Rules {
        priorities: Priorities::Quorum43,
        returns: Returns::Excusable {
            delays_failed: delays.kind != Some(RetryType::Returned),
            delays_excused: delays.kind != Some(RetryType::Failed),
        },
        ..rules
    }
}

fn partition(state: &State, id: QueueId) -> Partition {
    let (partitions, index) = (state.partitioning(id), id.partition());
    let wanted = (index == 0).then(|| state.requested_partitions(id).ok()).flatten().flatten();
    Partition { index, count: partitions.count(), wanted, is_clearing: partitions.is_clearing(index) }
}

fn retry(delays: &DelayedRetry) -> Option<Retry> {
    delays.first().map(|min| Retry { min, max: delays.max, multiplier: delays.multiplier })
}

/// Combines arguments and policy as RabbitMQ does: the lower of two numbers applies, and for
/// everything else the queue's argument comes first.
fn compile(arguments: &Arguments, policy: &Limits, max_age: Option<u64>) -> Rules {
    let text = |key: &str| match arguments.get(key) {
        Some(Value::Text(text)) => Some(text.clone()),
        _ => None,
    };
    let word = |key: &str| arguments.get(key).and_then(Value::as_str);
    let number = |key: &str| arguments.get(key).and_then(Value::as_integer).and_then(|n| u64::try_from(n).ok());
    let flag = |key: &str| matches!(arguments.get(key), Some(Value::Bool(true)));
    let kind = if streams::is_stream(arguments) {
        Kind::Stream(StreamRules {
            max_age: retention::max_age(arguments, max_age),
            retention: if retention::follows_kafka(arguments) { RetentionMode::Kafka } else { RetentionMode::RabbitMq },
            compaction: streams::is_compacted(arguments).then(|| KeyCompaction {
                tombstone_retention: number(streams::DELETE_RETENTION).unwrap_or(TOMBSTONE_RETENTION),
                min_lag: number(streams::MIN_COMPACTION_LAG).unwrap_or(0),
                max_lag: word("x-kafka-max.compaction.lag.ms").and_then(|millis| millis.parse().ok()),
                dirty_per_mille: word("x-kafka-min.cleanable.dirty.ratio")
                    .and_then(|ratio| ratio.parse::<f64>().ok())
                    .map(|ratio| (ratio * 1_000.0) as u16),
            }),
        })
    } else {
        Kind::Queue
    };
    let quorum = word("x-queue-type") == Some("quorum");
    let lower = |key: &str, policy: Option<u64>| number(key).into_iter().chain(policy).min();
    let policy_text = |text: &Option<String>| text.as_ref().map(|text| Bytes::copy_from_slice(text.as_bytes()));
    let delivery_limit = lower("x-delivery-limit", policy.delivery_limit.map(u64::from));
    let delivery_limit = delivery_limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX));
    let routing_key = text("x-dead-letter-routing-key").or_else(|| policy_text(&policy.dead_letter_routing_key));
    let exchange = text("x-dead-letter-exchange").or_else(|| policy_text(&policy.dead_letter_exchange));
    let max_priority = number("x-max-priority").map_or(0, |priority| u8::try_from(priority).unwrap_or(u8::MAX));
    let at_least_once = word(STRATEGY) == Some("at-least-once");
    Rules {
        kind,
        message_ttl: lower("x-message-ttl", policy.message_ttl),
        expires: lower("x-expires", policy.expires),
        max_length: lower("x-max-length", policy.max_length),
        max_bytes: retention::max_bytes(arguments, policy.max_length_bytes),
        overflow: match word("x-overflow").or(policy.overflow.map(warren_policy::Overflow::as_str)) {
            Some("reject-publish") => Overflow::RejectPublish,
            Some("reject-publish-dlx") => Overflow::RejectPublishDeadLetter,
            _ => Overflow::DropHead,
        },
        dead_letter: exchange.map(|exchange| DeadLetter { exchange, routing_key, at_least_once }),
        priorities: if quorum { Priorities::NormalAndHigh } else { Priorities::UpTo(max_priority) },
        single_active: flag("x-single-active-consumer"),
        is_quorum: quorum,
        delivery_limit,
        max_returns_in_place: (quorum && delivery_limit.is_none()).then_some(RETURNS_IN_PLACE),
        counted: quorum || delivery_limit.is_some(),
        deduplicate: flag("x-message-deduplication").then(|| QueueDedup {
            cache: DedupCache {
                window: number("x-cache-ttl").unwrap_or(FOREVER),
                values: number("x-cache-size").and_then(|n| u32::try_from(n).ok()).unwrap_or(VALUES),
            },
            releases_keys: number("x-cache-ttl").is_none(),
        }),
        ..Rules::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_become_rules() {
        let of_arguments = |arguments: &Arguments| compile(arguments, &Limits::default(), None);
        assert_eq!(of_arguments(&Arguments::new()), Rules::default());
        let arguments = Arguments::from([
            ("x-message-ttl".to_owned(), Value::I32(5)),
            ("x-max-priority".to_owned(), Value::U8(9)),
            ("x-overflow".to_owned(), Value::text("reject-publish")),
            ("x-dead-letter-exchange".to_owned(), Value::text("")),
            ("x-single-active-consumer".to_owned(), Value::Bool(true)),
            ("x-max-length".to_owned(), Value::text("no number")),
        ]);
        let rules = Rules {
            message_ttl: Some(5),
            priorities: Priorities::UpTo(9),
            overflow: Overflow::RejectPublish,
            dead_letter: Some(DeadLetter { exchange: Bytes::new(), routing_key: None, at_least_once: false }),
            single_active: true,
            ..Rules::default()
        };
        assert_eq!(of_arguments(&arguments), rules);
        let quorum = Arguments::from([
            ("x-queue-type".to_owned(), Value::text("quorum")),
            ("x-delivery-limit".to_owned(), Value::I64(3)),
        ]);
        assert_eq!(
            of_arguments(&quorum),
            Rules {
                is_quorum: true,
                priorities: Priorities::NormalAndHigh,
                delivery_limit: Some(3),
                counted: true,
                ..Rules::default()
            }
        );
        let mut unlimited = quorum;
        unlimited.insert("x-delivery-limit".to_owned(), Value::I32(-1));
        assert_eq!(of_arguments(&unlimited).max_returns_in_place, Some(20));
        let mut deduplicating = Arguments::from([("x-message-deduplication".to_owned(), Value::Bool(true))]);
        assert!(of_arguments(&deduplicating).releases_keys());
        deduplicating.insert("x-cache-ttl".to_owned(), Value::I32(5));
        assert!(!of_arguments(&deduplicating).releases_keys());
        let stream = Arguments::from([
            ("x-queue-type".to_owned(), Value::text("stream")),
            ("x-max-age".to_owned(), Value::text("1m")),
        ]);
        assert_eq!(of_arguments(&stream).kind, Kind::stream(Some(60_000)));
        let by_policy = compile(&stream, &Limits::default(), Some(5_000));
        assert_eq!(by_policy.kind, Kind::stream(Some(5_000)), "the lower one holds");
    }

    #[test]
    fn a_policy_lowers_numbers_and_fills_in_missing_arguments() {
        let policy = Limits {
            message_ttl: Some(9),
            max_length: Some(3),
            overflow: Some(warren_policy::Overflow::RejectPublish),
            dead_letter_exchange: Some("policy's".to_owned()),
            dead_letter_routing_key: Some("key".to_owned()),
            ..Limits::default()
        };
        let arguments = Arguments::from([
            ("x-message-ttl".to_owned(), Value::I32(5)),
            ("x-max-length".to_owned(), Value::I32(5)),
            ("x-dead-letter-exchange".to_owned(), Value::text("own")),
        ]);
        let rules = compile(&arguments, &policy, None);
        assert_eq!((rules.message_ttl, rules.max_length, rules.overflow), (Some(5), Some(3), Overflow::RejectPublish));
        let (exchange, routing_key) = (Bytes::from_static(b"own"), Some(Bytes::from_static(b"key")));
        assert_eq!(rules.dead_letter, Some(DeadLetter { exchange, routing_key, at_least_once: false }));
    }
}

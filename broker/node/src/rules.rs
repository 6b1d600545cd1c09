//! Compiles a queue's rules from its entry in the catalog.

use std::sync::Arc;

use bytes::Bytes;
use warren_broker::operations::queue_selector;
use warren_catalog::{
    Arguments, Capability, Queue, State, Value, history, in_force, mqtt, retention, standby, streams,
};
use warren_mqtt_state::queues::is_session_queue;
use warren_policy::keys::{self, Key};
use warren_policy::{DelayedRetry, Limits, RetryType};
use warren_queue::partition::Partition;
use warren_queue::{
    ArchiveRules, DeadLetter, DedupCache, ExchangeDedup, GroupRules, KeyCompaction, Kind, Overflow, Priorities,
    QueueDedup, RetentionMode, Retry, Returns, Rules, StreamRules,
};
use warren_types::QueueId;

/// By default, how many values de-duplication remembers.
const VALUES: u32 = 1_000_000;
/// By default, for how long (ms): a hundred years. If there are too many values, the oldest are
/// forgotten first.
const FOREVER: u64 = 100 * 365 * 86_400_000;
/// RabbitMQ 4's default delivery limit. Where RabbitMQ drops the message, Warren moves it to the back.
const RETURNS_IN_PLACE: u32 = 20;
/// Kafka's default for how long tombstones stay: a day, in milliseconds.
const TOMBSTONE_RETENTION: u64 = 86_400_000;

/// The rules of a queue. The catalog checked its arguments when it was declared; any that still
/// make no sense are ignored.
pub(super) fn rules(state: &State, id: QueueId, queue: &Queue, has_bucket: bool) -> Arc<Rules> {
    // A standby or a restored cluster may lack a bucket. Its replicas would wait for uploads until their disks are full.
    let archiving = state.archiving(id).filter(|_| has_bucket);
    let common = Rules {
        standby: standby::is_passive(state),
        cluster_version: state.rules_version(),
        archive: archiving.map(|archiving| ArchiveRules {
            local_bytes: archiving.local_bytes,
            is_indexed: state.supports(Capability::MessageIndexes),
        }),
        ..Rules::default()
    };
    if queue.is_mqtt_state_stream() {
        // No policy may limit its age or size. A snapshot would outlive the tombstones that compaction removes.
        let compaction = KeyCompaction { tombstone_retention: mqtt::TOMBSTONE_RETENTION, ..KeyCompaction::default() };
        let compaction = (!state.supports(Capability::TrimmedStreams)).then_some(compaction);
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
    let mut rules = compile(&queue.arguments, &state.limits_in_force(queue), state.policies().max_age(queue));
    rules.dead_letter = dead_letter(state, queue);
    rules.archive = common.archive;
    rules.paused = state.pause(queue).is_some();
    if queue.is_link_buffer() {
        // Only a link that reconnects returns messages, and they must keep their order.
        let Rules { standby, cluster_version, .. } = common;
        let traced = state.policies().traces(queue);
        let max_returns_in_place = None;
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
    if let Kind::Stream(StreamRules { compaction: Some(compaction), .. }) = &mut rules.kind {
        // With `delete` in the policy, clients may truncate the stream, and its readers must learn of that.
        compaction.trims = state.supports(Capability::TrimmedStreams) && !retention::deletes(&queue.arguments);
    }
    let is_held = state.partitioning(id).holds_groups(id.partition());
    let delays = state.with_retry_defaults(queue, state.policies().delayed_retry(queue));
    if state.is_quorum_queue_of_4_3(queue) {
        rules = as_in_4_3(rules, &delays);
        rules.returns_first = state.supports(Capability::ReturnsFirst);
    }
    let by_policy = state.policies().disconnected_timeout(queue);
    let disconnected_timeout = in_force::number(queue, &keys::CONSUMER_DISCONNECTED_TIMEOUT, by_policy);
    Arc::new(Rules {
        exchange_dedups: dedup.collect(),
        cluster_version: common.cluster_version,
        keeps_backlog_unmarked: queue.name.starts_with(mqtt::GROUP_PREFIX),
        completes_deliveries: is_session_queue(&queue.name),
        standby: common.standby,
        groups: state.message_groups(id).map(|key| GroupRules { key, is_held }),
        selector: queue_selector(&queue.arguments).filter(|_| common.supports(Capability::Selectors)),
        partition: partition(state, id),
        // Every use of the queue reaches partition 0, which deletes all partitions.
        expires: rules.expires.filter(|_| id.partition() == 0),
        traced: state.policies().traces(queue),
        retry: retry(&delays),
        disconnected_timeout: disconnected_timeout.unwrap_or(0),
        ..rules
    })
}

/// The destination of the queue's dead letters. Unlike in [`Limits`], the names in arguments need not be UTF-8.
fn dead_letter(state: &State, queue: &Queue) -> Option<DeadLetter> {
    let name = |key: &Key, policy: &Option<String>| {
        let declared = match in_force::argument(&queue.arguments, key) {
            Some(Value::Text(text)) => Some(text.clone()),
            _ => None,
        };
        key.in_force(queue.kind(), policy.clone().map(Bytes::from), declared)
    };
    let exchange = name(&keys::DEAD_LETTER_EXCHANGE, &queue.plan.limits.dead_letter_exchange)?;
    let routing_key = name(&keys::DEAD_LETTER_ROUTING_KEY, &queue.plan.limits.dead_letter_routing_key);
    let strategy = in_force::argument(&queue.arguments, &keys::DEAD_LETTER_STRATEGY);
    let declared = strategy.map(|strategy| strategy.as_str() == Some("at-least-once"));
    let by_policy = state.policies().keeps_dead_letters(queue);
    let at_least_once = keys::DEAD_LETTER_STRATEGY.in_force(queue.kind(), Some(by_policy), declared);
    Some(DeadLetter { exchange, routing_key, at_least_once: at_least_once.unwrap_or(false) })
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
    let partitions = state.partitioning(id);
    let index = id.partition();
    let wanted = (index == 0).then(|| state.requested_partitions(id).ok()).flatten().flatten();
    Partition { index, count: partitions.count(), wanted, is_clearing: partitions.is_clearing(index) }
}

fn retry(delays: &DelayedRetry) -> Option<Retry> {
    delays.first().map(|min| Retry { min, max: delays.max, multiplier: delays.multiplier })
}

/// The rules for these arguments and limits in force. `max_age` is that of a stream's policy, in milliseconds.
fn compile(arguments: &Arguments, limits: &Limits, max_age: Option<u64>) -> Rules {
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
                trims: false,
            }),
        })
    } else {
        Kind::Queue
    };
    let quorum = word("x-queue-type") == Some("quorum");
    let delivery_limit = limits.delivery_limit;
    let max_priority = number("x-max-priority").map_or(0, |priority| u8::try_from(priority).unwrap_or(u8::MAX));
    Rules {
        kind,
        message_ttl: limits.message_ttl,
        expires: limits.expires,
        max_length: limits.max_length,
        max_bytes: limits.max_length_bytes,
        overflow: match limits.overflow {
            Some(warren_policy::Overflow::RejectPublish) => Overflow::RejectPublish,
            Some(warren_policy::Overflow::RejectPublishDlx) => Overflow::RejectPublishDeadLetter,
            Some(warren_policy::Overflow::DropHead) | None => Overflow::DropHead,
        },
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
#[allow(clippy::unwrap_used)]
mod tests;

//! The fields that a queue has in RabbitMQ's API, besides Warren's own.

use serde_json::{Map, Value, json};
use warren_catalog::{Queue, State};
use warren_definitions::arguments::to_json;
use warren_definitions::policies::PolicyIndex;
use warren_http_client::model::{LocalQueue, QueueRow, QueueStats};
use warren_metrics::Sampler;
use warren_policy::{Placement, QueueType};
use warren_shard::step::QueueStatus;
use warren_types::{NodeId, Process, QueueId};

use crate::handlers::stats::counted;

/// The queue's declaration and replicas.
pub(crate) fn declared(
    catalog: &State,
    queue: &Queue,
    row: &QueueRow,
    live: &[Process],
    policies: &PolicyIndex,
) -> Map<String, Value> {
    let kind = queue.kind();
    let mut map = Map::new();
    let mut insert = |key: &str, value: Value| drop(map.insert(key.to_owned(), value));
    insert("type", kind.name().into());
    insert("durable", queue.durable.into());
    insert("auto_delete", queue.auto_delete.into());
    insert("exclusive", queue.exclusive.is_some().into());
    insert("arguments", to_json(&queue.arguments));
    // Without a leader, the node on which clients would look for the queue.
    let home = row.leader.as_ref().or(row.in_sync.first()).or(row.mirrors.first());
    insert("node", home.map_or(Value::Null, |node| node.as_str().into()));
    let policy = policies.of_queue(catalog, queue);
    insert("policy", policy.name.into());
    insert("operator_policy", policy.operator.into());
    insert("effective_policy_definition", Value::Object(policy.definition));
    if let Some(key) = catalog.message_groups(QueueId(row.id)) {
        insert("message_group_key", key.to_string().into());
    }
    if let Some(super_stream) = catalog.super_stream_of(QueueId(row.id)) {
        insert("super_stream", super_stream.into());
    }
    if kind == QueueType::Classic {
        if !matches!(queue.plan.placement, Placement::Local) {
            let synchronised: Vec<&String> = row.mirrors.iter().filter(|node| row.in_sync.contains(node)).collect();
            insert("slave_nodes", json!(row.mirrors));
            insert("synchronised_slave_nodes", json!(synchronised));
        }
    } else {
        insert("leader", json!(row.leader));
        let is_up = |node: &NodeId| live.iter().any(|process| process.node == *node);
        let name = |node: &NodeId| catalog.node(*node).map(|node| node.name.clone());
        let replicas = &queue.assignment.replicas;
        insert("members", json!(replicas.iter().filter_map(name).collect::<Vec<_>>()));
        insert("online", json!(replicas.iter().filter(|node| is_up(node)).filter_map(name).collect::<Vec<_>>()));
        if kind == QueueType::Quorum {
            let limit = catalog.limits_in_force(queue).delivery_limit;
            insert("delivery_limit", limit.map_or_else(|| "unlimited".into(), Value::from));
        }
    }
    map
}

/// Numbers and rates of the queue's messages, and what else its leader reports.
pub(crate) fn counts(row: &QueueRow, local: &LocalQueue) -> Map<String, Value> {
    let LocalQueue { growth, stats, sole_consumer, head_timestamp, .. } = local;
    let tag = |exclusive| sole_consumer.as_ref().filter(|sole| sole.is_exclusive == exclusive).map(|sole| &sole.tag);
    let ready = row.ready;
    let unacked = row.unacked;
    let messages = ready + unacked;
    // The leader knows only the bytes of all messages: the share of the ready ones is an estimate.
    let ready_bytes = if messages == 0 { 0 } else { (row.bytes as f64 * ready as f64 / messages as f64) as u64 };
    let message_stats = counted(
        [
            ("publish", stats.published.count),
            ("deliver", stats.delivered.count),
            ("deliver_no_ack", stats.delivered_no_ack.count),
            ("get", stats.got.count),
            ("get_no_ack", 0),
            ("get_empty", stats.got_nothing.count),
            ("deliver_get", stats.delivered.count + stats.delivered_no_ack.count + stats.got.count),
            ("redeliver", stats.redelivered.count),
            ("ack", stats.acked.count),
        ],
        |_| {
            let QueueStats { published, delivered, delivered_no_ack, got, got_nothing, redelivered, acked } = stats;
            let given = delivered.rate + delivered_no_ack.rate + got.rate;
            vec![
                published.rate,
                delivered.rate,
                delivered_no_ack.rate,
                got.rate,
                0.0,
                got_nothing.rate,
                given,
                redelivered.rate,
                acked.rate,
            ]
        },
    );
    let counts = json!({
        "messages": messages, "messages_details": {"rate": growth[0] + growth[1]},
        "messages_ready": ready, "messages_ready_details": {"rate": growth[0]},
        "messages_unacknowledged": unacked, "messages_unacknowledged_details": {"rate": growth[1]},
        "messages_persistent": messages,
        "messages_deferred": local.deferred, "messages_discarded": local.discarded,
        "messages_removed": local.removed, "message_groups": local.groups,
        "message_bytes": row.bytes, "message_bytes_ready": ready_bytes,
        "message_bytes_unacknowledged": row.bytes - ready_bytes.min(row.bytes), "message_bytes_persistent": row.bytes,
        "head_message_timestamp": head_timestamp,
        "exclusive_consumer_tag": tag(true), "single_active_consumer_tag": tag(false),
        "message_stats": message_stats,
    });
    let mut counts = if let Value::Object(counts) = counts { counts } else { Map::new() };
    if row.kind != QueueType::Stream.name() {
        for name in ["consumer_capacity", "consumer_utilisation"] {
            counts.insert(name.to_owned(), row.backlog.consumer_capacity.into());
        }
    }
    counts
}

/// Computes one number of a queue that this node leads.
pub(crate) type Measure = fn(&Sampler, &QueueStatus) -> f64;

/// The number behind a sort key, for keys that leaders can answer without reporting all details of
/// each queue.
pub(crate) fn measure(key: &str) -> Option<Measure> {
    Some(match key {
        "messages" => |_, it| (it.ready + it.unacked) as f64,
        "messages_ready" | "ready" => |_, it| it.ready as f64,
        "messages_unacknowledged" | "unacked" => |_, it| it.unacked as f64,
        "message_bytes" | "bytes" => |_, it| it.bytes as f64,
        "consumers" => |_, it| it.consumers.into(),
        "message_stats.publish_details.rate" => |sampler, it| sampler.stats(it.queue).published.rate,
        "message_stats.deliver_details.rate" => |sampler, it| sampler.stats(it.queue).delivered.rate,
        "message_stats.deliver_get_details.rate" => |sampler, it| sampler.rates(it.queue).deliver,
        "message_stats.redeliver_details.rate" => |sampler, it| sampler.stats(it.queue).redelivered.rate,
        "message_stats.ack_details.rate" => |sampler, it| sampler.stats(it.queue).acked.rate,
        _ => return None,
    })
}

//! The gauges and counters that a node samples every few seconds. `GET /api/overview` adds up those of all
//! nodes.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use warren_broker::monitoring::counters::Counters;
use warren_broker::process::descriptors;
use warren_service::{Cluster, NodeStats};
use warren_shard::step::QueueStatus;
use warren_types::QueueId;

// The metrics by their names in RabbitMQ's API. Nodes send each other the values in the order of
// `names`, so new ones are added at the end.

/// Messages in the queues that the node leads.
const LENGTHS: [&str; 2] = ["messages_ready", "messages_unacknowledged"];

/// The gauges of the node itself.
pub const GAUGES: [&str; 5] = ["mem_used", "disk_free", "fd_used", "sockets_used", "proc_used"];

/// Churn of connections, channels and queues.
pub const CHURN: [&str; 7] = [
    "connection_created",
    "connection_closed",
    "channel_created",
    "channel_closed",
    "queue_declared",
    "queue_created",
    "queue_deleted",
];

/// Writes to the disk, and the microseconds that they took.
pub const COMMITS: [&str; 2] = ["io_sync_count", "io_sync_time"];

/// The part of `messages_ready` that is in streams, where reading does not remove it.
pub const RETAINED: &str = "messages_retained";

/// Message counters, with RabbitMQ's names.
#[must_use]
pub fn message_counts(counters: &Counters) -> [(&'static str, u64); 12] {
    [
        ("publish", counters.published),
        ("confirm", counters.confirmed),
        ("return_unroutable", counters.returned),
        ("drop_unroutable", counters.dropped),
        ("deliver", counters.delivered.saturating_sub(counters.got + counters.delivered_no_ack)),
        ("deliver_no_ack", counters.delivered_no_ack),
        ("deliver_get", counters.delivered),
        ("get", counters.got.saturating_sub(counters.got_no_ack)),
        ("get_no_ack", counters.got_no_ack),
        ("get_empty", counters.got_nothing),
        ("redeliver", counters.redelivered),
        ("ack", counters.acked),
    ]
}

/// The names of the message counters.
pub fn messages() -> [&'static str; 12] {
    message_counts(&Counters::default()).map(|(name, _)| name)
}

fn names() -> impl Iterator<Item = &'static str> {
    LENGTHS.into_iter().chain(GAUGES).chain(messages()).chain(CHURN).chain(COMMITS).chain([RETAINED])
}

/// Whether the metric at this index is a counter.
pub fn is_counter(index: usize) -> bool {
    index >= LENGTHS.len() + GAUGES.len() && index != index_of(RETAINED)
}

/// The index of a metric among the values; out of range if the name is unknown.
pub fn index_of(name: &str) -> usize {
    names().position(|known| known == name).unwrap_or(usize::MAX)
}

/// Whether a queue is a stream; `None` if the catalog no longer has it.
pub fn is_stream(cluster: &dyn Cluster, queue: QueueId) -> Option<bool> {
    cluster.catalog().queue(queue).map(|queue| queue.is_stream())
}

/// The present values, in the order of [`index_of`]. `statuses` are those of the queues on this node.
pub fn measure(stats: &NodeStats, statuses: &[QueueStatus], is_stream: impl Fn(QueueId) -> Option<bool>) -> Vec<u64> {
    let NodeStats { connections, channels, consumers, counters, commits, resources, .. } = stats;
    let led = || statuses.iter().filter(|status| status.leading);
    // The statuses may be older than a deletion, and the records of a deleted stream must not count as a backlog.
    let with_messages = led().filter(|status| status.ready > 0);
    let (ready, retained) = with_messages.fold((0, 0), |(ready, retained), status| match is_stream(status.queue) {
        Some(is_stream) => (ready + status.ready, retained + if is_stream { status.ready } else { 0 }),
        None => (ready, retained),
    });
    let gauges = [
        ready,
        led().map(|status| status.unacked).sum(),
        resources.memory_used,
        resources.disk_free,
        descriptors::open().unwrap_or_default() as u64,
        *connections,
        connections + channels + consumers,
    ];
    let churn = [
        counters.connections,
        counters.connections_closed,
        counters.channels,
        counters.channels_closed,
        counters.queues_declared,
        counters.queues_created,
        counters.queues_deleted,
    ];
    let messages = message_counts(counters).map(|(_, count)| count);
    [&gauges[..], &messages, &churn, &[commits.commits, commits.total, retained]].concat()
}

/// Values with the rates per second at which they change, of one node or added up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeMetrics {
    /// The values, indexed by [`index_of`].
    pub values: Vec<u64>,
    /// Their rates of change, per second.
    pub rates: Vec<f64>,
}

impl NodeMetrics {
    /// A metric and its rate; zeros if it is not known.
    pub fn of(&self, name: &str) -> (u64, f64) {
        let index = index_of(name);
        (self.values.get(index).copied().unwrap_or_default(), self.rates.get(index).copied().unwrap_or_default())
    }

    /// Adds those of another node.
    pub fn add(&mut self, other: &Self) {
        let longest = self.values.len().max(other.values.len());
        self.values.resize(longest, 0);
        self.rates.resize(longest, 0.0);
        self.values.iter_mut().zip(&other.values).for_each(|(sum, value)| *sum += value);
        self.rates.iter_mut().zip(&other.rates).for_each(|(sum, rate)| *sum += rate);
    }

    /// These metrics as RabbitMQ shows them: `ack`, and `ack_details` with its rate.
    pub fn to_json(&self, names: &[&str]) -> Map<String, Value> {
        let mut json = Map::new();
        for name in names {
            let (value, rate) = self.of(name);
            json.insert((*name).to_owned(), value.into());
            json.insert(format!("{name}_details"), json!({"rate": rate}));
        }
        json
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_service::testing::status;

    #[test]
    fn every_value_has_its_name() {
        let led = QueueStatus { ready: 3, unacked: 4, ..status(QueueId(1)) };
        let copy = QueueStatus { leading: false, ..led.clone() };
        let counters = Counters { acked: 5, connections: 6, queues_deleted: 7, ..Counters::default() };
        let mut stats = NodeStats { connections: 8, counters, ..NodeStats::default() };
        stats.commits.commits = 9;
        stats.commits.total = 10;
        let stream = QueueStatus { ready: 20, unacked: 0, ..status(QueueId(2)) };
        let deleted = QueueStatus { queue: QueueId(3), ..stream.clone() };
        let values = measure(&stats, &[led, copy, stream, deleted], |id| (id.0 < 3).then_some(id.0 == 2));
        assert_eq!(values.len(), names().count());
        let metrics = NodeMetrics { values, rates: Vec::new() };
        let known = [
            ("messages_ready", 23),
            (RETAINED, 20),
            ("messages_unacknowledged", 4),
            ("ack", 5),
            ("connection_created", 6),
            ("queue_deleted", 7),
            ("sockets_used", 8),
            ("io_sync_count", 9),
            ("io_sync_time", 10),
        ];
        for (name, value) in known {
            assert_eq!(metrics.of(name), (value, 0.0), "{name}");
        }
        assert_eq!(metrics.of("nothing"), (0, 0.0));
        assert!(messages().iter().chain(&CHURN).all(|name| is_counter(index_of(name))));
        assert!(!GAUGES.iter().chain([&RETAINED]).any(|name| is_counter(index_of(name))));
    }
}

//! What a node measures of itself every few seconds: levels, such as its memory, and counts of what
//! its clients did. `GET /api/overview` adds up the figures of all nodes.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use warren_broker::descriptors;
use warren_broker::tally::Tally;
use warren_shard::step::QueueStatus;

use super::Numbers;
use super::clients::counts;

// The figures by their names in RabbitMQ's API. Nodes send each other the values in the order of
// `names`, so new ones are added at the end.

/// Messages in the queues that the node leads.
const LENGTHS: [&str; 2] = ["messages_ready", "messages_unacknowledged"];

/// The levels of the node itself.
pub(super) const LEVELS: [&str; 5] = ["mem_used", "disk_free", "fd_used", "sockets_used", "proc_used"];

/// Connections, channels and queues that came and went.
pub(super) const CHURN: [&str; 7] = [
    "connection_created",
    "connection_closed",
    "channel_created",
    "channel_closed",
    "queue_declared",
    "queue_created",
    "queue_deleted",
];

/// Writes to the disk, and the microseconds that they took.
pub(super) const COMMITS: [&str; 2] = ["io_sync_count", "io_sync_time"];

/// What clients did with messages.
pub(super) fn messages() -> [&'static str; 12] {
    counts(&Tally::default()).map(|(name, _)| name)
}

fn names() -> impl Iterator<Item = &'static str> {
    LENGTHS.into_iter().chain(LEVELS).chain(messages()).chain(CHURN).chain(COMMITS)
}

/// Whether the figure at this place counts something, so that it only grows.
pub(super) fn grows(nth: usize) -> bool {
    nth >= LENGTHS.len() + LEVELS.len()
}

/// The place of a figure among the values; beyond them if there is none of this name.
pub(super) fn place(name: &str) -> usize {
    names().position(|known| known == name).unwrap_or(usize::MAX)
}

/// The present values, in the order of [`names`]. `statuses` are those of the queues on this node.
pub(super) fn measure(numbers: &Numbers, statuses: &[QueueStatus]) -> Vec<u64> {
    let Numbers { connections, channels, consumers, tally, commits, resources, .. } = numbers;
    let led = || statuses.iter().filter(|status| status.leading);
    let levels = [
        led().map(|status| status.ready).sum(),
        led().map(|status| status.unacked).sum(),
        resources.memory_used,
        resources.disk_free,
        descriptors::open().unwrap_or_default() as u64,
        *connections,
        connections + channels + consumers,
    ];
    let churn = [
        tally.connections,
        tally.connections_closed,
        tally.channels,
        tally.channels_closed,
        tally.queues_declared,
        tally.queues_created,
        tally.queues_deleted,
    ];
    let messages = counts(tally).map(|(_, count)| count);
    [&levels[..], &messages, &churn, &[commits.commits, commits.total]].concat()
}

/// Values with the rates per second at which they change, of one node or added up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Figures {
    pub(super) values: Vec<u64>,
    pub(super) rates: Vec<f64>,
}

impl Figures {
    /// A figure and its rate; zeros if it is not known.
    pub(super) fn of(&self, name: &str) -> (u64, f64) {
        let nth = place(name);
        (self.values.get(nth).copied().unwrap_or_default(), self.rates.get(nth).copied().unwrap_or_default())
    }

    /// Adds those of another node.
    pub(super) fn add(&mut self, other: &Self) {
        let longest = self.values.len().max(other.values.len());
        self.values.resize(longest, 0);
        self.rates.resize(longest, 0.0);
        self.values.iter_mut().zip(&other.values).for_each(|(sum, value)| *sum += value);
        self.rates.iter_mut().zip(&other.rates).for_each(|(sum, rate)| *sum += rate);
    }

    /// These figures as RabbitMQ shows them: `ack`, and `ack_details` with its rate.
    pub(super) fn shown(&self, names: &[&str]) -> Map<String, Value> {
        let mut shown = Map::new();
        for name in names {
            let (value, rate) = self.of(name);
            shown.insert((*name).to_owned(), value.into());
            shown.insert(format!("{name}_details"), json!({"rate": rate}));
        }
        shown
    }
}

#[cfg(test)]
mod tests {
    use warren_replication::types::QueueId;

    use super::*;
    use crate::fake::status;

    #[test]
    fn every_value_has_its_name() {
        let led = QueueStatus { ready: 3, unacked: 4, ..status(QueueId(1)) };
        let copy = QueueStatus { leading: false, ..led.clone() };
        let tally = Tally { acked: 5, connections: 6, queues_deleted: 7, ..Tally::default() };
        let mut numbers = Numbers { connections: 8, tally, ..Numbers::default() };
        (numbers.commits.commits, numbers.commits.total) = (9, 10);
        let values = measure(&numbers, &[led, copy]);
        assert_eq!(values.len(), names().count());
        let figures = Figures { values, rates: Vec::new() };
        let known = [
            ("messages_ready", 3),
            ("messages_unacknowledged", 4),
            ("ack", 5),
            ("connection_created", 6),
            ("queue_deleted", 7),
            ("sockets_used", 8),
            ("io_sync_count", 9),
            ("io_sync_time", 10),
        ];
        for (name, value) in known {
            assert_eq!(figures.of(name), (value, 0.0), "{name}");
        }
        assert_eq!(figures.of("nothing"), (0, 0.0));
        assert!(messages().iter().chain(&CHURN).all(|name| grows(place(name))));
        assert!(!LEVELS.iter().any(|name| grows(place(name))));
    }
}

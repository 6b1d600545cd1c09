//! The distribution of queues over the nodes, and the operations that change it.

use serde::{Deserialize, Serialize};

/// A queue that gets another leader, other replicas, or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRow {
    /// The queue.
    pub queue: String,
    /// Its virtual host.
    pub vhost: String,
    /// The partition, if the queue has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// The node that leads it.
    pub from: String,
    /// The node that is going to lead it; the same as `from` if only replicas move.
    pub to: String,
    /// The nodes that get a replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub add: Vec<String>,
    /// The nodes that drop their replica afterwards.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drop: Vec<String>,
    /// About how many bytes are copied, if replicas move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

impl MoveRow {
    /// Whether the queue is among `queues` and does not have its new leader yet.
    #[must_use]
    pub fn is_pending(&self, queues: &[super::QueueRow]) -> bool {
        let queue = queues.iter().find(|queue| queue.name == self.queue && queue.vhost == self.vhost);
        let part = queue.and_then(|queue| queue.parts().nth(self.partition.unwrap_or(0).into()));
        part.is_some_and(|part| part.leader.as_ref() != Some(&self.to))
    }
}

/// `GET /api/balance`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BalanceView {
    /// All nodes, by name.
    pub nodes: Vec<NodeLoadRow>,
    /// The imbalance among the nodes that are running and not drained.
    pub imbalance: ImbalanceRow,
    /// The number of queues whose leader has not returned to its node after a fault, a restart or a drain.
    #[serde(default)]
    pub displaced: u64,
    /// The running rebalance, or the last one.
    pub rebalance: Option<RebalanceRow>,
    /// The nodes that are being decommissioned.
    pub decommissions: Vec<DecommissionRow>,
    /// The nodes that have been down for so long that their replicas are rebuilt elsewhere.
    pub lost: Vec<String>,
    /// The moves in progress, of all operations.
    pub moves: Vec<MoveRow>,
}

/// The load of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoadRow {
    /// The node.
    pub name: String,
    /// Queues with a replica on it.
    pub replicas: u64,
    /// Queues that it leads.
    pub leaders: u64,
    /// The estimated bytes of messages in its replicas.
    pub bytes: u64,
    /// The estimated publishes and deliveries per second of the queues with a replica on it.
    pub rate: u64,
}

/// The largest deviation of a node from the mean, as a fraction of the mean.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ImbalanceRow {
    /// In the number of replicas.
    pub replicas: f64,
    /// In the number of leaders.
    pub leaders: f64,
    /// In bytes of messages.
    pub disk: f64,
    /// In messages per second.
    pub traffic: f64,
}

/// The state of a rebalance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RebalanceState {
    /// Moves are left.
    Running,
    /// No moves are left.
    Completed,
    /// An operator cancelled it.
    Cancelled,
}

/// The progress of a rebalance. All counts are of queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceRow {
    /// Counts the cluster's rebalances, from 1.
    pub number: u64,
    /// Whether it still runs.
    pub state: RebalanceState,
    /// The only virtual host whose queues move.
    pub vhost: Option<String>,
    /// Whether it started automatically.
    pub automatic: bool,
    /// When it started, in milliseconds since 1970.
    pub started: u64,
    /// Bytes per second that each node may send to new replicas.
    pub bandwidth: Option<u64>,
    /// Completed moves.
    pub done: u64,
    /// Moves in progress.
    pub active: u64,
    /// Moves that have not started.
    pub waiting: u64,
    /// Moves that were skipped or reverted.
    pub skipped: u64,
}

/// The progress of a node's decommissioning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecommissionRow {
    /// The node.
    pub node: String,
    /// Its replicas at the start.
    pub replicas: u64,
    /// Its replicas now.
    pub remaining: u64,
    /// Exclusive and transient queues, which are deleted when the node stops.
    pub transient: u64,
    /// Why it cannot finish until something changes.
    pub blocked: Option<String>,
}

/// The body of `POST /api/balance/rebalance`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceRequest {
    /// The only virtual host whose queues move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// Bytes per second that each node may send to new replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<u64>,
}

/// The body of `POST /api/balance/decommission`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecommissionRequest {
    /// The names of the nodes.
    pub nodes: Vec<String>,
    /// Bytes per second that each node may send to new replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<u64>,
}

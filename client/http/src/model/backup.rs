//! The JSON types of backups.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The field that a policy has in a backup's definitions if RabbitMQ's keys cannot express all its settings.
/// The value is opaque.
pub const NATIVE_POLICY: &str = "warren_policy";

/// The contents of a backup. The messages follow in the same response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct BackupPlan {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's number, which no other cluster has.
    pub number: u64,
    /// The moment of which the messages are, in milliseconds since 1970.
    pub time: u64,
    /// The definitions of the whole cluster, as they were at that moment or a little before.
    pub definitions: Value,
    /// The queues.
    pub queues: Vec<PlannedQueue>,
}

/// A queue of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedQueue {
    /// Its id in its cluster.
    pub id: u64,
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The node that reads it, if it has a leader. Earlier releases do not report it.
    #[serde(default)]
    pub node: Option<String>,
    /// Why its messages cannot be read now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<String>,
}

/// The result of restoring messages to a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    /// How many came back.
    pub restored: u64,
    /// How many had come back before.
    pub known: u64,
    /// The number of the first message that the queue did not take. None behind it was tried.
    pub refused: Option<u64>,
    /// Whether Kafka's groups do not see the restored offsets yet. The node keeps trying to reach their coordinator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_index_pending: bool,
}

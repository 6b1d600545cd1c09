//! The state of a node's archiver, for operators and for the restorable point.

use serde::{Deserialize, Serialize};
use warren_bucket::Counters;

/// The state of archiving on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The URL of the node's bucket, if it has one.
    pub url: Option<String>,
    /// Everything that the archived queues led by this node had confirmed at this time can be restored, in
    /// milliseconds since 1970. It is 0 while that is unknown, and may decrease when the node takes over a queue.
    pub current_at: u64,
    /// The number of archived queues that the node leads.
    pub queues: u64,
    /// The approximate size of their committed entries that await an upload, in bytes.
    pub unarchived_bytes: u64,
    /// The reason why archiving currently fails. It is cleared when the failed work succeeds.
    pub error: Option<String>,
    /// The node's use of the bucket since it started.
    pub counters: Counters,
}

//! The state of a node's archiver, for operators and for the restorable point.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use warren_bucket::Counters;
use warren_replication::types::{Epoch, QueueId};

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

/// The queues whose archive or leader may have changed.
#[derive(Debug, Default)]
pub struct Changes {
    /// The state of each queue; `None` if the node no longer leads it.
    pub queues: BTreeMap<QueueId, Option<Completeness>>,
    /// All changes up to this time have been reported, in milliseconds since 1970.
    pub known_until: u64,
}

/// The extent to which a queue's archive covers its log.
#[derive(Clone, Copy, Debug)]
pub struct Completeness {
    /// The epoch of the leadership.
    pub epoch: Epoch,
    /// The archive may lack the changes after this time, in milliseconds since 1970; `None` if it lacks nothing.
    pub lacks_after: Option<u64>,
}

/// The controller's limits for deletion, which a wrong clock does not move. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct Horizon {
    /// The earliest restorable time.
    pub since: u64,
    /// A lower bound for the present.
    pub steady_time: u64,
}

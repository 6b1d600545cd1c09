//! The JSON types of archives, and of restores from them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The state of archiving in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveView {
    /// Whether the responding node has a bucket.
    pub enabled: bool,
    /// The bucket's URL.
    pub url: Option<String>,
    /// The cluster's ID, which is its directory in the bucket.
    pub cluster: String,
    /// The earliest time that can be restored, in RFC 3339.
    pub restorable_since: Option<String>,
    /// The restorable point that all queues have reached, in RFC 3339. There is none until a queue is archived.
    pub restorable_at: Option<String>,
    /// The age of the restorable point.
    pub restorable_age_seconds: Option<u64>,
    /// The restorable point of the queues that are not stalled, in RFC 3339. `--at latest` selects it.
    pub latest_at: Option<String>,
    /// The number of queues and partitions whose points are several intervals old.
    pub stalled_queues: u64,
    /// The ten of them with the oldest points.
    pub stalled: Vec<StalledQueue>,
    /// The controller's last check of the bucket's contents.
    pub proof: Option<ArchiveProof>,
    /// Why the controller could not advance the restorable point in its last attempt.
    pub error: Option<String>,
    /// Set while a copy of the cluster shares the bucket, which suspends all deletion.
    pub conflict: Option<String>,
    /// The nodes that have a bucket, as they last reported.
    pub nodes: Vec<ArchiveNodeRow>,
}

/// A queue whose restorable point does not advance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StalledQueue {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Its restorable point in RFC 3339, if it has one.
    pub restorable_at: Option<String>,
}

/// The result of checking that the bucket has everything that a restore to the latest point needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveProof {
    /// The point that was checked last, in RFC 3339.
    pub point: String,
    /// The age of that point.
    pub age_seconds: u64,
    /// The number of archived queues and partitions. They are checked in turns.
    pub queues: u64,
    /// Those that passed their last check.
    pub verified_queues: u64,
    /// Those that failed it.
    pub failed_queues: u64,
    /// The first reason why a restore would fail.
    pub error: Option<String>,
}

/// The state of archiving on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveNodeRow {
    /// The node's name.
    pub name: String,
    /// The number of archived queues that it leads.
    pub queues: u64,
    /// The approximate size of their entries that await an upload.
    pub unarchived_bytes: u64,
    /// Why archiving fails on the node.
    pub error: Option<String>,
}

/// The contents of a cluster at a past time, without its messages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArchivePlan {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's ID.
    pub number: u64,
    /// The time, in milliseconds since 1970.
    pub time: u64,
    /// The definitions.
    pub definitions: Value,
    /// The queues.
    pub queues: Vec<ArchivedQueue>,
    /// The queues that may have existed at the time, but cannot be restored.
    pub short_lived: ShortLivedQueues,
    /// The objects that the plan depends on, but that are missing or damaged.
    pub damage: Vec<String>,
}

/// Durable queues that were deleted before the archive had recorded their declarations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShortLivedQueues {
    /// Their virtual hosts and names.
    pub named: BTreeSet<(String, String)>,
    /// Whether there may be others, whose names are unknown.
    pub has_unnamed: bool,
}

/// A queue or partition of an [`ArchivePlan`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArchivedQueue {
    /// Its ID in its cluster.
    pub id: u64,
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// The opaque request for its [`ArchiveContents`]; `None` if no policy archived it.
    pub request: Option<String>,
}

/// The verified contents of an archived queue at a past time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ArchiveContents {
    /// Its messages, in order.
    pub parts: Vec<ArchivePart>,
    /// The note that concludes the queue in a backup.
    pub note: Value,
    /// Set if the archive is only known to be complete up to this earlier time, in milliseconds since 1970.
    pub ends_at: Option<u64>,
    /// Why the changes after `ends_at` may be missing.
    pub end_reason: Option<String>,
    /// Whether consumer offsets that were stored just before the time are left out.
    pub has_earlier_positions: bool,
    /// The first of its objects that is missing or damaged.
    pub damage: Option<String>,
}

/// A few megabytes of a queue's messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivePart {
    /// The inclusive ranges of their offsets.
    pub numbers: Vec<(u64, u64)>,
    /// The opaque request for their backup records.
    pub request: String,
}

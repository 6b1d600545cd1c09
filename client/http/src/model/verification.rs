//! The request and the results of `POST /api/verify`.

use serde::{Deserialize, Serialize};

/// The queues to verify.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VerifyRequest {
    /// The virtual host. The default is `/` if queues are named, and otherwise all virtual hosts.
    pub vhost: Option<String>,
    /// The queues' names. The default is all queues, including internal ones.
    pub queues: Vec<String>,
}

/// The result for one queue or partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedQueue {
    /// Its virtual host.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Its partition, if the queue has several.
    pub partition: Option<u16>,
    /// The committed index at which the replicas were compared, if they were.
    pub index: Option<u64>,
    /// Its replicas.
    pub replicas: Vec<VerifiedReplica>,
    /// The first difference of each pair of replicas that differ.
    pub differences: Vec<ReplicaDifference>,
}

impl VerifiedQueue {
    /// Whether replicas differ, or damage is unrepaired.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        !self.differences.is_empty() || self.replicas.iter().any(|replica| replica.state == ReplicaVerdict::Damaged)
    }
}

/// The result for one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifiedReplica {
    /// Its node.
    pub node: String,
    /// The verdict.
    pub state: ReplicaVerdict,
    /// The explanation of the verdict; empty if the replica is verified.
    pub reason: String,
    /// The bytes of log that the node has read.
    pub bytes: u64,
    /// The number of entries that were repaired. The checkpoint counts as one.
    pub repaired: u64,
    /// The number of entries that are still damaged.
    pub damaged: u64,
}

/// The verdict on a replica. The first that applies is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicaVerdict {
    /// It has damage that is not repaired yet.
    Damaged,
    /// It is intact, but differs from another replica.
    Different,
    /// It could not be read or compared, for example because it is down or lags.
    NotVerified,
    /// It had damage, which was repaired.
    Repaired,
    /// It is intact, and equal to the other replicas that were compared.
    Verified,
}

/// A difference between two replicas whose checksums are valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaDifference {
    /// Their nodes.
    pub nodes: [String; 2],
    /// The first index at which the difference was seen.
    pub index: u64,
    /// A description of the difference.
    pub reason: String,
}

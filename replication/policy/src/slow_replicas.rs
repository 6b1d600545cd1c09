//! The choice between latency and redundancy while a replica's node is slow (§6.13).

use serde::{Deserialize, Serialize};

/// `slow-replicas`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SlowReplicas {
    /// A slow replica leaves the in-sync set while a majority of the replicas remains, and at least two.
    #[default]
    Bypass,
    /// It leaves while `min-in-sync` replicas remain, even if that is only the leader.
    BypassAll,
    /// It keeps its role, and confirms wait for it.
    Wait,
}

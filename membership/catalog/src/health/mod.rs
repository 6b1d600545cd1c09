//! The health model (§6.13): which live nodes cannot do their work, or do it much more slowly than the others.
//!
//! Every node gossips a [`Report`] of its measurements. `symptoms.rs` compares the reports, and the [`Monitor`] turns the
//! symptoms that persist into an [`Assessment`]. Each node runs a monitor, and the controller records the result of its
//! own in the catalog. The model does no I/O, so the simulators use it too.

mod monitor;
mod symptoms;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_replication::types::NodeId;

pub use monitor::{Assessment, Monitor};
pub use symptoms::{Finding, Port, Symptom};

/// The highest [`Report::lease_gap`]. A node that has had no lease for this many seconds is down, whatever the cause.
pub const MAX_LEASE_GAP: u64 = 5;

/// What one node has measured. Times are in microseconds. The field names are part of the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// How long its disk takes for a small write and its sync.
    pub sync: Option<u64>,
    /// A latency up to this is never a symptom, for its disk or for its connections.
    pub tolerance: u64,
    /// The seconds without a lease, rounded up, and at most [`MAX_LEASE_GAP`].
    pub lease_gap: u64,
    /// Whether it has recently read gossip too slowly. Its own socket may then have dropped datagrams.
    pub has_gossip_backlog: bool,
    /// The state of its connections to the other nodes' membership ports.
    pub paths: BTreeMap<NodeId, Path>,
    /// The nodes from which it receives data on the replication port. All releases gossip this separately.
    #[serde(skip)]
    pub links: Option<BTreeSet<NodeId>>,
}

/// The way from one node to the membership port of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Path {
    /// Requests are answered, usually within this many microseconds.
    RoundTrip(u64),
    /// Requests are answered, but this percentage of the datagrams is not.
    Lossy(u8),
    /// Only requests that fit into a small packet are answered.
    DropsLargePackets,
    /// No request is answered.
    Silent,
    /// The port is closed.
    Refused,
}

impl Path {
    /// Whether a process responds.
    #[must_use]
    pub const fn is_answered(self) -> bool {
        !matches!(self, Self::Silent | Self::Refused)
    }
}

/// Why a node is relieved of its work, from the mildest reason to the most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Impairment {
    /// It works again, but not for long enough to be trusted.
    Recovering,
    /// Its connections to most nodes are slow or lossy.
    SlowNetwork,
    /// Its disk is much slower than those of most nodes.
    SlowDisk,
    /// It cannot exchange messages with most nodes.
    CutOff,
    /// It is dead, or has no lease.
    Down,
}

impl Impairment {
    /// Whether the node still does all its work, however slowly.
    #[must_use]
    pub fn is_serving(self) -> bool {
        self < Self::CutOff
    }

    /// The name in the API and the metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Recovering => "recovering",
            Self::SlowNetwork => "slow-network",
            Self::SlowDisk => "slow-disk",
            Self::CutOff => "cut-off",
            Self::Down => "down",
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

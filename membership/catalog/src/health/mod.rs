//! The health model (§6.13): which live nodes cannot do their work, or do it much more slowly than the others.
//!
//! Every node gossips a [`Report`] of its measurements. `symptoms.rs` compares the reports, and the [`Monitor`] turns the
//! symptoms that persist into an [`Assessment`]. Each node runs a monitor, and the controller records the result of its
//! own in the catalog. The model does no I/O, so the simulators use it too.

mod monitor;
mod scheduling;
mod symptoms;
mod wire;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use warren_types::NodeId;

pub use monitor::{Assessment, Monitor};
pub use scheduling::{SchedulingDelay, explained_time};
pub use symptoms::{Finding, Port, Symptom};

/// The highest [`Report::lease_gap`]. A node that has had no lease for this long is down, whatever the cause.
pub const MAX_LEASE_GAP: Duration = Duration::from_secs(5);

/// The [`Report::lease_gap`] of a node whose lease ended this long ago.
#[must_use]
pub fn lease_gap(expired_for: Duration) -> Duration {
    let gap = expired_for.min(MAX_LEASE_GAP);
    if gap.subsec_nanos() == 0 { gap } else { Duration::from_secs(gap.as_secs() + 1) }
}

/// The measurements of one node. The field names are part of the wire format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// How long its disk takes for a small write and its sync.
    #[serde(with = "wire::optional_micros")]
    pub sync: Option<Duration>,
    /// A latency up to this is never a symptom, for its disk or for its connections.
    #[serde(with = "wire::micros")]
    pub tolerance: Duration,
    /// The time without a lease, rounded up to whole seconds, and at most [`MAX_LEASE_GAP`].
    #[serde(with = "wire::seconds")]
    pub lease_gap: Duration,
    /// Whether it has recently read gossip too slowly. Its own socket may then have dropped datagrams.
    pub has_gossip_backlog: bool,
    /// How long it has been kept from running. Releases up to 0.5.0 report no delay.
    pub scheduling: SchedulingDelay,
    /// For how long its gossip has been overdue at the observer. It may be in a pause that it cannot report yet.
    #[serde(skip)]
    pub overdue: Duration,
    /// The state of its connections to the other nodes' membership ports.
    pub paths: BTreeMap<NodeId, Path>,
    /// The nodes from which it receives data on the replication port. All releases gossip this separately.
    #[serde(skip)]
    pub links: Option<BTreeSet<NodeId>>,
}

impl Report {
    /// How long the node takes for a write: the latency of its disk, and its usual wait for a CPU afterwards.
    #[must_use]
    pub fn write_time(&self) -> Duration {
        self.sync.unwrap_or_default().saturating_add(self.scheduling.recurring)
    }

    /// Whether large packets of the reporting node, `own`, reach a majority of `nodes`.
    #[must_use]
    pub fn reaches_majority(&self, own: NodeId, nodes: &BTreeSet<NodeId>) -> bool {
        let works = |node: &NodeId| matches!(self.paths.get(node), Some(Path::RoundTrip(_) | Path::Lossy(_)));
        nodes.iter().filter(|node| **node == own || works(node)).count() * 2 > nodes.len()
    }

    /// The longest time for which the node has, or may have, recently been kept from running.
    fn possible_delay(&self) -> Duration {
        self.scheduling.longest.max(self.overdue)
    }
}

/// The way from one node to the membership port of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Path {
    /// Requests are answered, usually within this time.
    RoundTrip(#[serde(with = "wire::micros")] Duration),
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
    /// The latency, if the path has no fault.
    #[must_use]
    pub const fn round_trip(self) -> Option<Duration> {
        match self {
            Self::RoundTrip(time) => Some(time),
            _ => None,
        }
    }

    /// The percentage of lost datagrams, if the path is lossy.
    const fn loss(self) -> Option<u8> {
        match self {
            Self::Lossy(percent) => Some(percent),
            _ => None,
        }
    }

    /// Whether a process responds.
    #[must_use]
    pub const fn is_answered(self) -> bool {
        !matches!(self, Self::Silent | Self::Refused)
    }
}

/// Why a node is relieved of its work. A more severe reason compares as greater. The order of the variants is part of
/// the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// It waits for a CPU much longer than most nodes. Since cluster version 11.
    Starved,
}

impl Ord for Impairment {
    fn cmp(&self, other: &Self) -> Ordering {
        self.severity().cmp(&other.severity())
    }
}

impl PartialOrd for Impairment {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Impairment {
    const fn severity(self) -> u8 {
        match self {
            Self::Recovering => 0,
            Self::SlowNetwork => 1,
            Self::SlowDisk => 2,
            Self::Starved => 3,
            Self::CutOff => 4,
            Self::Down => 5,
        }
    }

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
            Self::Starved => "cpu-starvation",
            Self::CutOff => "cut-off",
            Self::Down => "down",
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

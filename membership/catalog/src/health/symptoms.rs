//! Compares the reports of the live nodes at one moment.
//!
//! Latency is always judged against what a majority achieves. A load that slows all nodes therefore
//! causes no symptom of a disk or a network, and neither does a latency that the scheduling delay accounts for.

use std::collections::BTreeMap;
use std::time::Duration;

use warren_types::NodeId;

use super::{Path, Report};

/// A latency is a symptom if it exceeds the usual one by this factor.
const OUTLIER_FACTOR: u32 = 4;
/// A sync may take the scheduling delay divided by this. The probe leaves out its own wait for a CPU, so only that of the
/// file system's threads remains.
const SYNC_DELAY_DIVISOR: u32 = 4;

/// The ports on which two nodes cannot communicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants name the ports")]
pub enum Port {
    Replication,
    Membership,
    Both,
}

/// An observed fault. `usual` is what a majority of the nodes achieves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants' descriptions cover their fields")]
pub enum Symptom {
    /// The node's syncs take this long.
    SlowDisk { sync: Duration, usual: Duration },
    /// The node repeatedly waits this long for a CPU.
    Starved { delay: Duration },
    /// The node has no lease, although most nodes have one.
    NoLease,
    /// The node cannot communicate with the peer.
    Unreachable { peer: NodeId, port: Port },
    /// Only small packets pass between the node and the peer.
    DropsLargePackets { peer: NodeId },
    /// This percentage of the datagrams between the node and the peer gets no reply.
    Lossy { peer: NodeId, percent: u8 },
    /// A round trip between the node and the peer takes this long.
    SlowLink { peer: NodeId, round_trip: Duration, usual: Duration },
}

impl Symptom {
    /// Whether one of the two nodes could not serve the other as the catalog's leader.
    pub(super) const fn breaks_membership(self) -> bool {
        matches!(self, Self::DropsLargePackets { .. } | Self::Unreachable { port: Port::Membership | Port::Both, .. })
    }

    /// The other end, if the symptom concerns a connection.
    pub(super) const fn peer_mut(&mut self) -> Option<&mut NodeId> {
        match self {
            Self::SlowDisk { .. } | Self::Starved { .. } | Self::NoLease => None,
            Self::Unreachable { peer, .. }
            | Self::DropsLargePackets { peer }
            | Self::Lossy { peer, .. }
            | Self::SlowLink { peer, .. } => Some(peer),
        }
    }
}

/// A symptom of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The node. Of the two ends of a connection, it is the one with more faulty connections.
    pub node: NodeId,
    /// The symptom.
    pub symptom: Symptom,
}

/// What a symptom is about. Pairs have the lower ID first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Disk(NodeId),
    Lease(NodeId),
    /// The node is starved.
    Cpu(NodeId),
    /// The node is starved, and most nodes are far from that.
    CpuOutlier(NodeId),
    /// The two nodes cannot communicate.
    Broken(NodeId, NodeId),
    /// The two nodes communicate badly, or not at all.
    Poor(NodeId, NodeId),
}

impl Subject {
    pub(super) const fn nodes(self) -> [NodeId; 2] {
        match self {
            Self::Disk(node) | Self::Lease(node) | Self::Cpu(node) | Self::CpuOutlier(node) => [node, node],
            Self::Broken(one, other) | Self::Poor(one, other) => [one, other],
        }
    }

    /// The scheduling delay that may be the real cause of a symptom.
    pub(super) fn possible_delay(self, reports: &Reports<'_>) -> Duration {
        let of = |node: NodeId| reports.get(&node).map_or(Duration::ZERO, |report| report.possible_delay());
        match self {
            Self::Cpu(_) | Self::CpuOutlier(_) => Duration::ZERO,
            Self::Disk(node) => of(node),
            // Any other node may be the catalog leader.
            Self::Lease(node) => {
                let others = reports.keys().copied().filter(|other| *other != node);
                of(node).saturating_add(others.map(of).max().unwrap_or_default())
            }
            Self::Broken(one, other) | Self::Poor(one, other) => of(one).saturating_add(of(other)),
        }
    }
}

pub(super) type Reports<'a> = BTreeMap<NodeId, &'a Report>;

pub(super) fn symptoms(reports: &Reports<'_>) -> BTreeMap<Subject, Symptom> {
    let mut found = BTreeMap::new();
    // Half of the disks are enough, so that one of two can be slow after the third node has failed.
    let mut syncs: Vec<Duration> = reports.values().filter_map(|report| report.sync).collect();
    syncs.sort_unstable();
    let usual_sync = syncs.get(syncs.len().saturating_sub(1) / 2).copied();
    let most_have_leases = reports.values().filter(|report| report.lease_gap.is_zero()).count() * 2 > reports.len();
    let usual_round_trip = usual_round_trip(reports);
    let usual_delay = of_majority(reports.values().map(|report| report.possible_delay()).collect()).unwrap_or_default();
    for (&node, report) in reports {
        let delay = report.scheduling.recurring;
        if report.scheduling.is_starvation() {
            found.insert(Subject::Cpu(node), Symptom::Starved { delay });
            if is_outlier(delay, usual_delay, report.tolerance) {
                found.insert(Subject::CpuOutlier(node), Symptom::Starved { delay });
            }
        }
        let tolerance = report.tolerance.max(delay / SYNC_DELAY_DIVISOR);
        if let Some(sync) = report.sync
            && let Some(usual) = usual_sync
            && is_outlier(sync, usual, tolerance)
        {
            found.insert(Subject::Disk(node), Symptom::SlowDisk { sync, usual });
        }
        if !report.lease_gap.is_zero() && most_have_leases {
            found.insert(Subject::Lease(node), Symptom::NoLease);
        }
        for (&peer, theirs) in reports.range(node..).skip(1) {
            let pair = Pair { node, own: report, peer, theirs };
            if let Some(symptom) = pair.broken() {
                found.insert(Subject::Broken(node, peer), symptom);
                found.insert(Subject::Poor(node, peer), symptom);
            } else if let Some(symptom) = pair.poor(usual_round_trip) {
                found.insert(Subject::Poor(node, peer), symptom);
            }
        }
    }
    found
}

fn is_outlier(latency: Duration, usual: Duration, tolerance: Duration) -> bool {
    latency > tolerance.max(usual.saturating_mul(OUTLIER_FACTOR))
}

/// The lowest latency that a majority of these stays within.
fn of_majority(mut latencies: Vec<Duration>) -> Option<Duration> {
    latencies.sort_unstable();
    latencies.get(latencies.len() / 2).copied()
}

/// The time in which the best-placed node reaches a majority.
fn usual_round_trip(reports: &Reports<'_>) -> Option<Duration> {
    reports.iter().filter_map(|(node, report)| round_trip_to_majority(*node, report, reports)).min()
}

/// The time in which a node reaches a majority, including itself.
fn round_trip_to_majority(node: NodeId, own: &Report, reports: &Reports<'_>) -> Option<Duration> {
    let mut round_trips = Vec::with_capacity(reports.len());
    for (&peer, theirs) in reports {
        if peer == node {
            round_trips.push(Duration::ZERO);
        } else {
            let pair = Pair { node, own, peer, theirs };
            round_trips.push(pair.round_trip().unwrap_or(Duration::MAX));
        }
    }
    of_majority(round_trips)
}

/// Two nodes and their reports. The worse direction counts.
struct Pair<'a> {
    node: NodeId,
    own: &'a Report,
    peer: NodeId,
    theirs: &'a Report,
}

impl Pair<'_> {
    fn paths(&self) -> impl Iterator<Item = Path> {
        let outbound = self.own.paths.get(&self.peer).copied();
        let inbound = self.theirs.paths.get(&self.node).copied();
        outbound.into_iter().chain(inbound)
    }

    fn round_trip(&self) -> Option<Duration> {
        self.paths().filter_map(Path::round_trip).max()
    }

    /// Whether either node reports that it has no replication link to the other.
    fn lacks_link(&self) -> bool {
        let lacks = |report: &Report, to: NodeId| report.links.as_ref().is_some_and(|links| !links.contains(&to));
        lacks(self.own, self.peer) || lacks(self.theirs, self.node)
    }

    fn broken(&self) -> Option<Symptom> {
        let peer = self.peer;
        if self.paths().any(|path| path == Path::DropsLargePackets) {
            return Some(Symptom::DropsLargePackets { peer });
        }
        let port = match (self.lacks_link(), self.paths().all(Path::is_answered)) {
            (false, true) => return None,
            (false, false) => Port::Membership,
            (true, true) => Port::Replication,
            (true, false) => Port::Both,
        };
        Some(Symptom::Unreachable { peer, port })
    }

    fn poor(&self, usual: Option<Duration>) -> Option<Symptom> {
        let Self { own, peer, theirs, .. } = *self;
        // The datagrams that an overloaded node drops say nothing about the network.
        let has_backlog = own.has_gossip_backlog || theirs.has_gossip_backlog;
        if !has_backlog && let Some(percent) = self.paths().filter_map(Path::loss).max() {
            return Some(Symptom::Lossy { peer, percent });
        }
        // A delay sums up all waits of an observation, and a probe meets only some. Both ends together would hide a
        // slow link on a busy machine.
        let delay = own.scheduling.recurring.max(theirs.scheduling.recurring);
        let tolerance = own.tolerance.max(theirs.tolerance).saturating_add(delay);
        let round_trip = self.round_trip()?;
        let usual = usual?;
        is_outlier(round_trip, usual, tolerance).then_some(Symptom::SlowLink { peer, round_trip, usual })
    }
}

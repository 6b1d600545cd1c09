//! Compares the reports of the live nodes at one moment.
//!
//! Latency is always judged against what a majority achieves. A load that slows all nodes therefore
//! causes no symptom of a disk or a network, and neither does a latency that the scheduling delay accounts for.

use std::collections::BTreeMap;

use warren_types::NodeId;

use super::{Path, Report};

/// A latency is a symptom if it exceeds the usual one by this factor.
const OUTLIER_FACTOR: u64 = 4;
/// A sync may take the scheduling delay divided by this. The probe leaves out its own wait for a CPU, so only that of the
/// file system's threads remains.
const SYNC_DELAY_DIVISOR: u64 = 4;

/// The ports on which two nodes cannot communicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants name the ports")]
pub enum Port {
    Replication,
    Membership,
    Both,
}

/// An observed fault. Times are in microseconds, and `usual` is what a majority of the nodes achieves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants' descriptions cover their fields")]
pub enum Symptom {
    /// The node's syncs take this long.
    SlowDisk { sync: u64, usual: u64 },
    /// The node repeatedly waits this long for a CPU.
    Starved { delay: u64 },
    /// The node has no lease, although most nodes have one.
    NoLease,
    /// The node cannot communicate with the peer.
    Unreachable { peer: NodeId, port: Port },
    /// Only small packets pass between the node and the peer.
    DropsLargePackets { peer: NodeId },
    /// This percentage of the datagrams between the node and the peer gets no reply.
    Lossy { peer: NodeId, percent: u8 },
    /// A round trip between the node and the peer takes this long.
    SlowLink { peer: NodeId, round_trip: u64, usual: u64 },
}

impl Symptom {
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

    /// The scheduling delay that may be the real cause of a symptom, in microseconds.
    pub(super) fn possible_delay(self, reports: &Reports<'_>) -> u64 {
        let of = |node: NodeId| reports.get(&node).map_or(0, |report| report.possible_delay());
        match self {
            Self::Cpu(_) | Self::CpuOutlier(_) => 0,
            Self::Disk(node) => of(node),
            // Any other node may be the catalog leader.
            Self::Lease(node) => {
                let others = reports.keys().copied().filter(|other| *other != node);
                of(node).saturating_add(others.map(of).max().unwrap_or(0))
            }
            Self::Broken(one, other) | Self::Poor(one, other) => of(one).saturating_add(of(other)),
        }
    }
}

pub(super) type Reports<'a> = BTreeMap<NodeId, &'a Report>;

pub(super) fn symptoms(reports: &Reports<'_>) -> BTreeMap<Subject, Symptom> {
    let mut found = BTreeMap::new();
    // Half of the disks are enough, so that one of two can be slow after the third node has failed.
    let mut syncs: Vec<u64> = reports.values().filter_map(|report| report.sync).collect();
    syncs.sort_unstable();
    let usual_sync = syncs.get(syncs.len().saturating_sub(1) / 2).copied();
    let most_have_leases = reports.values().filter(|report| report.lease_gap == 0).count() * 2 > reports.len();
    let usual_round_trip = usual_round_trip(reports);
    let usual_delay = of_majority(reports.values().map(|report| report.possible_delay()).collect()).unwrap_or(0);
    for (&node, report) in reports {
        let delay = report.scheduling.recurring;
        if report.scheduling.is_starvation() {
            found.insert(Subject::Cpu(node), Symptom::Starved { delay });
            if is_outlier((delay, usual_delay), report.tolerance) {
                found.insert(Subject::CpuOutlier(node), Symptom::Starved { delay });
            }
        }
        let tolerance = report.tolerance.max(delay / SYNC_DELAY_DIVISOR);
        if let Some((sync, usual)) = report.sync.zip(usual_sync).filter(|it| is_outlier(*it, tolerance)) {
            found.insert(Subject::Disk(node), Symptom::SlowDisk { sync, usual });
        }
        if report.lease_gap > 0 && most_have_leases {
            found.insert(Subject::Lease(node), Symptom::NoLease);
        }
        for (&peer, theirs) in reports.range(node..).skip(1) {
            let pair = Pair([(report, peer), (theirs, node)]);
            let broken = pair.broken();
            found.extend(broken.map(|symptom| (Subject::Broken(node, peer), symptom)));
            let poor = broken.or_else(|| pair.poor(usual_round_trip));
            found.extend(poor.map(|symptom| (Subject::Poor(node, peer), symptom)));
        }
    }
    found
}

fn is_outlier((latency, usual): (u64, u64), tolerance: u64) -> bool {
    latency > tolerance.max(usual.saturating_mul(OUTLIER_FACTOR))
}

/// The lowest latency that a majority of these stays within.
fn of_majority(mut latencies: Vec<u64>) -> Option<u64> {
    latencies.sort_unstable();
    latencies.get(latencies.len() / 2).copied()
}

/// The time in which the best-placed node reaches a majority.
fn usual_round_trip(reports: &Reports<'_>) -> Option<u64> {
    let to_majority = |(&node, &report): (&NodeId, &&Report)| {
        let to = |(&peer, &theirs): (&NodeId, &&Report)| match peer == node {
            true => 0,
            false => Pair([(report, peer), (theirs, node)]).round_trip().unwrap_or(u64::MAX),
        };
        of_majority(reports.iter().map(to).collect())
    };
    reports.iter().filter_map(to_majority).min()
}

/// The reports of two nodes, each with the ID of the other. The worse direction counts.
struct Pair<'a>([(&'a Report, NodeId); 2]);

impl Pair<'_> {
    fn paths(&self) -> impl Iterator<Item = Path> {
        self.0.iter().filter_map(|(report, peer)| report.paths.get(peer).copied())
    }

    fn round_trip(&self) -> Option<u64> {
        self.paths().filter_map(|path| if let Path::RoundTrip(time) = path { Some(time) } else { None }).max()
    }

    fn broken(&self) -> Option<Symptom> {
        let peer = self.0[0].1;
        if self.paths().any(|path| path == Path::DropsLargePackets) {
            return Some(Symptom::DropsLargePackets { peer });
        }
        let lacks_link = self.0.iter().any(|(report, peer)| report.links.as_ref().is_some_and(|it| !it.contains(peer)));
        let port = match (lacks_link, self.paths().all(Path::is_answered)) {
            (false, true) => return None,
            (false, false) => Port::Membership,
            (true, true) => Port::Replication,
            (true, false) => Port::Both,
        };
        Some(Symptom::Unreachable { peer, port })
    }

    fn poor(&self, usual: Option<u64>) -> Option<Symptom> {
        let [(one, peer), (other, _)] = self.0;
        let loss = self.paths().filter_map(|path| if let Path::Lossy(percent) = path { Some(percent) } else { None });
        // The datagrams that an overloaded node drops say nothing about the network.
        let loss = loss.max().filter(|_| !one.has_gossip_backlog && !other.has_gossip_backlog);
        loss.map(|percent| Symptom::Lossy { peer, percent }).or_else(|| {
            // A delay sums up all waits of an observation, and a probe meets only some. Both ends together would hide a
            // slow link on a busy machine.
            let delay = one.scheduling.recurring.max(other.scheduling.recurring);
            let tolerance = one.tolerance.max(other.tolerance).saturating_add(delay);
            let (round_trip, usual) = self.round_trip().zip(usual).filter(|it| is_outlier(*it, tolerance))?;
            Some(Symptom::SlowLink { peer, round_trip, usual })
        })
    }
}

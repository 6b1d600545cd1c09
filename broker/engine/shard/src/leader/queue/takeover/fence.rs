//! The conditions under which a new leader may deliver inherited messages: the processes that may receive messages from
//! earlier leaders are fenced (§6.7), and the live entry nodes have claimed (§6.8).

use std::collections::BTreeSet;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_replication::recipients::Recipients;
use warren_types::{Assignment, Boot, Index, Moment, NodeId, Process, mutate};

use crate::cluster::Cluster;

/// A queue that had no leader for longer than this many microseconds has had an outage.
const OUTAGE: u64 = 30_000_000;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Fence {
    predecessor: Option<Process>,
    /// Leases from before this takeover have ended by this moment.
    wait_until: Moment,
    grace_until: Moment,
    /// The queue had no leader before, so no client holds messages.
    first_epoch: bool,
    /// This process has recently seen the predecessor live, so there was no outage in between.
    pub(crate) is_continuous: bool,
    /// The last index of the inherited log, including the epoch's own first entry.
    pub(crate) inherited: Index,
    /// The next offset at the end of the inherited log.
    next_offset: u64,
    /// No earlier leader can deliver a message at or above this offset.
    pub(crate) floor: u64,
    claimed: BTreeSet<Process>,
    /// The inherited recipients that have neither claimed nor ended; `None` if the log does not list them.
    silent: Option<Vec<Process>>,
    /// See [`Recipients::is_unordered`].
    is_unordered: bool,
}

impl Fence {
    pub(crate) fn new(assignment: &Assignment, cluster: &Cluster, inherited: Index, next_offset: u64) -> Self {
        let Cluster { me, now, .. } = *cluster;
        let was_seen = |p: Process| {
            cluster.live.contains(&p) || cluster.left.get(&p).is_some_and(|at| now.micros_since(*at) < OUTAGE)
        };
        // An earlier process of this node has exited, or this one could not run, and this process checks its own lease
        // anyway. A boot above this one stands for several processes, whose leases must expire first.
        let ended = |p: &Process| p.node == me.node && p.boot <= me.boot;
        let predecessor = assignment.predecessor.filter(|p| !ended(p) && !assignment.predecessor_released);
        Self {
            predecessor,
            wait_until: now.plus_micros(cluster.lease_wait()),
            grace_until: now.plus_micros(cluster.reattach_grace()),
            first_epoch: assignment.predecessor.is_none(),
            is_continuous: assignment.predecessor.is_some_and(was_seen),
            inherited,
            next_offset,
            floor: next_offset,
            claimed: BTreeSet::new(),
            silent: None,
            is_unordered: false,
        }
    }

    /// The inherited log is committed. It has this watermark, and a note of these recipients.
    pub(crate) fn inherit(&mut self, watermark: u64, recipients: Option<&Recipients>, cluster: &Cluster) {
        self.floor = watermark.min(self.next_offset);
        self.is_unordered = recipients.is_some_and(|recipients| recipients.is_unordered);
        let is_silent = |process: &Process| !cluster.is_over(*process);
        self.silent = recipients.map(|recipients| recipients.processes.iter().copied().filter(is_silent).collect());
        mutate!(IgnoreSilentRecipients: self.silent.iter_mut().for_each(|silent| silent.clear()));
    }

    /// The catalog has changed the assignment within this epoch.
    pub(crate) fn assigned(&mut self, assignment: &Assignment) {
        if assignment.predecessor_released {
            self.predecessor = None;
        }
    }

    /// A later boot of a node ends the wait for its earlier processes (§6.7).
    pub(crate) fn registered(&mut self, node: NodeId, boot: Boot) {
        let has_ended = |process: &Process| process.node == node && process.boot < boot;
        self.predecessor.take_if(|process| has_ended(process));
        self.silent.iter_mut().for_each(|silent| silent.retain(|process| !has_ended(process)));
    }

    pub(crate) fn claimed(&mut self, process: Process) {
        self.claimed.insert(process);
        self.silent.iter_mut().for_each(|silent| silent.retain(|other| *other != process));
    }

    /// The processes that may have had consumers, and have not claimed. Those are the silent recipients, unless the log
    /// lists none or the queue `may_have_unlisted` consumers, which any other process may have.
    pub(crate) fn silent(&self, may_have_unlisted: bool, cluster: &Cluster) -> Vec<Process> {
        let mut silent: BTreeSet<Process> = self.silent.iter().flatten().copied().collect();
        if !self.first_epoch && (may_have_unlisted || self.silent.is_none()) {
            let known = cluster.live.iter().chain(cluster.left.keys());
            silent.extend(known.filter(|process| **process != cluster.me && !self.claimed.contains(process)));
        }
        silent.into_iter().collect()
    }

    /// Frees the set of claims, which an open queue does not need.
    pub(crate) fn forget_claims(&mut self) {
        self.claimed.clear();
    }

    /// Whether the predecessor has certainly stopped delivering.
    pub(crate) fn predecessor_over(&self, now: Moment) -> bool {
        self.predecessor.is_none() || now >= self.wait_until
    }

    /// Whether no delivery of an earlier leader can reach a client any more.
    pub(crate) fn is_fenced(&self, now: Moment) -> bool {
        self.has_all_recipients() || self.predecessor_over(now)
    }

    fn has_all_recipients(&self) -> bool {
        self.silent.as_ref().is_some_and(Vec::is_empty)
    }

    fn has_live_claims(&self, live: &BTreeSet<Process>) -> bool {
        !live.is_empty() && live.iter().all(|process| self.claimed.contains(process))
    }

    /// Whether messages from the floor on may overtake those that a silent recipient may hold.
    pub(crate) fn allows_early_deliveries(&self, live: &BTreeSet<Process>) -> bool {
        self.is_unordered && self.has_live_claims(live)
    }

    /// Whether all nodes whose clients may hold messages have claimed or timed out. A node that is not live may be
    /// suspended, and forward deliveries when it resumes. Its messages are therefore not reassigned while its lease may
    /// still be valid (§6.7).
    pub(crate) fn grace_over(&self, now: Moment, live: &BTreeSet<Process>, boots: &FxHashMap<NodeId, Boot>) -> bool {
        let claims = |(node, boot): (&NodeId, &Boot)| {
            self.claimed.iter().any(|process| process.node == *node && process.boot == *boot)
        };
        let others_have = || now >= self.wait_until || self.has_all_recipients() || boots.iter().all(claims);
        self.first_epoch || now >= self.grace_until || (self.has_live_claims(live) && others_have())
    }
}

#[cfg(test)]
mod tests {
    use warren_types::Incarnation;

    use super::*;

    fn over_at_once(predecessor: Process) -> bool {
        let me = Process { node: NodeId(1), incarnation: Incarnation(1), boot: Boot(3) };
        let assignment = Assignment { predecessor: Some(predecessor), ..Assignment::default() };
        let cluster = Cluster::new(me, crate::Settings::new(warren_convert::CODEC));
        Fence::new(&assignment, &cluster, Index(0), 0).predecessor_over(Moment(0))
    }

    #[test]
    fn only_an_earlier_boot_of_this_node_needs_no_lease_wait() {
        let of = |node, boot| Process { node: NodeId(node), incarnation: Incarnation(1), boot: Boot(boot) };
        assert!(over_at_once(of(1, 2)) && over_at_once(of(1, 3)));
        assert!(!over_at_once(of(2, 1)) && !over_at_once(of(1, u64::MAX)));
    }
}

//! The cluster's nodes as an operator sees them.

use serde::Serialize;
use warren_catalog::Addresses;
use warren_types::{NodeId, Process};

use crate::core::Core;
use crate::gossip::{Gossip, Load};
use crate::handles::Handles;
use crate::usage::Usage;

/// The role of a node in the catalog's Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    /// The Raft leader.
    Leader,
    /// A follower that votes.
    Voter,
    /// Replicates the log but does not vote.
    Learner,
    /// Registered, but not in the Raft group.
    None,
}

/// A registered node.
#[derive(Clone, Debug, Serialize)]
pub struct NodeView {
    /// Its configured name.
    pub name: String,
    /// Its id.
    pub node: NodeId,
    /// Its latest registered process.
    pub process: Process,
    /// Where it listens.
    pub addresses: Addresses,
    /// Its version, if it gossips.
    pub version: Option<String>,
    /// Whether this node considers it alive.
    pub alive: bool,
    /// Its role in the catalog's Raft group.
    pub role: RaftRole,
    /// Its load, if it gossips.
    pub load: Load,
    /// The alarms that it gossips, and those for the faults that this node finds in it (§6.13).
    pub alarms: Vec<String>,
}

/// The catalog's Raft group, as one node sees it.
#[derive(Clone, Debug)]
pub struct Quorum {
    /// The Raft leader.
    pub leader: NodeId,
    /// The current term.
    pub term: u64,
    /// The number of entries that this node has applied. All of them are committed.
    pub applied: u64,
    /// The voters, each with the length of its log. Only the leader knows that of other nodes.
    pub voters: Vec<(NodeId, Option<u64>)>,
    /// The same for the nodes that do not vote.
    pub learners: Vec<(NodeId, Option<u64>)>,
}

pub(crate) fn quorum(handles: &Handles) -> Option<Quorum> {
    let metrics = handles.raft()?.metrics().borrow().clone();
    let with_length = |node: u64| {
        let matched = || Some(metrics.replication.as_ref()?.get(&node)?.as_ref()?.index);
        let last = if node == metrics.id { metrics.last_log_index } else { matched() };
        (NodeId(node), last.map(|index| index + 1))
    };
    let membership = metrics.membership_config.membership();
    Some(Quorum {
        leader: NodeId(metrics.current_leader?),
        term: metrics.current_term,
        applied: metrics.last_applied.map_or(0, |last| last.index + 1),
        voters: membership.voter_ids().map(with_length).collect(),
        learners: membership.learner_ids().map(with_length).collect(),
    })
}

/// How much of their limits the clients of the other live nodes use.
pub(crate) fn usage_elsewhere(core: &Core) -> Usage {
    let roster = core.gossip().map(Gossip::roster).map(|roster| roster.borrow().clone()).unwrap_or_default();
    let mut sum = Usage::default();
    for process in core.liveness.live_list().into_iter().filter(|process| *process != core.process()) {
        if let Some(seen) = roster.get(&process) {
            sum.add(&seen.usage);
        }
    }
    sum
}

/// All registered nodes.
pub(crate) fn nodes(core: &Core) -> Vec<NodeView> {
    let roster = core.gossip().map(Gossip::roster).map(|roster| roster.borrow().clone()).unwrap_or_default();
    let metrics = core.raft().map(crate::raft::Raft::server_metrics);
    let role = |node: NodeId| {
        let Some(metrics) = &metrics else { return RaftRole::None };
        let metrics = metrics.borrow();
        let membership = metrics.membership_config.membership();
        if metrics.current_leader == Some(node.0) {
            RaftRole::Leader
        } else if membership.voter_ids().any(|voter| voter == node.0) {
            RaftRole::Voter
        } else if membership.nodes().any(|(member, _)| *member == node.0) {
            RaftRole::Learner
        } else {
            RaftRole::None
        }
    };
    let found = core.health_alarms();
    let state = core.catalog.state();
    // A node that was restarted gossips before its new boot is registered.
    let is_back = |node: &warren_catalog::Node| {
        let newer = |process: &Process| process.node == node.id() && process.boot > node.process.boot;
        newer(&core.process()) || roster.keys().any(newer)
    };
    let view = |node: &warren_catalog::Node| {
        // The alarms of a restarted node's former process must not come back to life with it.
        let later = roster.iter().filter(|(process, _)| process.node == node.id() && process.boot > node.process.boot);
        let seen = later.max_by_key(|(process, _)| process.boot).map(|(_, seen)| seen).or(roster.get(&node.process));
        let found = found.iter().filter(|alarm| alarm.node() == node.id()).map(ToString::to_string);
        let gossiped = seen.iter().flat_map(|seen| &seen.alarms).map(ToString::to_string);
        NodeView {
            name: node.name.clone(),
            node: node.id(),
            process: node.process,
            addresses: node.addresses.clone(),
            version: seen.map(|seen| seen.record.version.clone()),
            alive: core.liveness.live_process(node.id()) == Some(node.process) || is_back(node),
            role: role(node.id()),
            load: seen.map(|seen| seen.load).unwrap_or_default(),
            alarms: gossiped.chain(found).collect(),
        }
    };
    state.nodes().map(view).collect()
}

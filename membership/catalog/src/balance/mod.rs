//! Moves replicas and leaders between nodes: to rebalance the cluster, to decommission a node, and to
//! rebuild the replicas of a node that stays down. These operations exist since cluster version 8.
//!
//! A *move* changes the target nodes of one queue. The new replicas catch up, then the leader is handed
//! over, and only then do the old replicas leave (§6.6). The progress of every operation is part of the
//! catalog, so any controller can continue it.
//!
//! - `planner`: computes the moves of a rebalance; `load.rs`: the sizes and rates that it weighs
//! - `moves.rs`: starts, completes and reverts one move
//! - `rebalance.rs`: the state of a rebalance; `departure.rs`: decommissioned and lost nodes
//! - `homes.rs`: returns the leaders that a fault has displaced
//! - `steps.rs`: the controller's decisions; `evacuation.rs`: its moves off departing nodes

mod departure;
mod evacuation;
mod homes;
mod load;
mod moves;
mod planner;
mod rebalance;
mod steps;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_types::{NodeId, Process, QueueId};

use crate::{Capability, Change, Outcome, Refusal, State};
pub use departure::Decommission;
pub use load::{Imbalance, NodeLoad, Weight, Weights};
pub use moves::QueueMove;
pub(crate) use moves::{ActiveMove, current_replicas};
pub use planner::{Planner, Scope};
pub use rebalance::{Ending, Rebalance, Round};
pub use steps::{Conditions, next_steps};

/// The operations that move replicas, and their progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Balancing {
    /// The running rebalance, or the last one.
    rebalance: Option<Rebalance>,
    /// The moves in progress, of all operations.
    active: BTreeMap<QueueId, ActiveMove>,
    decommissions: BTreeMap<NodeId, Decommission>,
    /// Nodes that have been down for so long that their replicas are rebuilt elsewhere.
    lost: BTreeSet<NodeId>,
    /// Whether a node has joined since the last rebalance of the whole cluster.
    has_new_nodes: bool,
}

/// A command that changes [`Balancing`]. All of them are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Balance {
    /// Starts a rebalance. An operator's rebalance replaces a running one, whose active moves continue.
    Start {
        /// The only virtual host whose queues move.
        vhost: Option<String>,
        /// Bytes per second that each node may send to new replicas.
        bandwidth: Option<u64>,
        /// Whether the controller started it because a node has joined.
        automatic: bool,
        /// Milliseconds since 1970.
        time: u64,
        /// The first moves.
        round: Round,
    },
    /// Adds moves to a rebalance that has none left. An empty round completes the rebalance.
    Continue {
        /// Must be the rebalance's [`Rebalance::number`] and [`Rebalance::rounds`].
        after: (u64, u32),
        /// The next moves.
        round: Round,
    },
    /// Cancels the running rebalance, and reverts its moves whose new replicas are not in sync yet.
    Cancel,
    /// Starts these pending moves of the rebalance. Moves that have become invalid are skipped.
    Begin(Vec<QueueId>),
    /// Skips the pending moves of these queues, and reverts their active moves.
    Abandon(Vec<QueueId>),
    /// Starts moves off decommissioned or lost nodes. Moves that have become invalid are ignored.
    Evacuate(Vec<QueueMove>),
    /// Drains these nodes, moves their replicas elsewhere, and removes them. Undraining cancels it.
    Decommission {
        /// The nodes.
        nodes: BTreeSet<NodeId>,
        /// Bytes per second that each node may send to new replicas.
        bandwidth: Option<u64>,
        /// The processes that are alive.
        live: Vec<Process>,
    },
    /// Instructs a decommissioned node that has no replicas left to stop. This cannot be cancelled.
    Dismiss(NodeId),
    /// Starts or ends the rebuilding of a node's replicas on other nodes.
    SetLost {
        /// The node's registered process.
        process: Process,
        /// False if the node is back.
        lost: bool,
    },
    /// Records that the nodes that have joined need no automatic rebalance.
    AcceptBalance,
    /// Sets the nodes that the leaders of these queues return to. Since version 11.
    SetHomes(Vec<(QueueId, NodeId)>),
}

impl Balancing {
    /// The running rebalance, or the last one.
    #[must_use]
    pub const fn rebalance(&self) -> Option<&Rebalance> {
        self.rebalance.as_ref()
    }

    /// The rebalance, unless it has ended.
    #[must_use]
    pub fn running(&self) -> Option<&Rebalance> {
        self.rebalance.as_ref().filter(|rebalance| rebalance.ending.is_none())
    }

    fn running_mut(&mut self) -> Option<&mut Rebalance> {
        self.rebalance.as_mut().filter(|rebalance| rebalance.ending.is_none())
    }

    /// The moves in progress, of all operations.
    pub fn active(&self) -> impl ExactSizeIterator<Item = &QueueMove> {
        self.active.values().map(|active| &active.step)
    }

    pub(crate) fn active_move(&self, queue: QueueId) -> Option<&ActiveMove> {
        self.active.get(&queue)
    }

    /// The nodes that are being decommissioned.
    #[must_use]
    pub const fn decommissions(&self) -> &BTreeMap<NodeId, Decommission> {
        &self.decommissions
    }

    /// The nodes that have been down for so long that their replicas are rebuilt elsewhere.
    #[must_use]
    pub const fn lost(&self) -> &BTreeSet<NodeId> {
        &self.lost
    }

    /// Whether a decommissioned node has to stop.
    #[must_use]
    pub fn is_dismissed(&self, node: NodeId) -> bool {
        self.decommissions.get(&node).is_some_and(|decommission| decommission.dismissed)
    }

    /// Whether a node has joined since the last rebalance of the whole cluster.
    #[must_use]
    pub const fn has_new_nodes(&self) -> bool {
        self.has_new_nodes
    }

    /// The lowest bandwidth limit of the running operations, in bytes per second and sending node.
    #[must_use]
    pub fn bandwidth(&self) -> Option<u64> {
        let decommissions = self.decommissions.values().filter_map(|decommission| decommission.bandwidth);
        decommissions.chain(self.running().and_then(|rebalance| rebalance.bandwidth)).min()
    }

    /// Records that a process has registered. `is_new` if its node has joined a cluster that has queues.
    /// Returns whether the node was lost.
    pub(crate) fn registered(&mut self, node: NodeId, is_new: bool) -> bool {
        self.has_new_nodes |= is_new;
        self.lost.remove(&node)
    }

    /// Drops a rebalance that is limited to a virtual host that is being deleted.
    pub(crate) fn forget_vhost(&mut self, name: &str) {
        self.rebalance.take_if(|rebalance| rebalance.vhost.as_deref() == Some(name));
    }

    /// Records that a node has left the cluster.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.decommissions.remove(&node);
        self.lost.remove(&node);
    }
}

impl State {
    /// The operations that move replicas.
    #[must_use]
    pub const fn balancing(&self) -> &Balancing {
        &self.balancing
    }

    pub(crate) fn balance(&mut self, command: &Balance, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        self.check_moves_replicas()?;
        match command {
            Balance::Start { vhost, bandwidth, automatic, time, round } => {
                self.start_rebalance(Rebalance::new(vhost.clone(), *bandwidth, *automatic, *time), round, changes);
            }
            Balance::Continue { after, round } => self.continue_rebalance(*after, round),
            Balance::Cancel => self.cancel_rebalance(changes),
            Balance::Begin(queues) => queues.iter().for_each(|id| self.begin_pending(*id, changes)),
            Balance::Abandon(queues) => queues.iter().for_each(|id| self.abandon(*id, changes)),
            Balance::Evacuate(moves) => moves.iter().for_each(|step| self.evacuate(step, changes)),
            Balance::Decommission { nodes, bandwidth, live } => self.decommission(nodes, *bandwidth, live, changes)?,
            Balance::Dismiss(node) => self.dismiss(*node, changes)?,
            Balance::SetLost { process, lost } => self.set_lost(process, *lost, changes),
            Balance::AcceptBalance => self.balancing.has_new_nodes = false,
            Balance::SetHomes(homes) => homes.iter().for_each(|(id, home)| self.set_home(*id, *home)),
        }
        Ok(Outcome::Done)
    }

    /// Checks that all nodes can apply [`Balance`] commands.
    ///
    /// # Errors
    /// If a node runs an earlier release.
    pub fn check_moves_replicas(&self) -> Result<(), Refusal> {
        if self.supports(Capability::ReplicaMoves) {
            return Ok(());
        }
        Err(Refusal::Node("replicas can be moved only after all nodes are upgraded".to_owned()))
    }

    /// Reports the queues that are moving, so that their leaders adopt a new bandwidth limit.
    fn report_bandwidth_change(&self, changes: &mut Vec<Change>) {
        changes.extend(self.balancing.active.keys().map(|id| Change::Queue(*id)));
    }
}

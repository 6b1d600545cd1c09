//! The controller's decisions (§6): which commands follow from the catalog and from node liveness.

use std::collections::{BTreeMap, BTreeSet};

use warren_replication::types::{NodeId, Process, QueueId};

use crate::{Command, State, next_handovers, next_moves_within_reach, next_reconfiguration, unclean_elections};

/// The maximum number of reconfiguration steps in one batch of commands.
const MAX_STEPS: usize = 256;
/// The maximum number of concurrent handovers from one node. Each handover keeps the successor busy briefly, and no
/// queue should wait behind many others.
const MAX_HANDOVERS: usize = 64;

/// The controller's view of the cluster, from gossip and its own observations.
#[derive(Debug, Default)]
pub struct View {
    /// Registered processes that seem alive.
    pub live: BTreeSet<Process>,
    /// Registered processes that gossip has lost, or that a majority of nodes found dead.
    pub dead: BTreeSet<Process>,
    /// Dead processes that gossip has lost too, and whose exclusive and transient queues still have to be
    /// deleted.
    pub departed: BTreeSet<Process>,
    /// How long each queue has been without a leader, in milliseconds.
    pub down: BTreeMap<QueueId, u64>,
    /// Milliseconds since 1970.
    pub time: u64,
    /// The highest cluster version that all registered nodes support; 0 if one of them is missing from gossip.
    pub readable: u32,
    /// Pairs of live nodes that have had no link for a while, each in both orders.
    pub apart: BTreeSet<(NodeId, NodeId)>,
}

/// The commands to propose. Pure, so that nodes and the simulator decide alike.
#[must_use]
pub fn decide(state: &State, view: &View) -> Vec<Command> {
    let mut commands: Vec<Command> =
        view.departed.iter().map(|process| Command::DropProcess { process: *process }).collect();
    if view.readable > state.version() {
        commands.push(Command::RaiseVersion { to: view.readable });
    }
    // A process that is neither live nor known to be dead does not trigger an election yet.
    let registered = state.nodes().map(|node| node.process);
    let not_dead: BTreeSet<Process> = registered.filter(|process| !view.dead.contains(process)).collect();
    if state.needs_election(&not_dead) {
        commands.push(Command::Elect {
            dead: view.dead.iter().copied().collect(),
            live: view.live.iter().copied().collect(),
            unwilling: Vec::new(),
            queues: Vec::new(),
        });
    }
    commands.extend(next_reconfiguration(state, &view.live, MAX_STEPS));
    let waited = |id| view.down.get(&id).copied().unwrap_or(0);
    commands.extend(unclean_elections(state, &view.live, waited, view.time));
    commands.extend(next_handovers(state, &view.live, MAX_HANDOVERS));
    commands.extend(next_moves_within_reach(state, &view.live, &view.apart, MAX_HANDOVERS));
    commands
}

//! The controller's decisions (§6): which commands follow from the catalog and from node liveness.

use std::collections::{BTreeMap, BTreeSet};

use warren_types::{NodeId, Process, QueueId};

use crate::health::Impairment;
use crate::reach::Reach;
use crate::{
    Capability, Command, State, next_handovers, next_moves_within_reach, next_reconfiguration, unclean_elections,
};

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
    /// Registered processes that gossip has lost, that a majority of nodes found dead, or that are
    /// [down](Impairment::Down) for another reason.
    pub dead: BTreeSet<Process>,
    /// Dead processes that have been gone for long enough, and whose exclusive and transient queues still have to be
    /// deleted.
    pub departed: BTreeSet<Process>,
    /// How long each queue has been without a leader, in milliseconds.
    pub down: BTreeMap<QueueId, u64>,
    /// Milliseconds since 1970.
    pub time: u64,
    /// The highest cluster version that all registered nodes support; 0 if one of them is missing from gossip.
    pub readable: u32,
    /// See [`Assessment::apart`](crate::health::Assessment::apart).
    pub apart: BTreeSet<(NodeId, NodeId)>,
    /// See [`Assessment::severed`](crate::health::Assessment::severed).
    pub severed: BTreeSet<(NodeId, NodeId)>,
    /// How long each of the [`State::slow_nodes`] has been slow without interruption, in milliseconds.
    pub slow: BTreeMap<NodeId, u64>,
    /// The live processes that are impaired.
    pub impaired: BTreeMap<Process, Impairment>,
}

/// The commands to propose. Pure, so that nodes and the simulator decide alike.
#[must_use]
pub fn decide(state: &State, view: &View) -> Vec<Command> {
    let mut commands: Vec<Command> =
        view.departed.iter().map(|process| Command::DropProcess { process: *process }).collect();
    if view.readable > state.version() {
        commands.push(Command::RaiseVersion { to: view.readable });
    }
    let impairments = impairments(state, view);
    let is_newly_down =
        |(process, impairment)| impairment == &Impairment::Down && state.impairments().get(process) != Some(impairment);
    let has_newly_down = impairments.iter().any(is_newly_down);
    if impairments != *state.impairments() {
        commands.push(Command::SetImpairments(impairments));
    }
    // A process that is neither live nor known to be dead does not trigger an election yet.
    let registered = state.nodes().map(|node| node.process);
    let not_dead: BTreeSet<Process> = registered.filter(|process| !view.dead.contains(process)).collect();
    if has_newly_down || state.needs_election(&not_dead) {
        commands.push(Command::Elect {
            dead: view.dead.iter().copied().collect(),
            live: view.live.iter().copied().collect(),
            unwilling: Vec::new(),
            queues: Vec::new(),
        });
    }
    let reach = Reach { state, live: &view.live, severed: &view.severed };
    commands.extend(next_reconfiguration(state, &view.live, MAX_STEPS).into_iter().filter(|it| !reach.is_futile(it)));
    let waited = |id| view.down.get(&id).copied().unwrap_or(0);
    commands.extend(unclean_elections(state, &view.live, waited, view.time));
    commands.extend(next_handovers(state, &view.live, MAX_HANDOVERS));
    commands.extend(state.relieve_primaries(&view.live, &view.slow));
    commands.extend(state.relieve_leaders(&view.live, MAX_HANDOVERS));
    commands.extend(reach.depositions(MAX_HANDOVERS));
    commands.extend(next_moves_within_reach(state, &view.live, &view.apart, MAX_HANDOVERS));
    commands
}

/// The impairments that the catalog should record. That of a process that is neither live nor dead stays.
fn impairments(state: &State, view: &View) -> BTreeMap<Process, Impairment> {
    let is_readable = |it: &&Impairment| **it != Impairment::Starved || state.supports(Capability::StarvedNodes);
    let of = |process: Process| match (view.dead.contains(&process), view.live.contains(&process)) {
        (true, _) => Some((process, Impairment::Down)),
        (false, true) => Some((process, *view.impaired.get(&process).filter(is_readable)?)),
        (false, false) => Some((process, state.impairment(process.node)?)),
    };
    state.nodes().filter(|_| state.supports(Capability::Impairments)).filter_map(|node| of(node.process)).collect()
}

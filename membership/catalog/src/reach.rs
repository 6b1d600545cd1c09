//! Moves leaders when links between healthy nodes fail (§6.13). No node is impaired then, so each queue is judged
//! separately.

use std::collections::BTreeSet;

use warren_policy::Group;
use warren_types::{Assignment, Member, NodeId, Process};

use super::State;
use super::command::Command;
use super::health::Impairment;
use super::nodes::Node;

/// Which nodes can replicate to each other.
pub(super) struct Reach<'a> {
    pub(super) state: &'a State,
    pub(super) live: &'a BTreeSet<Process>,
    /// The pairs of nodes that cannot communicate, each in both orders.
    pub(super) severed: &'a BTreeSet<(NodeId, NodeId)>,
}

impl Reach<'_> {
    fn is_serving(&self, node: NodeId) -> bool {
        self.state.node(node).is_some_and(|node| self.live.contains(&node.process))
            && self.state.impairment(node).is_none_or(Impairment::is_serving)
    }

    /// How many of the replicas a leader on this node could keep in sync, including its own.
    fn count(&self, leader: NodeId, replicas: &[NodeId]) -> usize {
        replicas.iter().filter(|node| self.is_serving(**node) && !self.severed.contains(&(leader, **node))).count()
    }

    /// Whether a leader reaches too few replicas, while the other node could serve with more. Every such change raises the
    /// count, so leaders do not alternate.
    fn should_yield(&self, leader: NodeId, to: NodeId, replicas: &[NodeId], min_in_sync: u32) -> bool {
        let own = self.count(leader, replicas);
        let theirs = self.count(to, replicas);
        let is_short = own * 2 <= replicas.len() || own < min_in_sync as usize;
        is_short && theirs > own && theirs >= min_in_sync as usize && self.is_serving(to)
    }

    /// The same for the primary of a synchronous group. An asynchronous backup could not catch up.
    fn should_primary_yield(&self, group: &Group, primary: NodeId, to: NodeId) -> bool {
        let Some(settings) = self.state.policies.group(group) else { return false };
        let nodes: Vec<NodeId> = self.state.listed_nodes(&settings.nodes).map(Node::id).collect();
        settings.max_lag.is_none() && self.should_yield(primary, to, &nodes, settings.min_in_sync.of(nodes.len()))
    }

    /// Whether the command is a failback to a primary that would have to yield again.
    pub(super) fn is_futile(&self, command: &Command) -> bool {
        let Command::MovePrimary { group, to, .. } = command else { return false };
        self.state.primary(group).is_some_and(|primary| self.should_primary_yield(group, *to, primary.id()))
    }

    /// The commands that replace the leaders that are cut from their mirrors, at most `limit` per leader at a time.
    pub(super) fn depositions(&self, limit: usize) -> Vec<Command> {
        if self.severed.is_empty() {
            return Vec::new();
        }
        let Self { state, live, severed } = *self;
        let mut commands =
            state.primaries_to_move(live, |group, primary, to| self.should_primary_yield(group, primary, to));
        for leader in live.iter().filter(|process| severed.iter().any(|(from, _)| *from == process.node)) {
            let deposed = state.index.led.get(leader).into_iter().flatten().filter_map(|id| {
                let assignment = &state.queue(*id)?.assignment;
                let is_better = |to| self.should_yield(leader.node, to, &assignment.replicas, assignment.min_in_sync);
                state.deposition(*id, live, is_better)
            });
            commands.extend(deposed.take(limit));
        }
        commands
    }
}

impl State {
    /// Whether a leader's change to this in-sync set removes a possible successor, and leaves out a majority of replicas
    /// whose nodes seem to work. The fault is then probably the leader's own.
    #[must_use]
    pub fn excludes_majority(&self, from: &Assignment, isr: &BTreeSet<Member>) -> bool {
        let works = |node: &&Node| {
            !node.stopping
                && from.is_sound(&node.process)
                && self.impairment(node.id()).is_none_or(Impairment::is_serving)
        };
        let working = from.replicas.iter().filter_map(|node| self.node(*node)).filter(works);
        let excluded: Vec<Member> = working.map(|node| node.process.member()).filter(|it| !isr.contains(it)).collect();
        from.max_lag.is_none()
            && excluded.len() * 2 > from.replicas.len()
            && excluded.iter().any(|member| from.isr.contains(member))
    }
}

/// Plans handovers during a partial network partition. Clients on a node that the leader cannot reach have to wait, so
/// the queue moves to an in-sync member that more nodes can reach. `apart` holds the pairs of nodes with a faulty connection. At
/// most `limit` handovers per leader are planned at a time. Queues of primary-backup groups stay with their primary.
#[must_use]
pub fn next_moves_within_reach(
    state: &State,
    live: &BTreeSet<Process>,
    apart: &BTreeSet<(NodeId, NodeId)>,
    limit: usize,
) -> Vec<Command> {
    let unreachable_count = |node: NodeId| apart.iter().filter(|(from, _)| *from == node).count();
    let reach = Reach { state, live, severed: apart };
    let mut moves = Vec::new();
    for process in live.iter().filter(|process| unreachable_count(process.node) > 0) {
        let Some(led) = state.index.led.get(process) else { continue };
        let led = led.iter().filter_map(|id| Some((*id, state.queue(*id)?)));
        let (in_progress, due): (Vec<_>, Vec<_>) = led.partition(|(_, queue)| queue.handover.is_some());
        let due = due.into_iter().filter(|(_, queue)| queue.plan.group.is_none()).filter_map(|(id, queue)| {
            let is_reached = |to: &NodeId| !apart.contains(&(process.node, *to)) && state.impairment(*to).is_none();
            let reached = state.handover_candidates(queue, live).filter(is_reached);
            let better = reached.filter(|to| unreachable_count(*to) < unreachable_count(process.node));
            // The next leader must not be deposed for lack of replicas.
            let better = better.filter(|to| !reach.should_yield(*to, process.node, &queue.target, queue.planned_min()));
            Some((id, queue.assignment.epoch, better.min_by_key(|to| unreachable_count(*to))?))
        });
        moves.extend(due.take(limit.saturating_sub(in_progress.len())));
    }
    state.temporary_handovers(moves)
}

//! Which node runs a link. Every node computes the same answer from the same catalog, so each
//! link has one owner. While nodes learn of a change at different times, two may run the same
//! link for a moment; that may duplicate messages, but loses none.

use std::hash::{Hash, Hasher};

use rustc_hash::FxHasher;
use warren_amqp::uri::Uri;
use warren_catalog::{Capability, Node, State};
use warren_types::{NodeId, Process};

use super::plan::{Extent, From, LinkKey, LinkPlan, To};

/// The process that runs the link: the leader of its queue in this cluster, preferably of the
/// source queue. A link without a queue here is assigned to a live node by hash, and stays there
/// while that node lives. Drained nodes get such links only if there is no other.
pub(super) fn owner<'a>(plan: &LinkPlan, catalog: &State, live: impl Iterator<Item = &'a Process>) -> Option<Process> {
    for (vhost, queue) in local_queues(plan, catalog) {
        if let Ok((_, queue)) = catalog.queue_named(vhost, queue) {
            // Without a leader the link could move nothing.
            return queue.assignment.leader;
        }
    }
    let willing = |node| catalog.node(node).is_some_and(Node::is_willing);
    let live = live.filter(|process| catalog.is_registered(process));
    live.max_by_key(|process| (willing(process.node), rendezvous_hash(&plan.key, process.node))).copied()
}

/// The link's queues in this cluster, the source first.
fn local_queues<'a>(plan: &'a LinkPlan, catalog: &State) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
    let source = match &plan.source.from {
        From::Queue(queue) => in_this_cluster(&plan.source.uris).map(|vhost| (vhost, queue.name.as_str())),
        _ => None,
    };
    let target = match &plan.target.to {
        To::Queue(queue) => in_this_cluster(&plan.target.uris).map(|vhost| (vhost, queue.name.as_str())),
        To::Exchange { .. } => None,
    };
    // A shovel may declare its destination. If it then moved to that queue's leader, it would count from zero again.
    // Earlier releases do move it, and all nodes must agree.
    let is_counted =
        matches!(plan.extent, Extent::Messages(_) | Extent::QueueLength) && catalog.supports(Capability::PinnedShovels);
    source.into_iter().chain(target.filter(|_| !is_counted))
}

fn in_this_cluster(uris: &[Uri]) -> Option<&str> {
    uris.first().filter(|uri| uri.is_local()).map(|uri| uri.vhost.as_str())
}

fn rendezvous_hash(key: &LinkKey, node: NodeId) -> (u64, NodeId) {
    let mut hasher = FxHasher::default();
    (key.kind.name(), &key.vhost, &key.name, &key.upstream, node.0).hash(&mut hasher);
    (hasher.finish(), node)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;
    use warren_catalog::{Addresses, Command, DeclareQueue, Owner};
    use warren_types::{Boot, Incarnation};

    use super::*;
    use crate::plan::Origin;
    use crate::shovel;

    fn process(node: u64) -> Process {
        Process { node: NodeId(node), incarnation: Incarnation(node), boot: Boot(1) }
    }

    fn three_nodes() -> State {
        let mut state = State::default();
        for node in 1..=3 {
            let command = Command::Register {
                name: format!("n{node}"),
                process: process(node),
                nonce: node,
                addresses: Addresses::default(),
                voter: true,
                damaged: Vec::new(),
            };
            state.apply(&command).0.unwrap();
        }
        state.apply(&Command::PutVhost { name: "/".into() }).0.unwrap();
        state
    }

    fn shovel(name: &str, source: &str, target: &str) -> LinkPlan {
        let definition = json!({"src-uri": source, "src-queue": "a", "dest-uri": target, "dest-queue": "b"});
        shovel::plan("c", "/", name, Origin::Parameter, serde_json::from_value(definition).unwrap()).unwrap()
    }

    fn declare(state: &mut State, name: &str, on: u64) -> Process {
        let live = (1..=3).map(process).collect();
        let owner = Owner { process: process(on), connection: 1 };
        let declare = DeclareQueue { durable: false, live, ..DeclareQueue::durable("/", name, owner) };
        state.apply(&Command::DeclareQueue(declare)).0.unwrap();
        state.queue_named("/", name).unwrap().1.assignment.leader.unwrap()
    }

    #[test]
    fn a_link_runs_on_its_queues_leader_the_sources_first() {
        let mut state = three_nodes();
        let live: Vec<Process> = (1..=3).map(process).collect();
        let target_leader = declare(&mut state, "b", 3);
        let inward = shovel("s", "amqp://far", "amqp://");
        assert_eq!(owner(&inward, &state, live.iter()), Some(target_leader));
        let source_leader = declare(&mut state, "a", 2);
        let both = shovel("s", "amqp://", "amqp://");
        assert_eq!(owner(&both, &state, live.iter()), Some(source_leader));
        assert_ne!(source_leader, target_leader);
    }

    #[test]
    fn a_counted_shovel_stays_on_its_node_when_it_declares_its_destination() {
        let live: Vec<Process> = (1..=3).map(process).collect();
        let counted = LinkPlan { extent: Extent::Messages(3), ..shovel("s", "amqp://far", "amqp://") };
        for node in 1..=3 {
            let mut state = three_nodes();
            state.apply(&Command::RaiseVersion { to: warren_catalog::VERSION }).0.unwrap();
            let before = owner(&counted, &state, live.iter());
            declare(&mut state, "b", node);
            assert_eq!(owner(&counted, &state, live.iter()), before);
        }
    }

    #[test]
    fn links_without_a_queue_here_are_spread_and_move_only_from_a_dead_node() {
        let state = three_nodes();
        let live: Vec<Process> = (1..=3).map(process).collect();
        let far = |n: usize| shovel(&format!("s{n}"), "amqp://far", "amqp://farther");
        let mut owned = [0; 4];
        for n in 0..60 {
            let before = owner(&far(n), &state, live.iter()).unwrap();
            owned[usize::try_from(before.node.0).unwrap()] += 1;
            let after = owner(&far(n), &state, live.iter().filter(|process| process.node.0 != 1)).unwrap();
            assert!(before.node.0 == 1 || after == before);
        }
        assert!(owned[1..].iter().all(|count| *count > 5), "{owned:?}");
    }
}

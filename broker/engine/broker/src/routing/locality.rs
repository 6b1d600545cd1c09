//! The locations of the queues that are bound to `x-local-random` exchanges. This is separate from the routing table
//! because a change of leaders must not empty the route caches of all connections.

use rustc_hash::FxHashMap;
use warren_catalog::{Change, Destination, ExchangeKind, State};
use warren_types::{NodeId, QueueId};

/// This node's role for a queue. A greater value is preferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Locality {
    Mirror,
    Leader,
}

#[derive(Debug, Default)]
pub(super) struct Localities {
    node: Option<NodeId>,
    /// The existing queues that have been bound to such an exchange.
    queues: FxHashMap<QueueId, Option<Locality>>,
}

impl Localities {
    pub(super) fn new(node: NodeId) -> Self {
        Self { node: Some(node), queues: FxHashMap::default() }
    }

    pub(super) fn of(&self, destination: &Destination) -> Option<Locality> {
        let Destination::Queue(queue) = destination else { return None };
        *self.queues.get(queue)?
    }

    pub(super) fn reset(&mut self, state: &State) {
        self.queues.clear();
        for exchange in state.vhosts().flat_map(|(_, vhost)| vhost.exchanges.values()) {
            if exchange.routes_as() == ExchangeKind::LocalRandom {
                exchange.bindings.iter().for_each(|binding| self.locate(state, &binding.destination));
            }
        }
    }

    pub(super) fn apply(&mut self, state: &State, change: &Change) {
        match change {
            Change::Bound(bound) => {
                let source = state.exchange(&bound.vhost, &bound.exchange);
                if source.is_ok_and(|source| source.routes_as() == ExchangeKind::LocalRandom) {
                    self.locate(state, &bound.destination);
                }
            }
            Change::Queue(queue) if self.queues.contains_key(queue) => self.locate(state, &Destination::Queue(*queue)),
            Change::QueueDeleted { queue, .. } => _ = self.queues.remove(queue),
            _ => {}
        }
    }

    fn locate(&mut self, state: &State, destination: &Destination) {
        let Destination::Queue(id) = destination else { return };
        let (Some(node), Some(queue)) = (self.node, state.queue(*id)) else { return };
        let locality = match queue.assignment.leader {
            Some(leader) if leader.node == node => Some(Locality::Leader),
            _ => queue.assignment.replicas.contains(&node).then_some(Locality::Mirror),
        };
        self.queues.insert(*id, locality);
    }
}

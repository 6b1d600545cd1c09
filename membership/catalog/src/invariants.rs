//! The invariants that hold for the catalog after every command.

use std::collections::BTreeSet;

use warren_types::{NodeId, QueueId};

use super::queues::Index;
use super::topology::{Destination, Vhost};
use super::{Queue, State};

/// A broken invariant, and the object that breaks it.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invariant violated: {0}")]
pub struct Violation(String);

impl State {
    /// Checks that the state is consistent. This visits every queue and binding.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        ensure(Index::of(&self.queues) == self.index, || "the index has every queue where it belongs".to_owned())?;
        for (name, vhost) in &self.vhosts {
            self.check_vhost(vhost).map_err(|broken| Violation(format!("vhost '{name}': {}", broken.0)))?;
        }
        for (id, queue) in &self.queues {
            check_assignment(queue)
                .map_err(|broken| Violation(format!("queue {id}: {}: {:?}", broken.0, queue.assignment)))?;
            self.check_references(*id, queue).map_err(|broken| Violation(format!("queue {id}: {}", broken.0)))?;
        }
        Ok(())
    }

    fn check_vhost(&self, vhost: &Vhost) -> Result<(), Violation> {
        for (source, exchange) in &vhost.exchanges {
            for binding in &exchange.bindings {
                let bound_to = match &binding.destination {
                    Destination::Queue(id) => self.queue(*id).map(|queue| &queue.bound_to),
                    Destination::Exchange(name) => vhost.exchanges.get(name).map(|exchange| &exchange.bound_to),
                };
                let known = bound_to.is_some_and(|bound_to| bound_to.contains(source));
                ensure(known, || format!("the destination knows its binding {binding:?}"))?;
            }
        }
        Ok(())
    }

    fn check_references(&self, id: QueueId, queue: &Queue) -> Result<(), Violation> {
        let vhost = self.vhosts.get(&queue.vhost).ok_or_else(|| Violation("its vhost does not exist".to_owned()))?;
        let named = match &queue.hidden_queue_of {
            Some(exchange) => vhost.exchanges.get(exchange).and_then(|exchange| exchange.hidden_queue),
            None => vhost.queues.get(&queue.name).copied(),
        };
        ensure(named == Some(id.base()), || "its vhost has it under its name".to_owned())?;
        let count = self.partitioning(id).count();
        let is_complete =
            id.partition() < count && (id != id.base() || self.partitions(id).count() == usize::from(count));
        ensure(is_complete, || "its partitions are numbered without gaps".to_owned())?;
        let is_bound = |source: &String| {
            let bindings = vhost.exchanges.get(source).into_iter().flat_map(|exchange| &exchange.bindings);
            bindings.clone().any(|binding| binding.destination == Destination::Queue(id))
        };
        ensure(queue.bound_to.iter().all(is_bound), || "its sources have bindings to it".to_owned())
    }
}

fn check_assignment(queue: &Queue) -> Result<(), Violation> {
    let assignment = &queue.assignment;
    let mut may_lead = assignment.isr.union(&assignment.eligible);
    let distinct: BTreeSet<NodeId> = assignment.replicas.iter().copied().collect();
    let minimum = assignment.min_in_sync as usize;
    let rules = [
        (!assignment.isr.is_empty(), "a replica is in sync"),
        (assignment.leader.is_none_or(|leader| assignment.isr.contains(&leader.member())), "its leader is in sync"),
        (assignment.isr.is_disjoint(&assignment.eligible), "no replica is both in sync and eligible"),
        (assignment.isr.len() < minimum || assignment.eligible.is_empty(), "others may lead only below the minimum"),
        (may_lead.all(|member| assignment.replicas.contains(&member.node)), "only replicas may lead"),
        (distinct.len() == assignment.replicas.len(), "a node has one replica"),
        (assignment.replicas.starts_with(&queue.target), "replicas begin with those that are wanted"),
        (minimum >= 1 && assignment.min_in_sync <= queue.planned_min(), "the minimum is what the plan says, or less"),
    ];
    rules.into_iter().try_for_each(|(holds, rule)| ensure(holds, || rule.to_owned()))
}

fn ensure(holds: bool, rule: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation(format!("broken: {}", rule()))) }
}

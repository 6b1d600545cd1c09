//! Notifies the queues of a shard when connections to peers open or break, and when the set of live processes changes.

use std::collections::BTreeSet;

use warren_types::{NodeId, Process, QueueId};

use super::Shard;
use crate::local_queue::{LocalQueue, Notify};
use crate::step::Effects;

/// When a link comes up, at most this many queues use it in one turn. The messages of all
/// queues together would exceed the link's buffer.
const MAX_GREETINGS_PER_TURN: usize = 1_000;

impl Shard {
    pub(super) fn link(&mut self, process: Process, effects: &mut Effects) {
        if process == self.cluster.me {
            return;
        }
        self.cluster.links.insert(process.node, process);
        self.greeting.insert(process.node, self.queues().into_iter().collect());
        self.greet(process.node, effects);
    }

    /// The next queues use the new link to that node.
    pub(super) fn greet(&mut self, node: NodeId, effects: &mut Effects) {
        let (Some(waiting), Some(process)) = (self.greeting.get_mut(&node), self.cluster.links.get(&node).copied())
        else {
            return;
        };
        let next: Vec<QueueId> = std::iter::from_fn(|| waiting.pop_first()).take(MAX_GREETINGS_PER_TURN).collect();
        if waiting.is_empty() {
            self.greeting.remove(&node);
        }
        for queue in next {
            self.with_existing(queue, effects, |local, turn| local.link_up(process, turn));
        }
    }

    pub(super) fn link_down(&mut self, node: NodeId, effects: &mut Effects) {
        self.greeting.remove(&node);
        if self.cluster.links.remove(&node).is_some() {
            self.for_each_queue(
                effects,
                |local| !local.sleeps_through(node),
                |local, turn| local.link_down(node, turn),
            );
        }
    }

    pub(super) fn live(&mut self, live: BTreeSet<Process>, effects: &mut Effects) {
        if self.cluster.live == live {
            return;
        }
        let shrinks = !self.cluster.live.is_subset(&live);
        for process in self.cluster.live.difference(&live) {
            self.cluster.left.insert(*process, self.cluster.now);
        }
        self.cluster.left.retain(|process, _| !live.contains(process));
        self.cluster.live = live;
        let is_affected = |local: &mut LocalQueue| local.is_leading() && local.notify == Notify::Now;
        self.for_each_queue(effects, is_affected, |local, turn| {
            if shrinks {
                local.processes_ended(None, turn.cluster);
            }
        });
    }
}

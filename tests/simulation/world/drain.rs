//! The end of a run: after the last fault, every queue must recover and drain.

use std::collections::BTreeSet;

use warren_history::violation;
use warren_queue::Capability;
use warren_queue_messages::ReadFrom;
use warren_replication::replica::Replica;
use warren_types::{Offset, QueueId};

use super::{Event, MS, World};
use crate::clients::{self, Client};
use crate::history::Role;
use crate::rules;
use crate::sites::SITES;
use crate::violation::{Kind, Violation};

/// The manual's longest delay between two attempts to route a message, in microseconds.
pub(super) const MAX_ROUTING_DELAY: u64 = 180_000 * MS;

impl World {
    /// Whether a queue with a bucket still has an unroutable message. The delay before its next attempt grows with the
    /// duration of the last two, which may both have waited for the bucket.
    pub(super) fn may_await_slow_retry(&self) -> bool {
        let is_live = |(queue, offset): &(QueueId, Offset)| {
            let mut replicas = self.nodes.iter().filter_map(|node| node.up.as_ref()?.shard.replica(*queue));
            replicas.any(|replica| replica.is_leading() && replica.queue_state().live().contains(offset.0))
        };
        self.history.archive_interval.is_some() && self.unroutable.iter().any(is_live)
    }

    /// Adds one more consumer for each selected queue, on some node that is up.
    pub(super) fn add_drainers(&mut self, is_selected: impl Fn(&QueueId) -> bool) {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|node| self.nodes[*node].up.is_some()).collect();
        for queue in self.catalog.queues.keys().copied().filter(is_selected).collect::<Vec<_>>() {
            if self.oracle.rules(queue).kind == warren_queue::Kind::Delayed {
                continue;
            }
            let Some(node) = self.rng.pick(&up) else { return };
            let Some(process) = self.nodes[node].up.as_ref().map(|up| up.process) else { return };
            self.has_drainers.insert(queue);
            let roles = if self.catalog.is_stream(queue) {
                vec![Role::Reader { prefetch: 20, from: ReadFrom::First }]
            } else {
                let links = (0..SITES.len()).map(|site| Role::Link { site, prefetch: 50 });
                [Role::Consumer { prefetch: 50, no_ack: false, cancel_on_failover: false }]
                    .into_iter()
                    .chain(links)
                    .collect()
            };
            for role in roles {
                let index = self.clients.len();
                self.clients.push(Some(Client::new(index, node, process, queue, role, |_| true)));
                self.at(10 * MS, node, Event::Client(index));
            }
        }
    }

    /// Whether every queue serves, is fully redundant and empty again (promise 10).
    pub(super) fn is_drained(&mut self) -> Result<(), Violation> {
        if self.nodes.iter().any(|node| node.up.is_none()) {
            return Err(violation!(NoRecovery, "a node is not up"));
        }
        let consumers = self.clients.iter().flatten().filter(|it| !matches!(it.kind, clients::Kind::Publisher { .. }));
        let consumed: BTreeSet<QueueId> =
            consumers.map(Client::queue).filter(|queue| self.has_drainers.contains(queue)).collect();
        self.add_drainers(|queue| !consumed.contains(queue));
        self.is_archived()?;
        for (index, client) in self.clients.iter().enumerate() {
            if client.as_ref().is_some_and(|client| !client.is_done()) {
                return Err(violation!(ClientWaits, "client {index} still waits: {client:?}"));
            }
        }
        for node in &self.nodes {
            // A retained replica has no stored log, and is not repaired.
            let is_used = |queue| node.up.as_ref().is_some_and(|up| up.shard.stored_log(queue).is_some());
            if let Some((queue, position)) = node.disk.corrupt_entry().filter(|(queue, _)| is_used(*queue)) {
                return Err(violation!(NoRecovery, "{position:?} of {queue:?} is not repaired"));
            }
        }
        for (queue, assignment) in &self.catalog.queues {
            let copies = assignment.isr.len() + assignment.trailing.len();
            if copies != assignment.replicas.len() || !self.catalog.is_settled(*queue) {
                return Err(violation!(NoRecovery, "{queue:?} is short: {assignment:?}"));
            }
            let leading = self.nodes.iter().filter_map(|node| {
                node.up.as_ref().and_then(|up| up.shard.replica(*queue)).filter(|replica| replica.is_leading())
            });
            let leading: Vec<&Replica> = leading.collect();
            let [leader] = leading.as_slice() else {
                return Err(violation!(NoRecovery, "{queue:?} has {} leaders", leading.len()));
            };
            if leader.commit() < leader.last().index {
                return Err(violation!(NoRecovery, "{queue:?} has yet to commit its log"));
            }
            if self.catalog.is_stream(*queue) {
                let end = leader.queue_state().live().last().map_or(0, |last| last + 1);
                let late = self.clients.iter().flatten().find(|client| match &client.kind {
                    clients::Kind::Reader(reader) => client.queue() == *queue && !reader.has_read(end),
                    _ => false,
                });
                if let Some(late) = late {
                    return Err(violation!(MessageStuck, "{queue:?} has messages up to {end}, and {late:?} not"));
                }
                continue;
            }
            if !leader.queue_state().live().is_empty() {
                let live: Vec<_> = leader.queue_state().live().iter().collect();
                return Err(violation!(
                    MessageStuck,
                    "{queue:?} is not empty: {live:?}, watermark {:?}",
                    leader.queue_state().watermark()
                ));
            }
            let rules = &self.catalog.rules[queue];
            // Before storage format 3, each leader counts from zero.
            if let Some((counters, _)) = leader.counters().filter(|_| rules.supports(Capability::Notes)) {
                let removed: u64 = counters.exits.taken().filter(|(exit, _)| exit.was_stored()).map(|it| it.1).sum();
                if removed != counters.stored || counters.exits.taken().any(|(exit, _)| !rules::authorize(rules, exit))
                {
                    return Err(violation!(RuleBroken, "{queue:?} is empty, and has counted {counters:?}"));
                }
            }
        }
        Ok(())
    }
}

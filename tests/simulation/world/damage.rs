//! Damage to disks. Only one disk is damaged at a time, and only while another member of the ISR is intact.

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_shard::step::Input;
use warren_types::{Assignment, Boot, Incarnation, Index, Member, NodeId, Process, QueueId};

use super::{Event, MS, World, index};
use crate::disk::Disk;

/// A replica that has silently lost the end of its log, and has not received it again.
#[derive(Debug)]
pub(super) struct Shortened {
    node: NodeId,
    queue: QueueId,
    /// The former end of its log.
    last: Index,
    /// The other members of the ISR at that time.
    holders: BTreeSet<Member>,
}

impl World {
    fn is_undamaged(&self) -> bool {
        self.shortened.is_none() && self.nodes.iter().all(|node| node.disk.is_sound())
    }

    /// The other members of the queue's ISR; `None` if this node's replica must not be damaged.
    fn holders(&self, node: NodeId, queue: QueueId) -> Option<BTreeSet<Member>> {
        let others = self.catalog.queues.get(&queue)?.isr.iter().copied().filter(|member| member.node != node);
        Some(others.collect::<BTreeSet<_>>()).filter(|others| !others.is_empty() && self.is_undamaged())
    }

    pub(super) fn corrupt(&mut self, node: NodeId, queue: QueueId) {
        if self.holders(node, queue).is_some() && self.nodes[index(node)].disk.flip(queue, &mut self.rng) {
            self.counts.corruptions += 1;
            self.scrub_later(index(node));
        }
    }

    fn scrub_later(&mut self, node: usize) {
        let delay = self.rng.between(10, 1_500) * MS;
        self.at(delay, node, Event::Scrub);
    }

    /// Reports corrupt entries to the shard until they are gone.
    pub(super) fn scrub(&mut self, node: usize) {
        let Some((queue, position)) = self.nodes[node].disk.corrupt_entry() else { return };
        self.mail(node, Input::EntryDamaged(queue, position));
        self.scrub_later(node);
    }

    pub(super) fn lose_tail(&mut self, node: NodeId, queue: QueueId, entries: u64, down: u64) {
        let Some(holders) = self.holders(node, queue) else { return };
        self.crash(index(node), down);
        let last = self.nodes[index(node)].disk.shorten(queue, entries);
        self.shortened = last.map(|last| Shortened { node, queue, last, holders });
        self.counts.lost_tails += u64::from(last.is_some());
    }

    /// Whether the damage has left the guarantees, so that the queue waits for an operator.
    pub(crate) fn is_beyond_guarantees(&mut self) -> bool {
        self.is_tail_lost() || self.is_last_copy_corrupt()
    }

    /// Whether the catalog shows that the only member of an ISR is damaged, and §5.4 allows no repair: the replica
    /// cannot identify the entry, or no other replica has it. A retained replica waits until a policy lists its node.
    fn is_last_copy_corrupt(&self) -> bool {
        self.catalog.queues.iter().any(|(queue, assignment)| {
            assignment.damaged.iter().any(|(process, damage)| {
                let node = index(process.node);
                let is_unrepairable = |(of, position)| {
                    let mut others = assignment.replicas.iter().filter(|other| **other != process.node);
                    of == *queue && (damage.lost || !others.any(|it| self.nodes[index(*it)].disk.has(of, position)))
                };
                assignment.isr.iter().eq([&process.member()])
                    && assignment.eligible.is_empty()
                    && self.nodes[node].disk.corrupt_entry().is_some_and(is_unrepairable)
            })
        })
    }

    /// Whether a lost tail has left the guarantees of §5.2: before its repair, all replicas that are known to have the
    /// missing entries have left the ISR.
    fn is_tail_lost(&mut self) -> bool {
        let Some(Shortened { node, queue, last, holders }) = &self.shortened else { return false };
        let up = |node: NodeId| self.nodes[index(node)].up.as_ref();
        let has_caught_up = |node: NodeId| {
            up(node).is_some_and(|up| {
                up.shard.stored_log(*queue).is_some_and(|log| log.durable >= *last)
                    && up.shard.replica(*queue).is_some_and(|replica| replica.commit() >= *last)
            })
        };
        let is_over = self.catalog.queues.get(queue).is_none_or(|assignment| {
            let has_left = up(*node).is_some_and(|up| !assignment.counts(&up.process.member()));
            // As a leader, it may have passed its short log on to new members.
            let are_complete = assignment.isr.difference(holders).all(|member| has_caught_up(member.node));
            has_caught_up(*node) || (has_left && are_complete)
        });
        if is_over {
            self.shortened = None;
            return false;
        }
        self.catalog.queues[queue].isr.is_disjoint(holders)
    }

    /// Restarts a node with a new incarnation, without its catalog, and with what `damage` leaves of its logs.
    pub(super) fn renew_disk(&mut self, id: NodeId, down: u64, damage: impl FnOnce(&mut Disk)) {
        let node = index(id);
        let there =
            |member: &Member| member.node != id && self.nodes[index(member.node)].incarnation == member.incarnation.0;
        // Where messages may be lost, a trailing member is enough (§4.2).
        let spared = |queue: &Arc<Assignment>| queue.isr.iter().any(there) || queue.trailing.iter().any(there);
        if self.nodes[node].up.is_none() || !self.is_undamaged() || !self.catalog.queues.values().all(spared) {
            return;
        }
        self.crash(node, down);
        let it = &mut self.nodes[node];
        damage(&mut it.disk);
        it.incarnation += 1_000;
        it.boot = 1;
        it.stored = 0;
        // The catalog learns of the new disk before anybody counts on the old one.
        let process = Process { node: id, incarnation: Incarnation(it.incarnation), boot: Boot(1) };
        self.register(process, Vec::new());
    }
}

//! One turn of a shard, and the effects of it.

use std::collections::BTreeMap;

use warren_history::violation;
use warren_queue_messages::{QueueMessage, ToEntry};
use warren_replication::step::Write;
use warren_shard::step::{Deferral, Effects, Input, Obstacle, Outlet, Progress, ToChannel, Transfers};
use warren_types::mutation::{self, Mutation};
use warren_types::{Clock, Epoch, Moment, NodeId, Offset, Process, QueueId};

use super::{Counts, Event, MS, Node, World};
use crate::violation::Kind;

/// A deferral for one or two targets, or for lack of a route.
pub(super) fn deferral(offset: Offset) -> Deferral {
    let obstacles = [Obstacle::Queue(QueueId(1)), Obstacle::Queue(QueueId(2)), Obstacle::NoRoute];
    let obstacles = obstacles.into_iter().skip(offset.0 as usize % 3).take(2).collect();
    Deferral { offset, obstacles, progress: Progress::default() }
}

impl World {
    pub(super) fn turn(&mut self, node: usize) {
        self.counts.turns += 1;
        let moment = Moment(self.nodes[node].moment(self.now));
        let wall = self.nodes[node].wall(self.now);
        let Some(up) = &mut self.nodes[node].up else { return };
        if up.leaving.is_some() {
            self.at(100, node, Event::Turn);
            return;
        }
        up.turning = false;
        let inputs = std::mem::take(&mut up.mailbox);
        let mut effects = Effects::default();
        if self.tracing {
            let process = up.process;
            for input in &inputs {
                let line = format!("{:>9} {}/{} <- {input:?}", self.now, process.node, process.boot);
                self.trace.push_back(line);
            }
        }
        for input in &inputs {
            let (peer, up) = match input {
                Input::LinkUp(process) => (process.node.0 as usize - 1, true),
                Input::LinkDown(peer) => (peer.0 as usize - 1, false),
                _ => continue,
            };
            let session = self.net.link(node, peer).0.session;
            let Some(it) = &mut self.nodes[node].up else { return };
            it.links.remove(&peer);
            if up {
                it.links.insert(peer, session);
            }
        }
        let Some(up) = &mut self.nodes[node].up else { return };
        let led = |queue: &QueueId| {
            let replica = up.shard.replica(*queue).filter(|replica| replica.is_leading())?;
            Some((*queue, replica.assignment()?.epoch))
        };
        up.leading = self.catalog.queues.keys().chain(&self.catalog.deleted).filter_map(led).collect();
        up.shard.turn(Clock { now: moment, wall }, inputs, &mut effects);
        if let Err(broken) = up.shard.check_invariants() {
            self.oracle.fail(|| violation!(Invariant, "node {}: {broken}", node + 1));
        }
        let serves = effects.leased || !effects.replies.is_empty();
        up.leaving = Some(effects);
        if let Some(due) = up.shard.due() {
            self.at(due.micros_since(moment), node, Event::Due);
        }
        if let Some(sleep) = self.nodes[node].freezes_after_turn.take_if(|_| serves) {
            self.freeze(node, sleep);
            self.at(sleep, node, Event::Leave);
        } else {
            self.leave(node);
        }
    }

    /// Makes random outlets congested, in histories whose bursts are too small for a consumer's window.
    pub(super) fn congest(&mut self, node: usize) {
        if (self.settings.burst_bytes as u64) < self.settings.window.bytes {
            let clients = (1..=self.nodes.len() as u64).map(|id| Outlet::Clients(NodeId(id)));
            let congested = clients.chain([Outlet::Mover]).filter(|_| self.rng.percent(30)).collect();
            self.mail(node, Input::Congested(congested));
        }
    }

    pub(super) fn leave(&mut self, node: usize) {
        let moment = self.nodes[node].moment(self.now);
        let ignore = mutation::on(Mutation::IgnoreLease);
        let Some(up) = &mut self.nodes[node].up else { return };
        let Some(mut effects) = up.leaving.take() else { return };
        if effects.leased && moment >= up.lease && !ignore {
            up.shard.lease_lost(Moment(moment), &mut effects);
        }
        let process = up.process;
        if self.tracing {
            for message in &effects.messages {
                let line = format!("{:>9} {}/{} -> {message:?}", self.now, process.node, process.boot);
                self.trace.push_back(line);
            }
        }
        let Effects {
            writes, ticket, to_store, to_disk, messages, replies, requests, transfers, reads, alarms, ..
        } = effects;
        let Counts { corruptions, lost_tails, .. } = self.counts;
        let is_expected = |alarm: &str| {
            corruptions + lost_tails > 0 && alarm.ends_with("replica is damaged")
                || lost_tails > 0 && alarm.ends_with("this node kept them")
                // A mirror that doubts a restarted leader may be cut off before it is elected (§5.2).
                || alarm.contains("possibly committed")
        };
        for (queue, _, alarm) in alarms.into_iter().filter(|(.., alarm)| !is_expected(alarm)) {
            self.oracle.fail(|| violation!(Incident, "{queue:?} at {process:?}: {alarm}"));
        }
        for (queue, _) in writes.iter().filter(|(_, write)| write.is_none()) {
            if let Some(assignment) = self.catalog.queues.get(queue).filter(|it| it.may_lead(&process.member())) {
                self.oracle.fail(|| violation!(ReplicaDeleted, "{process:?} deletes {queue:?} under {assignment:?}"));
            }
        }
        // This comes first, as these writes may release what was committed.
        self.look(node);
        if !writes.is_empty() {
            let anew = |write: &Option<Write>| match write {
                Some(Write::Rewrite { entries, .. }) => entries.len() as u64,
                _ => 0,
            };
            self.oracle.compacted += writes.iter().map(|(_, write)| anew(write)).sum::<u64>();
            self.count_installs(node, &writes);
            self.nodes[node].disk.write(ticket, writes);
            // Where nobody waits for the disk, syncing may take long.
            if to_disk || !self.is_memory || self.rng.percent(20) {
                self.sync_soon(node);
            }
            if to_store {
                self.mail(node, Input::Taken(ticket));
            }
            if mutation::on(Mutation::PersistedTooEarly) && self.rng.percent(50) {
                self.mail(node, Input::Persisted(ticket));
            }
        }
        self.send(node, process, messages);
        for read in reads {
            if let Some(run) = read.run {
                self.read_bucket(node, &read, run);
                continue;
            }
            let delay = self.rng.between(50, 3 * MS);
            let request = read.request;
            let queue = read.queue;
            let first = read.first;
            let max_bytes = read.max_bytes;
            self.at(delay, node, Event::Read { request, queue, first, max_bytes });
        }
        for (queue, said) in transfers {
            self.transfer(node, queue, said);
        }
        for (queue, request) in requests {
            let delay = self.rng.between(MS, 15 * MS);
            self.at(delay, node, Event::CatalogRequest { queue, request });
        }
        for (connection, _, event) in replies {
            self.reply(node, process, connection, event);
        }
    }

    /// Moves messages on: quickly, slowly, after retries, or never if the node ends.
    fn transfer(&mut self, node: usize, queue: QueueId, said: Transfers) {
        let Transfers::Move(epoch, transfers) = said else { return };
        let wall = self.nodes[node].wall(self.now);
        for transfer in &transfers {
            self.oracle.moved(queue, epoch, transfer, wall);
        }
        let mut offsets: Vec<Offset> = transfers.iter().map(|transfer| transfer.offset).collect();
        while !offsets.is_empty() {
            let some = self.rng.between(1, offsets.len() as u64) as usize;
            let offsets = offsets.drain(..some).collect();
            let slow = if !self.calm && self.rng.percent(5) { 1_000 * MS } else { 3 * MS };
            let delay = self.rng.between(10, slow);
            let event = match !self.calm && delay.is_multiple_of(8) {
                true => Event::Deferred { queue, epoch, offsets },
                false => Event::Moved { queue, epoch, offsets },
            };
            self.at(delay, node, event);
        }
    }

    /// Shows the oracle what this node's leaders have committed, including leaders that stopped
    /// leading in this turn.
    pub(super) fn look(&mut self, node: usize) {
        let Node { up: Some(up), disk, .. } = &self.nodes[node] else { return };
        for queue in self.catalog.queues.keys().chain(&self.catalog.deleted) {
            let Some(replica) = up.shard.replica(*queue) else { continue };
            let led = up.leading.get(queue).copied();
            let leads = replica.assignment().filter(|_| replica.is_leading()).map(|assignment| assignment.epoch);
            // A former leader may have installed its successor's checkpoint in the same turn.
            let is_own = |epoch: &Epoch| replica.queue_state().applied().epoch <= *epoch;
            let Some(epoch) = leads.or(led).filter(is_own) else { continue };
            self.oracle
                .queue_state(*queue, up.process, epoch, replica.queue_state(), |index| disk.entry(*queue, index));
        }
    }

    pub(super) fn send(&mut self, node: usize, process: Process, messages: Vec<(NodeId, QueueId, QueueMessage)>) {
        let mut batches: BTreeMap<usize, Vec<(QueueId, QueueMessage)>> = BTreeMap::new();
        for (to, queue, message) in messages {
            if let QueueMessage::ToLeader(epoch, _) = &message {
                self.oracle.addressed(queue, *epoch, process.node);
            }
            if let QueueMessage::ToEntry(epoch, said) = &message {
                let offsets: Vec<u64> = match said {
                    ToEntry::Deliver { deliveries, .. } => {
                        deliveries.iter().map(|delivery| delivery.offset.0).collect()
                    }
                    ToEntry::Got { delivery, .. } => vec![delivery.offset.0],
                    _ => Vec::new(),
                };
                offsets.into_iter().for_each(|offset| self.oracle.sent(queue, (*epoch, self.now), process, to, offset));
            }
            batches.entry(to.0 as usize - 1).or_default().push((queue, message));
        }
        for (to, messages) in batches {
            let flows = self.net.flows(node, to, self.now);
            let delay = if self.rng.percent(3) { self.rng.between(MS, 60 * MS) } else { self.rng.between(50, MS) };
            let delay = delay + self.network_delay(to);
            let lost = mutation::on(Mutation::SilentLoss) && self.rng.percent(2);
            let broken = !self.calm && self.rng.below(3_000) == 0;
            let told = self.nodes[node].up.as_ref().and_then(|up| up.links.get(&to).copied());
            let (link, end) = self.net.link(node, to);
            if !link.up[end] || told != Some(link.session) {
                continue;
            }
            let session = link.session;
            let arrival = (self.now + delay).max(link.last_arrival[end]).max(link.up_at[1 - end] + 1);
            link.last_arrival[end] = arrival;
            if link.cut_at[end].is_some_and(|cut| arrival >= cut) || !flows {
                continue;
            }
            if broken {
                // The message is lost, and nothing after it arrives either.
                link.cut_at[end].get_or_insert(self.now);
                self.break_link(node, to, 20 * MS);
                // Everything that follows a lost message is lost, too.
                let (link, end) = self.net.link(node, to);
                link.cut_at[end] = link.cut_at[end].min(Some(arrival));
                continue;
            }
            if lost {
                continue;
            }
            let later = arrival - self.now;
            self.at(later, to, Event::Arrive { from: process, from_node: node, session, messages });
        }
    }

    pub(super) fn arrive(
        &mut self,
        node: usize,
        from: Process,
        from_node: usize,
        session: u64,
        messages: Vec<(QueueId, QueueMessage)>,
    ) {
        let now = self.now;
        let (link, end) = self.net.link(from_node, node);
        if link.session == session && link.up[1 - end] && link.cut_at[end].is_none_or(|cut| now < cut) {
            self.mail(node, Input::Peer { from, messages });
        }
    }

    pub(super) fn reply(&mut self, node: usize, process: Process, connection: u64, event: ToChannel) {
        let index = connection as usize - 1;
        let told = match &event {
            ToChannel::Deliver { queue, offset, .. } => Some((queue, Some(offset.0))),
            ToChannel::Got { queue, found, .. } => Some((queue, found.as_ref().map(|(offset, ..)| offset.0))),
            _ => None,
        };
        if let Some((queue, Some(offset))) = told
            && let Some(replica) = self.nodes[node].up.as_ref().and_then(|up| up.shard.replica(*queue))
            && replica.is_leading()
            && let Some(assignment) = replica.assignment()
            // Answers from the turn in which it began to lead are its predecessor's.
            && self.nodes[node].up.as_ref().and_then(|up| up.leading.get(queue)) == Some(&assignment.epoch)
        {
            self.oracle.sent(*queue, (assignment.epoch, self.now), process, process.node, offset);
        }
        let Some(mut client) = self.clients[index].take() else { return };
        let nodes = &self.nodes;
        let alive =
            |process: Process| nodes.iter().any(|node| node.up.as_ref().is_some_and(|up| up.process == process));
        let now = self.now;
        let wants = client.hear(index, event, now, &mut self.oracle, alive);
        self.clients[index] = Some(client);
        self.want(node, wants);
    }
}

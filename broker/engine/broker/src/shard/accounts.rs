//! Charges a shard's memory to the node's budget, and reports to the shard which of its outlets have no room.

use std::time::Duration;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use warren_memory::{Budget, Pool, Purpose, Reservation};
use warren_queue_messages::QueueMessage;
use warren_replication::message::MirrorMessage;
use warren_shard::Shard;
use warren_shard::step::{Input, Outlet};
use warren_types::{Index, Moment, NodeId, QueueId};

use super::now;
use super::read_queue::Read;
use super::reader::Completed;
use crate::peer::LinkHandle;

/// Entries that a mirror has not reported for this long were probably dropped, and no longer take room.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A read for a mirror counts as at least this many bytes, which bounds the number of unreported ones.
const MIN_CATCH_UP_BYTES: usize = 32 << 10;
/// Use is charged in steps of this many bytes, so that most turns do not write to memory that all shards share.
const STEP_BYTES: usize = 64 << 10;

/// Entries that were read for a mirror, and that it has not reported as durable yet.
pub(super) struct Unreported {
    queue: QueueId,
    node: NodeId,
    last: Index,
    since: Moment,
    _room: Reservation,
}

impl Unreported {
    /// `None` unless the read was for a mirror that is catching up.
    pub(super) fn of(read: &Read, entries: &[Bytes]) -> Option<Self> {
        let Outlet::Mirrors(node) = read.request.outlet? else { return None };
        let last = Index(read.request.first.0 + entries.len().checked_sub(1)? as u64);
        let bytes: usize = entries.iter().map(Bytes::len).sum();
        let room = read.outlet.as_ref()?.charge(bytes.max(MIN_CATCH_UP_BYTES));
        Some(Self { queue: read.request.queue, node, last, since: now(), _room: room })
    }

    fn is_for(&self, node: NodeId, queue: QueueId) -> bool {
        self.node == node && self.queue == queue
    }
}

/// One shard's reservations.
pub(super) struct Accounts {
    node: NodeId,
    copies: Reservation,
    tails: Reservation,
    caches: Reservation,
    moving: Reservation,
    parked: Reservation,
    /// The results of reads among the inputs of the next turn.
    reads: Vec<Reservation>,
    /// Those of them that are for mirrors.
    unsent: Vec<Unreported>,
    unreported: Vec<Unreported>,
    /// As last reported to the shard.
    congested: Vec<Outlet>,
}

impl Accounts {
    /// `mover` limits the bytes that all shards hand to the mover.
    pub(super) fn new(node: NodeId, memory: &Budget, mover: &Pool) -> Self {
        Self {
            node,
            copies: memory.pool(Purpose::Copies).charge(0),
            tails: memory.pool(Purpose::Tails).charge(0),
            caches: memory.pool(Purpose::Caches).charge(0),
            moving: mover.charge(0),
            parked: memory.pool(Purpose::Deliveries).charge(0),
            reads: Vec::new(),
            unsent: Vec::new(),
            unreported: Vec::new(),
            congested: Vec::new(),
        }
    }

    /// The pool of an outlet. A peer without a link has none, because messages for it are dropped.
    pub(super) fn pool<'a>(&'a self, outlet: Outlet, links: &'a FxHashMap<NodeId, LinkHandle>) -> Option<&'a Pool> {
        match outlet {
            Outlet::Clients(node) if node == self.node => Some(self.parked.pool()),
            Outlet::Clients(node) => links.get(&node).map(LinkHandle::deliveries),
            Outlet::Mirrors(node) => links.get(&node).map(LinkHandle::catch_up),
            Outlet::Mover => Some(self.moving.pool()),
        }
    }

    /// The input for the shard if the congested outlets have changed.
    pub(super) fn congestion(&mut self, links: &FxHashMap<NodeId, LinkHandle>) -> Option<Input> {
        let mut congested = Vec::new();
        let mut check = |outlet: Outlet, pool: &Pool| {
            if !pool.has_room() {
                congested.push(outlet);
            }
        };
        check(Outlet::Mover, self.moving.pool());
        check(Outlet::Clients(self.node), self.parked.pool());
        links.iter().for_each(|(node, link)| check(Outlet::Clients(*node), link.deliveries()));
        if congested == self.congested {
            return None;
        }
        self.congested.clone_from(&congested);
        Some(Input::Congested(congested))
    }

    /// Takes over the reservations of a read, and returns its input.
    pub(super) fn on_read(&mut self, Completed { request, entries, memory, catch_up }: Completed) -> Input {
        self.reads.push(memory);
        self.unsent.extend(catch_up);
        Input::Read { request, entries }
    }

    /// Frees the room of this turn's reads that the leader has discarded, because no mirror will report them.
    pub(super) fn on_sending(&mut self, messages: &[(NodeId, QueueId, QueueMessage)]) {
        while let Some(read) = self.unsent.pop() {
            if messages.iter().any(|(node, queue, message)| read.is_for(*node, *queue) && has_entries(message)) {
                self.unreported.push(read);
            }
        }
    }

    /// Frees the room of the entries that a peer reports as durable.
    pub(super) fn on_messages(&mut self, from: NodeId, messages: &[(QueueId, QueueMessage)]) {
        if self.unreported.is_empty() {
            return;
        }
        for (queue, message) in messages {
            if let QueueMessage::Mirror(MirrorMessage::Durable { index, .. }) = message {
                self.unreported.retain(|sent| !sent.is_for(from, *queue) || sent.last > *index);
            }
        }
    }

    pub(super) fn on_tick(&mut self) {
        let now = now();
        self.unreported.retain(|sent| Duration::from_micros(now.micros_since(sent.since)) < REPORT_TIMEOUT);
    }

    /// Ends a turn whose effects have been charged to their outlets.
    pub(super) fn end_turn(&mut self, shard: &Shard) {
        let used = shard.memory_use();
        let round = |bytes: usize| bytes / STEP_BYTES * STEP_BYTES;
        self.copies.resize(round(used.copies + used.moving));
        self.tails.resize(round(used.tails));
        self.caches.resize(round(used.caches));
        self.moving.resize(round(used.moving));
        self.parked.resize(round(used.parked));
        self.reads.clear();
    }
}

fn has_entries(message: &QueueMessage) -> bool {
    matches!(message, QueueMessage::Mirror(MirrorMessage::Append { entries, .. }) if !entries.is_empty())
}

/// Whether a message may be dropped instead of being queued for a peer that is far behind: it has entries for a mirror
/// that is out of sync. No confirm waits for that mirror, which later gets the entries from the store (§5.3).
pub(super) fn is_sheddable(shard: &Shard, to: NodeId, queue: QueueId, message: &QueueMessage) -> bool {
    let assignment = || shard.replica(queue)?.assignment();
    has_entries(message) && assignment().is_some_and(|assignment| assignment.isr.iter().all(|member| member.node != to))
}

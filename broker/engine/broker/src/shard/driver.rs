//! The task of one shard: takes the waiting mail, runs a turn, and carries out the effects.

use std::cmp::Reverse;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use warren_queue::DeadLetter;
use warren_queue_messages::QueueMessage;
use warren_replication::types::{Moment, NodeId, QueueId};
use warren_shard::Shard;
use warren_shard::step::{AlarmKind, Effects, Input, QueueInfo, QueueStatus, ToChannel};
use warren_store::{GroupCommit, Submission};

use super::longest_turn::LongestTurn;
use super::mailbox::Mail;
use super::reader::Readers;
use super::{CatalogRequests, clock, now};
use crate::incidents::Incidents;
use crate::peer::LinkHandle;
use crate::traces::Traces;
use crate::transfer::{Moves, ToMover};

/// The most mail that one turn takes. Usually a turn takes whatever arrived during the one before,
/// so this only bounds a turn's length.
const MAILS: usize = 256;

/// How many bytes may be waiting for a peer when further queues begin to send to it.
const GREETING_ROOM: usize = 8 << 20;

/// The replication core needs to learn the time at least every 100 ms.
const TICK: Duration = Duration::from_millis(50);

/// The most queues whose status is read in one turn. There may be very many.
const QUERIED: usize = 500;

/// A request for the status of queues.
struct Query {
    /// The queues that have not been looked at yet. The last one is next.
    left: Vec<QueueId>,
    found: Vec<QueueStatus>,
    answer: oneshot::Sender<Vec<QueueStatus>>,
}

/// What all shards of a node share, apart from the disk.
#[derive(Clone)]
pub(super) struct OfNode {
    pub(super) lease: Arc<AtomicU64>,
    pub(super) catalog: Arc<dyn CatalogRequests>,
    pub(super) transfers: ToMover,
    pub(super) traces: Arc<Traces>,
    pub(super) incidents: Incidents,
    pub(super) longest_turn: Arc<LongestTurn>,
}

/// A shard, and everything that the effects of its turns go to.
pub(super) struct Driver {
    number: usize,
    shard: Shard,
    commit: GroupCommit,
    readers: Readers,
    lease: Arc<AtomicU64>,
    catalog: Arc<dyn CatalogRequests>,
    /// The links that are up, as of the last mail that was taken. So a message only goes over the
    /// link that the shard knew when it sent the message.
    links: FxHashMap<NodeId, LinkHandle>,
    transfers: ToMover,
    traces: Arc<Traces>,
    incidents: Incidents,
    longest_turn: Arc<LongestTurn>,
    /// The dead-letter exchanges of queues that have one.
    dead_letters: FxHashMap<QueueId, DeadLetter>,
    connections: FxHashMap<u64, mpsc::UnboundedSender<Vec<(u16, ToChannel)>>>,
    /// Requests for the status of queues, by number.
    queries: FxHashMap<u64, Query>,
    requests: u64,
    /// The inputs of the next turn.
    inputs: Vec<Input>,
    /// The inputs' share of their peers' windows, which is held until the turn is over.
    rooms: Vec<Arc<OwnedSemaphorePermit>>,
    effects: Effects,
    /// Kept from turn to turn to reuse its memory.
    replies: FxHashMap<u64, Vec<(u16, ToChannel)>>,
}

impl Driver {
    pub(super) fn new(number: usize, shard: Shard, commit: GroupCommit, readers: Readers, node: OfNode) -> Self {
        let OfNode { lease, catalog, transfers, traces, incidents, longest_turn } = node;
        Self {
            number,
            shard,
            commit,
            readers,
            lease,
            catalog,
            links: FxHashMap::default(),
            transfers,
            traces,
            incidents,
            longest_turn,
            dead_letters: FxHashMap::default(),
            connections: FxHashMap::default(),
            queries: FxHashMap::default(),
            requests: 0,
            inputs: Vec::new(),
            rooms: Vec::new(),
            effects: Effects::default(),
            replies: FxHashMap::default(),
        }
    }

    /// Runs until [`Mail::Stop`].
    pub(super) async fn run(mut self, mut mails: mpsc::UnboundedReceiver<Mail>) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut taken = Vec::with_capacity(MAILS);
        let mut alarm = pin!(sleep(Duration::ZERO));
        // The time that `alarm` is set to.
        let mut set: Option<Moment> = None;
        loop {
            if let Some(due) = self.shard.due().filter(|due| set.is_none_or(|set| *due < set)) {
                alarm.as_mut().reset(Instant::now() + Duration::from_micros(due.micros_since(now())));
                set = Some(due);
            }
            let goes_on = self.greet() | self.look_on() | self.shard.has_partition_requests();
            tokio::select! {
                biased;
                _ = ticks.tick() => self.inputs.push(Input::Tick),
                () = &mut alarm, if set.is_some() => set = None,
                count = mails.recv_many(&mut taken, MAILS) => {
                    if count == 0 {
                        return;
                    }
                }
                // This lets other tasks on this thread run in between.
                () = tokio::task::yield_now(), if goes_on => {}
            }
            for mail in taken.drain(..) {
                if matches!(mail, Mail::Stop) {
                    self.turn();
                    return;
                }
                self.take(mail);
            }
            self.turn();
        }
    }

    /// Lets more queues send to peers whose links have come up and have room. What has to wait is
    /// tried again at the next tick.
    fn greet(&mut self) -> bool {
        let has_room = |node: &NodeId| self.links.get(node).is_some_and(|link| link.waiting() < GREETING_ROOM);
        let before = self.inputs.len();
        self.inputs.extend(self.shard.greeting().filter(has_room).map(Input::Greet));
        self.inputs.len() > before
    }

    /// Requests the status of the next queues for each query.
    fn look_on(&mut self) -> bool {
        for (request, query) in &mut self.queries {
            let queues: Vec<QueueId> = std::iter::from_fn(|| query.left.pop()).take(QUERIED).collect();
            self.inputs.push(Input::Status { request: *request, queues });
        }
        !self.queries.is_empty()
    }

    fn take(&mut self, mail: Mail) {
        match mail {
            Mail::Input(input) => {
                match &input {
                    Input::Queue(info) => self.dead_letter(info),
                    Input::Deleted(queue) => drop(self.dead_letters.remove(queue)),
                    _ => {}
                }
                self.inputs.push(input);
            }
            Mail::Inputs(mut inputs) => self.inputs.append(&mut inputs),
            Mail::Peer(from, messages, room) => {
                self.inputs.push(Input::Peer { from, messages });
                self.rooms.push(room);
            }
            // What the shard has sent before it knew of the change must not go over the new link. So a turn ends here.
            Mail::LinkUp(process, link) => {
                self.turn();
                self.links.insert(process.node, link);
                self.inputs.push(Input::LinkUp(process));
            }
            Mail::LinkDown(node) => {
                self.turn();
                self.links.remove(&node);
                self.inputs.push(Input::LinkDown(node));
            }
            Mail::Register(connection, to) => {
                self.connections.insert(connection, to);
            }
            Mail::Unregister(connection) => {
                self.connections.remove(&connection);
            }
            Mail::Status(only, answer) => {
                self.requests += 1;
                let left = only.unwrap_or_else(|| self.shard.queues().into_iter().rev().collect());
                self.queries.insert(self.requests, Query { left, found: Vec::new(), answer });
            }
            Mail::Look(look) => {
                self.turn();
                look(&self.shard);
            }
            Mail::Stop => {}
        }
    }

    /// Updates the queue's dead-letter exchange, which may have changed with its rules.
    fn dead_letter(&mut self, info: &QueueInfo) {
        match &info.rules.dead_letter {
            Some(to) => self.dead_letters.insert(info.queue, to.clone()),
            None => self.dead_letters.remove(&info.queue),
        };
    }

    /// Runs one turn over the collected inputs and carries out its effects.
    fn turn(&mut self) {
        if self.inputs.is_empty() && self.shard.due().is_none_or(|due| now() < due) {
            return;
        }
        let began = clock();
        self.shard.turn(began, self.inputs.drain(..), &mut self.effects);
        // Check the lease at the last moment before anything is sent (§6.7): the turn may have
        // taken long, or the process may have been suspended during it.
        if self.effects.leased {
            let moment = now();
            if moment.0 >= self.lease.load(Relaxed) {
                self.shard.lease_lost(moment, &mut self.effects);
            }
        }
        self.shard.merge_partitions(&mut self.effects);
        let Effects {
            writes,
            ticket,
            to_store,
            to_disk,
            expects_reads,
            messages,
            replies,
            requests,
            transfers,
            reads,
            jobs,
            statuses,
            traces,
            alarms,
            ..
        } = std::mem::take(&mut self.effects);
        if expects_reads {
            self.readers.expect_reads();
        }
        if !writes.is_empty() {
            self.commit.submit(Submission { shard: self.number, ticket, writes, to_store, to_disk });
        }
        self.send(messages);
        self.reply(replies);
        for request in reads {
            self.readers.read(self.number, request);
        }
        for job in jobs {
            self.readers.run(self.number, job);
        }
        if !requests.is_empty() {
            self.catalog.request(requests);
        }
        if !transfers.is_empty() {
            let moves = transfers.into_iter().map(|(queue, transfers)| {
                let dead_letter = self.dead_letters.get(&queue).cloned();
                Moves { queue, dead_letter, transfers }
            });
            // This only fails when the node is stopping.
            let _ = self.transfers.send(moves.collect());
        }
        if !traces.is_empty() {
            self.traces.add(traces);
        }
        for (request, queues) in statuses {
            let Some(query) = self.queries.get_mut(&request) else { continue };
            query.found.extend(queues);
            if query.left.is_empty()
                && let Some(query) = self.queries.remove(&request)
            {
                // The receiver may be gone.
                let _ = query.answer.send(query.found);
            }
        }
        for (queue, kind, text) in alarms {
            match kind {
                AlarmKind::Damaged => tracing::error!(queue = self.catalog.name(queue), "{text}"),
                AlarmKind::Evicted => tracing::warn!(queue = self.catalog.name(queue), "{text}"),
                AlarmKind::Incident(kind) => self.incidents.report(kind, queue, text),
            }
        }
        self.rooms.clear();
        self.longest_turn.record(began.now, now());
    }

    /// Sends the messages of a turn, all messages for one peer together. Those for a peer whose
    /// link is down are dropped; the queues send them again when it is up.
    fn send(&mut self, messages: Vec<(NodeId, QueueId, QueueMessage)>) {
        let mut peers: Vec<(NodeId, Vec<(QueueId, QueueMessage)>)> = Vec::new();
        for (node, queue, message) in messages {
            match peers.iter_mut().find(|(peer, _)| *peer == node) {
                Some((_, messages)) => messages.push((queue, message)),
                None => peers.push((node, vec![(queue, message)])),
            }
        }
        for (node, messages) in peers {
            if let Some(link) = self.links.get(&node) {
                link.send(messages);
            }
        }
    }

    /// Sends the events of a turn, all events for one connection together.
    fn reply(&mut self, replies: Vec<(u64, u16, ToChannel)>) {
        let mut rest = replies.into_iter();
        while let Some(&(connection, ..)) = rest.as_slice().first() {
            let run = rest.as_slice().iter().take_while(|(to, ..)| *to == connection).count();
            let events = rest.by_ref().take(run).map(|(_, channel, event)| (channel, event));
            self.replies.entry(connection).or_default().extend(events);
        }
        // Confirms are few and let publishers go on, so they are not to wait behind deliveries. The task
        // that is woken last runs first.
        let mut replies: Vec<_> = self.replies.drain().collect();
        replies.sort_unstable_by_key(|(_, events)| {
            Reverse((events.len(), matches!(events.first(), Some((_, ToChannel::Deliver { .. })))))
        });
        for (connection, events) in replies {
            if let Some(to) = self.connections.get(&connection) {
                // If the connection has ended, it is about to unregister.
                let _ = to.send(events);
            }
        }
    }
}

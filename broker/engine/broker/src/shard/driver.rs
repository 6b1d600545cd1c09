//! The task of one shard: drains the mailbox, runs a turn, and performs its effects.

use std::cmp::Reverse;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use warren_membership::invariant_checks::InvariantChecks;
use warren_queue::DeadLetter;
use warren_queue_messages::QueueMessage;
use warren_shard::Shard;
use warren_shard::step::{AlarmKind, Effects, Input, QueueInfo, QueueStatus, ToChannel};
use warren_store::{GroupCommit, Submission};
use warren_types::{Moment, NodeId, QueueId};

use super::accounts::{Accounts, is_sheddable};
use super::longest_turn::LongestTurn;
use super::mailbox::Mail;
use super::read_queue::Read;
use super::reader::Readers;
use super::{CatalogRequests, clock, now};
use crate::monitoring::incidents::Incidents;
use crate::monitoring::traces::Traces;
use crate::peer::LinkHandle;
use crate::ports::Events;
use crate::transfer::{Moves, ToMover};

/// The maximum number of mailbox items per turn. A turn usually takes everything that arrived during the previous one,
/// so this only bounds its duration.
const MAX_MAIL_PER_TURN: usize = 256;

/// Further queues start sending on a new link only while fewer bytes than this are queued for the peer.
const MAX_QUEUED_FOR_GREETING: usize = 8 << 20;

/// The tick interval. The replication core needs the time at least every 100 ms.
const TICK: Duration = Duration::from_millis(50);

/// The tick interval while no queue needs ticks, in microseconds.
const IDLE_TICK: u64 = 1_000_000;

/// The maximum number of queues whose status is read in one turn, because a shard may have very many.
const MAX_STATUSES_PER_TURN: usize = 500;

/// A list of effects with a larger capacity is not kept for the next turn.
const MAX_REUSED_EFFECTS: usize = 1_024;

/// A request for the status of queues.
struct Query {
    /// The queues that remain to be read, in reverse order.
    remaining: Vec<QueueId>,
    found: Vec<QueueStatus>,
    answer: oneshot::Sender<Vec<QueueStatus>>,
}

/// What all shards of a node share, apart from the disk.
#[derive(Clone)]
pub(super) struct NodeContext {
    pub(super) lease: Arc<AtomicU64>,
    pub(super) catalog: Arc<dyn CatalogRequests>,
    pub(super) transfers: ToMover,
    pub(super) traces: Arc<Traces>,
    pub(super) incidents: Incidents,
    pub(super) longest_turn: Arc<LongestTurn>,
}

/// A shard, and the destinations of its effects.
pub(super) struct Driver {
    number: usize,
    shard: Shard,
    commit: GroupCommit,
    readers: Readers,
    accounts: Accounts,
    lease: Arc<AtomicU64>,
    catalog: Arc<dyn CatalogRequests>,
    /// The links that are up, as of the last mailbox item. So a message is only sent on the link that the shard knew
    /// when it produced the message.
    links: FxHashMap<NodeId, LinkHandle>,
    transfers: ToMover,
    traces: Arc<Traces>,
    incidents: Incidents,
    longest_turn: Arc<LongestTurn>,
    /// The dead-letter exchanges of queues that have one.
    dead_letters: FxHashMap<QueueId, DeadLetter>,
    connections: FxHashMap<u64, Events>,
    /// Whether a turn since the last tick has had events for more connections than one publisher and one consumer.
    has_many_clients: bool,
    /// When the shard last received the allowance.
    allowance_at: Moment,
    /// Requests for the status of queues, by number.
    queries: FxHashMap<u64, Query>,
    requests: u64,
    /// The inputs of the next turn.
    inputs: Vec<Input>,
    /// The inputs' share of their peers' windows, which is held until the turn is over.
    permits: Vec<Arc<OwnedSemaphorePermit>>,
    effects: Effects,
    checks: InvariantChecks,
    /// Kept from turn to turn to reuse its memory.
    replies: FxHashMap<u64, Vec<(u16, ToChannel)>>,
}

impl Driver {
    pub(super) fn new(
        number: usize,
        shard: Shard,
        commit: GroupCommit,
        readers: Readers,
        accounts: Accounts,
        node: NodeContext,
    ) -> Self {
        let NodeContext { lease, catalog, transfers, traces, incidents, longest_turn } = node;
        Self {
            number,
            shard,
            commit,
            readers,
            accounts,
            lease,
            catalog,
            links: FxHashMap::default(),
            transfers,
            traces,
            incidents,
            longest_turn,
            dead_letters: FxHashMap::default(),
            connections: FxHashMap::default(),
            has_many_clients: false,
            allowance_at: Moment(0),
            queries: FxHashMap::default(),
            requests: 0,
            inputs: Vec::new(),
            permits: Vec::new(),
            effects: Effects::default(),
            checks: InvariantChecks::from_environment(),
            replies: FxHashMap::default(),
        }
    }

    /// Runs until [`Mail::Stop`].
    pub(super) async fn run(mut self, mut mails: mpsc::UnboundedReceiver<Mail>) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut idle_ticks = warren_membership::clock::ticks(Duration::from_micros(IDLE_TICK));
        let mut taken = Vec::with_capacity(MAX_MAIL_PER_TURN);
        let mut timer = pin!(sleep(Duration::ZERO));
        // The time that `timer` is set to.
        let mut armed_at: Option<Moment> = None;
        loop {
            if let Some(due) = self.shard.due().filter(|due| armed_at.is_none_or(|armed_at| *due < armed_at)) {
                timer.as_mut().reset(Instant::now() + Duration::from_micros(due.micros_since(now())));
                armed_at = Some(due);
            }
            let has_more_work = self.greet() | self.advance_queries() | self.shard.has_work();
            let is_idle = self.shard.needs_no_ticks_within(IDLE_TICK + TICK.as_micros() as u64);
            let ticks = if is_idle { &mut idle_ticks } else { &mut ticks };
            let mut is_tick = false;
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.has_many_clients = false;
                    is_tick = true;
                }
                () = &mut timer, if armed_at.is_some() => armed_at = None,
                count = mails.recv_many(&mut taken, MAX_MAIL_PER_TURN) => {
                    if count == 0 {
                        return;
                    }
                }
                // This lets other tasks on this thread run in between.
                () = tokio::task::yield_now(), if has_more_work => {}
            }
            // The mail may report a commit, whose replies are then late.
            warren_tasks::delays::point("shard-turn").await;
            // Tokio runs a woken task next, so every read of a socket would get its own turn, commit and write to each
            // peer. A lone client would gain nothing, and would wait while Tokio wakes another worker thread.
            let gathers = !taken.is_empty() && (self.has_many_clients || self.shard.busy_queues() > 1);
            if gathers {
                after_ready_tasks().await;
            }
            // While turns take longer than the interval, a tick is always due, and nothing else would read the mailbox.
            if gathers || is_tick {
                let room = MAX_MAIL_PER_TURN - taken.len();
                taken.extend(std::iter::from_fn(|| mails.try_recv().ok()).take(room));
            }
            for mail in taken.drain(..) {
                if matches!(mail, Mail::Stop) {
                    self.turn();
                    return;
                }
                self.take(mail);
            }
            // The mail may have the answers whose timeouts the tick checks.
            if is_tick {
                self.accounts.on_tick();
                self.inputs.push(Input::Tick);
            }
            self.turn();
        }
    }

    /// Lets more queues start sending on new links that have capacity; the others are retried at the next tick. Returns
    /// whether it added an input.
    fn greet(&mut self) -> bool {
        let has_room =
            |node: &NodeId| self.links.get(node).is_some_and(|link| link.waiting() < MAX_QUEUED_FOR_GREETING);
        let before = self.inputs.len();
        self.inputs.extend(self.shard.greeting().filter(has_room).map(Input::Greet));
        self.inputs.len() > before
    }

    /// Requests the status of the next batch of queues for each query. Returns whether any query is pending.
    fn advance_queries(&mut self) -> bool {
        for (request, query) in &mut self.queries {
            let queues: Vec<QueueId> =
                std::iter::from_fn(|| query.remaining.pop()).take(MAX_STATUSES_PER_TURN).collect();
            self.inputs.push(Input::Status { request: *request, queues });
        }
        !self.queries.is_empty()
    }

    fn take(&mut self, mail: Mail) {
        match mail {
            Mail::Input(input) => {
                match &input {
                    Input::Queue(info) => self.update_dead_letter(info),
                    Input::Deleted(queue) => drop(self.dead_letters.remove(queue)),
                    _ => {}
                }
                self.inputs.push(input);
            }
            Mail::Inputs(mut inputs) => self.inputs.append(&mut inputs),
            Mail::Read(completed) => self.inputs.push(self.accounts.on_read(*completed)),
            Mail::Peer(from, messages, permit) => {
                self.accounts.on_messages(from.node, &messages);
                self.inputs.push(Input::Peer { from, messages });
                self.permits.push(permit);
            }
            // End the turn first: messages that the shard produced before it knew of the change must not use the new
            // link.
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
                let remaining = only.unwrap_or_else(|| self.shard.queues().into_iter().rev().collect());
                self.queries.insert(self.requests, Query { remaining, found: Vec::new(), answer });
            }
            Mail::Inspect(inspect) => {
                self.turn();
                inspect(&mut self.shard);
            }
            Mail::Stop => {}
        }
    }

    /// Updates the queue's dead-letter exchange, which may have changed with its rules.
    fn update_dead_letter(&mut self, info: &QueueInfo) {
        match &info.rules.dead_letter {
            Some(to) => self.dead_letters.insert(info.queue, to.clone()),
            None => self.dead_letters.remove(&info.queue),
        };
    }

    /// Runs one turn over the collected inputs and performs its effects.
    fn turn(&mut self) {
        if self.inputs.is_empty() && self.shard.due().is_none_or(|due| now() < due) {
            return;
        }
        let began = clock();
        // Polled, because the first turn after a pause must know of it before any timeout is checked.
        if Duration::from_micros(began.now.micros_since(self.allowance_at)) >= TICK {
            self.allowance_at = began.now;
            self.inputs.insert(0, Input::Allowance(self.catalog.allowance().as_micros() as u64));
        }
        if let Some(congestion) = self.accounts.congestion(&self.links) {
            self.inputs.insert(0, congestion);
        }
        self.shard.turn(began, self.inputs.drain(..), &mut self.effects);
        self.checks.run(|| self.shard.check_invariants());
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
            mut writes,
            ticket,
            to_store,
            to_disk,
            expects_reads,
            mut messages,
            mut replies,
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
            // A copy of the exact size costs less than growing a new list in every turn.
            let writes = writes.split_off(0);
            self.commit.submit(Submission { shard: self.number, ticket, writes, to_store, to_disk });
        }
        self.effects.writes = reusable(writes);
        self.accounts.on_sending(&messages);
        self.send(&mut messages);
        self.reply(&mut replies);
        self.effects.messages = reusable(messages);
        self.effects.replies = reusable(replies);
        self.accounts.end_turn(&self.shard);
        for request in reads {
            let offloaded = request.run.and_then(|_| self.shard.stored_log(request.queue));
            let outlet = request.outlet.and_then(|outlet| self.accounts.pool(outlet, &self.links)).cloned();
            let read = Read { shard: self.number, request, outlet };
            match offloaded {
                Some(log) => self.readers.read_offloaded(read, log),
                None => self.readers.read(read),
            }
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
            if query.remaining.is_empty()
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
        self.permits.clear();
        self.longest_turn.record(began.now, now());
    }

    /// Sends the messages of a turn, in one batch per peer. Messages for a peer whose link is down are dropped; the
    /// queues retransmit them when it is up.
    fn send(&mut self, messages: &mut Vec<(NodeId, QueueId, QueueMessage)>) {
        let mut peers: Vec<(NodeId, Vec<(QueueId, QueueMessage)>)> = Vec::new();
        let mut rest = messages.drain(..);
        while let Some((node, queue, message)) = rest.next() {
            match peers.iter_mut().find(|(peer, _)| *peer == node) {
                Some((_, batch)) => batch.push((queue, message)),
                None => {
                    let mut batch = Vec::with_capacity(1 + rest.as_slice().iter().filter(|it| it.0 == node).count());
                    batch.push((queue, message));
                    peers.push((node, batch));
                }
            }
        }
        for (node, mut messages) in peers {
            if let Some(link) = self.links.get(&node) {
                if link.is_over_budget() {
                    messages.retain(|(queue, message)| !is_sheddable(&self.shard, node, *queue, message));
                }
                link.send(messages);
            }
        }
    }

    /// Sends the events of a turn, in one batch per connection.
    fn reply(&mut self, replies: &mut Vec<(u64, u16, ToChannel)>) {
        let mut rest = replies.drain(..);
        while let Some(&(connection, ..)) = rest.as_slice().first() {
            let run = rest.as_slice().iter().take_while(|(to, ..)| *to == connection).count();
            let events = rest.by_ref().take(run).map(|(_, channel, event)| (channel, event));
            self.replies.entry(connection).or_insert_with(|| Vec::with_capacity(run)).extend(events);
        }
        self.has_many_clients |= self.replies.len() > 2;
        // Confirms are few and unblock publishers, so they should not wait behind deliveries. Tokio runs the task that
        // was woken last first.
        let mut replies: Vec<_> = self.replies.drain().collect();
        replies.sort_unstable_by_key(|(_, events)| {
            Reverse((events.len(), matches!(events.first(), Some((_, ToChannel::Deliver { .. })))))
        });
        for (connection, events) in replies {
            if let Some(to) = self.connections.get(&connection) {
                to.send(events);
            }
        }
    }
}

/// An empty list for the next turn, which has the memory of this drained one unless that is too much.
fn reusable<T>(drained: Vec<T>) -> Vec<T> {
    if drained.capacity() <= MAX_REUSED_EFFECTS { drained } else { Vec::new() }
}

/// Lets the tasks that are ready on this thread run first. Unlike `yield_now`, this does not wait until the thread has
/// run out of work and polled its sockets.
async fn after_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

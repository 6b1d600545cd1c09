//! Three real shards and the real catalog around one queue. Unlike `world`, this cluster has no
//! faults of its own, and skips through idle time quickly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use warren_catalog::Command;
use warren_history::Rng;
use warren_queue::{Reason, Rules};
use warren_queue_messages::QueueMessage;
use warren_replication::replica::Replica;
use warren_shard::step::{
    Deferral, Effects, Input, Local, Obstacle, Progress, QueueStatus, ToChannel, Transfers, exit_of,
};
use warren_shard::{Settings, Shard};
use warren_types::{Boot, Clock, Incarnation, Moment, NodeId, Offset, Process, QueueId};

use crate::catalog::{Catalog, command};
use crate::disk::Disk;
use crate::startup;

pub(crate) const QUEUE: QueueId = QueueId(1);
pub(crate) const NODES: usize = 3;
pub(crate) const MS: u64 = 1_000;
/// How long it takes until a crash is noticed.
const DETECTION: u64 = 300 * MS;
/// The number of commands between two snapshots of the catalog.
const SNAPSHOT_INTERVAL: usize = 10;
/// The interval between ticks shortly after any activity, and otherwise.
const TICKS: [u64; 2] = [100 * MS, 2_000 * MS];

/// Requests of a node's clients, each with its queue or partition.
pub(crate) type Requests = Vec<(QueueId, Local)>;

/// The clients of all nodes, numbered by their connection.
pub(crate) trait Clients {
    /// Handles an event for a client of this process, and returns its immediate reaction.
    fn hear(&mut self, process: Process, client: usize, event: ToChannel) -> Requests;
}

enum Event {
    Boot(usize),
    Connect(usize, usize),
    /// The node applies the catalog's new entries.
    Apply(usize),
    Commit(Box<Command>),
    /// The following events are void if the process has ended.
    Input(Process, Input),
    Turn(Process),
    Sync(Process),
    /// Void if the link's session has ended.
    Arrive {
        from: Process,
        to: usize,
        session: u64,
        messages: Vec<(QueueId, QueueMessage)>,
    },
}

struct Node {
    /// The running process, or the last one.
    process: Process,
    shard: Option<Shard>,
    disk: Disk,
    mailbox: Vec<Input>,
    applied: usize,
    /// The node applies no entries of the catalog before this time.
    stalled_until: u64,
    /// The lease runs out during the next turn that needs it.
    loses_lease: bool,
    crashed_at: u64,
    /// The session of the link to each node, if that is up, and when the last message on it arrives.
    links: [Option<(u64, u64)>; NODES],
}

/// The queue that receives dead letters.
#[derive(Default)]
pub(crate) struct Target {
    pub(crate) is_full: bool,
    pub(crate) new: BTreeSet<(Bytes, Reason)>,
    /// The offsets in the source, by which a real queue recognizes a repeated transfer.
    origins: BTreeSet<Offset>,
}

pub(crate) struct Cluster<C> {
    pub(crate) now: u64,
    pub(crate) clients: C,
    pub(crate) target: Target,
    rng: Rng,
    settings: Settings,
    catalog: Catalog,
    nodes: Vec<Node>,
    agenda: BTreeMap<(u64, u64), Event>,
    scheduled: u64,
    active_at: u64,
    next_tick: u64,
    is_tracing: bool,
}

impl<C: Clients> Cluster<C> {
    /// Queues of a disturbed cluster sleep at every opportunity.
    pub(crate) fn new(seed: u64, is_disturbed: bool, rules: Rules, auto_delete: bool, clients: C) -> Self {
        Self::with_settings(seed, is_disturbed, rules, auto_delete, clients, |_| {})
    }

    pub(crate) fn with_settings(
        seed: u64,
        is_disturbed: bool,
        rules: Rules,
        auto_delete: bool,
        clients: C,
        adjust: impl FnOnce(&mut Settings),
    ) -> Self {
        let mut rng = Rng::new(seed * 2 + u64::from(is_disturbed));
        let mut settings = Settings {
            sleep_after: if is_disturbed { 0 } else { u64::MAX },
            watermark_ahead: rng.pick(&[4, 8_192]).unwrap_or(4),
            ..Settings::new(warren_convert::CODEC)
        };
        settings.replica.checkpoint_entries = rng.pick(&[8, 4_096]).unwrap_or(8);
        adjust(&mut settings);
        let node = |index: u64| Node {
            process: Process { node: NodeId(index + 1), incarnation: Incarnation(100 + index), boot: Boot(0) },
            shard: None,
            disk: Disk::default(),
            mailbox: Vec::new(),
            applied: 0,
            stalled_until: 0,
            loses_lease: false,
            crashed_at: 0,
            links: [None; NODES],
        };
        let mut cluster = Self {
            now: MS,
            clients,
            target: Target::default(),
            rng,
            settings,
            catalog: Catalog::new(SNAPSHOT_INTERVAL),
            nodes: (0..NODES as u64).map(node).collect(),
            agenda: BTreeMap::new(),
            scheduled: 0,
            active_at: 0,
            next_tick: 0,
            is_tracing: is_disturbed && std::env::var_os("WARREN_TRACE").is_some(),
        };
        (0..NODES).for_each(|node| cluster.boot(node));
        cluster.catalog.rules.insert(QUEUE, Arc::new(rules));
        cluster.catalog.auto_delete = auto_delete;
        cluster.catalog.declare(QUEUE, cluster.process(0), cluster.live().into_iter().collect()).unwrap();
        cluster.catalog_changed();
        cluster
    }

    pub(crate) fn process(&self, node: usize) -> Process {
        self.nodes[node].process
    }

    pub(crate) fn is_up(&self, node: usize) -> bool {
        self.nodes[node].shard.is_some()
    }

    pub(crate) fn request(&mut self, node: usize, queue: QueueId, request: Local) {
        self.mail(node, Input::Local(queue, request));
    }

    pub(crate) fn want_partitions(&mut self, count: u32) {
        self.commit(&self.catalog.partitioning(count));
    }

    pub(crate) fn is_resized(&self, count: u32) -> bool {
        self.catalog.is_resized(QUEUE, count)
    }

    /// Delays the node's view of the catalog, for less than a lease.
    pub(crate) fn stall(&mut self, node: usize, time: u64) {
        if self.nodes[node].stalled_until + DETECTION <= self.now {
            self.nodes[node].stalled_until = self.now + time;
            self.after(time, Event::Apply(node));
        }
    }

    pub(crate) fn lose_lease_once(&mut self, node: usize) {
        self.nodes[node].loses_lease = true;
    }

    pub(crate) fn change_rules(&mut self, change: impl FnOnce(&mut Rules)) {
        self.catalog.change_rules(QUEUE, change);
        self.catalog_changed();
    }

    pub(crate) fn hand_over(&mut self, queue: QueueId, to: usize) {
        if let Some(assignment) = self.catalog.queues.get(&queue) {
            let moves = vec![(queue, assignment.epoch, self.process(to).node)];
            self.commit(&Command::PlanHandovers { moves });
        }
    }

    pub(crate) fn crash(&mut self, node: usize, downtime: u64) {
        let it = &mut self.nodes[node];
        if it.shard.take().is_none() {
            return;
        }
        it.crashed_at = self.now;
        it.mailbox.clear();
        it.disk.crash(&mut self.rng);
        (0..NODES).for_each(|other| self.break_link(node, other));
        self.note_activity();
        self.after(downtime, Event::Boot(node));
    }

    pub(crate) fn break_link(&mut self, one: usize, other: usize) {
        for (node, peer) in [(one, other), (other, one)] {
            if self.nodes[node].links[peer].take().is_some() {
                self.mail(node, Input::LinkDown(self.process(peer).node));
            }
        }
        let delay = self.rng.between(5 * MS, 150 * MS);
        self.after(delay, Event::Connect(one, other));
    }

    /// The status as the leader reports it; `None` if the queue is deleted.
    pub(crate) fn status(&mut self) -> Option<QueueStatus> {
        let leader = self.catalog.queues.get(&QUEUE)?.leader.expect("the queue has a leader");
        let node = index(leader.node);
        self.nodes[node].mailbox.push(Input::Status { request: 0, queues: vec![QUEUE] });
        Some(self.turn(node).expect("the leader reports the queue"))
    }

    pub(crate) fn run_until(&mut self, end: u64) {
        loop {
            if let Some(next) = self.agenda.first_entry().filter(|next| next.key().0 <= end.min(self.next_tick)) {
                self.now = next.key().0;
                let event = next.remove();
                self.handle(event);
            } else if self.next_tick <= end {
                self.now = self.now.max(self.next_tick);
                self.tick();
            } else {
                self.now = self.now.max(end);
                return;
            }
        }
    }

    fn note_activity(&mut self) {
        self.active_at = self.now;
        self.next_tick = self.next_tick.min(self.now + TICKS[0]);
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.scheduled += 1;
        self.agenda.insert((self.now + delay, self.scheduled), event);
    }

    fn soon(&mut self, event: Event) {
        let delay = self.rng.between(50, 2 * MS);
        self.after(delay, event);
    }

    fn mail(&mut self, node: usize, input: Input) {
        if !self.is_up(node) {
            return;
        }
        self.nodes[node].mailbox.push(input);
        if self.nodes[node].mailbox.len() == 1 {
            let delay = self.rng.between(10, 200);
            self.after(delay, Event::Turn(self.process(node)));
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Boot(node) => self.boot(node),
            Event::Connect(one, other) => self.connect(one, other),
            Event::Apply(node) => self.apply(node),
            Event::Commit(command) => self.commit(&command),
            Event::Input(process, _) | Event::Turn(process) | Event::Sync(process)
                if !self.is_up(index(process.node)) || self.process(index(process.node)) != process => {}
            Event::Input(process, input) => self.mail(index(process.node), input),
            Event::Turn(process) => drop(self.turn(index(process.node))),
            Event::Sync(process) => {
                if let Some(ticket) = self.nodes[index(process.node)].disk.sync(usize::MAX) {
                    self.mail(index(process.node), Input::Persisted(ticket));
                }
            }
            Event::Arrive { from, to, session, messages } => {
                if self.nodes[to].links[index(from.node)].is_some_and(|(current, _)| current == session) {
                    self.mail(to, Input::Peer { from, messages });
                }
            }
        }
    }

    fn live(&self) -> BTreeSet<Process> {
        let is_live = |node: &&Node| node.shard.is_some() || self.now < node.crashed_at + DETECTION;
        self.nodes.iter().filter(is_live).map(|node| node.process).collect()
    }

    fn boot(&mut self, node: usize) {
        let it = &mut self.nodes[node];
        it.process.boot.0 += 1;
        let mut shard = Shard::new(it.process, self.settings.clone());
        for (queue, recovery) in it.disk.recover().unwrap() {
            shard.recover(queue, Replica::new(it.process, recovery, self.settings.replica.clone()));
        }
        let registration = self.catalog.register(it.process, Vec::new()).unwrap();
        let inputs = startup::replay(&self.catalog, registration, shard.queues(), it.applied).unwrap();
        it.shard = Some(shard);
        it.applied = self.catalog.log.len();
        inputs.into_iter().for_each(|input| self.mail(node, input));
        self.mail(node, Input::Live(self.live()));
        self.catalog_changed();
        (0..NODES).for_each(|other| self.soon(Event::Connect(node, other)));
    }

    fn connect(&mut self, one: usize, other: usize) {
        if one == other || !self.is_up(one) || !self.is_up(other) || self.nodes[one].links[other].is_some() {
            return;
        }
        self.scheduled += 1;
        let session = self.scheduled;
        for (node, peer) in [(one, other), (other, one)] {
            // Messages from before the shard knows of the new link must not travel on it.
            self.turn(node);
            self.nodes[node].links[peer] = Some((session, 0));
            self.mail(node, Input::LinkUp(self.process(peer)));
        }
    }

    fn commit(&mut self, command: &Command) {
        let before = self.catalog.log.len();
        let outcome = self.catalog.commit(command);
        if self.is_tracing {
            println!("{:>11} {command:?}: {outcome:?}", self.now);
        }
        if self.catalog.log.len() != before {
            self.catalog_changed();
        }
    }

    fn catalog_changed(&mut self) {
        self.note_activity();
        (0..NODES).for_each(|node| self.soon(Event::Apply(node)));
    }

    fn apply(&mut self, node: usize) {
        if self.now < self.nodes[node].stalled_until {
            return;
        }
        let applied = std::mem::replace(&mut self.nodes[node].applied, self.catalog.log.len());
        for at in applied..self.catalog.log.len() {
            self.mail(node, self.catalog.log[at].clone());
        }
    }

    fn tick(&mut self) {
        let live = self.live();
        let is_idle = self.now > self.active_at + 700 * MS;
        if !is_idle {
            self.catalog.decide(&live, &Default::default(), self.now).iter().for_each(|command| self.commit(command));
        }
        for node in 0..NODES {
            self.apply(node);
            self.mail(node, Input::Live(live.clone()));
            // No leader is ever cut off here, so a lease may last longer than its successor waits.
            self.mail(node, Input::Lease(Moment(self.now + 2 * TICKS[1])));
            self.mail(node, Input::Tick);
        }
        self.next_tick = self.now + TICKS[usize::from(is_idle)];
    }

    /// Runs one turn and carries out its effects. Returns the status, if the turn was asked for it.
    fn turn(&mut self, node: usize) -> Option<QueueStatus> {
        let Node { process, shard, mailbox, disk, loses_lease, .. } = &mut self.nodes[node];
        let process = *process;
        let shard = shard.as_mut()?;
        let mut effects = Effects::default();
        let is_routine = |input: &&Input| matches!(input, Input::Live(_) | Input::Lease(_) | Input::Tick);
        for input in mailbox.iter().filter(|input| self.is_tracing && !is_routine(input)) {
            println!("{:>11} {} <- {:.400}", self.now, process.node, format!("{input:?}"));
        }
        let clock = Clock { now: Moment(self.now), wall: 1_700_000_000_000 + self.now / MS };
        shard.turn(clock, mailbox.drain(..), &mut effects);
        if effects.leased && std::mem::take(loses_lease) {
            shard.lease_lost(clock.now, &mut effects);
        }
        shard.merge_partitions(&mut effects);
        assert_eq!(effects.alarms, []);
        let due = shard.due();
        let Effects { writes, ticket, messages, replies, requests, transfers, reads, mut statuses, .. } = effects;
        let reads: Vec<Input> = reads
            .into_iter()
            .map(|read| Input::Read {
                request: read.request,
                entries: disk.read(read.queue, read.first, read.max_bytes),
            })
            .collect();
        if !writes.is_empty() {
            disk.write(ticket, writes);
            self.note_activity();
            self.soon(Event::Sync(process));
        }
        if let Some(due) = due {
            self.after(due.micros_since(clock.now), Event::Turn(process));
        }
        reads.into_iter().for_each(|read| self.soon(Event::Input(process, read)));
        self.send(process, messages);
        transfers.into_iter().for_each(|(_, transfers)| self.transfer(process, transfers));
        for (queue, request) in requests {
            let command = command(queue, request, process, self.live().into_iter().collect());
            self.soon(Event::Commit(Box::new(command)));
        }
        for (client, _, event) in replies {
            if self.is_tracing {
                println!("{:>11} client {client} <- {:.300}", self.now, format!("{event:?}"));
            }
            for (queue, request) in self.clients.hear(process, client as usize, event) {
                self.request(node, queue, request);
            }
        }
        statuses.pop()?.1.pop()
    }

    fn send(&mut self, from: Process, messages: Vec<(NodeId, QueueId, QueueMessage)>) {
        let mut batches: BTreeMap<usize, Vec<(QueueId, QueueMessage)>> = BTreeMap::new();
        for (to, queue, message) in messages {
            batches.entry(index(to)).or_default().push((queue, message));
        }
        for (to, messages) in batches {
            let Some((session, last)) = &mut self.nodes[index(from.node)].links[to] else { continue };
            *last = (self.now + self.rng.between(50, MS)).max(*last);
            let delay = *last - self.now;
            let session = *session;
            self.after(delay, Event::Arrive { from, to, session, messages });
        }
    }

    fn transfer(&mut self, process: Process, transfers: Transfers) {
        let Transfers::Move(epoch, transfers) = transfers else { return };
        let offsets = transfers.iter().map(|transfer| transfer.offset);
        let delay = self.rng.between(50, 2 * MS);
        // As the mover does, this drops dead letters if the queue no longer has a dead-letter exchange.
        let input = if self.catalog.rules[&QUEUE].dead_letter.is_none() {
            for run in transfers.chunk_by(|one, other| one.reason == other.reason) {
                let reason = run[0].reason;
                let offsets = run.iter().map(|transfer| transfer.offset).collect();
                let input = Input::Transferred(QUEUE, epoch, offsets, reason.is_death().then(|| exit_of(reason)));
                self.after(delay, Event::Input(process, input));
            }
            return;
        } else if self.target.is_full {
            let obstacles = vec![Obstacle::Queue(QueueId(2))];
            let deferral = |offset| Deferral { offset, obstacles: obstacles.clone(), progress: Progress::default() };
            Input::Deferred(QUEUE, epoch, offsets.map(deferral).collect())
        } else {
            for transfer in &transfers {
                if transfer.floor.is_none() || self.target.origins.insert(transfer.offset) {
                    self.target.new.insert((transfer.message.routing_key.clone(), transfer.reason));
                }
            }
            Input::Transferred(QUEUE, epoch, offsets.collect(), None)
        };
        self.after(delay, Event::Input(process, input));
    }
}

fn index(node: NodeId) -> usize {
    node.0 as usize - 1
}

//! One queue on one node: the replica, if the node has one; the leader side, if it leads the queue; and the client side
//! for the node's clients. The submodules run the replica's `actions`, route `reads` of the store, follow the catalog's
//! `assignment`, and handle `idle` queues, the `retention` of moved replicas, `damage`, `counters` and the `archive`.
//! `finish` ends a turn, and `memory` accounts for what remains.

mod actions;
mod archive;
mod assignment;
mod counters;
mod damage;
mod finish;
mod idle;
mod memory;
mod reads;
mod retention;

use std::collections::VecDeque;
use std::sync::Arc;

use warren_queue::{Capability, Rules};
use warren_queue_messages::{QueueMessage, ToEntry, ToLeader};
use warren_replication::exit::Exit;
use warren_replication::message::{MirrorMessage, SettleReason};
use warren_replication::replica::Replica;
use warren_replication::step::{Action, Event};
use warren_types::{Assignment, Boot, Clock, Damage, Epoch, Moment, NodeId, Offset, Process, QueueId, mutate};

use crate::budget::{Budget, Held};
use crate::cleaner::Cleaner;
use crate::client::{ClientRequest, QueueClient};
use crate::cluster::Cluster;
use crate::formats;
use crate::handover::Handover;
use crate::leader::queue::Leader;
use crate::leader::stream::Stream;
use crate::leader::{Disconnect, LeaderSide, Log};
use crate::sleeper::Sleeper;
use crate::standby::Update;
use crate::status::Summary;
use crate::step::{Deferral, Effects, Local, ToChannel};
use crate::wakeup::Wakeup;
pub(crate) use idle::Notify;
use memory::droppable_size;
pub(crate) use reads::{Reader, Reads};

/// The node's copy of the queue.
#[derive(Debug)]
pub(crate) struct LocalReplica {
    pub(crate) replica: Sleeper<Replica>,
    /// Numbers this process's replicas of the queue, so that writes of a dropped replica do not count for the next.
    pub(crate) life: u32,
    /// The number of writes so far, and of those that have a ticket.
    pub(crate) written: u64,
    pub(crate) ticketed: u64,
    /// Set while the queue is a compacted stream.
    pub(crate) cleaner: Option<Box<Cleaner>>,
}

/// The shard's resources that a queue can use during a turn.
pub(crate) struct Turn<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) effects: &'a mut Effects,
    pub(crate) budget: &'a mut Budget,
    pub(crate) reads: &'a mut Reads,
    /// Reused for the replica's actions.
    pub(crate) actions: &'a mut Vec<Action>,
}

#[derive(Debug, Default)]
pub(crate) struct LocalQueue {
    queue: QueueId,
    assignment: Option<Arc<Assignment>>,
    /// See [`crate::step::QueueInfo::generation`].
    generation: u32,
    auto_delete: bool,
    pub(crate) rules: Arc<Rules>,
    copy: Option<Box<LocalReplica>>,
    lives: u32,
    /// Set while the copy is only retained after a move (§6.6).
    retained_until: Option<Moment>,
    /// The damage to the copy as last reported to the catalog (§5.4).
    damage: Option<Damage>,
    /// The leader side, while this process leads.
    leading: Option<LeaderSide>,
    /// Set on the leader while another node is to take over (§6.5).
    handover: Option<Handover>,
    /// When changed counters get an entry of their own.
    counters_due: Option<Moment>,
    client: Option<Sleeper<QueueClient>>,
    /// The leader that has this node's claim, sent over the present link.
    attached: Option<(Epoch, Process)>,
    /// Deliveries from the leader that wait until this node has a lease (§6.7). The windows of the
    /// consumers here bound them.
    parked: VecDeque<ToEntry>,
    /// Messages about an epoch or a replica that the applied catalog does not show yet.
    early: VecDeque<(Process, QueueMessage)>,
    early_bytes: usize,
    /// Its part of the shard's budget.
    held: Held,
    /// It is on the list of queues whose caches can be evicted.
    is_caching: bool,
    /// It is on the list of queues whose idle sessions can be suspended.
    has_idle_sessions: bool,
    /// Whether its last turn left it with progress to report to the archiver.
    pub(crate) has_archive_progress: bool,
    /// Its leader side may have work at the end of this turn.
    pub(crate) needs_pump: bool,
    /// It is on the list of queues touched in this turn.
    pub(crate) touched: bool,
    /// It is on the list of queues that get ticks.
    pub(crate) ticking: bool,
    /// The time that its timer is set to.
    pub(crate) timer: Option<Moment>,
    /// It is on the list of queues whose next log entry is gathering.
    pub(crate) gathering: bool,
    /// Its last turn, while it is on the list of queues that are awake.
    pub(crate) used: Option<Moment>,
    /// For its status while it sleeps.
    pub(crate) summary: Option<Sleeper<Summary>>,
    pub(crate) notify: Notify,
}

impl LocalQueue {
    pub(crate) fn new(queue: QueueId) -> Self {
        Self { queue, ..Self::default() }
    }

    pub(crate) fn recovered(&mut self, replica: Replica) {
        self.lives += 1;
        self.copy = Some(Box::new(LocalReplica {
            replica: Sleeper::new(replica),
            life: self.lives,
            written: 0,
            ticketed: 0,
            cleaner: None,
        }));
    }

    pub(crate) fn copy(&self) -> Option<&LocalReplica> {
        self.copy.as_deref()
    }

    pub(crate) fn copy_mut(&mut self) -> Option<&mut LocalReplica> {
        self.copy.as_deref_mut()
    }

    /// The leader side, unless the queue is a stream.
    pub(crate) fn leader(&self) -> Option<&Leader> {
        match &self.leading {
            Some(LeaderSide::Queue(leader)) => Some(leader),
            _ => None,
        }
    }

    /// Like [`Self::leader`], without waking it.
    pub(crate) fn peek_leader<R>(&self, read: impl FnOnce(&Leader) -> R) -> Option<R> {
        match &self.leading {
            Some(LeaderSide::Queue(leader)) => Some(leader.peek(read)),
            _ => None,
        }
    }

    /// Keeps a message that needs a lease until the node has one again.
    pub(crate) fn hold_back(&mut self, to: NodeId, message: ToEntry) {
        if let Some(leading) = &mut self.leading {
            leading.common_mut().held_back.push((to, message));
        }
    }

    /// Some processes are gone, or a node has registered a new one.
    pub(crate) fn processes_ended(&mut self, registered: Option<(NodeId, Boot)>, cluster: &Cluster) {
        if let Some(leading) = &mut self.leading {
            if let Some((node, boot)) = registered {
                leading.registered(node, boot);
            }
            leading.disconnected(Disconnect::Gone(cluster));
        }
    }

    pub(crate) fn leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.leading {
            Some(LeaderSide::Queue(leader)) => Some(leader),
            _ => None,
        }
    }

    pub(crate) fn is_partition(&self) -> bool {
        self.rules.partition.is_partitioned()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.rules.paused
    }

    pub(crate) fn is_leading(&self) -> bool {
        self.leading.is_some()
    }

    /// The leader side, if the queue is a stream.
    pub(crate) fn stream(&self) -> Option<&Stream> {
        match &self.leading {
            Some(LeaderSide::Stream(stream)) => Some(stream),
            _ => None,
        }
    }

    pub(crate) fn client(&self) -> Option<&QueueClient> {
        self.client.as_deref()
    }

    /// See [`QueueClient::undo_delivery`], [`QueueClient::undo_report`] and [`QueueClient::withdraw_reply`].
    pub(crate) fn withdraw(&mut self, reply: &ToChannel, me: Process) -> bool {
        let Some(client) = self.client.as_deref_mut() else { return false };
        // Behind a waiting publish, a request reaches a local leader as late as a remote one.
        let is_remote = self.attached.is_some_and(|(_, leader)| leader != me) || client.is_held_up();
        if is_remote && let Some(delivery) = client.undo_delivery(reply) {
            self.parked.push_back(delivery);
            return true;
        }
        if !self.parked.is_empty()
            && let Some(report) = client.undo_report(reply)
        {
            self.parked.push_back(report);
            return true;
        }
        client.withdraw_reply(reply, is_remote)
    }

    pub(crate) fn client_mut(&mut self) -> Option<&mut QueueClient> {
        self.client.as_deref_mut()
    }

    pub(crate) fn assignment(&self) -> Option<&Arc<Assignment>> {
        self.assignment.as_ref()
    }

    pub(crate) fn wakeup(&self, clock: Clock) -> Wakeup {
        if self.copy.as_ref().is_some_and(|copy| !copy.replica.is_quiet())
            || self.client.as_ref().is_some_and(|client| client.is_waiting() || client.has_just_answered())
            || !self.parked.is_empty()
            || self.handover.is_some()
        {
            return Wakeup::EveryTick;
        }
        let wakeup = match &self.leading {
            Some(leading) => leading.wakeup(clock).or_at(self.counters_due),
            None => Wakeup::Never.or_at(self.retained_until),
        };
        wakeup.or_at(self.copy.as_ref().and_then(|copy| copy.cleaner.as_ref()?.due_at()))
    }

    /// From here on no delivery of an older epoch, or of a link that has broken, reaches a client (§6.8).
    fn detach(&mut self) {
        self.attached = None;
        self.parked.clear();
        if let Some(client) = &mut self.client {
            client.detach();
        }
    }

    /// Passes an event to the replica, if there is one.
    pub(crate) fn step(&mut self, event: Event, turn: &mut Turn<'_>) {
        if let Some(copy) = &mut self.copy {
            copy.replica.set_allowance(turn.cluster.allowance);
            copy.replica.step(turn.cluster.clock(), event, turn.actions);
            self.run_actions(turn);
        }
    }

    /// Sends this node's claim to a connected leader that does not have it yet.
    fn attach(&mut self, turn: &mut Turn<'_>) {
        let Some(assignment) = &self.assignment else { return };
        let Some(leader) = assignment.leader else { return };
        let current = (assignment.epoch, leader);
        let here = leader == turn.cluster.me;
        let ready = if here { self.leads(assignment.epoch) } else { turn.cluster.linked(leader) };
        if self.attached == Some(current) || !ready {
            return;
        }
        self.attached = Some(current);
        let node = turn.cluster.me.node;
        match &mut self.client {
            Some(client) => client.attach(node, turn.cluster.now, &turn.cluster.settings),
            // The leader waits for an empty claim, too.
            None => self.send_to_leader(
                ToLeader::Claim { node, consumers: Vec::new(), held: Vec::new(), declined: Vec::new() },
                turn,
            ),
        }
    }

    fn leads(&self, epoch: Epoch) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.common().epoch == epoch)
    }

    fn send_to_leader(&mut self, message: ToLeader, turn: &mut Turn<'_>) {
        let Some((epoch, process)) = self.attached else { return };
        if process == turn.cluster.me {
            self.leader_message(process, message, turn);
        } else {
            let is_packed = matches!(message, ToLeader::Publish { .. }) && self.rules.supports(Capability::Envelopes);
            let message = if is_packed { message.packed() } else { message };
            turn.effects.messages.push((process.node, self.queue, QueueMessage::ToLeader(epoch, message)));
        }
    }

    fn leader_message(&mut self, from: Process, message: ToLeader, turn: &mut Turn<'_>) {
        let Some(copy) = &mut self.copy else { return };
        let mut log = Log { clock: turn.cluster.clock(), replica: &mut copy.replica, actions: turn.actions };
        if let Some(leading) = &mut self.leading {
            self.needs_pump |= !matches!(leading, LeaderSide::Queue(leader) if leader.can_skip_pump(&message));
            leading.message(from, message, &mut log, turn.cluster);
        }
    }

    /// The client side, created when it is first needed.
    fn client_or_new(&mut self) -> &mut QueueClient {
        let attached = self.attached.is_some();
        self.client.get_or_insert_with(|| {
            let mut client = Sleeper::new(QueueClient::default());
            if attached {
                // The leader already has the empty claim.
                client.attached();
            }
            client
        })
    }

    /// Handles a request of a channel of this node.
    pub(crate) fn request(&mut self, mut request: ClientRequest, turn: &mut Turn<'_>) {
        if let ClientRequest::Local(Local::Publish { session, messages }) = &mut request {
            formats::from_client(*session, messages, &self.rules, turn.cluster.settings.codec);
        }
        if let ClientRequest::Local(Local::Decline { offsets, .. }) = &mut request {
            if self.rules.dead_letter.is_some() {
                request = ClientRequest::Local(Local::Settle(std::mem::take(offsets), SettleReason::Rejected));
            } else if !self.rules.supports(Capability::DeclinedDeliveries) {
                // The leader may be of a release that would deliver the messages to the same consumer again.
                return;
            }
        }
        self.client_or_new();
        if let Some(client) = &mut self.client {
            client.request(turn.cluster.now, request, &self.rules);
        }
    }

    /// Handles a message of another node.
    pub(crate) fn peer(&mut self, from: Process, message: QueueMessage, turn: &mut Turn<'_>) {
        let known = self.assignment.as_ref().map(|assignment| assignment.epoch);
        match message {
            _ if self.must_shed(&message, turn) => {}
            QueueMessage::Mirror(message) => {
                if self.copy.is_some() && self.retained_until.is_none() {
                    self.step(Event::Mirror { from, message }, turn);
                } else if self.precedes_replica(&message) {
                    self.keep_early(from, QueueMessage::Mirror(message), turn);
                }
            }
            QueueMessage::ToLeader(epoch, message) => {
                let is_for_this_leader = self.leads(epoch);
                mutate!(LeadOldMessages: let is_for_this_leader = is_for_this_leader || self.is_leading());
                if is_for_this_leader {
                    self.leader_message(from, message, turn);
                } else if known.is_none_or(|known| known < epoch) {
                    warren_types::rare::reached("request-precedes-election");
                    self.keep_early(from, QueueMessage::ToLeader(epoch, message.unpacked()), turn);
                }
                // Messages of an old epoch are ignored; the sender repeats them to the next leader (§6.8).
            }
            QueueMessage::ToEntry(epoch, message) => {
                let sender_has_claim = self.attached == Some((epoch, from));
                mutate!(HearOldEpoch: let sender_has_claim = true);
                if sender_has_claim {
                    self.entry_message(message, turn);
                }
            }
        }
    }

    /// Handles a message of the leader that has this node's claim. Deliveries wait until this node has a lease of its
    /// own. With a lease, the node knows every epoch whose leader may have started to deliver, so no outdated delivery
    /// reaches a client.
    fn entry_message(&mut self, message: ToEntry, turn: &mut Turn<'_>) {
        // The messages may belong to partitions that this node does not know yet. It repeats them when it does (§6.11).
        let known = self.rules.partition.count;
        let is_misrouted = matches!(message, ToEntry::Refused { partitions, .. } if partitions > known);
        mutate!(NackMisrouted: let is_misrouted = false);
        if is_misrouted {
            return;
        }
        let is_lease_needed = needs_lease(&message);
        mutate!(HandOutUnleased: let is_lease_needed = false);
        let unleased = is_lease_needed && !turn.cluster.leased();
        if !self.parked.is_empty() || unleased {
            warren_types::rare::reached("delivery-awaits-lease");
            self.parked.push_back(message);
            return;
        }
        turn.effects.leased |= is_lease_needed;
        self.entry_message_now(message, turn);
    }

    fn entry_message_now(&mut self, message: ToEntry, turn: &mut Turn<'_>) {
        if matches!(message, ToEntry::Deliver { .. } | ToEntry::Got { .. }) {
            // If the consumer no longer exists, the client side returns the message.
            self.client_or_new();
        }
        if let Some(client) = &mut self.client {
            let settings = &turn.cluster.settings;
            client.message(turn.cluster.now, self.queue, &self.rules, message, settings, &mut turn.effects.replies);
        }
    }

    /// Whether the sender is a leader whose catalog is ahead of this node's, and so may have added a replica here. Any
    /// other message is for a replica that has moved away, and no change of the catalog would ever consume it (§6.6).
    fn precedes_replica(&self, message: &MirrorMessage) -> bool {
        mutate!(KeepLateEntries: return true);
        let (MirrorMessage::Append { epoch, version, .. } | MirrorMessage::Install { epoch, version, .. }) = message
        else {
            return false;
        };
        self.assignment.as_ref().is_none_or(|applied| (applied.epoch, applied.version) < (*epoch, *version))
    }

    /// Keeps a message until the catalog has caught up here. Large ones are dropped beyond a limit:
    /// their senders repeat them when they get no answer.
    fn keep_early(&mut self, from: Process, message: QueueMessage, turn: &mut Turn<'_>) {
        let bytes = droppable_size(&message);
        if self.early_bytes + bytes <= turn.cluster.settings.early_bytes {
            self.early_bytes += bytes;
            self.early.push_back((from, message));
        }
    }

    /// The link to a process is up.
    pub(crate) fn link_up(&mut self, process: Process, turn: &mut Turn<'_>) {
        self.needs_pump = true;
        self.step(Event::LinkUp(process), turn);
        self.attach(turn);
    }

    /// The link to a node broke.
    pub(crate) fn link_down(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        self.needs_pump = true;
        self.early.retain(|(from, _)| from.node != node);
        self.early_bytes = self.early.iter().map(|(_, message)| droppable_size(message)).sum();
        if self.attached.is_some_and(|(_, leader)| leader.node == node) {
            self.detach();
        }
        if let Some(leading) = &mut self.leading {
            leading.disconnected(Disconnect::Link(node));
            leading.disconnected(Disconnect::Gone(turn.cluster));
        }
        self.step(Event::LinkDown(node), turn);
    }

    /// Time passed.
    pub(crate) fn tick(&mut self, turn: &mut Turn<'_>) {
        self.release_retained(turn);
        self.step(Event::Tick, turn);
        if let Some(client) = &mut self.client {
            // A report would free a share that the parked deliveries still use.
            if self.parked.is_empty() {
                client.time_out_reports(turn.cluster.now, &mut turn.effects.replies);
            }
            client.tick(turn.cluster.now, &turn.cluster.settings);
        }
    }

    /// The mover has completed these transfers, so their messages can be settled.
    pub(crate) fn transferred(
        &mut self,
        epoch: Epoch,
        offsets: Vec<Offset>,
        dropped: Option<Exit>,
        turn: &mut Turn<'_>,
    ) {
        if let (Some(LeaderSide::Queue(leader)), Some(copy)) = (&mut self.leading, &mut self.copy)
            && leader.common().epoch == epoch
        {
            let mut log = Log { clock: turn.cluster.clock(), replica: &mut copy.replica, actions: turn.actions };
            leader.transferred(offsets, dropped, &mut log);
        }
    }

    /// The mover could not complete these transfers.
    pub(crate) fn deferred(&mut self, epoch: Epoch, deferrals: Vec<Deferral>) {
        if let Some(LeaderSide::Queue(leader)) = &mut self.leading
            && leader.common().epoch == epoch
        {
            leader.deferred(deferrals);
        }
    }

    /// An operator deletes these messages, or has moved them.
    pub(crate) fn remove(&mut self, offsets: Vec<Offset>, exit: Exit, turn: &mut Turn<'_>) {
        if let (Some(LeaderSide::Queue(leader)), Some(copy)) = (&mut self.leading, &mut self.copy) {
            let mut log = Log { clock: turn.cluster.clock(), replica: &mut copy.replica, actions: turn.actions };
            leader.remove(offsets, exit, &mut log, turn.cluster);
        }
    }

    /// Applies an update from the active site, unless this site has taken over meanwhile.
    pub(crate) fn follow(&mut self, mut update: Update, turn: &mut Turn<'_>) {
        if !self.rules.standby {
            return;
        }
        let (Some(leading), Some(copy)) = (&mut self.leading, &mut self.copy) else { return };
        let mut log = Log { clock: turn.cluster.clock(), replica: &mut copy.replica, actions: turn.actions };
        update.messages.iter_mut().for_each(|(.., message)| formats::from_site(message, turn.cluster.settings.codec));
        update.propose(turn.cluster.me, &self.rules, &mut log);
        if let LeaderSide::Queue(leader) = leading {
            leader.followed(&mut log);
        }
    }

    /// The applied catalog no longer has the queue (§5.6).
    pub(crate) fn deleted(mut self, turn: &mut Turn<'_>) {
        if self.copy.is_some() {
            self.drop_copy(turn);
        }
        turn.budget.update(&mut self.held, Held::default());
        turn.budget.caching.remove(self.queue);
        turn.budget.with_idle_sessions.remove(self.queue);
        if let Some(mut client) = self.client.take() {
            client.pacing.release(&mut turn.budget.lanes);
            client.into_inner().deleted(self.queue, &mut turn.effects.replies);
        }
    }
}

/// Whether this message may only be sent with a lease (§6.7). That includes reports that must not overtake a delivery.
pub(crate) fn needs_lease(message: &ToEntry) -> bool {
    mutate!(OvertakeDelivery: if matches!(message, ToEntry::Demand { .. }) { return false });
    matches!(
        message,
        ToEntry::Deliver { .. }
            | ToEntry::Drained { .. }
            | ToEntry::Demand { .. }
            | ToEntry::Got { .. }
            | ToEntry::Empty { .. }
            | ToEntry::Purged { .. }
            | ToEntry::Counted { .. }
    )
}

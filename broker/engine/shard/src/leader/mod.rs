//! The leader side of a queue. Messages from entry nodes come in; proposals for the log and
//! messages for entry nodes go out. What commits changes the queue.
//!
//! - `messages` handles what entry nodes say, immediately or when it is allowed
//! - `commits` applies committed entries, `delivering` serves consumers and gets, `reads` asks the store
//! - `gate` refuses publishes, `closing` shuts the queue, `intake` takes committed messages in
//! - `senders` recognizes publishes that come again over another connection
//! - `queued_keys` releases deduplication keys when their messages leave, `key_expiry` when their time is over
//! - `supply` keeps the next bodies ready, `moves` lists what moves to other queues
//! - `backlogs` retries the moves that a target queue has refused or that have no route
//! - `questions` are requests that wait for an answer, `departed` cleans up after clients
//! - `ruling` applies limits and expiry, `reserving` serves the other sites of a shared queue
//! - `retry` lets returned messages rest; `commands` and `schedule` change what a delay queue holds
//! - `notes` and `usage` record decisions for the next leader; `held_publishes` wait for a takeover
//! - `recipients` records who may get messages, so that a successor need not wait for leases
//! - `statistics` reads the sizes of inherited messages and the timestamp of the next one
//! - `succession` keeps the order of consumers across a change of the leader
//! - `demand` enforces shares of a channel-wide prefetch, and reports backlogs to their channels
//! - `groups` answers queries about message groups; `partition` takes part in adding partitions
//! - `selecting` serves consumers with selectors, `browsers` those that only look; `scan` reads for both
//! - `copies` takes in the messages of a restore or a standby site
//! - `traces` notes what happens to messages, if a policy wants it; `tags` names consumers

mod annotations;
mod backlogs;
mod browsers;
mod closing;
mod commands;
mod commits;
mod copies;
mod delivering;
mod demand;
mod departed;
mod gate;
mod groups;
mod held_publishes;
mod intake;
mod key_expiry;
mod log;
mod messages;
mod notes;
mod partition;
mod queries;
mod queued_keys;
mod reads;
mod recipients;
mod reserving;
mod retry;
mod ruling;
mod scan;
mod schedule;
mod selecting;
mod senders;
mod statistics;
mod succession;
mod supply;
mod tags;
mod traces;
mod transfers;
mod usage;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue::{Kind, Options, Queue, Reason, Rules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, Delivery, ToEntry, ToLeader};
use warren_replication::message::SettleReason;
use warren_replication::mutation::{self, Mutation};
use warren_replication::notes::Purge;
use warren_replication::recipients::Recorder;
use warren_replication::types::{
    Assignment, Boot, Clock, Confirm, Epoch, Index, Moment, NodeId, Offset, Process, Session,
};

use crate::bodies::Budget;
use crate::cluster_view::ClusterView;
use crate::drains::Drains;
use crate::exemption::Limits;
use crate::named::NamedRequests;
use crate::outbox::Outboxes;
use crate::step::{CatalogRequest, Totals};
use crate::takeover::{Blocker, Takeover};
use browsers::Browsers;
use closing::Closed;
use commands::Commands;
use demand::Demand;
pub(crate) use departed::Departed;
use gate::Gate;
use held_publishes::HeldPublishes;
use intake::Intake;
use key_expiry::KeyExpiry;
pub(crate) use log::Log;
use notes::Unapplied;
use partition::Resizing;
use queries::Queries;
use recipients::Review;
use reserving::number;
use retry::Retries;
use scan::Scan;
pub(crate) use senders::{Senders, with_senders};
use statistics::Statistics;
use succession::Rotation;
use supply::Supply;
use tags::Tags;
use traces::{Traces, only};
use transfers::TransferQueue;
use usage::Usage;

/// The wall clock may be set, so it is read again after this many milliseconds.
const MAX_TIMER_MILLIS: u64 = 60_000;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Leader {
    pub(crate) epoch: Epoch,
    /// The queue's entry in the applied catalog.
    assignment: Arc<Assignment>,
    rules: Arc<Rules>,
    takeover: Takeover,
    /// Acknowledgements of claimed messages that wait for the end of the takeover, with their senders.
    postponed_settles: Vec<(Process, Vec<Offset>, SettleReason)>,
    recipients: Recorder,
    review: Review,
    /// Since when a selective consumer has had room and unexamined messages. Tracked only with a length limit.
    selecting_since: Option<Moment>,
    /// This process gave up its right to deliver: the queue is being handed over (§6.5).
    pub(crate) released: bool,
    /// Exists once the inherited log is committed.
    queue: Option<Queue<ConsumerKey>>,
    intake: Intake,
    key_expiry: KeyExpiry,
    gate: Gate,
    held_publishes: HeldPublishes,
    pub(crate) supply: Supply,
    browsers: Option<Box<Browsers>>,
    /// Exists while there are browsers or selective consumers.
    scan: Option<Box<Scan>>,
    pub(crate) transfers: TransferQueue,
    /// Messages below this offset may have been delivered before they came back from a backup.
    restored: u64,
    limits: Limits,
    unapplied: Unapplied,
    /// Messages from this offset on became ready in this turn. Waiting consumers get them before
    /// their time to live is checked.
    fresh: u64,
    /// The takeover is complete.
    has_served: bool,
    usage: Usage,
    statistics: Statistics,
    outboxes: Outboxes,
    /// Deliveries that were withdrawn because the lease had run out. They are sent when the node
    /// has a lease again.
    held_back: Vec<(NodeId, ToEntry)>,
    /// Messages that cannot be handled yet (§6.4). Their number is bounded, as each entry node
    /// sends each unacknowledged message and open request only once.
    waiting: VecDeque<(Process, ToLeader)>,
    /// Nodes whose claim is waiting although its link has broken since.
    claimed_before: BTreeSet<NodeId>,
    /// Processes other than the holder that asked to be told when this message is settled.
    settle_waiters: FxHashMap<u64, Vec<Process>>,
    queries: Queries,
    demand: Demand,
    departed: Departed,
    senders: Senders,
    named: NamedRequests,
    drains: Drains,
    pub(crate) annotations: annotations::Annotations,
    /// As in the last note.
    recent_purges: Vec<Purge>,
    /// The messages that an unanswered purge has removed so far.
    purged_so_far: u64,
    resizing: Resizing,
    rotation: Rotation,
    retries: Retries,
    commands: Commands,
    tags: Tags,
    /// The activation of the single active consumer that its entry node was sent last.
    reported_activation: u64,
    /// The other sites that share the queue. The queue knows each by its index here.
    sites: Vec<Bytes>,
    /// Whether the last consumer seems to have left permanently.
    is_abandoned: bool,
    deletion_requested_at: Option<Moment>,
    /// Set while the queue is shut and about to be deleted.
    closed: Option<Closed>,
    /// The counters that the replication core does not keep itself.
    pub(crate) totals: Totals,
    pub(crate) inherited_totals: Totals,
    pub(crate) traces: Traces,
}

impl Leader {
    /// `inherited` is the log's last index when the epoch begins, including the epoch's own first
    /// entry; `next` is the offset of the next message.
    pub(crate) fn new(
        assignment: &Arc<Assignment>,
        rules: Arc<Rules>,
        cluster: &ClusterView<'_>,
        inherited: Index,
        next: u64,
        totals: Totals,
    ) -> Self {
        let mut takeover = Takeover::new(assignment, cluster, inherited, next);
        for (node, boot) in cluster.boots {
            takeover.registered(*node, *boot);
        }
        let mut traces = Traces::default();
        traces.turn_on(rules.traced);
        let mut transfers = TransferQueue::default();
        transfers.has_origins = rules.format_3;
        Self {
            epoch: assignment.epoch,
            assignment: Arc::clone(assignment),
            intake: Intake::new(Arc::clone(&rules)),
            rules,
            takeover,
            postponed_settles: Vec::new(),
            selecting_since: None,
            recipients: Recorder::default(),
            review: Review { delay: cluster.settings.review_delay, due: None },
            released: false,
            queue: None,
            key_expiry: KeyExpiry::default(),
            gate: Gate::default(),
            held_publishes: HeldPublishes::default(),
            supply: Supply::default(),
            browsers: None,
            scan: None,
            transfers,
            restored: 0,
            limits: Limits::default(),
            unapplied: Unapplied::default(),
            fresh: u64::MAX,
            has_served: false,
            usage: Usage::default(),
            statistics: Statistics::default(),
            outboxes: Outboxes::default(),
            held_back: Vec::new(),
            waiting: VecDeque::new(),
            claimed_before: BTreeSet::new(),
            settle_waiters: FxHashMap::default(),
            queries: Queries::default(),
            demand: Demand::default(),
            departed: Departed::default(),
            senders: Senders::default(),
            named: NamedRequests::default(),
            drains: Drains::default(),
            annotations: annotations::Annotations::default(),
            recent_purges: Vec::new(),
            purged_so_far: 0,
            resizing: Resizing::default(),
            rotation: Rotation::default(),
            retries: Retries::default(),
            commands: Commands::default(),
            tags: Tags::default(),
            reported_activation: 0,
            sites: Vec::new(),
            is_abandoned: false,
            deletion_requested_at: None,
            closed: None,
            totals,
            inherited_totals: totals,
            traces,
        }
    }

    pub(crate) fn queue(&self) -> Option<&Queue<ConsumerKey>> {
        self.queue.as_ref()
    }

    /// The catalog has changed the assignment within this epoch.
    pub(crate) fn assigned(&mut self, assignment: &Arc<Assignment>, generation: u32) {
        self.takeover.assigned(assignment);
        self.recipients.set_generation(generation);
        self.assignment = Arc::clone(assignment);
        self.reopen_if_changed();
    }

    /// Why consumers get nothing at the moment, if that is so.
    pub(crate) fn waits(&self, cluster: &ClusterView<'_>) -> Option<Blocker> {
        let queue = self.queue.as_ref();
        if queue.is_none() || self.intake.is_inheriting() {
            Some(Blocker::Log)
        } else if !self.takeover.is_fenced(cluster.now) {
            Some(Blocker::Predecessor)
        } else if self.released {
            Some(Blocker::Successor)
        } else if !cluster.leased() {
            Some(Blocker::Lease)
        } else if queue.is_some_and(|queue| !queue.is_open()) {
            Some(Blocker::Claims)
        } else {
            None
        }
    }

    /// Whether no earlier leader can still deliver anything.
    pub(crate) fn is_alone(&self, cluster: &ClusterView<'_>) -> bool {
        self.takeover.predecessor_over(cluster.now)
    }

    /// When the next message comes due, a transfer is retried, or the unused queue expires.
    pub(crate) fn due_at(&self, clock: Clock) -> Option<Moment> {
        let queue = self.queue.as_ref().filter(|_| !self.rules.standby)?;
        // The wall clock may be set, so this is looked at again soon.
        let dues = [queue.next_due(), queue.next_check(), queue.next_delay_end(), self.key_expiry.due];
        let message = dues.into_iter().flatten().min().map(|due| {
            let millis = due.saturating_sub(clock.wall).min(MAX_TIMER_MILLIS);
            clock.now.plus_micros(millis * 1_000)
        });
        let read = self.statistics.missing(queue, &self.supply.bodies).filter(|_| self.rules.kind != Kind::Delayed);
        let read = read.map(|(_, at)| at);
        [message, self.usage.due(&self.rules), self.transfers.due(), self.rotation.due, self.review.due, read]
            .into_iter()
            .flatten()
            .min()
    }

    /// Whether anything here depends on time passing.
    pub(crate) fn wants_ticks(&self) -> bool {
        let Some(queue) = &self.queue else { return true };
        !self.has_served
            || !self.held_back.is_empty()
            || !self.waiting.is_empty()
            || !self.departed.is_empty()
            || !self.commands.is_empty()
            || self.queries.wants_ticks()
            || self.intake.has_more()
            || self.is_abandoned
            || self.is_resizing()
            || self.is_closed()
            || (queue.head().is_some() && (queue.has_room() || self.is_wanted_elsewhere()))
            || self.has_for_links()
            || self.is_scan_pending()
    }

    /// Gives back memory that only a busy queue needs.
    pub(crate) fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
        self.queries.shrink();
        self.supply.bodies.shrink();
        if let Some(queue) = self.queue.as_mut().filter(|queue| queue.is_open()) {
            queue.shrink();
            self.takeover.forget_claims();
        }
    }

    /// Whether no other process has a consumer or holds a message.
    pub(crate) fn serves_only(&self, me: Process) -> bool {
        let elsewhere = |key: &ConsumerKey| key.process != me;
        self.browsers.is_none()
            && self
                .queue
                .as_ref()
                .is_some_and(|queue| !queue.consumers().iter().any(elsewhere) && queue.held_by(elsewhere).is_empty())
    }

    /// A link to a node broke. Its consumers get nothing until the node has claimed again, and it
    /// will repeat its requests.
    pub(crate) fn link_down(&mut self, node: NodeId) {
        // The node repeats its requests over the next link; an answer to the old ones would confuse
        // it.
        self.queries.forget(|process| process.node == node);
        self.commands.forget(node);
        self.named.forget(node);
        // A claim stays valid: it says who holds which messages.
        self.waiting.retain(|(from, message)| from.node != node || matches!(message, ToLeader::Claim { .. }));
        if self.waiting.iter().any(|(from, _)| from.node == node) {
            self.claimed_before.insert(node);
        }
        self.held_back.retain(|(to, _)| *to != node);
        self.suspend(node);
    }

    fn suspend(&mut self, node: NodeId) {
        self.detach_browsers(|key| key.process.node == node);
        let Some(queue) = &mut self.queue else { return };
        for key in queue.consumers() {
            if key.process.node == node {
                queue.suspend(&key);
            }
        }
    }

    /// A process may have ended, or is neither live nor connected. What its clients held is
    /// delivered again (§6.8).
    pub(crate) fn look_for_gone(&mut self, cluster: &ClusterView<'_>) {
        self.waiting.retain(|(from, _)| !cluster.is_gone(*from));
        self.queries.forget(|process| cluster.is_gone(process));
        self.detach_browsers(|key| cluster.is_gone(key.process));
        let Some(queue) = &mut self.queue else { return };
        self.departed.look(queue, cluster);
        if self.recipients.current().processes.iter().any(|process| cluster.is_gone(*process)) {
            self.promise_order(cluster.now);
        }
    }

    /// A later boot of a node is registered.
    pub(crate) fn registered(&mut self, node: NodeId, boot: Boot) {
        self.takeover.registered(node, boot);
        self.departed.registered();
    }

    /// The turn is over: everything proposed is in entries up to this one.
    pub(crate) fn sealed(&mut self, last: Index) {
        self.queries.sealed(last);
    }

    /// Publishes that had been received before (§4.8).
    pub(crate) fn repeated(&mut self, session: Session, confirmed: Vec<Confirm>, refused: Vec<(u64, u64)>) {
        let outbox = self.outboxes.to(session.process);
        outbox.confirm(session, confirmed);
        outbox.refuse(session, refused);
    }

    /// An earlier publish of the session is missing; the node sends again from there (§4.8).
    pub(crate) fn again(&mut self, session: Session, from: u64) {
        self.outboxes.to(session.process).again(session, from);
    }

    /// Does everything that is possible now. Returns what the catalog has to do, if anything.
    /// `auto_delete` queues are deleted with their last consumer.
    pub(crate) fn pump(
        &mut self,
        log: &mut Log<'_>,
        budget: &mut Budget,
        cluster: &ClusterView<'_>,
        auto_delete: bool,
    ) -> Option<CatalogRequest> {
        self.usage.auto_delete = auto_delete;
        // Without its session, a held publish that is already in the log would be accepted again.
        if self.held_publishes.is_empty() || mutation::on(Mutation::EndHeldSessions) {
            self.departed.end_sessions(log, cluster);
            self.senders.end_silent(log, cluster.settings);
        }
        self.supply.settle_bodiless(log);
        self.resume_publishes(log, cluster);
        self.process_waiting(log, cluster);
        let queue = self.queue.as_mut()?;
        if !queue.is_open() && self.takeover.grace_over(cluster.now, cluster.live, cluster.boots) {
            queue.open();
            self.process_waiting(log, cluster);
        }
        if self.waits(cluster).is_some() {
            if self.delivers_early(cluster) {
                self.deliver_early(log, budget, cluster);
            }
            return None;
        }
        for (from, offsets, reason) in std::mem::take(&mut self.postponed_settles) {
            self.propose_settle(from, offsets, reason, log);
        }
        if !std::mem::replace(&mut self.has_served, true) {
            self.unapplied.offsets.insert(0..log.queue_state().next_offset().0);
            // The last consumer may have left during the takeover, or with the old leader's node.
            self.is_abandoned |= self.usage.had_consumer();
        }
        // The notes of a standby site's queue follow those of the active site until the takeover.
        if !self.rules.standby {
            self.apply_notes(log);
        }
        if let Some(queue) = &mut self.queue {
            let (left, dead) = self.departed.give_back(queue, &self.rules, log, cluster);
            self.is_abandoned |= left;
            self.discard(dead, Reason::DeliveryLimit, log);
        }
        if self.rules.standby {
            // The active site alone decides what becomes of messages.
            self.note_transfers(log);
            self.limits.exempt_all(&self.rules, log);
            self.answer_due(log);
            return None;
        }
        self.report_active();
        self.retire_refused(log);
        self.wake(log, cluster);
        self.expire(self.fresh, log, cluster);
        if self.rules.kind != Kind::Delayed && self.queue.as_ref().is_some_and(Queue::is_behind) {
            // Expired messages must be neither delivered nor counted. The next turn or tick continues.
            self.fresh = u64::MAX;
            return None;
        }
        self.record_recipients(log, cluster);
        let wanted_elsewhere = self.is_wanted_elsewhere();
        if let Some(queue) = &mut self.queue
            && (queue.has_room() || self.queries.has_gets() || wanted_elsewhere || self.demand.has_subscribers())
        {
            self.supply.raise_watermark(queue, log, cluster.settings);
        }
        let has_messages = || self.queue.as_ref().is_some_and(|queue| queue.head().is_some()) || self.has_for_links();
        if !self.may_send(log.queue_state()) && has_messages() {
            // The commit of the note causes the next turn.
            return None;
        }
        self.serve_gets(log, budget, cluster.settings.codec);
        if !self.is_scanning() {
            self.scan.take().into_iter().for_each(|mut scan| scan.clear(budget));
        }
        match self.awaits_returns(cluster) {
            true => {}
            false if self.is_scanning() => self.deliver_selectively(log, budget, cluster),
            false => self.deliver(log, budget, cluster.settings.codec),
        }
        self.reserve(log, cluster);
        self.deliver_to_sites(log, budget);
        self.fresh = u64::MAX;
        self.expire(self.fresh, log, cluster);
        self.enforce_length_limits(log);
        self.resume_publishes(log, cluster);
        self.report_waiting(log, cluster);
        self.answer_due(log);
        self.serve_gets(log, budget, cluster.settings.codec);
        self.report_demand();
        self.report_rotation(cluster.now);
        if let Some(queue) = self.queue.as_mut().filter(|_| !self.drains.is_empty()) {
            let mut browsers = self.browsers.as_mut().map(|browsers| &mut browsers.readers);
            self.drains
                .report(&mut self.outboxes, |key| queue.drain(key) && browsers.as_mut().is_none_or(|it| it.drain(key)));
        }
        self.follow_commands(log, cluster);
        self.transfers.retry(cluster.now, cluster.settings);
        self.transfers.fill(&mut self.supply.bodies, budget, log.queue_state(), cluster.now, cluster.settings);
        self.record_mover(log, cluster);
        self.note_usage(log);
        self.key_expiry.run(&self.rules, cluster.wall, log);
        self.request(cluster.now).or_else(|| self.resize_request(log))
    }

    /// Keeps a message that must not be sent without a lease.
    pub(crate) fn hold_back(&mut self, to: NodeId, message: ToEntry) {
        self.held_back.push((to, message));
    }

    /// Sends what was kept, now that the node has a lease. Messages that were settled or delivered
    /// elsewhere meanwhile are left out.
    pub(crate) fn release(&mut self, mut send: impl FnMut(NodeId, ToEntry)) {
        let Some(queue) = &mut self.queue else { return };
        let holds = |queue: &Queue<ConsumerKey>, delivery: &Delivery| {
            queue.holder(delivery.offset.0).is_some_and(|holder| holder.key == delivery.consumer && !holder.leaving)
        };
        for (to, mut message) in self.held_back.drain(..) {
            match &mut message {
                ToEntry::Deliver { deliveries, .. } => deliveries.retain(|delivery| {
                    let is_held = holds(queue, delivery);
                    if !is_held {
                        queue.refund(&delivery.consumer);
                        queue.written(&delivery.consumer, 1);
                    }
                    is_held
                }),
                ToEntry::Got { delivery, .. } if !holds(queue, delivery) => {
                    self.queries.get(delivery.consumer);
                    continue;
                }
                _ => {}
            }
            send(to, message);
        }
    }

    /// Sends what was gathered for connected nodes; the others will ask again. True if any of it
    /// needs the lease.
    pub(crate) fn flush(&mut self, cluster: &ClusterView<'_>, send: impl FnMut(Process, ToEntry)) -> bool {
        self.outboxes.flush(|process| cluster.linked(process), send)
    }

    /// The epoch is over for this process. True if the mover has to be told.
    pub(crate) fn end(mut self, budget: &mut Budget) -> bool {
        self.supply.bodies.clear(budget);
        self.scan.iter_mut().for_each(|scan| scan.clear(budget));
        self.transfers.has_begun()
    }
}

/// The consumer's options, with its site as an index into `sites`.
fn options(spec: &ConsumerSpec, sites: &mut Vec<Bytes>) -> Options {
    Options {
        prefetch: spec.prefetch,
        no_ack: spec.no_ack,
        exclusive: spec.exclusive,
        priority: spec.priority,
        site: spec.site.as_ref().map(|site| number(sites, site)),
    }
}

fn weight(message: &warren_message::Message) -> u32 {
    u32::try_from(message.weight()).unwrap_or(u32::MAX)
}

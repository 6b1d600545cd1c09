//! A shard passes each input to its queue, puts all writes of a turn under one ticket, and handles the inputs that
//! concern many queues: links, membership and the lease.

mod archive;
mod deletion;
mod invariants;
mod lease;
mod links;
mod memory;
mod partitions;
mod ticks;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use rustc_hash::FxHashMap;
use warren_message::RemoteQueue;
use warren_replication::replica::{Replica, StoredLog};
use warren_replication::step::{Action, Event};
use warren_types::{Clock, Moment, NodeId, Offset, Process, QueueId};

use crate::budget::Budget;
use crate::client::{ClientRequest, QueueClient};
use crate::cluster::Cluster;
use crate::local_queue::{LocalQueue, Reads, Turn};
use crate::partitioned::Partitioned;
use crate::settings::Settings;
use crate::standby::Contents;
use crate::status;
use crate::step::{Effects, Input, Listed, Scheduled, Selection, ToChannel};
use crate::timers::Timers;
use crate::wakeup::Wakeup;

pub use invariants::Violation;

/// The writes of one turn: queue, copy, and number of its last write.
type Ticket = (u64, Vec<(QueueId, u32, u64)>);

/// Some of a node's queues.
#[derive(Debug)]
pub struct Shard {
    cluster: Cluster,
    queues: FxHashMap<QueueId, LocalQueue>,
    /// The partitioned queues, by base ID.
    partitioned: FxHashMap<QueueId, Partitioned>,
    /// Requests to partitions that wait for the next turn.
    to_partitions: Vec<(QueueId, ClientRequest)>,
    /// This turn's replies of partitions.
    unmerged: Vec<(QueueId, (u64, u16, ToChannel))>,
    /// Partitioned queues that are dropped when their last requests are answered.
    deleted_partitioned: Vec<QueueId>,
    /// One above the highest base ID that the applied catalog has shown. A lower one that is not here belongs
    /// to a deleted queue (§5.6).
    next_queue: QueueId,
    /// By node: the queues that have not been notified that its link is up.
    greeting: FxHashMap<NodeId, BTreeSet<QueueId>>,
    /// Tickets whose queues wait for the disk.
    to_disk: VecDeque<Ticket>,
    /// Tickets whose queues wait for the store to take the write only (§5.7).
    to_store: VecDeque<Ticket>,
    last_ticket: u64,
    reads: Reads,
    budget: Budget,
    /// Queues touched in this turn, in order.
    touched: Vec<QueueId>,
    /// Queues that need ticks; the one whose last tick is oldest comes first.
    ticking: VecDeque<QueueId>,
    /// Queues that are awake, and when each was last found in use; oldest first.
    awake: VecDeque<(Moment, QueueId)>,
    /// Queues that need a turn at a known time.
    timers: Timers,
    /// Queues whose next log entry is still gathering, and when the first of them has to be written.
    gathering: Vec<QueueId>,
    due: Option<Moment>,
    actions: Vec<Action>,
    /// See [`Self::take_archive_changes`].
    archive_changes: BTreeSet<QueueId>,
}

impl Shard {
    /// An empty shard of this process.
    #[must_use]
    pub fn new(me: Process, settings: Settings) -> Self {
        Self {
            cluster: Cluster::new(me, settings),
            queues: FxHashMap::default(),
            partitioned: FxHashMap::default(),
            to_partitions: Vec::new(),
            unmerged: Vec::new(),
            deleted_partitioned: Vec::new(),
            next_queue: QueueId(0),
            greeting: FxHashMap::default(),
            to_disk: VecDeque::new(),
            to_store: VecDeque::new(),
            last_ticket: 0,
            reads: Reads::default(),
            budget: Budget::default(),
            touched: Vec::new(),
            ticking: VecDeque::new(),
            awake: VecDeque::new(),
            timers: Timers::default(),
            gathering: Vec::new(),
            due: None,
            actions: Vec::new(),
            archive_changes: BTreeSet::new(),
        }
    }

    /// Adds a copy that was found on disk; called before the first turn. It stays until the applied
    /// catalog says that this node has none (§6.6).
    pub fn recover(&mut self, queue: QueueId, replica: Replica) {
        self.queues.entry(queue).or_insert_with(|| LocalQueue::new(queue)).recovered(replica);
    }

    /// All queues here, ascending. Those that the catalog lacks once it has been applied have to be
    /// given as [`Input::Deleted`].
    #[must_use]
    pub fn queues(&self) -> Vec<QueueId> {
        let mut queues: Vec<QueueId> = self.queues.keys().copied().collect();
        queues.sort_unstable();
        queues
    }

    /// Up to `limit` of a queue's deepest and oldest message groups; `None` unless this process leads it.
    #[must_use]
    pub fn top_groups(&self, queue: QueueId, limit: usize) -> Option<warren_queue::TopGroups> {
        Some(self.queues.get(&queue)?.leader()?.queue()?.top_groups(limit))
    }

    /// Up to `limit` messages of a delay queue that are due after this time and offset, in the order in which they are
    /// due. `None` unless this process leads the queue and has examined all its messages.
    #[must_use]
    pub fn scheduled(&self, delay_queue: QueueId, after: (u64, u64), limit: usize) -> Option<Vec<Scheduled>> {
        let local = self.queues.get(&delay_queue)?;
        let found = local.leader()?.scheduled(after, limit)?;
        let replica = &local.copy()?.replica;
        let place = |(due, offset)| Scheduled { due, offset, entry: replica.locate(Offset(offset)) };
        Some(found.into_iter().map(place).collect())
    }

    /// The selected messages of a queue, ascending. `None` unless this process leads the queue and knows its messages.
    #[must_use]
    pub fn list(&self, queue: QueueId, selection: &Selection) -> Option<Vec<Listed>> {
        let local = self.queues.get(&queue)?;
        local.leader()?.list(selection, &local.copy()?.replica)
    }

    /// The positions in `from`, a queue of another cluster or of a backup, whose messages have been copied to `queue`.
    /// The ranges are ascending and count from 1. `None` unless this process leads the queue.
    #[must_use]
    pub fn brought(&self, queue: QueueId, from: &RemoteQueue) -> Option<Vec<Range<u64>>> {
        let local = self.queues.get(&queue).filter(|local| local.is_leading())?;
        let taken = local.copy()?.replica.queue_state().sessions().origin(from);
        Some(taken.map(|taken| taken.taken().collect()).unwrap_or_default())
    }

    /// The committed contents of a queue, and the location of its messages from this offset on. `None` unless this
    /// process leads the queue and has a lease.
    #[must_use]
    pub fn contents(&self, now: Moment, queue: QueueId, from: u64) -> Option<Contents> {
        let local = self.queues.get(&queue).filter(|local| local.is_leading() && now < self.cluster.lease)?;
        Contents::of(&local.copy()?.replica, from)
    }

    /// The node's copy of a queue, for inspection.
    #[must_use]
    pub fn replica(&self, queue: QueueId) -> Option<&Replica> {
        self.queues.get(&queue)?.copy().map(|copy| &*copy.replica)
    }

    /// The queues that have a replica here, in no particular order.
    pub fn replicas(&self) -> impl Iterator<Item = QueueId> {
        self.queues.iter().filter(|(_, local)| local.copy().is_some()).map(|(queue, _)| *queue)
    }

    /// The log that the store must hold for a queue; `None` if it has no replica here. A sleeping queue stays asleep.
    #[must_use]
    pub fn stored_log(&self, queue: QueueId) -> Option<StoredLog> {
        self.queues.get(&queue)?.stored_log()
    }

    /// Runs one turn over all inputs and adds the results to `effects`, which should be empty. Complete them with
    /// [`Shard::merge_partitions`].
    ///
    /// # Panics
    /// If the turn leaves a replica with [inconsistent positions](Replica::check_positions).
    pub fn turn(&mut self, clock: Clock, inputs: impl IntoIterator<Item = Input>, effects: &mut Effects) {
        let now = clock.now;
        self.cluster.now = now;
        self.cluster.wall = clock.wall;
        self.send_to_partitions(effects);
        for input in inputs {
            self.input(input, effects);
        }
        if self.due.is_some_and(|due| due <= now) {
            self.due = None;
            for queue in std::mem::take(&mut self.gathering) {
                if let Some(local) = self.queues.get_mut(&queue) {
                    local.gathering = false;
                    self.with_traffic(queue, effects, |_, _| {});
                }
            }
        }
        self.resume_publishes(effects);
        self.suspend_idle_sessions(effects);
        let touched = std::mem::take(&mut self.touched);
        let mut to_disk = Vec::new();
        let mut to_store = Vec::new();
        for queue in &touched {
            let ticking = &mut self.ticking;
            let replied = effects.replies.len();
            let Some(local) = self.queues.get_mut(queue) else { continue };
            local.touched = false;
            let mut turn = Turn {
                cluster: &self.cluster,
                effects: &mut *effects,
                budget: &mut self.budget,
                reads: &mut self.reads,
                actions: &mut self.actions,
            };
            local.finish(&mut turn);
            invariants::assert_positions(*queue, local);
            if local.may_have_changed_archive() {
                self.archive_changes.insert(*queue);
            }
            if local.used.replace(now).is_none() {
                self.awake.push_back((now, *queue));
            }
            if !local.ticking {
                match local.wakeup(clock) {
                    Wakeup::EveryTick => {
                        local.ticking = true;
                        ticking.push_back(*queue);
                    }
                    Wakeup::At(at) => self.timers.set(*queue, &mut local.timer, at),
                    Wakeup::Never => {}
                }
            }
            if let Some(due) = local.copy().and_then(|copy| copy.replica.due()) {
                self.due = Some(self.due.unwrap_or(due).min(due));
                if !std::mem::replace(&mut local.gathering, true) {
                    self.gathering.push(*queue);
                }
            }
            if let Some(copy) = local.copy_mut().filter(|copy| copy.written > copy.ticketed) {
                copy.ticketed = copy.written;
                let waiting = if copy.replica.counts_received() { &mut to_store } else { &mut to_disk };
                waiting.push((*queue, copy.life, copy.written));
            }
            self.set_aside(*queue, &mut effects.replies, replied);
        }
        self.touched = touched;
        self.touched.clear();
        self.budget.lanes.end_turn();
        self.evict_caches();
        if !effects.writes.is_empty() {
            self.last_ticket += 1;
            effects.ticket = self.last_ticket;
            for (writes, waits, tickets) in [
                (to_disk, &mut effects.to_disk, &mut self.to_disk),
                (to_store, &mut effects.to_store, &mut self.to_store),
            ] {
                *waits = !writes.is_empty();
                if *waits {
                    tickets.push_back((self.last_ticket, writes));
                }
            }
        }
    }

    /// The nodes whose new link some queues have not started to use. Send [`Input::Greet`] while that link has room.
    pub fn greeting(&self) -> impl Iterator<Item = NodeId> {
        self.greeting.keys().copied()
    }

    /// When a turn is needed even if no input comes.
    #[must_use]
    pub fn due(&self) -> Option<Moment> {
        self.has_work().then_some(self.cluster.now).or(self.due)
    }

    /// Whether the next turn should follow immediately.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.has_partition_requests() || self.budget.lanes.ready(&self.cluster).is_some()
    }

    fn input(&mut self, input: Input, effects: &mut Effects) {
        match input {
            Input::Local(queue, local) => self.request(queue, local, effects),
            Input::Peer { from, messages } => {
                // Messages of an earlier process of that node no longer count.
                if self.cluster.boots.get(&from.node).is_some_and(|boot| *boot > from.boot) {
                    return;
                }
                if self.cluster.links.get(&from.node) != Some(&from) {
                    self.link(from, effects);
                }
                for (queue, message) in messages {
                    if self.is_deleted(queue) {
                        continue;
                    }
                    let waiting = if self.greeting.is_empty() { None } else { self.greeting.get_mut(&from.node) };
                    let greets = waiting.is_some_and(|waiting| waiting.remove(&queue));
                    self.with_traffic(queue, effects, |local, turn| {
                        if greets {
                            local.link_up(from, turn);
                        }
                        local.peer(from, message, turn);
                    });
                }
            }
            Input::LinkUp(process) => {
                if self.cluster.links.get(&process.node).is_some_and(|other| *other != process) {
                    self.link_down(process.node, effects);
                }
                self.link(process, effects);
            }
            Input::LinkDown(node) => self.link_down(node, effects),
            Input::Greet(node) => self.greet(node, effects),
            Input::Persisted(ticket) => self.persisted(ticket, &[], |shard| &mut shard.to_disk, effects),
            Input::Taken(ticket) => self.persisted(ticket, &[], |shard| &mut shard.to_store, effects),
            Input::PersistedExcept(ticket, late) => self.persisted(ticket, &late, |shard| &mut shard.to_disk, effects),
            Input::TakenExcept(ticket, late) => self.persisted(ticket, &late, |shard| &mut shard.to_store, effects),
            Input::Transferred(queue, epoch, offsets, dropped) => {
                self.with_existing(queue, effects, |local, turn| local.transferred(epoch, offsets, dropped, turn))
            }
            Input::Deferred(queue, epoch, deferrals) => {
                self.with_existing(queue, effects, |local, _| local.deferred(epoch, deferrals))
            }
            Input::Remove(queue, offsets, exit) => {
                self.with_existing(queue, effects, |local, turn| local.remove(offsets, exit, turn))
            }
            Input::Follow(queue, update) => {
                self.with_existing(queue, effects, |local, turn| local.follow(*update, turn))
            }
            Input::Archive(queue, epoch, change) => {
                self.with_existing(queue, effects, |local, turn| local.change_archive(epoch, &change, turn))
            }
            Input::Read { request, entries } => {
                effects.reads.extend(self.reads.next_background(request));
                let Some(asked) = self.reads.answered(request) else { return };
                let copy = self.queues.get(&asked.queue).and_then(LocalQueue::copy);
                if copy.is_some_and(|copy| copy.life == asked.life) {
                    self.with(asked.queue, effects, |local, turn| local.read(request, asked, entries, turn));
                }
            }
            Input::EntryDamaged(queue, position) => {
                self.with_existing(queue, effects, |local, turn| local.entry_damaged(position, turn))
            }
            Input::CheckpointDamaged(queue) => self.with_existing(queue, effects, LocalQueue::checkpoint_damaged),
            Input::Queue(info) => {
                self.next_queue = self.next_queue.max(info.queue.base().next());
                // From here on the queue exists, also for the requests that its new partitions get.
                self.queues.entry(info.queue.base()).or_insert_with(|| LocalQueue::new(info.queue.base()));
                self.assign_partition(&info, effects);
                self.with(info.queue, effects, |local, turn| local.assigned(info, turn));
            }
            Input::Deleted(queue) => self.delete(queue, effects),
            Input::SnapshotApplied { next_queue } => self.delete_skipped(next_queue, effects),
            Input::Live(live) => self.live(live, effects),
            Input::Registered(node, boot) => {
                // The latest registration counts, because a node's boots restart at 1 with a new disk.
                self.cluster.boots.insert(node, boot);
                // The previous process is kept, as it may have led queues until a moment ago.
                self.cluster.left.retain(|process, _| process.node != node || process.boot.0 + 1 >= boot.0);
                self.for_each_led(effects, |local, turn| local.processes_ended(Some((node, boot)), turn.cluster));
            }
            Input::Forgotten(node) => {
                self.cluster.boots.remove(&node);
            }
            Input::LostSites(lost) => {
                if self.cluster.lost != lost {
                    self.cluster.lost = lost;
                    // The queues led here react at the end of the turn.
                    self.for_each_led(effects, |_, _| {});
                }
            }
            Input::Lease(until) => self.cluster.lease = until,
            Input::LeaseExtension(extension) => self.cluster.lease_extension = extension.awaited,
            Input::Allowance(allowance) => self.cluster.allowance = allowance,
            Input::Congested(outlets) => self.cluster.congested = outlets,
            Input::DiskLow(is_low) => {
                self.cluster.is_disk_low = is_low;
                self.for_each_queue(effects, |local| local.retained_until().is_some(), LocalQueue::release_retained);
            }
            Input::Status { request, queues } => {
                let statuses = queues.into_iter().filter_map(|queue| {
                    let local = self.queues.get_mut(&queue)?;
                    status::of(queue, local, &self.cluster)
                });
                effects.statuses.push((request, statuses.collect()));
            }
            Input::Tick => self.tick(self.cluster.now, effects),
        }
    }

    /// All writes up to this ticket, except those of the `late` queues, have reached what these tickets wait for.
    fn persisted(
        &mut self,
        ticket: u64,
        late: &[QueueId],
        waiting: fn(&mut Self) -> &mut VecDeque<Ticket>,
        effects: &mut Effects,
    ) {
        let mut left = Vec::new();
        while let Some((_, writes)) = waiting(self).pop_front_if(|(number, _)| *number <= ticket) {
            for (queue, life, written) in writes {
                let copy = self.queues.get(&queue).and_then(LocalQueue::copy);
                if late.contains(&queue) {
                    left.push((queue, life, written));
                } else if copy.is_some_and(|copy| copy.life == life) {
                    self.with_traffic(queue, effects, |local, turn| local.step(Event::Persisted(written), turn));
                }
            }
        }
        if !left.is_empty() {
            waiting(self).push_front((ticket, left));
        }
    }

    /// Passes a request to the client side of one queue or partition.
    fn client_request(&mut self, queue: QueueId, request: ClientRequest, effects: &mut Effects) {
        if !self.is_deleted(queue) {
            return self.with_traffic(queue, effects, |local, turn| local.request(request, turn));
        }
        // A deleted queue answers like one that is just being deleted.
        self.with_turn(queue, effects, |_, turn| {
            let mut client = Box::<QueueClient>::default();
            client.request(turn.cluster.now, request, &warren_queue::Rules::default());
            client.deleted(queue, &mut turn.effects.replies);
        });
    }

    /// Runs an action on one queue within this turn.
    fn with(&mut self, queue: QueueId, effects: &mut Effects, action: impl FnOnce(&mut LocalQueue, &mut Turn<'_>)) {
        self.with_traffic(queue, effects, |local, turn| {
            local.needs_pump = true;
            action(local, turn);
        });
    }

    /// Like [`Self::with`], for requests, peers' messages and completed writes. These reach the leader side only as a
    /// message or as an action of the replica, so the queue can tell whether they leave work for it.
    fn with_traffic(
        &mut self,
        queue: QueueId,
        effects: &mut Effects,
        action: impl FnOnce(&mut LocalQueue, &mut Turn<'_>),
    ) {
        self.with_turn(queue, effects, |queues, turn| {
            let (queues, touched) = queues;
            let local = queues.entry(queue).or_insert_with(|| LocalQueue::new(queue));
            if touch(local, queue, touched)
                && let Some(client) = local.client_mut()
            {
                client.begin();
            }
            local.wake(turn);
            action(local, turn);
            // The list of actions is shared, so it must be empty for the next queue.
            local.run_actions(turn);
        });
    }

    /// Like [`Self::with`], for an input that may arrive after its queue was deleted.
    fn with_existing(
        &mut self,
        queue: QueueId,
        effects: &mut Effects,
        action: impl FnOnce(&mut LocalQueue, &mut Turn<'_>),
    ) {
        if self.queues.contains_key(&queue) {
            self.with(queue, effects, action);
        }
    }

    /// Runs an action that concerns this queue.
    fn with_turn(
        &mut self,
        queue: QueueId,
        effects: &mut Effects,
        action: impl FnOnce((&mut FxHashMap<QueueId, LocalQueue>, &mut Vec<QueueId>), &mut Turn<'_>),
    ) {
        let replied = effects.replies.len();
        let mut turn = Turn {
            cluster: &self.cluster,
            effects,
            budget: &mut self.budget,
            reads: &mut self.reads,
            actions: &mut self.actions,
        };
        action((&mut self.queues, &mut self.touched), &mut turn);
        self.set_aside(queue, &mut effects.replies, replied);
    }

    /// Runs an action on the chosen queues, in the order of their IDs.
    fn for_each_queue(
        &mut self,
        effects: &mut Effects,
        choose: impl Fn(&mut LocalQueue) -> bool,
        mut action: impl FnMut(&mut LocalQueue, &mut Turn<'_>),
    ) {
        let mut chosen: Vec<QueueId> =
            self.queues.iter_mut().filter_map(|(queue, local)| choose(local).then_some(*queue)).collect();
        chosen.sort_unstable();
        for queue in chosen {
            self.with(queue, effects, &mut action);
        }
    }

    /// Runs an action on every queue that is led here.
    fn for_each_led(&mut self, effects: &mut Effects, action: impl FnMut(&mut LocalQueue, &mut Turn<'_>)) {
        self.for_each_queue(effects, |local| local.is_leading(), action);
    }
}

/// Adds a queue to the list of this turn, or of the next one if none is running. False if it is on it already.
fn touch(local: &mut LocalQueue, queue: QueueId, touched: &mut Vec<QueueId>) -> bool {
    let new = !std::mem::replace(&mut local.touched, true);
    if new {
        local.summary = None;
        touched.push(queue);
    }
    new
}

//! One replica of one queue. It passes each event to its current role, leader or mirror, and changes roles when the
//! applied catalog or a newer epoch requires it.

mod archiving;
mod inspect;
mod stored;

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{
    Assignment, Clock, Durability, Epoch, Index, LogEnd, Moment, NodeId, Offset, Process, Version, mutate,
};

use crate::counters::{Counters, EngineCounters};
use crate::leader::{DiskStalled, DurableReport, Leader};
use crate::merging::Examined;
use crate::message::MirrorMessage;
use crate::mirror::{Append, Mirror};
use crate::progress::DivergedReport;
use crate::record;
use crate::recovery::Recovery;
use crate::replica_state::ReplicaState;
use crate::settings::Settings;
use crate::step::{Action, Event, Proposal};

pub use inspect::{MirrorState, MirrorStatus};
pub use stored::StoredLog;

/// A replica, which is a leader or a mirror according to the applied catalog. [`crate::step`] describes its inputs and
/// outputs, and the obligations of its driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replica {
    pub(crate) state: ReplicaState,
    role: Role,
    /// When it last asked for another leader (§4.6).
    resigned: Option<Moment>,
    /// When it last offered its log for an unclean election (§6.3).
    offered: Option<Moment>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
enum Role {
    Mirror(Mirror),
    Leader(Box<Leader>),
}

impl Replica {
    /// Creates the replica from what was recovered from disk.
    #[must_use]
    pub fn new(me: Process, recovery: Recovery, settings: Settings) -> Self {
        let state = ReplicaState::new(me, recovery, settings);
        Self { state, role: Role::Mirror(Mirror::default()), resigned: None, offered: None }
    }

    /// Handles one event and adds the actions that follow to `out`, in order.
    pub fn step(&mut self, clock: Clock, event: Event, out: &mut Vec<Action>) {
        let now = self.set_clock(clock);
        self.state.sync_recovered(now, out);
        match event {
            Event::Assigned(assignment) => self.on_assigned(now, assignment, out),
            Event::Mirror { from, message } => self.on_message(now, from, message, out),
            Event::Persisted(ordinal) => {
                self.state.disk.persisted(ordinal);
                self.state.finish_repairs();
                match &mut self.role {
                    Role::Mirror(mirror) => mirror.on_persisted(&mut self.state, now, out),
                    Role::Leader(leader) => leader.on_persisted(&mut self.state, now, out),
                }
                self.offer(now, out);
            }
            Event::LinkUp(process) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_link_up(&mut self.state, now, process, out);
                }
            }
            Event::LinkDown(node) => {
                if let Role::Leader(leader) = &mut self.role {
                    leader.on_link_down(&mut self.state, now, node, out);
                }
            }
            Event::LogRead { reader, first, entries } => self.on_read(now, reader, first, entries, out),
            Event::Damaged(index) => self.on_damage(now, index, out),
            Event::Tick => self.on_tick(now, out),
            // The mirrors of an idle leader need no entry of its log.
            Event::Idle if self.has_settled_log() => self.state.take_checkpoint(now, Index(u64::MAX), out),
            Event::Idle => {}
        }
        if cfg!(any(test, debug_assertions)) {
            assert_eq!(self.check_invariants(), Ok(()));
        }
    }

    /// Adds a proposal to the next log entry. A mirror ignores it, because a leader that has stepped down sends no
    /// replies.
    pub fn propose(&mut self, clock: Clock, proposal: Proposal, out: &mut Vec<Action>) {
        let now = self.set_clock(clock);
        if let Role::Leader(leader) = &mut self.role {
            leader.propose(&mut self.state, now, proposal, out);
        }
    }

    /// On a leader: lets the next entry wait for the next publish, if it has nothing but the acknowledgement of this message
    /// (§4.1). `None` ends such a wait. It applies from the next [`Self::seal`] on, until that entry is appended.
    pub fn let_linger(&mut self, acknowledged: Option<Offset>) {
        if let Role::Leader(leader) = &mut self.role {
            leader.let_linger(acknowledged);
        }
    }

    /// Appends the proposals since the last entry as one entry, unless that should wait for more (§4.1). Call this once
    /// at the end of each turn.
    pub fn seal(&mut self, clock: Clock, out: &mut Vec<Action>) {
        let now = self.set_clock(clock);
        if let Role::Leader(leader) = &mut self.role {
            leader.seal(&mut self.state, now, out);
        }
    }

    /// Stores the result of one read of key compaction (§4.14), and returns whether that changes the log. The entries must
    /// be consecutive, and include the unchanged ones.
    pub fn rewrite(&mut self, clock: Clock, entries: Vec<Examined>, out: &mut Vec<Action>) -> bool {
        let now = self.set_clock(clock);
        self.state.rewrite(now, entries, self.replicated(), out)
    }

    /// Ends a pass of key compaction that has changed some of these entries.
    pub fn finish_rewriting(&mut self, clock: Clock, pass: RangeInclusive<Index>, out: &mut Vec<Action>) {
        let now = self.set_clock(clock);
        // Force a checkpoint, because retention depends on the sizes that it records.
        self.state.log.grown_entries = self.state.log.grown_entries.max(self.state.settings.checkpoint_entries);
        self.state.finish_rewriting(now, pass, out);
    }

    /// Forgets the aborted transactions whose markers precede this offset (§4.14 †). The store must already have the writes
    /// that remove their data from this replica's log, because that data would otherwise count as committed.
    pub fn forget_aborted(&mut self, below: Offset) {
        self.state.queue_state.forget_aborted(below);
    }

    /// The last entry that no other replica is known to lack. Only a leader knows how far the trailing replicas are.
    fn replicated(&self) -> Index {
        match &self.role {
            Role::Leader(leader) => leader.replicated(),
            Role::Mirror(_) => Index(u64::MAX),
        }
    }

    /// The bytes of unapplied entries that are in memory. They include all entries that the store has not written yet.
    #[inline]
    #[must_use]
    pub fn tail_bytes(&self) -> usize {
        self.state.log.resident_bytes()
    }

    /// Drops the durable ones among those entries from memory. They are read back when needed.
    pub fn evict_tail(&mut self) {
        self.state.log.trim(0, self.state.disk.durable());
    }

    /// Sets whether all nodes can read storage format 3. Entries then carry envelopes and counters.
    pub fn allow_format_3(&mut self, is_allowed: bool) {
        self.state.format_3 = is_allowed;
    }

    /// Sets whether all nodes can read merged entries (§3).
    pub fn allow_merging(&mut self, is_allowed: bool) {
        self.state.allows_merging = is_allowed;
    }

    /// Sets whether the queue is a stream.
    pub fn set_stream(&mut self, is_stream: bool) {
        self.state.is_stream = is_stream;
    }

    /// Sets whether the stream has key compaction (§4.14).
    pub fn set_key_compaction(&mut self, compacts_keys: bool) {
        self.state.compacts_keys = compacts_keys;
    }

    /// Sets the mirrors that a leader must not add to the in-sync set, because their nodes are impaired, and the number of
    /// members that it keeps even if they are slow (§6.13). Both take effect with the next assignment.
    pub fn set_bypass(&mut self, avoided: Vec<Process>, floor: u32) {
        self.state.avoided = avoided.into();
        self.state.bypass_floor = floor;
    }

    /// Sets the microseconds by which mirrors and the disk may exceed their timeouts, because the cluster is slow (§6.14).
    #[inline]
    pub fn set_allowance(&mut self, allowance: u64) {
        self.state.allowance = allowance;
    }

    /// On a leader: the current counters, and the last ones in the log.
    #[must_use]
    pub fn counters(&self) -> Option<(&Counters, &Counters)> {
        if let Role::Leader(leader) = &self.role { Some(leader.counters()) } else { None }
    }

    /// On a leader: sets the engine's counters, which the next entry carries.
    pub fn count(&mut self, engine: EngineCounters) {
        if let Role::Leader(leader) = &mut self.role {
            leader.count(engine);
        }
    }

    /// On a leader: the number of messages that were settled since counting began.
    #[must_use]
    pub fn settled(&self) -> u64 {
        if let Role::Leader(leader) = &self.role { leader.settled(&self.state) } else { 0 }
    }

    /// The deadline for sealing the next entry (§4.1). [`Self::seal`] must be called then, even if no event or tick
    /// occurs.
    #[must_use]
    pub fn due(&self) -> Option<Moment> {
        match &self.role {
            Role::Leader(leader) => leader.due(),
            Role::Mirror(_) => None,
        }
    }

    /// Frees buffer capacity that only a busy replica needs.
    pub fn shrink_to_fit(&mut self) {
        self.state.log.shrink_to_fit();
        self.state.disk.shrink_to_fit();
    }

    fn set_clock(&mut self, clock: Clock) -> Moment {
        self.state.wall = clock.wall;
        clock.now
    }

    fn on_assigned(&mut self, now: Moment, assignment: Arc<Assignment>, out: &mut Vec<Action>) {
        let order = |assignment: &Assignment| (assignment.epoch, assignment.version);
        if self.state.assignment.as_deref().is_some_and(|known| order(known) >= order(&assignment)) {
            return;
        }
        self.observe_epoch(assignment.epoch, out);
        // §4.3: the in-sync set, eligible set, minimum and replicas are adopted atomically.
        let before = self.state.assignment.replace(Arc::clone(&assignment));
        if assignment.epoch == assignment.unclean && assignment.leader == Some(self.state.me) {
            self.state.damaged.accept_loss(self.state.log.last().index);
        }
        let member = self.state.me.member();
        if assignment.counts(&member) || !assignment.keeps(member) {
            self.state.copying_since = None;
        }
        self.state.adopt_durability(now, out);
        if before.is_some_and(|before| before.durability != assignment.durability) {
            match &mut self.role {
                Role::Mirror(mirror) => mirror.report_again(),
                Role::Leader(leader) if assignment.durability == Durability::Fsync => leader.forget_received(now),
                Role::Leader(_) => {}
            }
        }
        self.offered = None;
        self.offer(now, out);
        let me = self.state.me;
        let named = assignment.leader == Some(me);
        mutate!(IgnoreBoot: let named = assignment.leader.is_some_and(|leader| leader.node == me.node));
        let leading = named && assignment.epoch == self.state.known;
        match &mut self.role {
            Role::Leader(leader) if leading => leader.on_assigned(&mut self.state, now, out),
            Role::Leader(_) => self.step_down(out),
            // §4.0: a process never leads the same epoch twice, and never leads a superseded epoch.
            Role::Mirror(mirror) => {
                mirror.on_assigned(&self.state, out);
                let again = assignment.epoch <= self.state.led;
                mutate!(LeadAgain: let again = false);
                if leading && !again && assignment.isr.contains(&me.member()) {
                    self.state.led = assignment.epoch;
                    self.resigned = None;
                    let next = self.state.log.last().index.next();
                    if self.state.log.is_included(next) && !self.state.damaged.is_lost() {
                        // §7.3: the disk has lost included entries, and new ones in their place would not be applied.
                        self.state.damaged.mark_lost(next);
                    }
                    // §5.4 †: the catalog may not know of the damage yet.
                    match self.state.damage() {
                        Some(_) => self.resign(now, out),
                        None => self.role = Role::Leader(Box::new(Leader::begin(&mut self.state, now, out))),
                    }
                }
            }
        }
    }

    fn on_message(&mut self, now: Moment, from: Process, message: MirrorMessage, out: &mut Vec<Action>) {
        match message {
            MirrorMessage::Append { epoch, version, prev, commit, unclean, proven, entries } => {
                let append = Append { epoch, prev, commit, unclean, proven, entries };
                self.on_leader_message(now, from, epoch, version, out, |mirror, state, out| {
                    if state.misses_committed(version, prev, commit) {
                        state.damaged.mark_lost(state.log.last().index.next());
                        return state.report_damage(now, out);
                    }
                    if state.log.last().index == Index(0) {
                        state.copying_since = Some(state.known);
                    } else if state.log.holds(prev) && state.may_miss_tombstones(&append.entries, commit) {
                        state.damaged.mark_outdated();
                        return state.report_damage(now, out);
                    }
                    let Some(merged) = mirror.on_append(state, now, from.node, append, out) else { return };
                    // A trailing replica keeps its log until the leader has removed it, because it may have to lead.
                    if state.misses_committed(version, merged, commit) {
                        state.damaged.mark_lost(state.log.last().index.next());
                    } else if state.is_outside() {
                        state.damaged.mark_outdated();
                    }
                    state.report_damage(now, out);
                });
            }
            MirrorMessage::Install { epoch, version, checkpoint, reset } => {
                self.on_leader_message(now, from, epoch, version, out, |mirror, state, out| {
                    mirror.on_install(state, now, from.node, checkpoint, reset, out);
                });
            }
            MirrorMessage::Durable { epoch, version, index, received } => {
                self.observe_epoch(epoch, out);
                let counts = !received || self.state.accepts_received();
                if let Role::Leader(leader) = &mut self.role
                    && counts
                {
                    leader.on_durable(&mut self.state, now, from, DurableReport { epoch, version, index }, out);
                }
            }
            MirrorMessage::Diverged { epoch, last, committed, left_behind, history, .. } => {
                self.observe_epoch(epoch, out);
                if self.is_leading() && epoch == self.state.known && self.state.lacks(committed) {
                    self.on_missing(now, self.state.log.last_common_index(&history, last).next(), out);
                }
                if let Role::Leader(leader) = &mut self.role {
                    let report = DivergedReport { last, left_behind, history: &history };
                    leader.on_diverged(&self.state, now, from, epoch, report, out);
                }
            }
            MirrorMessage::Fenced { epoch } => self.observe_epoch(epoch, out),
            MirrorMessage::Fetch { first, last } => self.state.on_fetch(from.node, first, last, out),
            MirrorMessage::Fetched { entries } => self.state.on_fetched(now, entries, out),
        }
    }

    /// Handles a message from a leader. Messages of older epochs are refused (§5.1).
    fn on_leader_message(
        &mut self,
        now: Moment,
        from: Process,
        epoch: Epoch,
        version: Version,
        out: &mut Vec<Action>,
        handle: impl FnOnce(&mut Mirror, &mut ReplicaState, &mut Vec<Action>),
    ) {
        mutate!(AcceptOlderEpoch: self.return_to_older_epoch(epoch, out));
        if epoch < self.state.known {
            warren_types::rare::reached("mirror-fences-leader");
            let message = MirrorMessage::Fenced { epoch: self.state.known };
            out.push(Action::Send { to: from.node, message });
            return;
        }
        self.observe_epoch(epoch, out);
        // Accept only the leader that the applied catalog names for this epoch.
        let assignment = self.state.assignment.as_deref();
        if assignment.is_some_and(|assignment| assignment.epoch == epoch && assignment.leader != Some(from)) {
            return;
        }
        let Role::Mirror(mirror) = &mut self.role else { return };
        if self.state.damaged.is_lost() {
            if !self.state.discard_lost(now, version, out) {
                return;
            }
            mirror.reset();
            self.state.adopt_durability(now, out);
        }
        self.state.leader_version = self.state.leader_version.max(version);
        handle(mirror, &mut self.state, out);
    }

    /// Follows the leader of this epoch even if a higher one is known. Only a mutation calls this.
    fn return_to_older_epoch(&mut self, epoch: Epoch, out: &mut Vec<Action>) {
        if epoch < self.state.known {
            self.step_down(out);
            self.state.known = epoch;
            self.role = Role::Mirror(Mirror::default());
        }
    }

    /// Handles a mirror's proof that this leader lacks committed entries from this index on (§5.2 †). The leader's
    /// replica is lost, unless it has committed other entries in their place.
    fn on_missing(&mut self, now: Moment, from: Index, out: &mut Vec<Action>) {
        if self.state.committed().index < from {
            self.state.damaged.mark_lost(from);
            self.resign(now, out);
            self.state.report_damage(now, out);
        }
    }

    /// Adopts a higher epoch, and steps down if this replica leads (§5.1).
    fn observe_epoch(&mut self, epoch: Epoch, out: &mut Vec<Action>) {
        if epoch > self.state.known {
            self.state.known = epoch;
            self.step_down(out);
            if let Role::Mirror(mirror) = &mut self.role {
                mirror.reset();
            }
        }
    }

    fn step_down(&mut self, out: &mut Vec<Action>) {
        if self.is_leading() {
            self.role = Role::Mirror(Mirror::default());
            out.push(Action::Stepped);
        }
    }

    /// Gives up this epoch permanently, and asks the catalog for an election (§4.6).
    fn resign(&mut self, now: Moment, out: &mut Vec<Action>) {
        self.step_down(out);
        self.resigned = Some(now);
        out.push(Action::Resign);
    }

    /// Whether to offer this log for an unclean election, because the queue has no leader and no other election is
    /// possible (§6.3). The replica has left every earlier epoch by then, so its log no longer changes.
    fn wants_to_offer(&self) -> bool {
        self.state.assignment.as_deref().is_some_and(|assignment| {
            let me = self.state.me;
            let last_resort = assignment.last_resort && assignment.replicas.contains(&me.node);
            assignment.leader.is_none()
                && assignment.epoch == self.state.known
                && (last_resort || assignment.trailing.contains(&me.member()))
                && !assignment.offers.contains_key(&me)
        })
    }

    fn offer(&mut self, now: Moment, out: &mut Vec<Action>) {
        let due = self.offered.is_none_or(|at| now.micros_since(at) >= self.state.settings.proposal_retry);
        let last = self.state.log.last();
        if !due
            || !self.wants_to_offer()
            || !self.state.log.is_complete()
            || self.state.readable_index() < last.index
            || !self.state.disk.may_report()
        {
            return;
        }
        if let Some(to) = self.state.assignment.clone() {
            self.offered = Some(now);
            // A trailing replica's log is a prefix of the leader's. In any other replica, only applied entries are
            // known to be in the leader's log, and not even those if the replica has missed an unclean election.
            let kept = if to.trailing.contains(&self.state.me.member()) {
                self.state.log.next_offset()
            } else if self.state.log.last_unclean().epoch >= to.unclean {
                self.state.queue_state.next_offset()
            } else {
                Offset(0)
            };
            let next = self.state.log.offset_after_gap(to.epoch.next());
            out.push(Action::Offer { to, end: LogEnd { last, kept, next } });
        }
    }

    fn on_read(&mut self, now: Moment, reader: NodeId, first: Index, mut entries: Vec<Bytes>, out: &mut Vec<Action>) {
        if let Some(nth) = self.first_damaged(first, &entries) {
            entries.truncate(nth);
            self.on_damage(now, record::index_after(first, &entries), out);
        }
        if reader == self.state.me.node {
            return self.state.on_compaction_read(now, first, entries, self.replicated(), out);
        }
        self.state.answer_fetch(reader, first, &entries, out);
        if let Role::Leader(leader) = &mut self.role {
            leader.on_read(&self.state, now, reader, first, entries, out);
        }
    }

    /// Handles an unreadable entry (§5.4). This replica does not lead until a peer has supplied the entry.
    fn on_damage(&mut self, now: Moment, index: Index, out: &mut Vec<Action>) {
        let is_new = self.state.mark_damaged(index);
        mutate!(VouchForDamaged: return);
        if !is_new {
            return;
        }
        if self.is_leading() {
            self.resign(now, out);
        }
        self.state.report_damage(now, out);
        self.state.request_repair(now, out);
    }

    fn on_tick(&mut self, now: Moment, out: &mut Vec<Action>) {
        self.offer(now, out);
        self.state.continue_compaction(out);
        self.state.report_damage(now, out);
        match &mut self.role {
            Role::Leader(leader) => {
                if let Err(DiskStalled) = leader.on_tick(&mut self.state, now, out) {
                    self.resign(now, out);
                }
            }
            Role::Mirror(mirror) => {
                self.state.checkpoint(now, Index(u64::MAX), out);
                self.state.request_repair(now, out);
                if mirror.has_leader() {
                    self.state.check_repair_timeout(now);
                }
                let retry = self.state.settings.proposal_retry;
                let due = self.resigned.is_some_and(|asked| now.micros_since(asked) >= retry);
                if due && self.state.known == self.state.led {
                    self.resigned = Some(now);
                    out.push(Action::Resign);
                } else if self.state.known > self.state.led {
                    self.resigned = None;
                }
            }
        }
    }
}

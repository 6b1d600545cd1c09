//! A leader's replication state for one mirror, and the logic that sends entries to it (§4.1, §5.2, §5.3).

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Index, Member, Moment, NodeId, Offset, Position, Process, Version, mutate};

use crate::checkpoint;
use crate::message::{MirrorMessage, UncleanReset};
use crate::record;
use crate::replica_state::ReplicaState;
use crate::step::Action;

/// A mirror's description of its log in a [`MirrorMessage::Diverged`].
#[derive(Clone, Copy)]
pub(crate) struct DivergedReport<'a> {
    /// The end of the mirror's log.
    pub(crate) last: Position,
    /// Whether the mirror has applied entries that the leader lacks, so that it must be rebuilt.
    pub(crate) left_behind: bool,
    /// The first position of each epoch in the mirror's log.
    pub(crate) history: &'a [Position],
}

/// The phase of replication to a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The leader sends entries without waiting for replies.
    Streaming,
    /// The leader has computed the last entry that both logs share. It sends one batch after that entry and waits for
    /// the reply.
    Comparing {
        /// The index of that entry.
        common: Index,
    },
    /// The leader has sent a checkpoint and waits for the reply.
    Installing {
        /// The checkpoint's base, after which the log begins.
        base: Index,
    },
}

/// The state of one mirror in this epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) node: NodeId,
    /// The catalog version at which the leader added the mirror. Reports with an older version are about an earlier
    /// replica on that node (§6.6).
    pub(crate) since: Version,
    /// Whether the applied catalog shows the replica as lost, which allows it to discard entries at any time (§5.4).
    pub(crate) is_lost: bool,
    /// The node's connected process. Its disk identifies the member that can be in sync.
    pub(crate) process: Option<Process>,
    pub(crate) linked: bool,
    pub(crate) phase: Phase,
    /// The next entry to send.
    next: Index,
    /// The durable index that this process has reported in this epoch (§1). It never decreases.
    pub(crate) durable: Option<Index>,
    /// Unacknowledged entries: the index, the size in bytes, and the last index of the log at the
    /// time of sending.
    in_flight: VecDeque<(Index, usize, Index)>,
    in_flight_bytes: usize,
    reading: Option<Index>,
    /// When the leader last sent a request or received a reply.
    last_contact: Moment,
    /// When the durable index last advanced.
    pub(crate) advanced: Moment,
    /// The last entry that both logs share, according to the mirror's last
    /// [`MirrorMessage::Diverged`].
    common: Index,
    /// An unclean election has dropped entries that the mirror has applied, so it must be rebuilt (§5.2).
    left_behind: bool,
    /// The log's next offset at the time when the mirror first needed a rebuild. `None` if it needs none, or is in the
    /// in-sync, eligible or trailing set.
    rebuild_offset: Option<Offset>,
    /// The entry that completes the rebuild started in this epoch (§5.3).
    pub(crate) complete_at: Index,
    /// The commit index last sent to the mirror.
    sent_commit: Index,
    /// Until when the log is kept for this mirror (§5.3).
    kept_until: Moment,
}

impl Progress {
    /// Creates the state of a mirror before the first contact. The mirror is assumed to have the log up to `last`, and
    /// its link to be up until the driver reports a failure. Messages sent over a failed link are lost, and resent
    /// later.
    pub(crate) fn new(node: NodeId, since: Version, last: Index, now: Moment) -> Self {
        Self {
            node,
            since,
            is_lost: false,
            process: None,
            linked: true,
            phase: Phase::Streaming,
            next: last.next(),
            durable: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            reading: None,
            last_contact: now,
            advanced: now,
            common: Index(0),
            left_behind: false,
            rebuild_offset: None,
            complete_at: Index(0),
            sent_commit: Index(0),
            kept_until: Moment(0),
        }
    }

    pub(crate) fn member(&self) -> Option<Member> {
        self.process.map(Process::member)
    }

    /// Whether to accept a message from this process. A later boot replaces the earlier one, whose reports are
    /// discarded. A process with another disk is accepted only after a new link has come up.
    pub(crate) fn admit(&mut self, from: Process, now: Moment) -> bool {
        match self.process {
            Some(process) if process == from => {}
            Some(process) if process.member() != from.member() || process.boot > from.boot => return false,
            _ => self.set_process(from, now),
        }
        // A message proves that the link is up.
        self.linked = true;
        true
    }

    fn set_process(&mut self, process: Process, now: Moment) {
        if self.process != Some(process) {
            // §1: reports from another process do not count for this one.
            self.durable = None;
            self.left_behind = false;
            self.process = Some(process);
        }
        self.last_contact = now;
    }

    pub(crate) fn link_up(&mut self, state: &ReplicaState, now: Moment, process: Process, out: &mut Vec<Action>) {
        let stale = self.process.is_some_and(|known| known.member() == process.member() && known.boot > process.boot);
        if stale {
            return;
        }
        self.set_process(process, now);
        self.linked = true;
        self.probe(state, now, out);
    }

    pub(crate) fn link_down(&mut self) {
        self.linked = false;
    }

    /// Forgets the reported durable index. The mirror is asked again at the next tick.
    pub(crate) fn forget_report(&mut self) {
        self.durable = None;
        self.last_contact = Moment(0);
    }

    /// Whether the whole log has been sent, so that only the mirror's reports are outstanding.
    pub(crate) fn was_sent_all(&self, last: Index) -> bool {
        self.next > last && self.phase == Phase::Streaming
    }

    /// Whether the catalog keeps the mirror out of the in-sync set (§6.13).
    pub(crate) fn is_avoided(&self, state: &ReplicaState) -> bool {
        self.process.is_some_and(|process| state.avoided.contains(&process))
    }

    /// Whether the mirror has reported the whole log as durable.
    pub(crate) fn is_current(&self, last: Index) -> bool {
        self.durable == Some(last) && self.phase == Phase::Streaming
    }

    pub(crate) fn is_quiet(&self, state: &ReplicaState) -> bool {
        let last = state.log.last().index;
        let commit = state.queue_state.applied().index;
        if self.linked && self.is_suspended(state) {
            // The mirror waits for an operator, or for old messages to be consumed. Neither needs ticks.
            return true;
        }
        if self.linked { self.is_current(last) && self.sent_commit == commit } else { self.durable == Some(last) }
    }

    pub(crate) fn on_durable(&mut self, now: Moment, index: Index) {
        if self.durable.is_none_or(|durable| durable < index) {
            self.durable = Some(index);
            self.advanced = now;
        }
        self.last_contact = now;
        while self.in_flight.front().is_some_and(|(sent, ..)| *sent <= index) {
            if let Some((_, bytes, _)) = self.in_flight.pop_front() {
                self.in_flight_bytes -= bytes;
            }
        }
        match self.phase {
            Phase::Comparing { common } if index < common => {}
            Phase::Installing { base } if index < base => {}
            Phase::Comparing { .. } | Phase::Streaming => {
                self.phase = Phase::Streaming;
                self.next = self.next.max(index.next());
            }
            Phase::Installing { .. } => {
                self.phase = Phase::Streaming;
                self.left_behind = false;
                self.next = index.next();
            }
        }
    }

    /// Handles a mirror's rejection of an append by finding the last entry that both logs share (§5.2).
    pub(crate) fn on_diverged(
        &mut self,
        state: &ReplicaState,
        now: Moment,
        report: DivergedReport<'_>,
        out: &mut Vec<Action>,
    ) {
        let DivergedReport { last, left_behind, history } = report;
        let common = state.log.last_common_index(history, last).max(self.durable.unwrap_or_default());
        // A mirror rejects every append in flight. Only the first rejection matters.
        let fresh = now.micros_since(self.last_contact) < state.settings.resend;
        let known = match self.phase {
            Phase::Streaming => false,
            Phase::Comparing { common: found } => found == common,
            Phase::Installing { base } => common < base || common == Index(0),
        };
        let known = known && self.left_behind == left_behind;
        if known && fresh {
            return;
        }
        self.common = common;
        self.left_behind = left_behind;
        self.forget_in_flight();
        // The mirror has also ignored the commit index in that message.
        self.sent_commit = Index(0);
        self.next = common.next();
        self.phase = Phase::Comparing { common };
        if common == Index(0) {
            self.mark_for_rebuild(state);
        }
        self.replicate(state, now, out);
    }

    fn is_counted(&self, state: &ReplicaState) -> bool {
        let counts = |member| state.assignment.as_ref().is_some_and(|assignment| assignment.counts(&member));
        self.member().is_some_and(counts)
    }

    /// Records that the mirror needs a rebuild, unless it is in the in-sync, eligible or trailing set.
    fn mark_for_rebuild(&mut self, state: &ReplicaState) {
        if self.rebuild_offset.is_none() && !self.is_counted(state) {
            self.rebuild_offset = Some(state.log.next_offset());
        }
    }

    /// Cancels the rebuild: the mirror is in the in-sync, eligible or trailing set, so it has a log to continue from.
    pub(crate) fn cancel_rebuild(&mut self) {
        self.rebuild_offset = None;
    }

    pub(crate) fn needs_rebuild(&self) -> bool {
        self.rebuild_offset.is_some()
    }

    /// Whether manual synchronization suspends replication to the mirror (§5.3). Replication resumes when an operator
    /// allows the rebuild, or when all messages that predate the need for it are settled.
    pub(crate) fn is_suspended(&self, state: &ReplicaState) -> bool {
        let Some(boundary) = self.rebuild_offset else { return false };
        let manual = state.assignment.as_ref().and_then(|assignment| assignment.manual.as_ref());
        let allowed = |allowed: &BTreeSet<Member>| self.member().is_some_and(|member| allowed.contains(&member));
        let oldest = state.queue_state.live().first().map_or(state.queue_state.next_offset(), Offset);
        manual.is_some_and(|manual| !allowed(manual)) && oldest < boundary
    }

    fn forget_in_flight(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Whether the send window has room. Out-of-sync mirrors get a smaller window for committed entries, so that
    /// catching up barely slows the queue. They still receive entries faster than new ones are appended, so they
    /// eventually catch up (§5.3).
    fn has_room(&self, state: &ReplicaState) -> bool {
        let settings = &state.settings;
        let Some((_, _, end)) = self.in_flight.front() else { return true };
        let appended = state.log.last().index.0.saturating_sub(end.0);
        self.in_flight_bytes < settings.window_bytes
            && (self.in_flight_bytes < settings.catch_up_bytes
                || self.next > state.queue_state.applied().index
                || (self.in_flight.len() as u64) * 100 < appended.saturating_mul(settings.catch_up_percent)
                || self.is_counted(state))
    }

    /// Whether the mirror cannot continue from its own log.
    fn needs_install(&self, state: &ReplicaState) -> bool {
        // Even a log that has released nothing cannot be replayed if it has merged entries (§5.3).
        let lacks_merged =
            || self.next == Index(1) && self.complete_at < state.log.merged_limit && !self.is_node_counted(state);
        self.next <= state.log.local_base() || self.left_behind || lacks_merged()
    }

    /// Sends as many entries as the window allows, from memory or from the store.
    pub(crate) fn replicate(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let settings = &state.settings;
        if self.needs_install(state) {
            self.mark_for_rebuild(state);
        }
        if self.is_suspended(state) {
            return;
        }
        while self.linked && self.next <= state.log.last().index && self.reading.is_none() {
            let open = match self.phase {
                Phase::Streaming => self.has_room(state),
                Phase::Comparing { .. } => self.in_flight.is_empty(),
                Phase::Installing { .. } => false,
            };
            if !open {
                return;
            }
            if self.needs_install(state) {
                return self.install(state, now, out);
            }
            let mut entries = Vec::new();
            let mut bytes = 0;
            let mut at = self.next;
            while let Some(pending) = state.log.pending(at)
                && let Some(entry) = pending.bytes()
            {
                if !entries.is_empty() && bytes + entry.len() > settings.batch_bytes {
                    break;
                }
                bytes += entry.len();
                entries.push(entry.clone());
                at = pending.entry.position.index.next();
            }
            if entries.is_empty() {
                // The entry is not in memory, so it is in the store.
                self.reading = Some(self.next);
                out.push(Action::Read { reader: self.node, first: self.next, max_bytes: settings.read_bytes });
                return;
            }
            self.send(state, now, entries, out);
        }
    }

    /// Sends entries that were read for this mirror. The caller has checked them.
    pub(crate) fn on_read(
        &mut self,
        state: &ReplicaState,
        now: Moment,
        first: Index,
        entries: Vec<Bytes>,
        out: &mut Vec<Action>,
    ) {
        if self.reading != Some(first) {
            return;
        }
        self.reading = None;
        if self.is_suspended(state) {
            return;
        }
        if self.next == first && !entries.is_empty() && self.linked && !matches!(self.phase, Phase::Installing { .. }) {
            self.send(state, now, entries, out);
            self.replicate(state, now, out);
        } else if self.next != first || first <= state.log.local_base() {
            self.replicate(state, now, out);
        }
    }

    /// The catalog version sent to the mirror, which names it as a replica.
    fn version(&self, state: &ReplicaState) -> Version {
        state.assignment.as_ref().map_or(self.since, |assignment| assignment.version)
    }

    /// Sends an append with these entries, which begin at `next`, or an empty one.
    fn send(&mut self, state: &ReplicaState, now: Moment, entries: Vec<Bytes>, out: &mut Vec<Action>) {
        let Some(prev) = state.log.position_at(Index(self.next.0.saturating_sub(1))) else { return };
        for entry in &entries {
            self.next = record::index_after(self.next, std::slice::from_ref(entry));
            self.in_flight.push_back((self.next.before(), entry.len(), state.log.last().index));
            self.in_flight_bytes += entry.len();
        }
        self.last_contact = now;
        self.sent_commit = state.queue_state.applied().index;
        let unclean = state.log.last_unclean();
        let version = self.version(state);
        let commit = self.sent_commit;
        let proven = Some(state.is_proven);
        let message = MirrorMessage::Append { epoch: state.known, version, prev, commit, unclean, proven, entries };
        out.push(Action::Send { to: self.node, message });
    }

    /// Rebuilds the mirror from a checkpoint at the log's base, because it needs released entries or was left behind
    /// (§5.3).
    ///
    /// A node in the in-sync, eligible or trailing set gets no checkpoint. Its log ends before the base only if its
    /// disk has lost entries. It is sent an append that follows the base instead, which makes it detect the loss and
    /// leave the set.
    fn install(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        if state.assignment.is_none() {
            return;
        }
        let base = state.log.local_base();
        if self.is_node_counted(state) {
            if self.next <= base && now.micros_since(self.last_contact) >= state.settings.resend {
                self.probe_base(state, now, out);
            }
            return;
        }
        self.forget_in_flight();
        self.phase = Phase::Installing { base };
        self.next = base.next();
        self.last_contact = now;
        self.kept_until = now.plus_micros(state.settings.catch_up_timeout);
        self.complete_at = checkpoint::rebuild_end(&state.log, &state.queue_state).index;
        let checkpoint = checkpoint::encode_base(state.queue, state.known, &state.log, &state.queue_state);
        let unclean = state.log.last_unclean();
        let common = self.common;
        // Set if the mirror asked for it, or if its entries after `common` may have been confirmed.
        let reset = (self.left_behind || unclean.index > common).then_some(UncleanReset { unclean, common });
        let message = MirrorMessage::Install { epoch: state.known, version: self.version(state), checkpoint, reset };
        out.push(Action::Send { to: self.node, message });
    }

    /// Whether the node is in the in-sync, eligible or trailing set, with any disk.
    fn is_node_counted(&self, state: &ReplicaState) -> bool {
        state.assignment.as_ref().is_some_and(|assignment| {
            let mut counted = assignment.isr.iter().chain(&assignment.eligible).chain(&assignment.trailing);
            counted.any(|member| member.node == self.node)
        })
    }

    /// Sends an empty append that follows the log's base.
    fn probe_base(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let next = std::mem::replace(&mut self.next, state.log.local_base().next());
        self.send(state, now, Vec::new(), out);
        self.next = next;
    }

    /// The highest index that this mirror allows the leader to release.
    pub(crate) fn release_limit(&self, state: &ReplicaState, now: Moment) -> Index {
        if !self.linked || now >= self.kept_until || self.is_suspended(state) {
            return Index(u64::MAX);
        }
        match self.phase {
            Phase::Installing { base } => base,
            Phase::Comparing { .. } | Phase::Streaming => self.durable.unwrap_or_default(),
        }
    }

    /// Sends a message that the mirror must reply to.
    fn probe(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let lacks_base = self.next <= state.log.local_base();
        mutate!(KeepEmptiedMember: let lacks_base = false);
        match self.phase {
            // An append before the base would match, and the member would never detect its loss.
            Phase::Streaming if lacks_base && self.is_node_counted(state) => self.probe_base(state, now, out),
            // The mirror either acknowledges everything sent so far, or reports where its log diverges.
            Phase::Streaming => self.send(state, now, Vec::new(), out),
            Phase::Comparing { common } => {
                self.forget_in_flight();
                self.next = common.next();
                if self.linked && self.next <= state.log.last().index && !self.is_suspended(state) {
                    self.replicate(state, now, out);
                    self.last_contact = now;
                } else {
                    self.send(state, now, Vec::new(), out);
                }
            }
            Phase::Installing { .. } if self.is_suspended(state) => {}
            Phase::Installing { .. } => self.install(state, now, out),
        }
    }

    /// Repeats what the mirror has not answered, and sends it the commit index unless the leader `expects_append`.
    pub(crate) fn on_tick(&mut self, state: &ReplicaState, now: Moment, expects_append: bool, out: &mut Vec<Action>) {
        // A failed link is probed too, at a longer interval, so that the protocol recovers even if the driver does not
        // report the reconnection.
        let timeout = if self.linked { state.settings.resend } else { state.settings.mirror_timeout };
        let silent = now.micros_since(self.last_contact) >= timeout;
        // Wait briefly before sending the commit index on its own, because the next append would carry it.
        let is_idle =
            self.linked && !expects_append && now.micros_since(self.last_contact) >= state.settings.resend / 4;
        if silent && !self.is_current(state.log.last().index) && !(self.linked && self.is_suspended(state)) {
            self.probe(state, now, out);
        } else if is_idle && self.sent_commit < state.queue_state.applied().index && self.phase == Phase::Streaming {
            // No append has carried the latest commit index yet.
            self.send(state, now, Vec::new(), out);
        }
        self.replicate(state, now, out);
    }
}

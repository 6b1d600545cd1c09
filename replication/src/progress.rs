//! What a leader knows about one mirror, and how it feeds the mirror (§4.1, §5.2, §5.3).

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::checkpoint;
use crate::message::{Anew, MirrorMessage};
use crate::mutation::{self, Mutation};
use crate::replica_state::ReplicaState;
use crate::step::Action;
use crate::types::{Index, Member, Moment, NodeId, Offset, Position, Process, Version};

/// The stage of contact with a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// The leader sends entries without waiting for answers.
    Streaming,
    /// The last entry that both logs share was computed. The leader sends one batch after it and
    /// waits for the answer.
    Comparing {
        /// The index of that entry.
        common: Index,
    },
    /// The leader sent a checkpoint and waits for the answer.
    Installing {
        /// The checkpoint's base, after which the log begins.
        base: Index,
    },
}

/// The state of one mirror in this epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) node: NodeId,
    /// The catalog version with which the leader took the mirror in. Reports with an older version
    /// are about an earlier copy (§6.6).
    pub(crate) since: Version,
    /// The node's process that is in contact. Its disk is the member that can be in sync.
    pub(crate) process: Option<Process>,
    pub(crate) linked: bool,
    pub(crate) phase: Phase,
    /// The next entry to send.
    next: Index,
    /// The durable index that this process has reported in this epoch (§1). It never goes back.
    pub(crate) durable: Option<Index>,
    /// Unacknowledged entries: the index, the size in bytes, and the last index of the log at the
    /// time of sending.
    in_flight: VecDeque<(Index, usize, Index)>,
    in_flight_bytes: usize,
    reading: Option<Index>,
    /// When the leader last sent something that needs an answer, or received an answer.
    asked: Moment,
    /// When the durable index last advanced.
    pub(crate) advanced: Moment,
    /// The last entry that both logs share, according to the mirror's last
    /// [`MirrorMessage::Diverged`].
    common: Index,
    /// An unclean election has dropped entries that the mirror has applied, so it can only start
    /// anew (§5.2).
    left_behind: bool,
    /// Set while the mirror needs a new copy and is in no set that counts. All messages below this
    /// offset are older than that.
    anew: Option<Offset>,
    /// The entry with which the copy sent to it in this epoch is complete (§5.3).
    pub(crate) whole: Index,
    /// The commit index last sent to the mirror.
    told: Index,
    /// Until when the log is kept for this mirror (§5.3).
    kept_until: Moment,
}

impl Progress {
    /// Creates the state of a mirror before the first contact. The mirror is assumed to have the
    /// log up to `last`, and its link to be up until the driver says otherwise. What is sent over a
    /// broken link is lost and sent again later.
    pub(crate) fn new(node: NodeId, since: Version, last: Index, now: Moment) -> Self {
        Self {
            node,
            since,
            process: None,
            linked: true,
            phase: Phase::Streaming,
            next: last.next(),
            durable: None,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            reading: None,
            asked: now,
            advanced: now,
            common: Index(0),
            left_behind: false,
            anew: None,
            whole: Index(0),
            told: Index(0),
            kept_until: Moment(0),
        }
    }

    pub(crate) fn member(&self) -> Option<Member> {
        self.process.map(Process::member)
    }

    /// Whether a message from this process counts. A later boot replaces the earlier one, whose
    /// reports are then forgotten. A process with another disk is accepted only after a new link
    /// came up.
    pub(crate) fn admit(&mut self, from: Process, now: Moment) -> bool {
        match self.process {
            Some(process) if process == from => {}
            Some(process) if process.member() != from.member() || process.boot > from.boot => return false,
            _ => self.meet(from, now),
        }
        // A message proves that the link is up.
        self.linked = true;
        true
    }

    fn meet(&mut self, process: Process, now: Moment) {
        if self.process != Some(process) {
            // §1: what another process has reported does not count for this one.
            self.durable = None;
            self.left_behind = false;
            self.process = Some(process);
        }
        self.asked = now;
    }

    pub(crate) fn link_up(&mut self, state: &ReplicaState, now: Moment, process: Process, out: &mut Vec<Action>) {
        let stale = self.process.is_some_and(|known| known.member() == process.member() && known.boot > process.boot);
        if stale {
            return;
        }
        self.meet(process, now);
        self.linked = true;
        self.ask(state, now, out);
    }

    pub(crate) fn link_down(&mut self) {
        self.linked = false;
    }

    /// Forgets the reported durable index. The mirror is asked again at the next tick.
    pub(crate) fn forget_report(&mut self) {
        self.durable = None;
        self.asked = Moment(0);
    }

    /// Whether the mirror has reported the whole log as durable.
    pub(crate) fn is_current(&self, last: Index) -> bool {
        self.durable == Some(last) && self.phase == Phase::Streaming
    }

    pub(crate) fn is_quiet(&self, state: &ReplicaState) -> bool {
        let (last, commit) = (state.log.last().index, state.queue_state.applied().index);
        if self.linked && self.waits(state) {
            // It waits for an operator, or for old messages to be consumed. Neither needs ticks.
            return true;
        }
        if self.linked { self.is_current(last) && self.told == commit } else { self.durable == Some(last) }
    }

    pub(crate) fn on_durable(&mut self, now: Moment, index: Index) {
        if self.durable.is_none_or(|durable| durable < index) {
            self.durable = Some(index);
            self.advanced = now;
        }
        self.asked = now;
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

    /// The mirror lacks the entry before the ones sent. Finds the last entry that both logs share
    /// (§5.2).
    pub(crate) fn on_diverged(
        &mut self,
        state: &ReplicaState,
        now: Moment,
        (last, left_behind, history): (Position, bool, &[Position]),
        out: &mut Vec<Action>,
    ) {
        let common = state.log.common_with(history, last).max(self.durable.unwrap_or_default());
        // A mirror gives this answer to every append in flight. Only the first answer matters.
        let fresh = now.micros_since(self.asked) < state.settings.resend;
        let known = match self.phase {
            Phase::Streaming => false,
            Phase::Comparing { common: found } => found == common,
            Phase::Installing { base } => common < base,
        };
        let known = known && self.left_behind == left_behind;
        if known && fresh {
            return;
        }
        self.common = common;
        self.left_behind = left_behind;
        self.forget_in_flight();
        // The mirror has also ignored the commit index in that message.
        self.told = Index(0);
        self.next = common.next();
        self.phase = Phase::Comparing { common };
        if common == Index(0) {
            self.starts_anew(state);
        }
        self.feed(state, now, out);
    }

    fn is_counted(&self, state: &ReplicaState) -> bool {
        let counts = |member| state.assignment.as_ref().is_some_and(|assignment| assignment.counts(&member));
        self.member().is_some_and(counts)
    }

    /// Notes that the mirror needs a new copy, unless it is in a set that counts.
    fn starts_anew(&mut self, state: &ReplicaState) {
        if self.anew.is_none() && !self.is_counted(state) {
            self.anew = Some(state.log.next_offset());
        }
    }

    /// The mirror is in a set that counts, so it has a copy to continue from.
    pub(crate) fn counts(&mut self) {
        self.anew = None;
    }

    pub(crate) fn is_anew(&self) -> bool {
        self.anew.is_some()
    }

    /// Whether the mirror is sent nothing for the time being, under manual synchronization (§5.3).
    /// It waits until an operator allows a new copy, or until all messages are gone that were there
    /// before the mirror needed one.
    pub(crate) fn waits(&self, state: &ReplicaState) -> bool {
        let Some(came) = self.anew else { return false };
        let manual = state.assignment.as_ref().and_then(|assignment| assignment.manual.as_ref());
        let called = |called: &BTreeSet<Member>| self.member().is_some_and(|member| called.contains(&member));
        let oldest = state.queue_state.live().first().map_or(state.queue_state.next_offset(), Offset);
        manual.is_some_and(|manual| !called(manual)) && oldest < came
    }

    fn forget_in_flight(&mut self) {
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Whether the send window has room. For committed entries, out-of-sync mirrors get a smaller
    /// window, so catch-up barely slows the queue. They still get more than comes in meanwhile, so
    /// catch-up ends (§5.3).
    fn has_room(&self, state: &ReplicaState) -> bool {
        let settings = &state.settings;
        let Some((_, _, end)) = self.in_flight.front() else { return true };
        let came = state.log.last().index.0.saturating_sub(end.0);
        self.in_flight_bytes < settings.window_bytes
            && (self.in_flight_bytes < settings.catch_up_bytes
                || self.next > state.queue_state.applied().index
                || (self.in_flight.len() as u64) * 100 < came.saturating_mul(settings.catch_up_percent)
                || self.is_counted(state))
    }

    /// Sends what the window allows, from memory or by reading the store.
    pub(crate) fn feed(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let settings = &state.settings;
        if self.next <= state.log.base().index || self.left_behind {
            self.starts_anew(state);
        }
        if self.waits(state) {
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
            if self.next <= state.log.base().index || self.left_behind {
                return self.install(state, now, out);
            }
            let mut entries = Vec::new();
            let mut bytes = 0;
            let mut at = self.next;
            while let Some(entry) = state.log.pending(at).and_then(|pending| pending.bytes()) {
                if !entries.is_empty() && bytes + entry.len() > settings.batch_bytes {
                    break;
                }
                bytes += entry.len();
                entries.push(entry.clone());
                at = at.next();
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
        if self.waits(state) {
            return;
        }
        if self.next == first && !entries.is_empty() && self.linked && !matches!(self.phase, Phase::Installing { .. }) {
            self.send(state, now, entries, out);
            self.feed(state, now, out);
        } else if self.next != first || first <= state.log.base().index {
            self.feed(state, now, out);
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
            self.in_flight.push_back((self.next, entry.len(), state.log.last().index));
            self.in_flight_bytes += entry.len();
            self.next = self.next.next();
        }
        self.asked = now;
        self.told = state.queue_state.applied().index;
        let unclean = state.log.last_unclean();
        let version = self.version(state);
        let (commit, proven) = (self.told, Some(state.is_proven));
        let message = MirrorMessage::Append { epoch: state.known, version, prev, commit, unclean, proven, entries };
        out.push(Action::Send { to: self.node, message });
    }

    /// §5.3: starts the mirror anew from a checkpoint at the log's base, if it needs entries that
    /// are no longer kept or was left behind. A node in a set that counts gets no checkpoint. The
    /// log of such a member ends before the base only if its disk has lost entries. An append names the base, so that it
    /// leaves the set.
    fn install(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        if state.assignment.is_none() {
            return;
        }
        let base = state.log.base().index;
        if self.is_node_counted(state) {
            if self.next <= base && now.micros_since(self.asked) >= state.settings.resend {
                self.name_base(state, now, out);
            }
            return;
        }
        self.forget_in_flight();
        self.phase = Phase::Installing { base };
        self.next = base.next();
        self.asked = now;
        self.kept_until = now.plus_micros(state.settings.catch_up_timeout);
        self.whole = state.queue_state.applied().index;
        let checkpoint = checkpoint::encode_base(state.queue, state.known, &state.log, &state.queue_state);
        let (unclean, common) = (state.log.last_unclean(), self.common);
        // Set if the mirror asked for it, or if its entries after `common` may have been confirmed.
        let anew = (self.left_behind || unclean.index > common).then_some(Anew { unclean, common });
        let message = MirrorMessage::Install { epoch: state.known, version: self.version(state), checkpoint, anew };
        out.push(Action::Send { to: self.node, message });
    }

    /// Whether the node is in a set that counts, with any disk.
    fn is_node_counted(&self, state: &ReplicaState) -> bool {
        state.assignment.as_ref().is_some_and(|assignment| {
            let mut counted = assignment.isr.iter().chain(&assignment.eligible).chain(&assignment.trailing);
            counted.any(|member| member.node == self.node)
        })
    }

    /// Sends an empty append that follows the log's base.
    fn name_base(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let next = std::mem::replace(&mut self.next, state.log.base().index.next());
        self.send(state, now, Vec::new(), out);
        self.next = next;
    }

    /// The index up to which the log may be released, as far as this mirror is concerned.
    pub(crate) fn hold(&self, state: &ReplicaState, now: Moment) -> Index {
        if !self.linked || now >= self.kept_until || self.waits(state) {
            return Index(u64::MAX);
        }
        match self.phase {
            Phase::Installing { base } => base,
            Phase::Comparing { .. } | Phase::Streaming => self.durable.unwrap_or_default(),
        }
    }

    /// Sends something that the mirror has to answer.
    fn ask(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let lacks_base = self.next <= state.log.base().index && !mutation::on(Mutation::KeepEmptiedMember);
        match self.phase {
            // An append before the base would match, and the member would never learn what it has lost.
            Phase::Streaming if lacks_base && self.is_node_counted(state) => self.name_base(state, now, out),
            // The mirror answers whether it has everything sent so far or where its log diverges.
            Phase::Streaming => self.send(state, now, Vec::new(), out),
            Phase::Comparing { common } => {
                self.forget_in_flight();
                self.next = common.next();
                if self.linked && self.next <= state.log.last().index && !self.waits(state) {
                    self.feed(state, now, out);
                    self.asked = now;
                } else {
                    self.send(state, now, Vec::new(), out);
                }
            }
            Phase::Installing { .. } if self.waits(state) => {}
            Phase::Installing { .. } => self.install(state, now, out),
        }
    }

    pub(crate) fn on_tick(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        // A broken link is tried too, but rarely. So the protocol works even if the driver does not
        // report that the link is back.
        let patience = if self.linked { state.settings.resend } else { state.settings.mirror_timeout };
        let silent = now.micros_since(self.asked) >= patience;
        // An append that comes soon tells the commit index for free.
        let is_idle = self.linked && now.micros_since(self.asked) >= state.settings.resend / 4;
        if silent && !self.is_current(state.log.last().index) && !(self.linked && self.waits(state)) {
            self.ask(state, now, out);
        } else if is_idle && self.told < state.queue_state.applied().index && self.phase == Phase::Streaming {
            // No append has told the mirror the newest commit index yet.
            self.send(state, now, Vec::new(), out);
        }
        self.feed(state, now, out);
    }
}

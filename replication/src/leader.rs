//! The leader role (§4). A leader appends entries, replicates them to the mirrors, commits them once all required
//! replicas have them on disk, and maintains the in-sync set.

mod commit;
mod copying;
mod counting;
mod named;
mod publishing;
mod review;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Assignment, Epoch, Index, Member, Moment, NodeId, Offset, Position, Process, Version, mutate};

use self::publishing::PublishHeader;
use crate::counters::Counters;
use crate::entry_builder::{EntryBuilder, Pace};
use crate::isr::{AppendTimes, InSync};
use crate::keys::Keys;
use crate::notes::Note;
use crate::producers::Producers;
use crate::progress::{DivergedReport, Phase, Progress};
use crate::record::{self, Entry, EntryHeader, Layout, Record};
use crate::replica::{MirrorState, MirrorStatus};
use crate::replica_state::ReplicaState;
use crate::session::SessionTable;
use crate::settings::TableLimits;
use crate::step::{Action, Proposal, Terms};
use crate::trail::Trail;

/// The leader of one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Leader {
    /// The last index of the log at takeover or, after an unclean election, the index of this
    /// leader's first entry. A mirror must have the log up to here to be in sync (§4.4).
    takeover: Index,
    builder: EntryBuilder,
    pace: Pace,
    /// Publishers' sessions as of the end of the log, committed or not (§4.8).
    appended: SessionTable,
    /// Deduplication keys of messages that may not be committed yet.
    keys: Keys,
    /// Named producers as of the end of the log (§4.10).
    producers: Producers,
    table_limits: TableLimits,
    /// The last [`Note::MaxTimestamp`] in the log.
    max_timestamp: Option<u64>,
    /// The time of this epoch's last entry with messages.
    message_time: u64,
    /// The counters, including the next entry.
    counters: Counters,
    /// The last counters in the log.
    noted: Counters,
    /// Boxed, because a B-tree node always allocates room for eleven values.
    mirrors: BTreeMap<NodeId, Box<Progress>>,
    in_sync: InSync,
    append_times: AppendTimes,
    /// Used only if the plan has a `max-lag`.
    trail: Trail,
    /// The number of the next reservation (§4.9). It is above all numbers of earlier epochs, even
    /// those that an unclean election has dropped.
    next_reservation: u64,
}

/// The number of low bits in a reservation number that count within an epoch. The epoch occupies the bits above.
const RESERVATION_BITS: u32 = 40;
/// For [`Proposal::NumberByTime`]: how many reservation numbers and offsets correspond to one millisecond, and how many
/// milliseconds to one epoch.
const RESERVATIONS_PER_MILLI: u64 = 1 << 21;
const OFFSETS_PER_MILLI: u64 = 1 << 11;
const EPOCH_MILLIS: u64 = 100;

/// An entry is sealed when it has this many offsets. Batches can reach the limit with few bytes.
const MAX_OFFSETS: u64 = 1 << 20;

/// The leader's disk has stalled, so it must resign (§4.6).
pub(crate) struct DiskStalled;

/// A mirror's report in a [`crate::message::MirrorMessage::Durable`].
#[derive(Clone, Copy)]
pub(crate) struct DurableReport {
    /// The epoch in which the logs were found to match.
    pub(crate) epoch: Epoch,
    /// The highest catalog version that the mirror has received from a leader (§6.6).
    pub(crate) version: Version,
    /// The mirror's durable index.
    pub(crate) index: Index,
}

impl Leader {
    /// Takes over the queue. The uncommitted tail of the log is committed in the new epoch (§6.4).
    pub(crate) fn begin(state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) -> Self {
        assert!(state.led == state.known, "a replica leads only the highest epoch that it knows");
        assert!(state.damage().is_none(), "a damaged replica does not lead");
        assert!(
            state.assignment.as_ref().is_some_and(|assignment| assignment.isr.contains(&state.me.member())),
            "only a member of the in-sync set leads"
        );
        let counters = counting::inherited(state);
        let mut leader = Self {
            takeover: state.log.last().index,
            builder: EntryBuilder::default(),
            pace: Pace::default(),
            appended: state.queue_state.sessions().clone(),
            keys: Keys::default(),
            producers: state.queue_state.notes().map(|notes| notes.producers().clone()).unwrap_or_default(),
            table_limits: state.settings.tables,
            max_timestamp: named::inherited_max_timestamp(state),
            message_time: 0,
            counters,
            noted: counters,
            mirrors: BTreeMap::new(),
            in_sync: InSync::default(),
            append_times: AppendTimes::default(),
            trail: Trail::default(),
            next_reservation: state.known.0 << RESERVATION_BITS,
        };
        leader.inherit_uncommitted(state);
        out.push(Action::Leading);
        leader.adopt_isr(state, now);
        leader.update_mirrors(state, now, out);
        // An earlier unclean leader may have crashed before it marked its start in the log.
        let marked = state.log.last_unclean().epoch;
        let unclean = state.assignment.as_ref().is_some_and(|assignment| assignment.unclean > marked);
        if unclean {
            leader.prepare_unclean_start(state);
        }
        mutate!(UnmarkedStart: let unclean = false);
        leader.builder.epoch_start(state.me, unclean);
        leader.append(state, now, out);
        leader
    }

    /// Brings the sessions, keys and producers from the committed state up to the end of the log (§4.8).
    fn inherit_uncommitted(&mut self, state: &ReplicaState) {
        mutate!(ForgetSessions: { self.appended = SessionTable::default(); return; });
        mutate!(ForgetTailSessions: return);
        for record in state.log.ahead_of_state().flat_map(|entry| &entry.records) {
            match record {
                Record::Publish { session, floor, runs } | Record::Duplicate { session, floor, runs, .. } => {
                    self.appended.publish(*session, *floor, runs);
                }
                Record::Refuse { session, floor, runs, .. } => self.appended.refuse(*session, *floor, runs),
                Record::Keys { keys, .. } => {
                    for &(key, until) in keys {
                        self.keys.insert(key, until);
                    }
                }
                Record::Arrived { queue, floor, runs } => self.appended.arrived(*queue, *floor, runs),
                Record::EndSession(session) => self.appended.end(session),
                Record::EndOrigin(queue) => self.appended.end_origin(queue),
                Record::Note(Note::Producer { name, state }) => self.producers.set(name, state.clone()),
                _ => {}
            }
        }
    }

    /// Allows for other logs that are longer than this one after an unclean election (§6.3). Their replicas are in sync
    /// only once they have the entry that marks the unclean start, and the offsets of their messages are not reused.
    fn prepare_unclean_start(&mut self, state: &mut ReplicaState) {
        let first_entry = self.takeover.next();
        mutate!(JoinBeforeMark: let first_entry = self.takeover);
        self.takeover = first_entry;
        mutate!(NoGap: return);
        state.log.skip_gap(state.known);
    }

    /// Handles a newer assignment within this epoch.
    pub(crate) fn on_assigned(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        self.adopt_isr(state, now);
        self.update_mirrors(state, now, out);
        self.commit(state, now, out);
        self.review(state, now, out);
    }

    /// Adopts the in-sync set of the applied catalog, regardless of who proposed it.
    fn adopt_isr(&mut self, state: &ReplicaState, now: Moment) {
        if let Some(assignment) = state.assignment.as_deref() {
            let mirrors = &self.mirrors;
            let process = |member: Member| {
                let connected = mirrors.get(&member.node).and_then(|mirror| mirror.process);
                connected.filter(|process| process.member() == member)
            };
            self.in_sync.on_assigned(assignment, process, &state.settings, now);
        }
    }

    /// Updates the set of mirrors, and replicates to each. Every other replica is a mirror, and so is every other
    /// member of the in-sync and trailing sets.
    fn update_mirrors(&mut self, state: &ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let Some(assignment) = state.assignment.as_deref() else { return };
        let wanted = |node: &NodeId| {
            let counts = |set: &BTreeSet<Member>| set.iter().any(|member| member.node == *node);
            *node != state.me.node
                && (assignment.replicas.contains(node) || counts(&assignment.isr) || counts(&assignment.trailing))
        };
        // §5.4 †: reports from a lost replica do not apply to its replacement.
        let lost = |node: &NodeId| assignment.damaged.iter().any(|(process, d)| d.lost && process.node == *node);
        self.mirrors.retain(|node, _| wanted(node) && !lost(node));
        let members = assignment.isr.iter().chain(&assignment.trailing).map(|member| member.node);
        let nodes = assignment.replicas.iter().copied().chain(members);
        for node in nodes.filter(wanted) {
            let last = state.log.last().index;
            self.mirrors.entry(node).or_insert_with(|| Box::new(Progress::new(node, assignment.version, last, now)));
        }
        // A mirror's rebuild may have been waiting for its removal from the in-sync set.
        for mirror in self.mirrors.values_mut() {
            let was_lost = std::mem::replace(&mut mirror.is_lost, lost(&mirror.node));
            if was_lost {
                // It may have been lost again since it reported, which the catalog cannot tell from the first loss.
                mirror.since = assignment.version;
                mirror.forget_report();
            }
            if mirror.member().is_some_and(|member| assignment.counts(&member)) {
                mirror.cancel_rebuild();
            }
            mirror.replicate(state, now, out);
        }
    }

    pub(crate) fn propose(&mut self, state: &mut ReplicaState, now: Moment, proposal: Proposal, out: &mut Vec<Action>) {
        match proposal {
            Proposal::Publish { session, floor, prev, messages, terms } => {
                let header = PublishHeader { session, floor, prev };
                match terms {
                    Some(terms) if terms.copies_stream => {
                        self.publish_copies(header, messages, *terms, state, now, out)
                    }
                    Some(terms) => self.publish(header, messages, *terms, state, out),
                    None => self.publish(header, messages, Terms::default(), state, out),
                }
            }
            Proposal::Block(published) => self.publish_block(published, state, out),
            Proposal::Settle { offsets, exit } => {
                self.counters.exits[exit] += offsets.len() as u64;
                self.builder.settle(offsets, exit.in_log());
            }
            Proposal::SettleRanges { ranges, exit } => {
                self.counters.exits[exit] += counting::live_within(&ranges, self.next_offset(state), state);
                self.builder.settle_ranges(ranges, exit.in_log());
            }
            Proposal::Return { offsets } => self.builder.add_returns(offsets),
            Proposal::Reserve { site, offsets } => {
                let first = self.next_reservation;
                self.next_reservation += offsets.len() as u64;
                self.builder.reserve(site, first, &offsets);
            }
            Proposal::Reclaim { offsets } => self.builder.reclaim(&offsets),
            Proposal::Note(note) => self.note(note),
            Proposal::Keys { mut keys, max_keys } => {
                // The proposer sees only committed keys, and must not end one that a new message has just renewed.
                keys.retain(|(key, until)| *until > 0 || !self.keys.contains(*key));
                self.builder.keys(keys, max_keys);
            }
            // The watermark never decreases, so this record has no effect.
            Proposal::Flush => self.builder.flush(),
            Proposal::Watermark(offset) => self.builder.watermark(offset),
            Proposal::EndSession(session) => {
                if self.appended.get(&session).is_some() {
                    self.appended.end(&session);
                    self.builder.end_session(session);
                }
            }
            Proposal::EndOrigin(queue) => {
                if self.appended.origin(&queue).is_some() {
                    self.appended.end_origin(&queue);
                    self.builder.end_origin(queue);
                }
            }
            Proposal::SkipTo(offset) => self.skip_to(offset, state, now, out),
            Proposal::NumberByTime { offsets } => {
                // The log's time is monotonic, and the epoch separates leaders that start in the same millisecond.
                let time = state.wall.max(state.log.time()).saturating_add(state.known.0.saturating_mul(EPOCH_MILLIS));
                self.next_reservation = self.next_reservation.max(time.saturating_mul(RESERVATIONS_PER_MILLI));
                if offsets {
                    self.skip_to(Offset(state.wall.saturating_mul(OFFSETS_PER_MILLI)), state, now, out);
                    // The gap must be committed even if no message follows.
                    self.builder.watermark(Offset(0));
                }
            }
        }
        if self.builder.offsets >= MAX_OFFSETS {
            self.append(state, now, out);
        } else if self.builder.bytes >= state.settings.entry_bytes {
            self.seal(state, now, out);
        }
    }

    /// See [`crate::replica::Replica::let_linger`].
    pub(crate) fn let_linger(&mut self, acknowledged: Option<Offset>) {
        self.builder.let_linger(acknowledged);
    }

    /// Ends a turn. The proposals become one entry, unless the entry should wait for more.
    pub(crate) fn seal(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let in_flight = state.queue_state.applied().index < state.log.last().index;
        let follows = in_flight && self.pace.is_within(state.settings.gather_delay);
        if !self.builder.is_empty() && !self.builder.should_wait(now, follows, &self.pace, &state.settings) {
            self.append(state, now, out);
        }
    }

    /// Writes the next entry to the local store and sends it to all mirrors in parallel (§4.1).
    fn append(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        let EntryBuilder { mut records, blocks, messages, offsets, copied_time, .. } =
            std::mem::take(&mut self.builder);
        self.counters.stored += offsets;
        // A copied stream should not be larger than its original, so the counters wait for another entry.
        if state.format_3 && self.noted != self.counters && copied_time.is_none() {
            self.noted = self.counters;
            records.push(Record::Note(Note::Counters(Box::new(self.counters))));
        }
        let position = Position { epoch: state.known, index: state.log.last().index.next() };
        let first_offset = state.log.next_offset();
        mutate!(ReuseOffset: let first_offset = state.queue_state.next_offset());
        let time = self.entry_time(copied_time, offsets, state);
        records.extend(self.timestamp_note(&messages, time, state));
        let layout = Layout::choose(&messages, state.format_3 || !blocks.is_empty());
        let committed = state.queue_state.applied().index;
        let header = EntryHeader { position, first_offset, time, committed };
        let bytes = Entry::encode_with_blocks(layout, header, &records, &blocks, &messages);
        let bytes = if copied_time.is_some() { copying::without_placeholders(bytes, &messages) } else { bytes };
        let expiring = record::has_special(&blocks, &messages);
        let entry = Entry { position, first_offset, time, messages: offsets as u32, expiring, committed, records };
        if state.assignment.as_ref().is_some_and(|assignment| assignment.max_lag.is_some()) {
            self.trail.push(position.index, entry.messages, bytes.len(), now);
        }
        state.store_epoch(now, out);
        state.append(now, vec![(entry, bytes)], out);
        // Only batching uses the pace. Skipping it gives the model checker fewer states to distinguish.
        if state.settings.gather_bytes > 0 {
            self.pace.sealed(position.index, now);
            if offsets > 0 {
                self.pace.published(now);
            }
        }
        self.append_times.push(position.index, now, state.mirror_timeout());
        for mirror in self.mirrors.values_mut() {
            mirror.replicate(state, now, out);
        }
        state.trim();
    }

    /// Handles the completion of a local write.
    pub(crate) fn on_persisted(&mut self, state: &mut ReplicaState, now: Moment, out: &mut Vec<Action>) {
        self.commit(state, now, out);
        state.trim();
    }

    pub(crate) fn on_durable(
        &mut self,
        state: &mut ReplicaState,
        now: Moment,
        from: Process,
        report: DurableReport,
        out: &mut Vec<Action>,
    ) {
        let is_foreign = report.epoch != state.known;
        mutate!(CountForeignEpoch: let is_foreign = false);
        if is_foreign || report.index > state.log.last().index {
            return;
        }
        let Some(mirror) = self.mirrors.get_mut(&from.node) else { return };
        if !mirror.admit(from, now) {
            return;
        }
        let is_from_earlier_copy = report.version < mirror.since;
        mutate!(CountOldCopy: let is_from_earlier_copy = false);
        if is_from_earlier_copy {
            return;
        }
        mirror.on_durable(now, report.index);
        mirror.replicate(state, now, out);
        self.commit(state, now, out);
        let settled = state.assignment.as_ref().is_none_or(|assignment| {
            let members = if assignment.max_lag.is_some() { &assignment.trailing } else { &assignment.isr };
            members.contains(&from.member())
        });
        if !settled {
            self.review(state, now, out);
        }
    }

    /// Discards the mirrors' reports when the plan changes to fsync, because they covered data that was only received
    /// (§5.7 †). All mirrors report again, and their lag is measured from now.
    pub(crate) fn forget_received(&mut self, now: Moment) {
        mutate!(CountReceived: return);
        for mirror in self.mirrors.values_mut() {
            mirror.forget_report();
        }
        self.append_times = AppendTimes::default();
        self.append_times.push(Index(0), now, 0);
    }

    pub(crate) fn on_diverged(
        &mut self,
        state: &ReplicaState,
        now: Moment,
        from: Process,
        epoch: Epoch,
        report: DivergedReport<'_>,
        out: &mut Vec<Action>,
    ) {
        if epoch != state.known {
            return;
        }
        let Some(mirror) = self.mirrors.get_mut(&from.node) else { return };
        if mirror.admit(from, now) {
            mirror.on_diverged(state, now, report, out);
        }
    }

    pub(crate) fn on_link_up(
        &mut self,
        state: &mut ReplicaState,
        now: Moment,
        process: Process,
        out: &mut Vec<Action>,
    ) {
        if let Some(mirror) = self.mirrors.get_mut(&process.node) {
            mirror.link_up(state, now, process, out);
            self.review(state, now, out);
        }
    }

    pub(crate) fn on_link_down(&mut self, state: &mut ReplicaState, now: Moment, node: NodeId, out: &mut Vec<Action>) {
        if let Some(mirror) = self.mirrors.get_mut(&node) {
            mirror.link_down();
            let member = mirror.member();
            self.in_sync.leave(member);
            self.commit(state, now, out);
            self.review(state, now, out);
        }
    }

    pub(crate) fn on_read(
        &mut self,
        state: &ReplicaState,
        now: Moment,
        node: NodeId,
        first: Index,
        entries: Vec<Bytes>,
        out: &mut Vec<Action>,
    ) {
        // If the log has changed since the read, the result is useless.
        let stale = entries.iter().any(|bytes| !record::position(bytes).is_ok_and(|at| state.log.holds(at)));
        let entries = if stale { Vec::new() } else { entries };
        if let Some(mirror) = self.mirrors.get_mut(&node) {
            mirror.on_read(state, now, first, entries, out);
        }
    }

    pub(crate) fn on_tick(
        &mut self,
        state: &mut ReplicaState,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), DiskStalled> {
        if state.disk.oldest_wait(now).saturating_sub(state.allowance) >= state.settings.disk_stall_timeout {
            return Err(DiskStalled);
        }
        self.in_sync.on_tick(&state.settings, now, out);
        self.commit(state, now, out);
        for mirror in self.mirrors.values_mut() {
            mirror.on_tick(state, now, self.pace.expects_publish(now), out);
        }
        self.review(state, now, out);
        Ok(())
    }

    /// The durable index that this disk has reported in this epoch (§1), or 0.
    fn durable_of(&self, member: Member) -> Index {
        let mirror = self.mirrors.get(&member.node).filter(|mirror| mirror.member() == Some(member));
        mirror.and_then(|mirror| mirror.durable).unwrap_or_default()
    }

    /// The last entry that every mirror has reported as durable.
    pub(crate) fn replicated(&self) -> Index {
        self.mirrors.values().map(|mirror| mirror.durable.unwrap_or_default()).fold(Index(u64::MAX), Index::min)
    }

    pub(crate) fn is_quiet(&self, state: &ReplicaState) -> bool {
        state.disk.is_idle()
            && self.builder.is_empty()
            && self.in_sync.is_quiet()
            && self.mirrors.values().all(|mirror| mirror.is_quiet(state))
    }

    pub(crate) fn statuses(&self, state: &ReplicaState, now: Moment) -> Vec<MirrorStatus> {
        let isr = state.assignment.as_ref().map(|assignment: &Arc<Assignment>| &assignment.isr);
        let trails =
            |member: &Member| state.assignment.as_ref().is_some_and(|assignment| assignment.trailing.contains(member));
        let last = state.log.last().index;
        let statuses = self.mirrors.values().map(|mirror| MirrorStatus {
            node: mirror.node,
            durable: mirror.durable,
            in_sync: isr.is_some_and(|isr| {
                isr.iter()
                    .any(|member| member.node == mirror.node && mirror.member().is_none_or(|known| known == *member))
            }),
            state: match mirror.phase {
                _ if !mirror.linked => MirrorState::Unreachable,
                _ if mirror.is_suspended(state) => MirrorState::Waiting,
                Phase::Comparing { .. } => MirrorState::Comparing,
                Phase::Installing { .. } => MirrorState::Installing,
                Phase::Streaming if self.is_bypassed(mirror, state, now) => MirrorState::Bypassed,
                Phase::Streaming if mirror.is_current(last) => MirrorState::Current,
                Phase::Streaming if mirror.durable.is_none() => MirrorState::Comparing,
                Phase::Streaming => MirrorState::CatchingUp,
            },
            behind: self.behind(mirror, state, now),
            lag: mirror
                .member()
                .filter(|member| trails(member))
                .map(|_| self.trail.lag(mirror.durable.unwrap_or_default(), state.queue_state.applied().index, now)),
        });
        statuses.collect()
    }

    /// Whether any proposal is waiting for the next entry.
    pub(crate) fn is_gathering(&self) -> bool {
        !self.builder.is_empty()
    }

    /// The deadline for sealing the next entry.
    pub(crate) fn due(&self) -> Option<Moment> {
        self.builder.due
    }

    /// The last entry, written or not, whose commit a client may be waiting for.
    pub(crate) fn last_awaited(&self, state: &ReplicaState) -> Index {
        let last = state.log.last().index;
        if self.builder.only_acknowledges() { last } else { last.next() }
    }

    /// The offset of the next message, uncommitted ones included.
    pub(crate) fn next_offset(&self, state: &ReplicaState) -> Offset {
        Offset(state.log.next_offset().0 + self.builder.offsets)
    }

    pub(crate) fn unsealed_bytes(&self) -> u64 {
        self.builder.bytes as u64
    }
}

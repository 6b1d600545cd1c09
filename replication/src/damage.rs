//! Corruption of this replica's log (§5.4). Damaged entries do not count as durable, and are fetched from other
//! replicas.
//!
//! An entry is created once and identified by its position. Any replica that has the position can therefore supply the
//! entry, regardless of its role and of whether it is in sync. The entry is rewritten in place, and the rest of the log
//! is unchanged.
//!
//! The position of a damaged entry is unknown if it is the last entry, if it lies between two epochs, or if the
//! checkpoint is damaged. The replica is then *lost* from that index on. It leaves the in-sync, eligible and trailing
//! sets, unless it is the last replica that could lead. Only after it has left them may the leader's log replace its
//! own.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::Part;
use warren_types::{Assignment, Damage, Index, Moment, NodeId, Position, Version, mutate};

use crate::checkpoint;
use crate::compaction::Compaction;
use crate::log::Log;
use crate::message::MirrorMessage;
use crate::queue_state::QueueState;
use crate::record::{self, Edit, Entry};
use crate::replica_state::ReplicaState;
use crate::step::{Action, Write};

/// The damaged parts of this replica, and the reads in progress for repairs of other replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Damaged {
    /// The damaged entries, each with the ordinal of the write that repairs it, once that is issued.
    entries: BTreeMap<Index, Option<u64>>,
    /// The replica is lost from this index on; 0 means entirely.
    lost: Option<Index>,
    /// Whether it is lost because its process crashed with unsynced writes (§5.7).
    unsynced: bool,
    /// When the repair started, or last received an entry.
    since: Option<Moment>,
    requested_at: Option<Moment>,
    /// When the damage was last reported to the catalog.
    reported_at: Option<Moment>,
    /// The first and last index that each peer has requested, while the read is in progress.
    wanted: BTreeMap<NodeId, (Index, Index)>,
}

impl Damaged {
    pub(crate) fn add(&mut self, index: Index) {
        self.entries.entry(index).or_insert(None);
    }

    pub(crate) fn mark_lost(&mut self, from: Index) {
        self.lost = Some(from);
    }

    /// Records that unsynced entries may have followed the last one (§5.7).
    pub(crate) fn mark_unsynced(&mut self, from: Index) {
        self.unsynced = self.lost.is_none();
        self.lost.get_or_insert(from);
    }

    /// Gives up an intact log that must be copied again (§4.14, §5.3). Like an unsynced tail, that raises no alarm.
    pub(crate) fn mark_outdated(&mut self) {
        self.mark_unsynced(Index(0));
    }

    /// Accepts the loss of the log's tail, because this process won an unclean election with the log that it has.
    /// Entries that may have followed are reported as missing (§6.3).
    pub(crate) fn accept_loss(&mut self, last: Index) {
        if self.entries.is_empty() && self.lost == Some(last.next()) {
            *self = Self::default();
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost.is_some()
    }

    /// Forgets the damage of truncated entries, from this index on.
    pub(crate) fn truncate(&mut self, from: Index) {
        self.entries.split_off(&from);
    }

    /// Forgets the damage of released entries, up to this index.
    pub(crate) fn release(&mut self, through: Index) {
        self.entries = self.entries.split_off(&through.next());
    }

    /// The first damaged entry, if there is one.
    pub(crate) fn first(&self) -> Option<Index> {
        self.entries.keys().next().copied()
    }

    fn current(&self) -> Option<Damage> {
        let entry = self.first().into_iter().chain(self.lost).min()?;
        Some(Damage { entry, lost: self.is_lost(), unsynced: self.unsynced })
    }
}

impl ReplicaState {
    /// The damage to report for this replica (§5.4 †). A damaged replica does not lead, and reports no entry as durable
    /// from the damaged one on.
    pub(crate) fn damage(&self) -> Option<Damage> {
        mutate!(VouchForDamaged: return None);
        let damage = self.damaged.current()?;
        // An incomplete replica that has also lost entries cannot lead at all (§5.2).
        let entry = if damage.unsynced && !self.log.is_complete() { Index(0) } else { damage.entry };
        Some(Damage { entry, ..damage })
    }

    /// The index up to which all entries are durable and readable.
    pub(crate) fn readable_index(&self) -> Index {
        let durable = self.disk.durable();
        self.damage().map_or(durable, |damage| durable.min(damage.entry.before()))
    }

    /// The position in `entries`, which were read from index `first` on, of the first damaged entry. An intact entry
    /// with the wrong index or epoch results from a misdirected or lost write, and counts as damaged.
    pub(crate) fn first_damaged(&self, first: Index, entries: &[Bytes]) -> Option<usize> {
        let mut index = first;
        entries.iter().position(|entry| {
            let Ok(position) = record::verify(entry, index) else { return true };
            index = Index(position.index.0.saturating_add(1));
            // Beyond the durable index, the store may still have an entry that was truncated.
            position.index <= self.disk.durable() && !self.log.holds(position)
        })
    }

    /// Whether this replica is electable although it lacks `entry`, which the leader has committed (§5.4). This happens
    /// only if the disk has lost synced writes. The leader's message counts as evidence only if both nodes have applied
    /// the same catalog `version`.
    pub(crate) fn misses_committed(&self, version: Version, entry: Position, commit: Index) -> bool {
        let may_lead =
            |assignment: &Assignment| assignment.version == version && assignment.may_lead(&self.me.member());
        entry.index <= commit && !self.log.holds(entry) && self.assignment.as_deref().is_some_and(may_lead)
    }

    /// Marks an entry as damaged. Returns false if it is already marked, or is not in the log.
    pub(crate) fn mark_damaged(&mut self, index: Index) -> bool {
        // The read may predate a rebuild, or the entry may have been released since.
        let here = index > self.log.local_base() && index <= self.log.last().index;
        if !here || self.damaged.entries.contains_key(&index) {
            return false;
        }
        if self.damaged.entries.is_empty() {
            // The timeout of an earlier repair must not count against this one.
            self.damaged.since = None;
            self.damaged.requested_at = None;
        }
        self.damaged.add(index);
        true
    }

    /// Clears the damage of the entries whose repair is durable.
    pub(crate) fn finish_repairs(&mut self) {
        let disk = &self.disk;
        self.damaged.entries.retain(|_, write| write.is_none_or(|ordinal| !disk.is_persisted(ordinal)));
    }

    /// Requests the first run of missing entries from all nodes that may have them.
    pub(crate) fn request_repair(&mut self, now: Moment, out: &mut Vec<Action>) {
        let damaged = &mut self.damaged;
        let mut missing = damaged.entries.iter().filter(|(_, write)| write.is_none()).map(|(index, _)| *index);
        let Some(at) = missing.next() else { return };
        if damaged.requested_at.is_some_and(|requested_at| now.micros_since(requested_at) < self.settings.resend) {
            return;
        }
        let last = missing.zip(at.0 + 1..).take_while(|(index, next)| index.0 == *next).last();
        let last = last.map_or(at, |(index, _)| index);
        let (Some(first), Some(assignment)) = (self.log.position_at(at), &self.assignment) else { return };
        damaged.requested_at = Some(now);
        damaged.since.get_or_insert(now);
        let members = assignment.isr.iter().chain(&assignment.eligible).chain(&assignment.trailing);
        let holders: BTreeSet<NodeId> =
            members.map(|member| member.node).chain(assignment.replicas.iter().copied()).collect();
        for to in holders.into_iter().filter(|node| *node != self.me.node) {
            out.push(Action::Send { to, message: MirrorMessage::Fetch { first, last } });
        }
    }

    /// Starts reading the entries that a peer needs for a repair, if this log has them.
    pub(crate) fn on_fetch(&mut self, from: NodeId, first: Position, last: Index, out: &mut Vec<Action>) {
        if self.log.holds(first) && first.index > self.log.local_base() {
            self.damaged.wanted.insert(from, (first.index, last));
            out.push(Action::Read { reader: from, first: first.index, max_bytes: self.settings.batch_bytes });
        }
    }

    /// Sends the entries that were read for a peer's repair. The peer verifies them.
    pub(crate) fn answer_fetch(&mut self, reader: NodeId, first: Index, entries: &[Bytes], out: &mut Vec<Action>) {
        let Some((_, last)) = self.damaged.wanted.get(&reader).filter(|(wanted, _)| *wanted == first) else { return };
        let limit = usize::try_from(last.next().0.saturating_sub(first.0)).unwrap_or(usize::MAX);
        let entries: Vec<Bytes> = entries.iter().take(limit).map(|entry| self.without_aborted(entry)).collect();
        self.damaged.wanted.remove(&reader);
        if !entries.is_empty() {
            out.push(Action::Send { to: reader, message: MirrorMessage::Fetched { entries } });
        }
    }

    /// Removes the aborted data from a verified entry of a compacted stream (§4.14 †). The peer's compaction may be ahead
    /// of this replica's, and the peer then no longer knows that the data was aborted.
    fn without_aborted(&self, entry: &Bytes) -> Bytes {
        let Some(notes) = self.queue_state.notes().filter(|_| self.compacts_keys) else { return entry.clone() };
        let edited = record::edit(entry, |offset, message| {
            let is_data = message.envelope.transaction().is_some_and(|it| it.part == Part::Data);
            if is_data && notes.is_aborted(offset, message) { Edit::Remove } else { Edit::Keep }
        });
        edited.ok().flatten().unwrap_or_else(|| entry.clone())
    }

    /// Replaces damaged entries with those that a peer has sent. A merged entry does not show the offsets of a single
    /// entry, so a peer that has merged an entry cannot supply it, like one that has released it.
    pub(crate) fn on_fetched(&mut self, now: Moment, entries: Vec<Bytes>, out: &mut Vec<Action>) {
        let mut repaired = BTreeMap::new();
        for bytes in entries {
            let Some(entry) = Entry::decode(&bytes).ok().filter(|entry| !entry.is_merged()) else { continue };
            let position = entry.position;
            if self.damaged.entries.get(&position.index) == Some(&None) && self.log.holds(position) {
                self.log.repair(entry, &bytes);
                repaired.insert(position.index, bytes);
            }
        }
        if repaired.is_empty() {
            return;
        }
        let indices: Vec<Index> = repaired.keys().copied().collect();
        self.write(now, Write::Rewrite { entries: repaired.into_iter().collect(), over: None }, out);
        let ordinal = self.disk.issued();
        self.damaged.entries.extend(indices.into_iter().map(|index| (index, Some(ordinal))));
        self.damaged.since = Some(now);
        self.damaged.requested_at = None;
        self.request_repair(now, out);
    }

    /// Marks the replica as lost if the repair has timed out although there is a leader. The leader has then released
    /// the entries, so the replica must be rebuilt (§5.3).
    pub(crate) fn check_repair_timeout(&mut self, now: Moment) {
        let waits = self.damaged.entries.values().any(Option::is_none) && !self.damaged.is_lost();
        let timeout = self.settings.catch_up_timeout;
        if waits && self.damaged.since.is_some_and(|since| now.micros_since(since) >= timeout) {
            self.damaged.mark_lost(Index(0));
        }
    }

    /// Whether the replica's damage differs from what the applied catalog shows.
    pub(crate) fn has_unreported_damage(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| {
            let lost = |damage: &Damage| damage.lost;
            assignment.damaged.get(&self.me).map(lost) != self.damage_to_report().as_ref().map(lost)
        })
    }

    /// Damage to a replica that is only retained after a move does not affect the queue, and is not reported (§6.6).
    fn damage_to_report(&self) -> Option<Damage> {
        self.damage().filter(|_| self.assignment.as_ref().is_some_and(|assignment| assignment.keeps(self.me.member())))
    }

    /// Reports the damage to the catalog, until the applied catalog shows it.
    pub(crate) fn report_damage(&mut self, now: Moment, out: &mut Vec<Action>) {
        let due = self.damaged.reported_at.is_none_or(|at| now.micros_since(at) >= self.settings.proposal_retry);
        if due && self.has_unreported_damage() {
            self.damaged.reported_at = Some(now);
            out.push(Action::Damaged(self.damage_to_report()));
        }
    }

    /// Discards the lost part of the log, so that the leader's log can replace it (§5.4 †).
    ///
    /// The applied catalog must first show that the replica is lost and is in none of the in-sync, eligible and
    /// trailing sets. The leader must have applied that state too, which the `version` in its message proves. Until
    /// then this returns false, and the replica ignores all leaders.
    pub(crate) fn discard_lost(&mut self, now: Moment, version: Version, out: &mut Vec<Action>) -> bool {
        let Some(from) = self.damaged.lost else { return true };
        let may_discard = self.assignment.as_ref().is_some_and(|assignment| {
            let known = assignment.damaged.get(&self.me).is_some_and(|damage| damage.lost);
            // The record may be that of an earlier loss. The leader counts the reports that it gets after the record ends.
            let is_current = self.leader_version <= assignment.version && assignment.version <= version;
            known && is_current && !assignment.counts(&self.me.member())
        });
        mutate!(MakeRoomInSync: let may_discard = true);
        if !may_discard {
            return false;
        }
        let write = if from > Index(0) {
            // Readable entries follow `from` only on a former leader that lacked committed entries (§5.2).
            let aside = from <= self.log.last().index;
            let from = self.log.start_of_pending(from, self.queue_state.applied().index);
            if aside {
                self.log.truncate(from, self.queue_state.next_offset());
                self.disk.truncate(from.before());
            }
            Write::Truncate { from, aside }
        } else {
            self.log = Log::default();
            self.queue_state = QueueState::default();
            self.compaction = Compaction::default();
            self.disk.truncate(Index(0));
            let checkpoint = checkpoint::encode(self.queue, &self.log, &self.queue_state);
            Write::Install { checkpoint, aside: None }
        };
        // Damaged entries before the lost part are still missing.
        self.damaged.truncate(from);
        self.damaged = Damaged { entries: std::mem::take(&mut self.damaged.entries), ..Damaged::default() };
        self.write(now, write, out);
        self.disk.set_barrier();
        true
    }
}

//! Read access to a replica: its role, its log, and the state of its mirrors.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use warren_types::{Assignment, Damage, Epoch, Index, Lag, Moment, NodeId, Offset, Position, Version, mutate};

use super::{Replica, Role};
use crate::positions::StoredPosition;
use crate::producers::Producers;
use crate::queue_state::QueueState;
use crate::record::Record;
use crate::settings::TableLimits;

/// The state of a mirror, as its leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MirrorState {
    /// The link to the mirror is down.
    Unreachable,
    /// The mirror waits for an operator to allow its rebuild (§5.3).
    Waiting,
    /// The leader looks for the last entry that both logs share.
    Comparing,
    /// The mirror is installing a checkpoint.
    Installing,
    /// The mirror is receiving the entries that it lacks.
    CatchingUp,
    /// The mirror has all entries.
    Current,
    /// The mirror is up to date, but confirms do not wait for it, because its node is impaired (§6.13).
    Bypassed,
}

/// The status of a mirror, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MirrorStatus {
    /// The mirror's node.
    pub node: NodeId,
    /// Its durable index as reported in this epoch.
    pub durable: Option<Index>,
    /// Whether the applied catalog has it in the in-sync set.
    pub in_sync: bool,
    /// Its replication state.
    pub state: MirrorState,
    /// The age of the oldest entry that it has not acknowledged, in microseconds.
    pub behind: u64,
    /// The confirmed data that it lacks, if the plan allows a lag (§4.2).
    pub lag: Option<Lag>,
}

impl Replica {
    /// Whether this process leads the queue.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The assignment in the applied catalog.
    #[must_use]
    pub fn assignment(&self) -> Option<&Arc<Assignment>> {
        self.state.assignment.as_ref()
    }

    /// The offset after the last message, if the replica is complete, its log ends before this epoch, and that epoch's
    /// leader has not rebuilt it. The offset then shows which messages existed before the takeover.
    #[must_use]
    pub fn end_before(&self, epoch: Epoch) -> Option<Offset> {
        let log = &self.state.log;
        let is_rebuilt = log.completion().from >= epoch;
        mutate!(WitnessAfterRebuild: let is_rebuilt = false);
        (log.is_complete() && log.last().epoch < epoch && !is_rebuilt).then(|| log.next_offset())
    }

    /// The committed state of the queue. A mirror's may be older than the leader's.
    #[must_use]
    pub fn queue_state(&self) -> &QueueState {
        &self.state.queue_state
    }

    /// The highest catalog version that this replica has received from a leader. Older states of the catalog must not
    /// delete the replica (§6.6).
    #[must_use]
    pub fn leader_version(&self) -> Version {
        self.state.leader_version
    }

    /// The highest epoch that this replica has seen.
    #[must_use]
    pub fn known_epoch(&self) -> Epoch {
        self.state.known
    }

    /// The last entry of the log.
    #[must_use]
    pub fn last(&self) -> Position {
        self.state.log.last()
    }

    /// The entry that holds, or will hold, every proposal that a client waits for. The leader may
    /// still be gathering it (§4.1).
    #[must_use]
    pub fn last_awaited(&self) -> Index {
        match &self.role {
            Role::Leader(leader) => leader.last_awaited(&self.state),
            Role::Mirror(_) => self.state.log.last().index,
        }
    }

    /// Whether [`Event::Idle`](crate::step::Event::Idle) would release the log.
    #[must_use]
    pub fn has_settled_log(&self) -> bool {
        self.is_quiet() && self.state.has_settled_log()
    }

    /// Whether any proposal or appended entry is not applied yet.
    #[must_use]
    pub fn has_uncommitted(&self) -> bool {
        let gathers = matches!(&self.role, Role::Leader(leader) if leader.is_gathering());
        gathers || self.queue_state().applied() != self.last()
    }

    /// The number of messages that will be live when the whole log is committed. Its cost grows with the uncommitted part.
    #[must_use]
    pub fn messages_in_log(&self) -> u64 {
        let mut live = self.queue_state().live().clone();
        for entry in self.state.log.ahead_of_state() {
            live.insert(entry.offsets());
            for record in &entry.records {
                if let Record::Settle { ranges, .. } = record {
                    ranges.iter().for_each(|(first, last)| live.remove(*first..last.saturating_add(1)));
                }
            }
        }
        live.len()
    }

    /// Whether the log has this entry, or had it before its base. Then all entries before it are
    /// the same too (§5.2).
    #[must_use]
    pub fn holds(&self, position: Position) -> bool {
        self.state.log.holds(position)
    }

    /// The entry before the first one that the log holds.
    #[must_use]
    pub fn base(&self) -> Position {
        self.state.log.base()
    }

    /// The damage to this replica, if any (§5.4).
    #[must_use]
    pub fn damage(&self) -> Option<Damage> {
        self.state.damage()
    }

    /// The position in `entries`, which were read from index `first` on, of the first entry with a wrong checksum,
    /// index or epoch (§5.4). The caller must report it with [`Event::Damaged`](crate::step::Event::Damaged), under the
    /// [index after](crate::record::index_after) the intact entries.
    #[must_use]
    pub fn first_damaged(&self, first: Index, entries: &[Bytes]) -> Option<usize> {
        self.state.first_damaged(first, entries)
    }

    /// The index up to which this process has synced its log.
    #[must_use]
    pub fn durable(&self) -> Index {
        self.state.disk.durable()
    }

    /// Whether a write counts as durable as soon as the store has accepted it (§5.7).
    #[must_use]
    pub fn counts_received(&self) -> bool {
        self.state.counts_received()
    }

    /// The commit index, as far as this replica knows it and has the entries.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.state.queue_state.applied().index
    }

    /// The offset of the next message to be proposed. Messages that are not committed or sealed yet
    /// count too. A new watermark is set to this offset.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        match &self.role {
            Role::Leader(leader) => leader.next_offset(&self.state),
            Role::Mirror(_) => self.state.log.next_offset(),
        }
    }

    /// On a leader: the approximate bytes of the proposals that are not in an entry of the log yet.
    #[must_use]
    pub fn unsealed_bytes(&self) -> u64 {
        match &self.role {
            Role::Leader(leader) => leader.unsealed_bytes(),
            Role::Mirror(_) => 0,
        }
    }

    /// The limits of the queue's tables.
    #[must_use]
    pub fn table_limits(&self) -> TableLimits {
        self.state.settings.tables
    }

    /// On a leader: the named producers, including uncommitted changes.
    #[must_use]
    pub fn newest_producers(&self) -> Option<&Producers> {
        if let Role::Leader(leader) = &self.role { Some(leader.producers()) } else { None }
    }

    /// On a leader: the position with this name, including uncommitted changes.
    #[must_use]
    pub fn newest_position(&self, name: &[u8]) -> Option<&StoredPosition> {
        if let Role::Leader(leader) = &self.role { leader.position(&self.state, name) } else { None }
    }

    /// The index of an entry in the log, at or before the one that holds the offset.
    #[must_use]
    pub fn locate(&self, offset: Offset) -> Index {
        self.state.log.locate(offset).max(self.offloaded().start)
    }

    /// The size of the log in bytes, without regard to compaction.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.state.log.span()
    }

    /// The bytes of all applied entries. They are counted from an arbitrary point, so only differences are meaningful.
    #[must_use]
    pub fn applied_bytes(&self) -> u64 {
        self.state.log.applied_bytes()
    }

    /// The log in parts, beginning with the part that holds the offset. For each part: its first
    /// offset, the bytes of log from there to the end, and the time of its first entry. There are
    /// at most about two thousand parts, however long the log is.
    pub fn parts(&self, from: Offset) -> impl Iterator<Item = (Offset, u64, u64)> {
        self.state.log.parts(from)
    }

    /// Like [`Self::parts`], but with ascending times that overstate no age, whatever clock errors the log has recorded
    /// (§6.12). `wall` is the wall clock in milliseconds since 1970.
    pub fn dated_parts(&self, from: Offset, wall: u64) -> impl Iterator<Item = (Offset, u64, u64)> {
        self.state.log.dated_parts(from, wall)
    }

    /// A range of entries that contains the one with this offset, if it is in the log.
    #[must_use]
    pub fn around(&self, offset: Offset) -> Range<Index> {
        self.readable(self.state.log.around(offset))
    }

    /// A range of entries that contains the last one earlier than this time (milliseconds since
    /// 1970), if there is one. No entry after the range is earlier. Times are those of [`Self::dated_parts`].
    #[must_use]
    pub fn around_time(&self, time: u64, wall: u64) -> Range<Index> {
        self.readable(self.state.log.around_time(time, wall))
    }

    fn readable(&self, entries: Range<Index>) -> Range<Index> {
        let first = self.offloaded().start;
        entries.start.max(first)..entries.end.max(first)
    }

    /// The mirrors as their leader sees them; empty on a mirror.
    #[must_use]
    pub fn mirrors(&self, now: Moment) -> Vec<MirrorStatus> {
        match &self.role {
            Role::Leader(leader) => leader.statuses(&self.state, now),
            Role::Mirror(_) => Vec::new(),
        }
    }

    /// The ordinal of its last write.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.state.disk.issued()
    }

    /// Whether a pass of key compaction may start: the replica is complete and undamaged, no other compaction is
    /// running, and the write with this ordinal can be read back. Offloaded entries cannot be rewritten, and would
    /// outlive their tombstones.
    #[must_use]
    pub fn may_rewrite(&self, after: u64) -> bool {
        let is_intact = self.state.log.is_complete() && self.state.damage().is_none();
        let is_local = self.archive().is_none_or(|archive| archive.offloaded <= self.base().index);
        is_intact && is_local && !self.state.compaction.is_busy() && self.state.disk.is_persisted(after)
    }

    /// Whether every replica is in the in-sync or trailing set. Any other one could miss an entry that is removed now.
    #[must_use]
    pub fn is_fully_replicated(&self) -> bool {
        self.state.is_fully_replicated()
    }

    /// Whether [`Self::rewrite`] would merge entries now (§3).
    #[must_use]
    pub fn may_merge(&self) -> bool {
        self.state.may_merge()
    }

    /// The last entry that key compaction may change, or take as a reason for a change (§7.2).
    #[must_use]
    pub fn rewrite_limit(&self) -> Index {
        self.state.archive_limit()
    }

    /// Whether the store has all writes up to this ordinal, so that reads return their results.
    #[must_use]
    pub fn has_stored(&self, ordinal: u64) -> bool {
        self.state.disk.is_persisted(ordinal)
    }

    /// Whether compaction has work to do (§3); ticks drive it.
    pub(crate) fn is_compacting(&self) -> bool {
        self.state.is_compacting()
    }

    /// Whether the replica needs no [`Event::Tick`](crate::step::Event::Tick) until another event or proposal comes.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        match &self.role {
            _ if self.is_compacting() || self.state.has_unreported_damage() => false,
            Role::Leader(leader) => leader.is_quiet(&self.state),
            Role::Mirror(_) => self.state.damage().is_none() && self.resigned.is_none() && !self.wants_to_offer(),
        }
    }
}

#[cfg(test)]
impl Replica {
    /// The entry at this index, if the log has it.
    pub(crate) fn position_at(&self, index: Index) -> Option<Position> {
        self.state.log.position_at(index).filter(|_| index <= self.state.log.last().index)
    }

    /// Whether its derived state comes from its own log alone (§5.3).
    pub(crate) fn is_complete(&self) -> bool {
        let log = &self.state.log;
        let applied = self.queue_state().applied().index;
        log.is_complete() && applied >= log.completion().at.index
    }
}

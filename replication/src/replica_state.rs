//! The state that a replica has in both roles: its log, queue state, pending writes, epochs and assignment.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Assignment, Boot, Durability, Epoch, Index, Moment, Offset, Process, QueueId, Version, mutate};

use crate::checkpoint::{self, Checkpoint};
use crate::compaction::Compaction;
use crate::damage::Damaged;
use crate::disk::Disk;
use crate::log::{Log, Pending};
use crate::mutated;
use crate::queue_state::QueueState;
use crate::record::{self, Entry};
use crate::recovery::Recovery;
use crate::settings::Settings;
use crate::step::{Action, Committed, Write};

/// An idle or short queue takes a checkpoint after this fraction (1/32) of the usual bytes or entries. Each checkpoint
/// leaves a range tombstone in the store, so a slow queue must not take one per message.
const EARLY_CHECKPOINT_DIVISOR: u64 = 32;
/// A short queue also needs this many entries for an early checkpoint, which spares the queues with large batches.
const SHORT_LOG_ENTRIES: u64 = 128;
/// The checkpoint interval grows by its base value for every this many bytes of queue state.
const CHECKPOINT_SCALE: u64 = 1 << 20;

/// One replica's copy of the queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    pub(crate) me: Process,
    pub(crate) queue: QueueId,
    pub(crate) settings: Settings,
    /// All nodes can read storage format 3.
    pub(crate) format_3: bool,
    /// All nodes can read merged entries (§3).
    pub(crate) allows_merging: bool,
    /// Lets the simulation reach the rare case in which another replica lacks merged entries.
    #[cfg(test)]
    pub(crate) merges_regardless_of_replicas: bool,
    /// The wall clock at the time of the current event.
    pub(crate) wall: u64,
    /// Whether the queue is a stream, whose compacted entries may lack tombstones (§4.14).
    pub(crate) is_stream: bool,
    /// Whether the stream's rules ask for key compaction (§4.14).
    pub(crate) compacts_keys: bool,
    /// Whether entries must stay unchanged until they are archived (§7.2).
    pub(crate) is_archiving: bool,
    /// See [`crate::Replica::archive_pauses`].
    pub(crate) archive_pauses: u32,
    /// See [`crate::Replica::set_bypass`].
    pub(crate) avoided: Box<[Process]>,
    pub(crate) bypass_floor: u32,
    /// See [`crate::Replica::set_allowance`].
    pub(crate) allowance: u64,
    /// The epoch in which this replica began to copy its leader's log from the start, until it has caught up.
    pub(crate) copying_since: Option<Epoch>,
    /// The highest epoch that this replica has seen (§5.1).
    pub(crate) known: Epoch,
    /// The epoch last written to the store.
    stored_epoch: Epoch,
    /// The highest epoch that this process has led. It never leads this one or an earlier one again
    /// (§4.0).
    pub(crate) led: Epoch,
    pub(crate) assignment: Option<Arc<Assignment>>,
    /// The highest catalog version received from a leader (§6.6).
    pub(crate) leader_version: Version,
    /// Whether this process has had all committed entries at some time. Until then, the log is only as reliable as its
    /// disk (§5.2).
    pub(crate) is_proven: bool,
    pub(crate) log: Log,
    pub(crate) queue_state: QueueState,
    pub(crate) disk: Disk,
    pub(crate) compaction: Compaction,
    pub(crate) damaged: Damaged,
    /// The definition of "durable" that is in effect (§5.7).
    durability: Durability,
    /// The process named in the last [`Write::Received`].
    received: Option<Boot>,
    /// The ordinal of that write.
    received_write: u64,
}

impl ReplicaState {
    pub(crate) fn new(me: Process, recovery: Recovery, settings: Settings) -> Self {
        let recovery = recovery.finish();
        let compaction = Compaction::new(&recovery.queue_state);
        let mut state = Self {
            me,
            queue: recovery.queue,
            settings,
            format_3: false,
            allows_merging: false,
            #[cfg(test)]
            merges_regardless_of_replicas: false,
            wall: 0,
            is_stream: false,
            compacts_keys: false,
            is_archiving: recovery.queue_state.archive().is_some(),
            archive_pauses: 0,
            avoided: Box::default(),
            bypass_floor: 0,
            allowance: 0,
            copying_since: None,
            known: recovery.epoch.max(recovery.log.last().epoch),
            stored_epoch: recovery.epoch,
            led: Epoch(0),
            assignment: None,
            leader_version: Version(0),
            is_proven: false,
            log: recovery.log,
            queue_state: recovery.queue_state,
            disk: Disk::default(),
            compaction,
            damaged: recovery.damaged,
            durability: Durability::Fsync,
            received: recovery.received,
            received_write: 0,
        };
        state.apply_recovered();
        state
    }

    /// Applies the recovered entries that later ones prove to be committed, as the previous process had done (§5.2).
    /// Their records would otherwise take more memory at the start than the queue needed while it ran.
    fn apply_recovered(&mut self) {
        if !self.damaged.is_lost() {
            self.apply(self.committed().index, None);
            self.is_archiving |= self.queue_state.archive().is_some();
            self.log.shrink_to_fit();
        }
    }

    /// How long a connected mirror may lack an entry, in microseconds (§4.4).
    pub(crate) fn mirror_timeout(&self) -> u64 {
        self.settings.mirror_timeout + self.allowance
    }

    /// The time of an entry that is appended at the current event, in milliseconds since 1970.
    pub(crate) fn time(&self) -> u64 {
        self.log.next_time(self.wall)
    }

    /// Whether these entries of the leader may lack the tombstone of a record that this log still has (§4.14 †). The
    /// replicas keep tombstones for members of the sets, and a copy that began under this leader has no older records.
    pub(crate) fn may_miss_tombstones(&self, entries: &[Bytes], commit: Index) -> bool {
        let is_missed = |entry: &Bytes| {
            record::lacks_messages(entry)
                && record::position(entry).is_ok_and(|at| at.index <= commit && !self.log.holds(at))
        };
        self.is_stream && self.copying_since != Some(self.known) && self.is_outside() && entries.iter().any(is_missed)
    }

    /// Whether the applied catalog shows this replica outside the in-sync, eligible and trailing sets.
    pub(crate) fn is_outside(&self) -> bool {
        self.assignment.as_deref().is_some_and(|assignment| !assignment.counts(&self.me.member()))
    }

    /// Whether a write counts as durable as soon as the store has accepted it (§5.7).
    pub(crate) fn counts_received(&self) -> bool {
        match self.durability {
            Durability::Fsync => false,
            // †: only once the marker is on disk, so that a later process can detect the loss.
            Durability::Memory => self.disk.is_persisted(self.received_write),
            Durability::Transient => true,
        }
    }

    /// Whether the leader accepts reports of entries that a mirror has received but not synced (§5.7 †).
    pub(crate) fn accepts_received(&self) -> bool {
        mutate!(CountReceived: return true);
        self.assignment.as_ref().is_some_and(|assignment| assignment.durability != Durability::Fsync)
    }

    /// Adopts the assignment's durability. After a change, no entry counts as durable until the write that records the
    /// change is on disk, and with it all earlier writes (§5.7 †). A replica that may have lost entries keeps its
    /// earlier record.
    pub(crate) fn adopt_durability(&mut self, now: Moment, out: &mut Vec<Action>) {
        let Some(assignment) = self.assignment.as_ref().filter(|_| !self.damaged.is_lost()) else { return };
        let before = std::mem::replace(&mut self.durability, assignment.durability);
        let received = (self.durability == Durability::Memory).then_some(self.me.boot);
        if received == self.received && (before, self.durability) != (Durability::Transient, Durability::Fsync) {
            return;
        }
        self.received = received;
        self.forget_durable();
        self.write(now, Write::Received(received), out);
        self.received_write = self.disk.issued();
        mutate!(CountReceived: return);
        self.disk.set_barrier();
    }

    /// Counts no entry as durable until a later write is on disk.
    fn forget_durable(&mut self) {
        mutate!(CountReceived: return);
        self.disk.truncate(Index(0));
    }

    /// Issues a first write to sync the entries found at startup, which count as durable only after this process has
    /// synced them (§1).
    pub(crate) fn sync_recovered(&mut self, now: Moment, out: &mut Vec<Action>) {
        if self.disk.is_untouched() && self.log.last().index > Index(0) {
            mutate!(TrustFoundLog: self.disk.assume_durable(self.log.last().index));
            self.write(now, Write::Epoch(self.stored_epoch), out);
        }
    }

    /// Passes a write to the store. The log must already reflect the write.
    pub(crate) fn write(&mut self, now: Moment, write: Write, out: &mut Vec<Action>) {
        self.disk.issue(now, self.log.last().index);
        out.push(Action::Write(write));
    }

    /// Stores the known epoch before the first entry or acknowledgement in it (§5.1). Nothing is
    /// reported before this write is durable.
    pub(crate) fn store_epoch(&mut self, now: Moment, out: &mut Vec<Action>) {
        mutate!(ForgetEpoch: return);
        if self.stored_epoch < self.known {
            self.stored_epoch = self.known;
            self.write(now, Write::Epoch(self.known), out);
            self.disk.set_barrier();
        }
    }

    /// Appends entries that follow the last one.
    pub(crate) fn append(&mut self, now: Moment, entries: Vec<(Entry, Bytes)>, out: &mut Vec<Action>) {
        let mut unwritten = Vec::with_capacity(entries.len());
        for (entry, bytes) in entries {
            if !entry.is_merged() {
                unwritten.push(bytes.clone());
                self.log.push(entry, bytes);
                continue;
            }
            self.write_appended(now, std::mem::take(&mut unwritten), out);
            let first = self.log.last().index.next();
            let merge = Write::Merge { first, last: entry.position.index, entry: bytes.clone() };
            self.log.push(entry, bytes);
            self.write(now, merge, out);
        }
        self.write_appended(now, unwritten, out);
    }

    /// Writes the last entries of the log, none of which is merged.
    fn write_appended(&mut self, now: Moment, entries: Vec<Bytes>, out: &mut Vec<Action>) {
        if !entries.is_empty() {
            let first = Index(self.log.last().index.next().0 - entries.len() as u64);
            self.write(now, Write::Append { first, entries }, out);
        }
    }

    /// Drops the entries from this index on, none of which is applied (§5.2). With `aside`, some of
    /// them may have been confirmed before an unclean election.
    pub(crate) fn truncate(&mut self, now: Moment, from: Index, aside: bool, out: &mut Vec<Action>) {
        assert!(from > self.queue_state.applied().index, "applied entries are never truncated");
        self.log.truncate(from, self.queue_state.next_offset());
        self.disk.truncate(Index(from.0.saturating_sub(1)));
        self.damaged.truncate(from);
        self.write_truncation(now, from, aside, out);
        mutate!(ReportBeforeTruncated: return);
        self.disk.set_barrier();
    }

    fn write_truncation(&mut self, now: Moment, from: Index, aside: bool, out: &mut Vec<Action>) {
        mutate!(KeepDivergedTail: return);
        self.write(now, Write::Truncate { from, aside }, out);
    }

    /// Replaces the replica's data with a checkpoint at the base of the leader's log (§5.3). `bytes` is its encoding.
    pub(crate) fn install(
        &mut self,
        now: Moment,
        bytes: Bytes,
        checkpoint: Checkpoint,
        aside: Option<Index>,
        out: &mut Vec<Action>,
    ) {
        assert!(
            checkpoint.queue_state.applied().index == checkpoint.base.index.max(checkpoint.offload.through),
            "an installed checkpoint ends where the stored entries begin"
        );
        (self.log, self.queue_state) = checkpoint.open();
        self.copying_since = Some(self.known);
        self.compaction = Compaction::default();
        self.damaged = Damaged::default();
        self.disk.truncate(Index(0));
        self.write(now, Write::Install { checkpoint: bytes, aside }, out);
        self.disk.set_barrier();
    }

    /// Applies the entries up to `commit` to the queue state. A leader also reports each of them.
    pub(crate) fn apply(&mut self, commit: Index, mut actions: Option<&mut Vec<Action>>) {
        let archived = self.archive_limit();
        while self.log.can_apply_through(commit) {
            let Some(pending) = self.log.pop() else { break };
            let is_included = self.log.is_included(pending.entry.position.index);
            mutate!(ApplyIncluded: let is_included = false);
            if is_included {
                self.queue_state.pass(pending.entry.position);
                continue;
            }
            let mut effects = actions.as_ref().map(|_| committed(&pending));
            self.queue_state.apply(&pending.entry, effects.as_mut());
            if let (Some(out), Some(effects)) = (actions.as_deref_mut(), effects) {
                out.push(Action::Committed(effects));
            }
        }
        self.note_archive_limit(archived);
    }

    /// Brings the next checkpoint forward if the archive limit has risen, so that entries are released even if the log
    /// no longer grows, for example under the disk alarm.
    pub(crate) fn note_archive_limit(&mut self, before: Index) {
        if self.archive_limit() > before {
            self.log.grown_bytes = self.log.grown_bytes.saturating_add(self.settings.checkpoint_bytes.max(1));
        }
    }

    /// The last entry that archiving allows this replica to release or compact (§7.2 †).
    pub(crate) fn archive_limit(&self) -> Index {
        if self.log.is_included(self.queue_state.applied().index.next()) {
            // The state is ahead of the log, so it says nothing about the applied index.
            return Index(0);
        }
        mutate!(ReleaseUnarchived: return Index(u64::MAX));
        if self.is_archiving {
            self.queue_state.archive().map_or(Index(0), |archive| archive.end)
        } else {
            Index(u64::MAX)
        }
    }

    /// The last entry that the store may drop because the bucket has it, if the store still holds that entry (§7.3).
    fn offload_due(&self, release_limit: Index) -> Option<Index> {
        let archive = self.queue_state.archive();
        mutate!(OffloadUncommitted: let archive = mutated::uncommitted_archive(&self.log).or(archive));
        let offloaded = archive?.offloaded;
        // During a rebuild, the archive is ahead of the applied index.
        let limit = release_limit.min(self.queue_state.applied().index);
        (self.log.local_base() < offloaded && offloaded <= limit).then_some(offloaded)
    }

    /// The last entry that a checkpoint may release if no message is live and none follows that entry.
    fn settled_end(&self) -> Option<Index> {
        let applied = self.queue_state.applied().index;
        let limit = self.archive_limit();
        let is_final = applied <= limit || self.queue_state.archive().is_some_and(|archive| archive.changed <= limit);
        (self.queue_state.live().is_empty() && is_final).then_some(applied.min(limit))
    }

    /// Takes a checkpoint if enough has been appended since the last one, or enough of a long log
    /// has been settled. This releases the log before the oldest live message, as far as `release_limit`
    /// allows (§3). The queue state never runs ahead of the disk, so its index is committed and
    /// durable here.
    pub(crate) fn checkpoint(&mut self, now: Moment, release_limit: Index, out: &mut Vec<Action>) {
        // A large state is written less often, so that checkpoints cost no more than the log between them.
        let scale = 1 + self.queue_state.approximate_size() / CHECKPOINT_SCALE;
        // With a limit of 0, the completion of each checkpoint's write would start the next checkpoint.
        let due = self.log.grown_bytes / scale >= self.settings.checkpoint_bytes.max(1)
            || self.log.grown_entries / scale >= self.settings.checkpoint_entries
            || self.has_short_log_doubled()
            || self.compaction.is_due(&self.log, &self.queue_state, self.settings.compaction_bytes)
            || self.is_rescan_due()
            || self.offload_due(release_limit).is_some()
            || self.releases_damage();
        if due && self.may_checkpoint() {
            self.take_checkpoint(now, release_limit, out);
        }
    }

    /// Whether at least half of the log is newer than the last checkpoint. That holds again and again if consumers keep
    /// up, and only a few times while a backlog grows. Many such queues share the store's memtable, and would
    /// otherwise fill it with settled entries before any of them reaches its usual interval.
    fn has_short_log_doubled(&self) -> bool {
        let grown = self.log.grown_bytes;
        self.log.grown_entries >= SHORT_LOG_ENTRIES
            && grown >= self.settings.checkpoint_bytes / EARLY_CHECKPOINT_DIVISOR
            && grown >= self.log.span() / 2
            // The checkpoint must be small compared to the entries that it releases.
            && grown / 4 >= self.queue_state.approximate_size() + self.queue_state.sessions().approximate_size()
    }

    pub(crate) fn may_checkpoint(&self) -> bool {
        let applied = self.queue_state.applied().index;
        applied <= self.disk.durable() && applied > self.log.base().index
    }

    /// Whether the queue is empty, and its log long enough for an early checkpoint.
    pub(crate) fn has_settled_log(&self) -> bool {
        let entries = self.settled_end().map_or(0, |end| end.0.saturating_sub(self.log.base().index.0));
        entries > 0
            && self.may_checkpoint()
            && (entries >= self.settings.checkpoint_entries / EARLY_CHECKPOINT_DIVISOR
                || self.log.span() >= self.settings.checkpoint_bytes / EARLY_CHECKPOINT_DIVISOR)
    }

    pub(crate) fn take_checkpoint(&mut self, now: Moment, release_limit: Index, out: &mut Vec<Action>) {
        let applied = self.queue_state.applied().index;
        assert!(applied <= self.disk.durable(), "a checkpoint covers and releases only durable entries");
        self.log.grown_bytes = 0;
        self.log.grown_entries = 0;
        let next = self.queue_state.next_offset();
        let archived = self.archive_limit();
        let mut released = match self.settled_end() {
            Some(end) if end <= release_limit => self.log.release_to(end, next),
            _ => {
                let first = self.queue_state.live().first().map_or(next, Offset);
                self.log.release_before(first, applied.min(release_limit).min(archived))
            }
        };
        // The store's base must not move back to entries that are already offloaded.
        released = released.filter(|base| *base > self.log.offload.through);
        // The checkpoint holds the committed note, and the store drops the entries in the same write.
        if let Some(offloaded) = self.offload_due(release_limit) {
            self.log.offload.through = offloaded;
            released = Some(offloaded);
        }
        self.damaged.release(self.log.local_base());
        self.write_checkpoint(now, released.unwrap_or_default(), out);
        self.maybe_start_compaction(archived);
    }

    /// Writes the current state, and lets the store drop the entries up to `release`.
    pub(crate) fn write_checkpoint(&mut self, now: Moment, release: Index, out: &mut Vec<Action>) {
        let checkpoint = checkpoint::encode(self.queue, &self.log, &self.queue_state);
        self.write(now, Write::Checkpoint { checkpoint, release }, out);
    }

    /// Whether a checkpoint would release a damaged entry, which then needs no repair (§5.4).
    fn releases_damage(&self) -> bool {
        self.damaged.first().is_some_and(|damaged| {
            let applied = self.queue_state.applied().index.min(self.archive_limit());
            match self.queue_state.live().first() {
                None => self.settled_end().is_some_and(|end| damaged <= end),
                Some(first) => {
                    self.log.marks().release_point(Offset(first), applied).is_some_and(|m| m.index > damaged)
                }
            }
        })
    }

    /// Whether a compaction pass is in progress, or may start after the next checkpoint. Both need ticks.
    pub(crate) fn is_compacting(&self) -> bool {
        self.compaction.is_busy()
            || self.compaction.is_due(&self.log, &self.queue_state, self.settings.compaction_bytes)
            || self.is_rescan_due()
    }

    /// Bounds the memory for unapplied entries. Old ones are read back when needed.
    pub(crate) fn trim(&mut self) {
        self.log.trim(self.settings.tail_bytes, self.disk.durable());
    }
}

fn committed(pending: &Pending) -> Committed {
    Committed {
        index: pending.entry.position.index,
        time: pending.entry.time,
        expiring: pending.entry.expiring,
        first_offset: pending.entry.first_offset,
        weights: pending.weights(),
        entry: pending.bytes().cloned(),
        ..Committed::default()
    }
}

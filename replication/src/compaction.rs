//! Compaction reclaims the space of settled messages that stay in the log because an older message is live (§3). Each
//! replica scans its own log independently, one read at a time, and rewrites entries without the settled messages
//! ([`record::compact`]).
//!
//! A message is removed only if a checkpoint on disk records it as settled, so every message that is live after a
//! restart still has its body. The checkpoint's index is committed, so later leaders also see the removed messages as
//! settled. Only an unclean election can elect a leader that lacks such a settle. That leader settles the messages that
//! have no body (§6.3).
//!
//! A *pass* scans a part of the log of which at most a quarter is live. The same part is scanned again only when at
//! most a quarter of the remaining messages is still live. This bounds compaction I/O to a constant multiple of the
//! published bytes.
//!
//! A log can also grow by entries that never had messages, such as stored offsets and returns. A pass scans such a part
//! regardless of its bytes, so that its entries are merged (`merging`). After a start, and after merging was suspended, a
//! *rescan* looks for such entries in the whole log.

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Index, Moment, Offset, mutate};

use crate::log::Log;
use crate::merging::{EmptyRun, Examined};
use crate::mutated;
use crate::queue_state::QueueState;
use crate::ranges::RangeSet;
use crate::record;
use crate::replica_state::ReplicaState;
use crate::step::Action;

/// No pass starts if the live messages form more ranges than this. Compaction is meant for a long log that is pinned by
/// few live messages.
const MAX_FRAGMENTS: usize = 16 << 10;
/// The approximate length of a pass, as a multiple of the minimum length.
const PASS_LENGTH_FACTOR: u64 = 8;
/// A sparse part of the log is scanned when it has this fraction (1/16) of the usual entries between two checkpoints.
const SPARSE_PART_DIVISOR: u64 = 16;

/// The progress of compaction. It is not persisted, so a replica scans its log again after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Compaction {
    pass: Option<Pass>,
    scanned: Scanned,
    /// The log is examined again when fewer messages than this are live. `None` forces an examination.
    recheck_below: Option<u64>,
    /// The state after which the log has not been checked for sparse parts.
    checked: Extent,
    /// Whether a rescan has begun, or was found unnecessary, since merging was last suspended.
    is_rescanned: bool,
    pub(crate) empty_run: Option<Box<EmptyRun>>,
}

/// The ends of a queue at one checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Extent {
    applied: Index,
    oldest: Option<u64>,
    next_offset: Offset,
}

impl Extent {
    fn of(queue_state: &QueueState) -> Self {
        let applied = queue_state.applied().index;
        Self { applied, oldest: queue_state.live().first(), next_offset: queue_state.next_offset() }
    }
}

/// A pass in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Pass {
    /// The ordinal of the checkpoint's write. The pass starts when that write is durable. The writes of earlier passes
    /// are then durable too, so the pass reads their results.
    checkpoint: u64,
    first: Index,
    next: Index,
    last: Index,
    /// The offset after the last message of the pass.
    until: Offset,
    /// The messages below `until` that are live in the checkpoint.
    live: RangeSet,
    /// The size of the scanned entries after compaction, in bytes.
    left: u64,
    reading: bool,
    rewritten: bool,
    /// Whether the pass was started for its entries without messages. It then frees too little for a compaction of the store.
    is_sparse: bool,
}

impl Pass {
    /// A pass over these entries, whose messages end before `until`. It also reads the preceding entry, which may be a
    /// merged one that can be extended.
    fn new(checkpoint: u64, entries: RangeInclusive<Index>, until: Offset, live: &RangeSet) -> Self {
        let (first, last) = entries.into_inner();
        let live = live.iter().take_while(|range| range.start < until.0);
        Self {
            checkpoint,
            first,
            next: first.before(),
            last,
            until,
            live: live.map(|range| range.start..range.end.min(until.0)).collect(),
            left: 0,
            reading: false,
            rewritten: false,
            is_sparse: false,
        }
    }
}

/// The part of the log that earlier passes have scanned, up to `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Scanned {
    end: Index,
    until: Offset,
    /// The live messages and the bytes that remained in that part.
    messages: u64,
    bytes: u64,
}

impl Compaction {
    /// The progress of a replica that starts with this checkpoint.
    pub(crate) fn new(queue_state: &QueueState) -> Self {
        Self { checked: Extent::of(queue_state), ..Self::default() }
    }

    /// Whether a pass is in progress.
    pub(crate) fn is_busy(&self) -> bool {
        self.pass.is_some()
    }

    /// Whether enough messages were settled to justify a checkpoint for a new pass, even if the log has not grown.
    pub(crate) fn is_due(&self, log: &Log, queue_state: &QueueState, min_bytes: u64) -> bool {
        let fewer = |below| queue_state.live().len() < below;
        log.span() >= min_bytes && self.pass.is_none() && self.recheck_below.is_none_or(fewer)
    }

    /// Starts a pass if it would reclaim enough space. `checkpoint` is the ordinal of the write that stores
    /// `queue_state`, which has just been issued. The pass ends at or before `limit`.
    fn maybe_start_pass(&mut self, log: &Log, queue_state: &QueueState, checkpoint: u64, min_bytes: u64, limit: Index) {
        let live = queue_state.live();
        self.recheck_below = Some(live.len() - live.len() / 8);
        if self.pass.is_some() || log.span() < min_bytes || live.fragments() > MAX_FRAGMENTS {
            return;
        }
        let Some(first) = live.first().map(|first| log.locate(Offset(first))) else { return };
        let first = first.max(log.local_base().next());
        let applied = queue_state.applied().index;
        let fresh = first.max(self.scanned.end.next());
        let mut bytes = 0;
        let mut kept = 0;
        let mut candidate = None;
        for part in log.sections(fresh, applied, queue_state.next_offset()).take_while(|part| part.last <= limit) {
            bytes += part.bytes;
            kept += part.share(live);
            if part.last >= fresh && bytes >= min_bytes && kept.saturating_mul(4) <= bytes {
                candidate = Some((part.last, part.offsets.end));
            }
            if bytes >= min_bytes.saturating_mul(PASS_LENGTH_FACTOR) && candidate.is_some() {
                break;
            }
        }
        let scanned = &self.scanned;
        let (first, (last, until)) = if let Some(fresh_part) = candidate {
            (fresh, fresh_part)
        } else {
            // Messages that survived earlier passes may have been settled since.
            let left: u64 = live.iter().map(|range| scanned.until.0.min(range.end).saturating_sub(range.start)).sum();
            let saved = u128::from(scanned.bytes) * u128::from(scanned.messages.saturating_sub(left));
            let saved = saved / u128::from(scanned.messages.max(1));
            if !(first..=limit).contains(&scanned.end)
                || left.saturating_mul(4) > scanned.messages
                || saved < u128::from(min_bytes)
            {
                return;
            }
            (first, (scanned.end, scanned.until.0))
        };
        self.pass = Some(Pass::new(checkpoint, first..=last, Offset(until), live));
    }
}

impl ReplicaState {
    /// Starts a pass that ends at or before `limit`, if one is due. The last write must be a checkpoint.
    pub(crate) fn maybe_start_compaction(&mut self, limit: Index) {
        let min_bytes = self.settings.compaction_bytes;
        self.compaction.maybe_start_pass(&self.log, &self.queue_state, self.disk.issued(), min_bytes, limit);
        self.note_suspended_merging();
        self.maybe_start_rescan(limit);
        self.maybe_start_sparse_pass(limit);
    }

    /// Schedules a rescan if entries cannot be merged at present.
    pub(crate) fn note_suspended_merging(&mut self) {
        self.compaction.is_rescanned &= !self.is_merging_suspended();
    }

    /// Whether a checkpoint would start a rescan.
    pub(crate) fn is_rescan_due(&self) -> bool {
        !self.compaction.is_rescanned && self.is_log_sparse() && !self.compaction.is_busy() && self.may_merge()
    }

    /// Whether the log spans far more entries than its live messages need. They may or may not be merged already. Key
    /// compaction scans the whole log itself.
    fn is_log_sparse(&self) -> bool {
        let live = self.queue_state.live();
        let entries = self.queue_state.applied().index.0.saturating_sub(self.log.local_base().0);
        let min_entries = self.min_sparse_entries().max(self.sparse_entries_for(live.len()));
        entries >= min_entries && !live.is_empty() && live.fragments() <= MAX_FRAGMENTS && !self.compacts_keys
    }

    /// The fewest entries that justify a pass, if they have no messages.
    fn min_sparse_entries(&self) -> u64 {
        self.settings.merge_entries.max(self.settings.checkpoint_entries / SPARSE_PART_DIVISOR)
    }

    /// The entries from which a part of the log with this many messages is sparse. With twice the minimum per message,
    /// at least half of the entries are in runs that are long enough.
    fn sparse_entries_for(&self, messages: u64) -> u64 {
        messages.saturating_mul(2 * self.settings.merge_entries)
    }

    fn maybe_start_rescan(&mut self, limit: Index) {
        if self.compaction.is_rescanned || self.compaction.is_busy() || !self.may_merge() {
            return;
        }
        self.compaction.is_rescanned = true;
        let entries = self.log.local_base().next()..=self.queue_state.applied().index.min(limit);
        if self.is_log_sparse() && !entries.is_empty() {
            self.start_sparse_pass(entries);
        }
    }

    fn start_sparse_pass(&mut self, entries: RangeInclusive<Index>) {
        self.compaction.checked = Extent { applied: *entries.end(), ..Extent::of(&self.queue_state) };
        let pass = Pass::new(self.disk.issued(), entries, self.queue_state.next_offset(), self.queue_state.live());
        self.compaction.pass = Some(Pass { is_sparse: true, ..pass });
    }

    /// Starts a pass over the newest entries if few of them have messages, and the oldest message has not changed meanwhile.
    /// Otherwise the log is being consumed, and will be released.
    fn maybe_start_sparse_pass(&mut self, limit: Index) {
        let before = self.compaction.checked;
        let now = Extent::of(&self.queue_state);
        let entries = now.applied.0.saturating_sub(before.applied.0);
        let offsets = now.next_offset.0.saturating_sub(before.next_offset.0);
        let is_pinned = now.oldest.is_some() && now.oldest == before.oldest;
        let is_sparse = entries >= self.sparse_entries_for(offsets);
        if !is_pinned || !is_sparse {
            self.compaction.checked = now;
            return;
        }
        let last = now.applied.min(limit);
        let is_long = last.0.saturating_sub(before.applied.0) >= self.min_sparse_entries();
        let live = self.queue_state.live();
        if is_long && !self.compaction.is_busy() && live.fragments() <= MAX_FRAGMENTS && self.may_merge() {
            self.start_sparse_pass(before.applied.next()..=last);
        }
    }

    /// Requests the next read of the pass. At most one read is in flight, and at most one is issued per tick.
    pub(crate) fn continue_compaction(&mut self, out: &mut Vec<Action>) {
        let base = self.log.local_base();
        if let Some(pass) =
            self.compaction.pass.as_mut().filter(|pass| !pass.reading && self.disk.is_persisted(pass.checkpoint))
        {
            pass.next = pass.next.max(base.next());
            pass.reading = true;
            let max_bytes = self.settings.batch_bytes;
            out.push(Action::Read { reader: self.me.node, first: pass.next, max_bytes });
        }
    }

    /// Compacts the entries that were read for the pass, skipping those that would not shrink enough. All mirrors have the
    /// entries up to `replicated`.
    pub(crate) fn on_compaction_read(
        &mut self,
        now: Moment,
        first: Index,
        entries: Vec<Bytes>,
        replicated: Index,
        out: &mut Vec<Action>,
    ) {
        let Some(mut pass) = self.compaction.pass.take_if(|pass| pass.reading && pass.next == first) else { return };
        pass.reading = false;
        // The entries are unreadable, so the pass is abandoned.
        if entries.is_empty() && first > self.log.local_base() {
            return;
        }
        assert!(self.disk.is_persisted(pass.checkpoint), "compaction starts only after its checkpoint is durable");
        let live = &pass.live;
        mutate!(CompactAboveCheckpoint: let live = self.queue_state.live());
        mutate!(CompactUncommitted: let live = &mutated::without_uncommitted_settles(live, &self.log));
        let mut examined = Vec::new();
        for stored in entries {
            if pass.next > pass.last {
                break;
            }
            // Otherwise the entry belongs to a log that has been replaced since the read.
            let Some(position) = record::position(&stored).ok().filter(|at| self.log.holds(*at)) else { return };
            pass.next = position.index.next();
            // The caller has verified the checksum.
            let compacted = record::compact(&stored, live).ok().flatten();
            pass.left += compacted.as_ref().unwrap_or(&stored).len() as u64;
            examined.push(Examined { stored, compacted });
        }
        pass.rewritten |= self.rewrite(now, examined, replicated, out);
        if pass.next <= pass.last && pass.last > self.log.local_base() {
            self.compaction.pass = Some(pass);
            return;
        }
        // There may be more to compact, and much may have been settled since the pass began.
        self.compaction.recheck_below = None;
        if pass.is_sparse {
            return;
        }
        if pass.rewritten {
            self.finish_rewriting(now, pass.first..=pass.last, out);
        }
        let mut scanned = std::mem::take(&mut self.compaction.scanned);
        if pass.first != scanned.end.next() {
            scanned = Scanned::default();
        }
        let messages: u64 = pass.live.iter_from(scanned.until.0).map(|range| range.end - range.start).sum();
        let messages = scanned.messages + messages;
        let bytes = scanned.bytes + pass.left;
        self.compaction.scanned = Scanned { end: pass.last, until: pass.until, messages, bytes };
    }
}

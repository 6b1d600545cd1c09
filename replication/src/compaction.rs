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

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::log::Log;
use crate::mutation::{self, Mutation};
use crate::queue_state::QueueState;
use crate::ranges::RangeSet;
use crate::record::{self, Record};
use crate::replica_state::ReplicaState;
use crate::step::{Action, Write};
use crate::types::{Index, Moment, Offset};

/// No pass starts if the live messages form more ranges than this. Compaction is meant for a long log that is pinned by
/// few live messages.
const MAX_FRAGMENTS: usize = 16 << 10;
/// The approximate length of a pass, as a multiple of the minimum length.
const PASS_LENGTH_FACTOR: u64 = 8;

/// The progress of compaction. It is not persisted, so a replica scans its log again after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Compaction {
    pass: Option<Pass>,
    scanned: Scanned,
    /// The log is examined again when fewer messages than this are live. `None` forces an examination.
    recheck_below: Option<u64>,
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
    pub(crate) fn maybe_start_pass(
        &mut self,
        log: &Log,
        queue_state: &QueueState,
        checkpoint: u64,
        min_bytes: u64,
        limit: Index,
    ) {
        let live = queue_state.live();
        self.recheck_below = Some(live.len() - live.len() / 8);
        if self.pass.is_some() || log.span() < min_bytes || live.fragments() > MAX_FRAGMENTS {
            return;
        }
        let Some(first) = live.first().map(|first| log.locate(Offset(first))) else { return };
        let (first, applied) = (first.max(log.local_base().next()), queue_state.applied().index);
        let fresh = first.max(self.scanned.end.next());
        let (mut bytes, mut kept, mut candidate) = (0, 0, None);
        for part in log.sections(fresh, applied, queue_state.next_offset()).take_while(|part| part.last <= limit) {
            bytes += part.bytes;
            kept += part.share(live);
            if bytes >= min_bytes && kept.saturating_mul(4) <= bytes {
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
        let live = live.iter().take_while(|range| range.start < until).map(|range| range.start..range.end.min(until));
        self.pass = Some(Pass {
            checkpoint,
            first,
            next: first,
            last,
            until: Offset(until),
            live: live.collect(),
            left: 0,
            reading: false,
            rewritten: false,
        });
    }
}

impl ReplicaState {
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

    /// Compacts the entries that were read for the pass, skipping those that would not shrink enough.
    pub(crate) fn on_compaction_read(&mut self, now: Moment, first: Index, entries: &[Bytes], out: &mut Vec<Action>) {
        let Some(mut pass) = self.compaction.pass.take_if(|pass| pass.reading && pass.next == first) else { return };
        pass.reading = false;
        // The entries are unreadable, so the pass is abandoned.
        if entries.is_empty() && first > self.log.local_base() {
            return;
        }
        let mutated = self.mutated_live_set(&pass);
        let live = mutated.as_ref().unwrap_or(&pass.live);
        let mut replacements = Vec::new();
        let mut saved = Vec::new();
        for (index, entry) in (first.0..=pass.last.0).map(Index).zip(entries) {
            // The entry belongs to a log that has been replaced since the read.
            if record::position(entry).ok() != self.log.position_at(index) {
                return;
            }
            pass.next = index.next();
            // The caller has verified the checksum.
            let compacted = record::compact(entry, live).ok().flatten();
            let compacted = compacted.filter(|_| index > self.log.local_base());
            pass.left += compacted.as_ref().unwrap_or(entry).len() as u64;
            if let Some(compacted) = compacted {
                saved.push((index, (entry.len() - compacted.len()) as u64));
                replacements.push((index, compacted));
            }
        }
        pass.rewritten |= !replacements.is_empty();
        let over = pass.next > pass.last || pass.last <= self.log.local_base();
        self.log.shrink(&saved);
        let last = pass.last;
        let part = (over && pass.rewritten).then_some((pass.first, last));
        if !replacements.is_empty() || part.is_some() {
            self.write(now, Write::Rewrite { entries: replacements, over: part }, out);
        }
        if !over {
            self.compaction.pass = Some(pass);
            return;
        }
        let mut scanned = std::mem::take(&mut self.compaction.scanned);
        if pass.first != scanned.end.next() {
            scanned = Scanned::default();
        }
        let messages: u64 = pass.live.iter_from(scanned.until.0).map(|range| range.end - range.start).sum();
        let (messages, bytes) = (scanned.messages + messages, scanned.bytes + pass.left);
        self.compaction.scanned = Scanned { end: last, until: pass.until, messages, bytes };
        // There may be more to compact, and much may have been settled since the pass began.
        self.compaction.recheck_below = None;
    }

    /// The live set that a mutation uses instead of the checkpoint's.
    fn mutated_live_set(&self, pass: &Pass) -> Option<RangeSet> {
        if mutation::on(Mutation::CompactAboveCheckpoint) {
            return Some(self.queue_state.live().clone());
        }
        if !mutation::on(Mutation::CompactUncommitted) {
            return None;
        }
        let mut live = pass.live.clone();
        for record in self.log.all_pending().flat_map(|pending| &pending.entry.records) {
            if let Record::Settle { ranges, .. } = record {
                ranges.iter().for_each(|(first, last)| live.remove(*first..last.saturating_add(1)));
            }
        }
        Some(live)
    }
}

//! Stores the results of both kinds of compaction, and merges the runs of entries that have no messages left (§3). The
//! size of a log then depends on its remaining messages, and not on the number of entries that it has ever had.
//!
//! A merged entry lacks the records of its run. A replica therefore merges only entries that its checkpoint includes and
//! that no other replica still has to apply. A mirror that needs them nevertheless is rebuilt from the whole state (§5.3).

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Index, Moment, mutate};

use crate::log::counted_size;
use crate::record::{self, Entry, Record, Summary};
use crate::replica_state::ReplicaState;
use crate::step::{Action, Write};

/// An applied entry that a pass of compaction has examined.
#[derive(Clone, Debug)]
pub struct Examined {
    /// The verified entry as the store has returned it.
    pub stored: Bytes,
    /// Its replacement from [`record::edit`] or [`record::compact`], if it has one.
    pub compacted: Option<Bytes>,
}

/// The entries without messages that were examined last.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct EmptyRun {
    summary: Summary,
    /// The entries that the store holds separately, each with the bytes that it adds to the size of the log.
    parts: Vec<(Index, u64)>,
}

/// The changes that result from one read of a pass.
#[derive(Default)]
struct Changes {
    /// Ascending by index.
    compacted: Vec<(Index, Bytes)>,
    merged: Vec<Summary>,
    saved: Vec<(Index, u64)>,
}

impl Changes {
    /// Merges the run if that is worthwhile. It then continues as one part.
    fn merge(&mut self, run: &mut EmptyRun, min_entries: u64) {
        if run.parts.len() < 2 || run.summary.entries() < min_entries {
            return;
        }
        self.compacted.truncate(self.compacted.partition_point(|(index, _)| *index < run.summary.first));
        self.saved.append(&mut run.parts);
        run.parts.push((run.summary.last.index, 0));
        self.merged.push(run.summary.clone());
    }
}

/// Decodes an entry if it may become part of a merged one. The first entry of an epoch stays, because a mirror learns
/// from it whether the election was unclean.
fn mergeable(entry: &Bytes) -> Option<Entry> {
    if record::has_messages(entry).ok()? {
        return None;
    }
    let entry = Entry::decode(entry).ok()?;
    (!entry.records.iter().any(|record| matches!(record, Record::EpochStart { .. }))).then_some(entry)
}

impl ReplicaState {
    /// Whether every replica is in the in-sync or trailing set, so that none of them is far behind or being rebuilt.
    pub(crate) fn is_fully_replicated(&self) -> bool {
        self.assignment.as_ref().is_some_and(|assignment| {
            let members = || assignment.isr.iter().chain(&assignment.trailing);
            assignment.replicas.iter().all(|node| members().any(|member| member.node == *node))
        })
    }

    /// Whether entries may be merged now.
    pub(crate) fn may_merge(&self) -> bool {
        !self.is_merging_suspended() && self.may_checkpoint()
    }

    /// Whether merging waits for an upgrade, a repair or another replica.
    pub(crate) fn is_merging_suspended(&self) -> bool {
        let is_intact = self.damaged.first().is_none() && !self.damaged.is_lost();
        let is_replicated = self.is_fully_replicated();
        #[cfg(test)]
        let is_replicated = is_replicated || self.merges_regardless_of_replicas;
        !(self.allows_merging && is_intact && is_replicated)
    }

    /// Writes the outcome of one read of a pass, and returns whether that changes the log. The entries are consecutive,
    /// and all mirrors have those up to `replicated`.
    pub(crate) fn rewrite(
        &mut self,
        now: Moment,
        entries: Vec<Examined>,
        replicated: Index,
        out: &mut Vec<Action>,
    ) -> bool {
        let Changes { compacted, merged, mut saved } = self.changes(entries, replicated);
        let has_changed = !compacted.is_empty() || !merged.is_empty();
        saved.sort_unstable();
        self.log.shrink(&saved);
        if !compacted.is_empty() {
            self.write(now, Write::Rewrite { entries: compacted, over: None }, out);
        }
        merged.iter().for_each(|summary| self.write_merged(now, summary, out));
        has_changed
    }

    /// Lets the store reclaim the space of the entries that a pass has replaced.
    pub(crate) fn finish_rewriting(&mut self, now: Moment, pass: RangeInclusive<Index>, out: &mut Vec<Action>) {
        self.write(now, Write::Rewrite { entries: Vec::new(), over: Some(pass.into_inner()) }, out);
    }

    fn changes(&mut self, entries: Vec<Examined>, replicated: Index) -> Changes {
        let merge_limit = match self.may_merge() {
            true => replicated.min(self.queue_state.applied().index).min(self.archive_limit()),
            false => Index(0),
        };
        self.note_suspended_merging();
        let min_entries = self.settings.merge_entries;
        // The first change that the archive lacks must keep its time, for restores to earlier times (§7.2).
        let archive_end = self.queue_state.archive().map(|archive| archive.end);
        let mut changes = Changes::default();
        let mut run = self.compaction.empty_run.take().filter(|run| run.summary.last.index <= merge_limit);
        for Examined { stored, compacted } in entries {
            let Ok(position) = record::position(&stored) else { break };
            let index = position.index;
            if index <= self.log.local_base() {
                continue;
            }
            let current = compacted.as_ref().unwrap_or(&stored);
            let empty = (index <= merge_limit).then(|| mergeable(current)).flatten();
            let open_run = run.as_ref().filter(|run| Some(run.summary.last.index) != archive_end);
            let extended = open_run.zip(empty.as_ref()).and_then(|(run, entry)| run.summary.extended(entry));
            if let Some(mut ended) = run.take_if(|_| extended.is_none()) {
                changes.merge(&mut ended, min_entries);
            }
            if let Some(entry) = empty {
                let mut parts = run.map(|run| run.parts).unwrap_or_default();
                parts.push((index, counted_size(&entry, current.len())));
                let summary = extended.unwrap_or_else(|| Summary::of(&entry));
                run = Some(Box::new(EmptyRun { summary, parts }));
            }
            if let Some(compacted) = compacted {
                changes.saved.push((index, stored.len().saturating_sub(compacted.len()) as u64));
                changes.compacted.push((index, compacted));
            }
        }
        run.iter_mut().for_each(|run| changes.merge(run, min_entries));
        self.compaction.empty_run = run;
        changes
    }

    fn write_merged(&mut self, now: Moment, summary: &Summary, out: &mut Vec<Action>) {
        let first = summary.first.max(self.log.local_base().next());
        let last = summary.last.index;
        if first > last {
            return;
        }
        assert!(last <= self.queue_state.applied().index, "only applied entries are merged");
        if last > self.log.merged_limit {
            self.raise_merged_limit(now, out);
        }
        self.write(now, Write::Merge { first, last, entry: summary.encode() }, out);
    }

    /// Records in a checkpoint how far entries may be merged. †: the store keeps the order of writes, so no process finds
    /// a merged entry without this checkpoint.
    fn raise_merged_limit(&mut self, now: Moment, out: &mut Vec<Action>) {
        self.log.merged_limit = self.queue_state.applied().index.min(self.archive_limit());
        mutate!(MergeAboveCheckpoint: return);
        self.write_checkpoint(now, Index(0), out);
    }
}

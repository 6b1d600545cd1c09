//! Invariants of a replica, which hold between any two steps.

use warren_types::{Index, Offset, mutate};

use crate::log::{Log, Pending};
use crate::queue_state::QueueState;
use crate::ranges::RangeSet;
use crate::record::Entry;
use crate::replica::Replica;

/// A violated invariant of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invariant violated: {rule}; base {base}, applied {applied}, last {last}")]
pub struct Violation {
    rule: &'static str,
    base: Index,
    applied: Index,
    last: Index,
}

impl Replica {
    /// Checks the invariants that take constant time. A shard calls this before it releases the effects of a turn.
    ///
    /// # Errors
    /// Returns the first violated invariant.
    pub fn check_positions(&self) -> Result<(), Violation> {
        let state = &self.state;
        let log = &state.log;
        let queue = &state.queue_state;
        let base = log.base().index;
        let applied = queue.applied().index;
        let last = log.last().index;
        let archived = queue.archive().map_or(Index(0), |archive| archive.end);
        let is_archived = log.offload.through <= archived.min(applied);
        mutate!(OffloadUncommitted: let is_archived = true);
        self.first_violation([
            (base <= applied && applied <= last, "the applied index is between the log's base and its end"),
            (is_archived, "only archived and applied entries are offloaded"),
            (state.disk.durable() <= last, "the durable index is within the log"),
            (log.last().epoch <= state.known, "no entry has a higher epoch than the known one"),
            (queue.next_offset() <= log.next_offset(), "no offset is assigned twice"),
        ])
    }

    /// Checks all invariants, which visits every unapplied entry and every range of messages.
    ///
    /// # Errors
    /// Returns the first violated invariant.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        self.check_positions()?;
        self.first_violation(self.state.log.rules().chain(self.state.queue_state.rules()))
    }

    fn first_violation(&self, rules: impl IntoIterator<Item = Rule>) -> Result<(), Violation> {
        let Some((_, rule)) = rules.into_iter().find(|(holds, _)| !holds) else { return Ok(()) };
        let log = &self.state.log;
        let applied = self.state.queue_state.applied().index;
        Err(Violation { rule, base: log.base().index, applied, last: log.last().index })
    }
}

type Rule = (bool, &'static str);

impl Log {
    fn rules(&self) -> impl Iterator<Item = Rule> {
        let follows = |before: &Pending, next: &Pending| {
            (next.entry.first_index()..=next.entry.position.index).contains(&before.entry.position.index.next())
        };
        let dense = self.all_pending().zip(self.all_pending().skip(1)).all(|(before, next)| follows(before, next));
        let ends_at = self.all_pending().last().is_none_or(|pending| pending.entry.position == self.last());
        let ascending = self.history().windows(2).all(|two| two[0].epoch < two[1].epoch && two[0].index < two[1].index);
        let known = self.unclean().iter().all(|start| self.history().contains(start));
        let applies_merged = self.ahead_of_state().any(Entry::is_merged);
        mutate!(ApplyMerged: let applies_merged = false);
        [
            (!applies_merged, "the queue state includes every merged entry"),
            (dense, "unapplied entries have no gaps"),
            (ends_at, "unapplied entries reach the log's end"),
            (ascending, "epochs begin one after another"),
            (known, "an unclean start is the start of an epoch"),
        ]
        .into_iter()
    }
}

impl QueueState {
    fn rules(&self) -> impl Iterator<Item = Rule> {
        let live = self.live();
        let counted = self.counts().all(|(offset, count)| count > 0 && live.contains(offset.0));
        let reserved = self.reserved().iter().all(|(offset, _)| live.contains(offset));
        [
            (live.last().is_none_or(|last| Offset(last) < self.next_offset()), "live messages have been published"),
            (covers(live, self.expiring()), "only live messages expire"),
            (covers(live, self.refused()), "only live messages await dead-lettering"),
            (counted, "only live messages have been returned"),
            (reserved, "only live messages are reserved"),
        ]
        .into_iter()
    }
}

fn covers(all: &RangeSet, some: &RangeSet) -> bool {
    let covered = |range: std::ops::Range<u64>| {
        all.iter_from(range.start).next().is_some_and(|first| first.start == range.start && range.end <= first.end)
    };
    some.iter().all(covered)
}

//! Passes a leader's counters to its log (§6.10). Every entry carries them. If no entry follows a change,
//! one is written for the purpose.

use warren_queue::Capability;
use warren_replication::step::Proposal;

use super::{LocalQueue, Turn};
use crate::leader::LeaderSide;
use crate::step::Totals;

/// The microseconds after which changed counters get an entry of their own.
const DELAY: u64 = 1_000_000;
/// The delay if only empty gets were counted, so that polling a queue causes few writes.
const POLLING_DELAY: u64 = 30_000_000;

impl LocalQueue {
    /// Call it before the turn's entry is sealed.
    pub(super) fn note_counters(&mut self, turn: &mut Turn<'_>) {
        let (Some(leading), Some(copy)) = (&self.leading, &mut self.copy) else { return };
        let totals = &leading.common().totals;
        copy.replica.count(totals.to_log());
        let Some(noted) = copy.replica.counters().map(|(_, noted)| noted.engine) else { return };
        // In a stream that is only read, these entries would count against its retention.
        if !self.rules.supports(Capability::Notes)
            || noted == totals.to_log()
            || matches!(leading, LeaderSide::Stream(_))
        {
            self.counters_due = None;
            return;
        }
        let noted = Totals::from_log(&noted);
        let only_polled = Totals { got_nothing: noted.got_nothing, ..*totals }.to_log() == noted.to_log();
        let due = turn.cluster.now.plus_micros(if only_polled { POLLING_DELAY } else { DELAY });
        self.counters_due = Some(self.counters_due.map_or(due, |earlier| earlier.min(due)));
        if self.counters_due.take_if(|due| *due <= turn.cluster.now).is_some() {
            copy.replica.propose(turn.cluster.clock(), Proposal::Flush, turn.actions);
        }
    }

    /// Call it after the turn's entry is sealed, so that an entry with the counters cancels the timer.
    pub(super) fn counters_sealed(&mut self) {
        let counters = self.counters_due.and_then(|_| self.copy.as_ref()?.replica.counters());
        if counters.is_none_or(|(current, noted)| current == noted) {
            self.counters_due = None;
        }
    }

    /// Proposes an entry with the counters now, for a planned successor.
    pub(super) fn flush_counters(&mut self, turn: &mut Turn<'_>) {
        let Some(copy) = self.copy.as_mut().filter(|_| self.rules.supports(Capability::Notes)) else { return };
        if copy.replica.counters().is_some_and(|(current, noted)| current != noted) {
            copy.replica.propose(turn.cluster.clock(), Proposal::Flush, turn.actions);
        }
    }
}

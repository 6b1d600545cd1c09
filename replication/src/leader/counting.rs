//! The leader's part of the queue's counters (§6.10).

use std::ops::Range;

use warren_types::{Offset, mutate};

use super::Leader;
use crate::counters::{Counters, EngineCounters};
use crate::notes::{Note, Notes};
use crate::record::Record;
use crate::replica_state::ReplicaState;

/// The number of offsets in the log that are not known to be settled.
fn unsettled(state: &ReplicaState) -> u64 {
    state.queue_state.live().len() + state.log.ahead_of_state().map(|entry| u64::from(entry.messages)).sum::<u64>()
}

/// The number of messages in these ranges that are live, or are not committed yet. The log ends before `next`.
pub(super) fn live_within(ranges: &[Range<u64>], next: Offset, state: &ReplicaState) -> u64 {
    let uncommitted = state.queue_state.next_offset().0..next.0;
    let within = |range: &Range<u64>| {
        let live = state.queue_state.live().iter_from(range.start).take_while(|live| live.start < range.end);
        let overlap = |live: Range<u64>| live.end.min(range.end).saturating_sub(live.start.max(range.start));
        live.chain([uncommitted.clone()]).map(overlap).sum::<u64>()
    };
    ranges.iter().map(within).sum()
}

/// The last counters in the log, committed or not. If the log has none, counting starts now.
pub(super) fn inherited(state: &ReplicaState) -> Counters {
    let records = state.log.ahead_of_state().flat_map(|entry| &entry.records);
    let pending =
        records.filter_map(|record| if let Record::Note(Note::Counters(it)) = record { Some(**it) } else { None });
    let noted = pending.last().or_else(|| state.queue_state.notes().and_then(Notes::counters));
    mutate!(ForgetCounters: let noted = None);
    noted.unwrap_or_else(|| Counters { stored: unsettled(state), ..Counters::default() })
}

impl Leader {
    /// The current counters, and the last ones in the log.
    pub(crate) fn counters(&self) -> (&Counters, &Counters) {
        (&self.counters, &self.noted)
    }

    pub(crate) fn count(&mut self, engine: EngineCounters) {
        self.counters.engine = engine;
    }

    /// The number of messages whose settle is committed.
    pub(crate) fn settled(&self, state: &ReplicaState) -> u64 {
        self.counters.stored.saturating_sub(unsettled(state))
    }
}

//! Restores the state of messages that this leader has inherited, or that a restore or a standby site has copied from
//! another queue. Copied messages were accepted before, so no rule refuses or drops them on arrival.

use serde::{Deserialize, Serialize};
use warren_message::Sender;
use warren_queue::Reason;
use warren_ranges::RangeSet;
use warren_replication::step::Proposal;
use warren_types::{Index, Offset, mutate};

use super::Takeover;
use crate::leader::Log;
use crate::leader::queue::Shared;
use crate::leader::queue::retirement::{Retirement, leaving_reason};

/// The messages whose notes this leader did not write itself, and has yet to apply to its queue.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Unapplied {
    pub(super) offsets: RangeSet,
    /// Their notes may change up to this entry.
    entry: Index,
}

impl Takeover {
    /// A restore is about to propose this many messages.
    pub(crate) fn before_restore(
        &mut self,
        count: usize,
        senders: &mut [Sender],
        shared: &mut Shared,
        log: &mut Log<'_>,
    ) {
        let start = log.replica.next_offset().0;
        let end = start + count as u64;
        // The note precedes the messages, so no successor has them without it.
        shared.common.limits.exempt(Offset(end), &shared.rules, log);
        let mut has_states = false;
        for history in senders.iter_mut().filter_map(|sender| sender.history.as_mut()) {
            if shared.rules.dead_letter.is_none() {
                // A pending dead letter would be dropped here, so consumers get it instead.
                history.state.leaving.take_if(|code| leaving_reason(*code).is_some_and(Reason::is_death));
            }
            has_states |= !history.state.is_new();
        }
        if has_states {
            self.unapplied.offsets.insert(start..end);
        }
    }

    /// A restore has proposed its messages.
    pub(crate) fn after_restore(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        let end = log.replica.next_offset();
        shared.common.limits.exempt(end, &shared.rules, log);
        // Consumers may have received them after the backup was made. The watermark records that for later leaders.
        self.restored = end.0;
        shared.queue.may_have_delivered(end.0);
        log.propose(Proposal::Watermark(end));
    }

    /// A standby site has proposed an update of this queue.
    pub(crate) fn followed(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        self.restored = log.replica.next_offset().0;
        shared.common.limits.exempt_all(&shared.rules, log);
        shared.queue.may_have_delivered(self.restored);
        self.unapplied.offsets.insert(0..self.restored);
        self.unapplied.entry = log.replica.last_awaited();
    }

    /// Applies the notes of the inherited and copied messages that have reached the queue. Claimed messages are not
    /// ready, so the outdated notes on their position have no effect.
    pub(crate) fn apply_notes(&mut self, retirement: &mut Retirement, shared: &mut Shared, log: &mut Log<'_>) {
        let Some(start) = self.unapplied.offsets.first() else { return };
        let state = log.queue_state();
        let queue = &mut shared.queue;
        let end = shared.intake.first_awaited().unwrap_or(state.next_offset().0);
        let ranges = self.unapplied.offsets.iter().take_while(|range| range.start < end);
        let ranges: Vec<_> = ranges.map(|range| range.start..range.end.min(end)).collect();
        if state.applied().index >= self.unapplied.entry && start < end {
            self.unapplied.offsets.remove(start..end);
        }
        mutate!(ForgetNotes: return);
        let Some(notes) = state.notes() else { return };
        for (offset, until) in ranges.iter().flat_map(|range| notes.paused(range.clone())) {
            queue.delay(offset, Some(until));
        }
        if ranges.iter().any(|range| notes.has_moved_back(range.clone())) {
            // All of them move again, because their order is not that of their offsets.
            for (offset, next) in notes.moved_back() {
                // The note has the order of the returns, and the delivery count tells the end of the queue.
                match shared.rules.returns_first
                    && !queue.moves_to_back(offset, state.count(Offset(offset)), &shared.rules)
                {
                    true => queue.move_to_front(offset),
                    false => queue.restore_move_to_back(offset, next),
                }
            }
        }
        let mut leaving = Vec::new();
        for (code, noted) in notes.leaving() {
            if let Some(reason) = leaving_reason(code) {
                let offsets = ranges.iter().flat_map(|range| {
                    noted.iter_from(range.start).flatten().take_while(move |offset| *offset < range.end)
                });
                leaving.push((reason, offsets.filter(|offset| queue.retire(*offset)).collect()));
            }
        }
        leaving.into_iter().for_each(|(reason, offsets)| retirement.discard(offsets, reason, shared, log));
    }
}

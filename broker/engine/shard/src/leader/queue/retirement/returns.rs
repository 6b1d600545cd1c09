//! Counts the returns of messages, and notes their effects for the next leader: excuses, retry delays and moves to the
//! back or the front of the queue (§6.10).

use warren_queue::{Capability, Cause};
use warren_replication::notes::Note;
use warren_replication::step::Proposal;
use warren_types::{Index, Offset};

use super::Retirement;
use crate::leader::Log;
use crate::leader::queue::Shared;

/// Whether a return that raises the delivery count to `count` makes the message dead.
pub(super) fn exceeds_delivery_limit(
    offset: Offset,
    count: u32,
    cause: Cause,
    Shared { queue, rules, annotations, .. }: &mut Shared,
    log: &Log<'_>,
) -> bool {
    // Only the site that a message is reserved for may declare it dead.
    let limit = rules.delivery_limit.filter(|_| !rules.excuses(cause) && !queue.is_reserved(offset.0));
    limit.is_some_and(|limit| count.saturating_sub(annotations.excused(offset, log.queue_state())) > limit)
}

impl Retirement {
    /// Proposes the return of messages with their new delivery counts. Returns the entry that holds it.
    pub(super) fn propose_return(
        &mut self,
        offsets: Vec<(Offset, u32)>,
        cause: Cause,
        Shared { queue, rules, annotations, .. }: &mut Shared,
        log: &mut Log<'_>,
    ) -> Index {
        let mut pauses = Vec::new();
        let mut moved = Vec::new();
        for &(offset, count) in &offsets {
            let mut excused = annotations.excused(offset, log.queue_state());
            if rules.excuses(cause) {
                // The excuse precedes the return in the log. If a failover separates them, it is repeated, which errs
                // towards keeping the message.
                excused = excused.saturating_add(1).min(count);
                annotations.set_excused(offset, excused, log);
            }
            if let Some(delay) = rules.retry_delay(cause, count.saturating_sub(excused)) {
                self.retries.returning(offset, delay);
                pauses.push((offset.0, log.clock.wall.saturating_add(delay)));
            } else if rules.returns_first || queue.moves_to_back(offset.0, count, rules) {
                moved.push(offset.0);
            }
        }
        let entry = log.propose(Proposal::Return { offsets });
        if rules.supports(Capability::Notes) && !pauses.is_empty() {
            log.propose(Proposal::Note(Note::Paused(pauses)));
        }
        if rules.supports(Capability::Notes) && !moved.is_empty() {
            log.propose(Proposal::Note(Note::MovedBack(moved)));
        }
        entry
    }
}

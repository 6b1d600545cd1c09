//! Enforces the rules that depend on time or on the queue's length. A turn handles a bounded number of due messages,
//! and the queue delivers nothing until all expired ones have been retired.

use std::ops::ControlFlow::{self, Break, Continue};

use serde::{Deserialize, Serialize};
use warren_queue::{Counts, Queue, Reason, Rules, Volume};
use warren_queue_messages::ConsumerKey;
use warren_replication::notes::Notes;
use warren_replication::queue_state::QueueState;
use warren_types::{Moment, Offset};

use super::Retirement;
use crate::leader::Log;
use crate::leader::queue::Shared;

/// How long the length limits wait for selectors that have not caught up, in microseconds.
const SELECTION_GRACE: u64 = 1_000_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Enforcement {
    /// The first message that has become ready since the last dispatch. Waiting consumers get such messages even if
    /// their TTL has just ended (see [`Queue::take_due`]).
    fresh: Option<u64>,
    /// The refused publishes below this offset have been retired.
    refused_until: u64,
    /// Since when a selective consumer has had room and unexamined messages. Tracked only with a length limit.
    selecting_since: Option<Moment>,
}

/// Whether a message's delivery has begun, or may have begun under a leader that has failed with its consumer. The second
/// case covers thousands of messages that were never delivered, so it does not lift the TTL of the whole queue.
fn is_in_flight(offset: u64, queue: &Queue<ConsumerKey>, rules: &Rules, state: &QueueState) -> bool {
    let is_undelivered = state.notes().and_then(Notes::undelivered).is_some_and(|first| offset >= first.0);
    queue.holder(offset).is_some()
        || state.count(Offset(offset)) > 0
        || rules.message_ttl.is_none() && queue.redelivered(offset, 0) && !is_undelivered
}

impl Retirement {
    /// The messages from this offset on were just committed.
    pub(crate) fn arrived(&mut self, first: u64) {
        self.enforcement.fresh = Some(self.enforcement.fresh.map_or(first, |fresh| fresh.min(first)));
    }

    /// Retires refused and expired messages, and ends retry delays. Breaks if expired messages remain for the next
    /// turn, because they must be neither delivered nor counted.
    pub(crate) fn before_dispatch(&mut self, shared: &mut Shared, log: &mut Log<'_>) -> ControlFlow<()> {
        self.retire_refused(shared, log);
        self.end_delays(shared, log);
        self.expire(shared, log);
        if !shared.is_delay_queue() && shared.queue.is_behind() {
            self.enforcement.fresh = None;
            return Break(());
        }
        Continue(())
    }

    /// Expires the fresh messages that no consumer has taken, and enforces the length limits.
    pub(crate) fn after_dispatch(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        self.enforcement.fresh = None;
        self.expire(shared, log);
        self.enforce_length_limits(shared, log);
    }

    /// Dead-letters the publishes that were refused because the queue was full (`reject-publish-dlx`).
    pub(crate) fn retire_refused(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        if log.queue_state().refused().is_empty() {
            return;
        }
        let refused = log.queue_state().refused().iter_from(self.enforcement.refused_until).flatten();
        let mut retired = Vec::new();
        for offset in refused.take_while(|offset| !shared.intake.awaits(*offset)) {
            self.enforcement.refused_until = offset + 1;
            retired.extend(shared.queue.retire(offset).then_some(offset));
        }
        self.discard(retired, Reason::MaxLength, shared, log);
    }

    /// The number of refused publishes that are committed, and that [`Self::retire_refused`] has yet to retire.
    pub(crate) fn unretired_refusals(&self, state: &QueueState) -> u64 {
        let until = self.enforcement.refused_until;
        state.refused().iter_from(until).map(|range| range.end - range.start.max(until)).sum()
    }

    /// Makes the messages ready whose delay has ended. In a delay queue, they go to their exchange instead.
    fn end_delays(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        if shared.queue.next_delay_end().is_some_and(|next| next <= log.time()) {
            let ended = shared.queue.end_delays(log.time());
            if shared.is_delay_queue() {
                let mut due = shared.intake.schedule.due(&mut shared.queue, ended, log.time());
                due.retain(|offset| shared.queue.retire(*offset));
                self.discard(due, Reason::Due, shared, log);
            } else if shared.rules.returns_first {
                let was_returned = |offset: &u64| log.queue_state().count(Offset(*offset)) > 0;
                ended.into_iter().filter(was_returned).for_each(|offset| shared.queue.move_to_front(offset));
            }
        }
    }

    /// Retires the due messages at any position in the queue, except for fresh ones.
    fn expire(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        if shared.next_due().is_some_and(|next| next <= log.time()) {
            let fresh = self.enforcement.fresh.unwrap_or(u64::MAX);
            let Shared { queue, rules, .. } = shared;
            let due = queue.take_due_except(log.time(), fresh, |queue, offset| {
                rules.completes_deliveries && is_in_flight(offset, queue, rules, log.queue_state())
            });
            self.discard(due, if shared.is_delay_queue() { Reason::Due } else { Reason::Expired }, shared, log);
        }
    }

    /// Retires messages from the head of the queue while it exceeds its length limits (`drop-head`).
    fn enforce_length_limits(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        let Shared { queue, rules, common, intake, .. } = shared;
        if !rules.drops_when_full() || intake.awaits_bucket() {
            return;
        }
        let since = &mut self.enforcement.selecting_since;
        let now = log.clock.now;
        *since = queue.is_selecting().then(|| since.unwrap_or(now));
        let is_selecting = since.is_some_and(|since| now.micros_since(since) < SELECTION_GRACE);
        // A consumer with room waits only for the next body or for the watermark, unless groups block all messages.
        if queue.has_room() && queue.head().is_some() || is_selecting {
            return;
        }
        let (max_length, max_bytes) = common.limits.current(rules, log.queue_state(), queue.next_offset(), || {
            let Counts { ready, unacked, .. } = queue.counts();
            (ready + unacked, queue.body_bytes() + unacked * queue.mean_body_size())
        });
        if !queue.exceeds(max_length, max_bytes) {
            return;
        }
        let Volume { messages, bytes } = queue.awaited();
        let max_length = max_length.map(|max| max.saturating_add(messages));
        let max_bytes = max_bytes.map(|max| max.saturating_add(bytes));
        let excess = queue.take_excess(max_length, max_bytes);
        self.discard(excess, Reason::MaxLength, shared, log);
    }

    /// Notifies the publishers of messages that are still queued after their `x-check-after`.
    pub(crate) fn report_waiting(&mut self, shared: &mut Shared, log: &Log<'_>) {
        if shared.queue.next_check().is_some_and(|next| next <= log.time()) {
            self.transfers.add(Reason::Waiting, shared.queue.take_checks(log.time()));
        }
    }
}

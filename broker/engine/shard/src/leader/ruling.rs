//! Applies the queue's rules. Messages that expire, exceed a limit, are rejected or are returned
//! too often are moved to an exchange or dropped. Each of these decisions is the leader's, and
//! becomes final by a record in the log (§4.7).
//!
//! A message of which its publisher wants to hear goes to the mover whatever becomes of it, and is
//! settled when the notice has arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_queue::{Counts, Kind, Reason, Rules};
use warren_ranges::RangeSet;
use warren_replication::message::SettleReason;
use warren_replication::mutation::{self, Mutation};
use warren_replication::step::Proposal;
use warren_replication::types::{Offset, Process};

use super::{Leader, Log, only};
use crate::cluster_view::ClusterView;
use crate::step::{Discard, TraceEvent};

/// The reason recorded for a message that goes to no exchange.
fn settle_reason(reason: Reason) -> SettleReason {
    match reason {
        // Nothing is settled for waiting.
        Reason::Acknowledged | Reason::Waiting => SettleReason::Acked,
        Reason::Purged => SettleReason::Purged,
        Reason::Rejected => SettleReason::Rejected,
        Reason::Expired => SettleReason::Expired,
        Reason::MaxLength | Reason::DeliveryLimit => SettleReason::Dropped,
        Reason::Due => SettleReason::DeadLettered,
    }
}

/// How long the length limits wait for selectors that have not caught up, in microseconds.
const SELECTION_GRACE: u64 = 1_000_000;

impl Leader {
    /// The applied catalog has changed the queue's rules.
    pub(crate) fn adopt(&mut self, rules: &Arc<Rules>, log: &mut Log<'_>) {
        if self.rules == *rules {
            return;
        }
        if self.rules.standby {
            // Clients could not use the queue, and those that had it were sent away.
            self.usage.reset(log.clock.now);
            self.is_abandoned = false;
            self.limits.exempt_all(rules, log);
        } else if self.rules.expires != rules.expires {
            self.usage.touch(log.clock.now);
        }
        if self.rules.single_active != rules.single_active {
            // The consumers that were waiting may get messages now.
            for key in self.queue.iter().flat_map(|queue| queue.consumers()) {
                self.recipients.add(key.process);
            }
            self.promise_order(log.clock.now);
        }
        if self.rules.partition != rules.partition {
            self.restart_resizing(log);
        }
        self.rules = Arc::clone(rules);
        self.traces.turn_on(rules.traced);
        self.transfers.has_origins = rules.format_3;
        if let Some(queue) = &mut self.queue {
            queue.adopt(rules);
        }
        self.intake.adopt(Arc::clone(rules), self.queue.as_mut(), log.queue_state());
        if rules.dead_letter.is_none() {
            for (reason, offsets) in self.transfers.give_up() {
                self.drop_all(offsets, reason, log);
            }
        }
    }

    /// Whether messages go to an exchange for this reason.
    fn goes_to_exchange(&self, reason: Reason) -> bool {
        reason == Reason::Due || reason.is_death() && self.rules.dead_letter.is_some()
    }

    /// Counts messages as discarded if they are dead. The mover counts those that are handed to it.
    fn count_dropped(&mut self, reason: Reason, messages: u64) {
        if let Some(why) = Discard::of(reason) {
            self.totals.discard(why, messages);
        }
    }

    /// Drops these messages, after notices to publishers who want them.
    pub(super) fn drop_all(&mut self, mut offsets: RangeSet, reason: Reason, log: &mut Log<'_>) {
        if let Some(queue) = self.queue.as_ref().filter(|queue| queue.has_watched()) {
            let watched = queue.take_watched(&mut offsets);
            self.transfers.add(reason, watched.iter().flatten());
        }
        self.count_dropped(reason, offsets.len());
        let (ranges, reason): (Vec<_>, _) = (offsets.iter().collect(), settle_reason(reason));
        self.traces.all(ranges.iter().cloned(), &TraceEvent::Leaves(reason));
        log.propose(Proposal::SettleRanges { ranges, reason });
    }

    /// Moves these messages to their exchange if there is one for this reason, and drops them
    /// otherwise, after notices to publishers who want them. They have already left the queue.
    pub(super) fn discard(&mut self, mut offsets: Vec<u64>, reason: Reason, log: &mut Log<'_>) {
        if offsets.is_empty() {
            return;
        }
        let goes_to_exchange = self.goes_to_exchange(reason);
        if let Some(queue) = self.queue.as_ref().filter(|queue| !goes_to_exchange && queue.has_watched()) {
            self.transfers.add(reason, offsets.extract_if(.., |offset| queue.is_watched(*offset)));
        }
        let event =
            if goes_to_exchange { TraceEvent::MovesOn(reason) } else { TraceEvent::Leaves(settle_reason(reason)) };
        self.traces.all(offsets.iter().copied().map(Offset).map(only), &event);
        if goes_to_exchange {
            if mutation::on(Mutation::SettleBeforeArrival) {
                let offsets = offsets.iter().copied().map(Offset).collect();
                log.propose(Proposal::Settle { offsets, reason: SettleReason::DeadLettered });
            }
            self.transfers.add(reason, offsets);
        } else if !offsets.is_empty() {
            self.count_dropped(reason, offsets.len() as u64);
            self.totals.acked += if reason == Reason::Acknowledged { offsets.len() as u64 } else { 0 };
            offsets.sort_unstable();
            let offsets = offsets.into_iter().map(Offset).collect();
            log.propose(Proposal::Settle { offsets, reason: settle_reason(reason) });
        }
    }

    /// An entry node has settled or returned messages that the mover gets for that, or that are
    /// dead. It and any other holder are told once the messages are settled.
    pub(super) fn retire_for_client(&mut self, from: Process, offsets: &[Offset], reason: Reason, log: &mut Log<'_>) {
        let Some(queue) = &mut self.queue else { return };
        let mut dead = Vec::with_capacity(offsets.len());
        for offset in offsets {
            if !queue.contains(offset.0) {
                self.outboxes.to(from).settled.push(*offset);
                continue;
            }
            let holder = queue.holder(offset.0).map(|holder| holder.key.process);
            if queue.retire(offset.0) {
                dead.push(offset.0);
            }
            let settle_waiters = self.settle_waiters.entry(offset.0).or_default();
            for process in holder.into_iter().chain([from]) {
                if !settle_waiters.contains(&process) {
                    settle_waiters.push(process);
                }
            }
        }
        self.discard(dead, reason, log);
    }

    /// Removes expired messages, wherever they are in the queue. Those from `fresh` on are spared
    /// until the next call.
    pub(super) fn expire(&mut self, fresh: u64, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        let Some(queue) = &mut self.queue else { return };
        let Some(next) = queue.next_due() else { return };
        // Never earlier than the time in the log's entries (§3).
        let now = cluster.wall.max(log.queue_state().time());
        if next <= now {
            let due = queue.take_due(now, fresh);
            let delayed = self.rules.kind == Kind::Delayed;
            self.discard(due, if delayed { Reason::Due } else { Reason::Expired }, log);
        }
    }

    /// Drops messages from the head of the queue while it exceeds its length limits.
    pub(super) fn enforce_length_limits(&mut self, log: &mut Log<'_>) {
        if self.rules.max_length.is_none() && self.rules.max_bytes.is_none() {
            return;
        }
        let Some(queue) = &mut self.queue else { return };
        // A consumer that has room is waiting only for the next body or for the watermark, unless all
        // messages wait for their groups.
        self.selecting_since = queue.is_selecting().then(|| self.selecting_since.unwrap_or(log.clock.now));
        let is_selecting =
            self.selecting_since.is_some_and(|since| log.clock.now.micros_since(since) < SELECTION_GRACE);
        if queue.has_room() && queue.head().is_some() || is_selecting {
            return;
        }
        let (max_length, max_bytes) = self.limits.current(&self.rules, log.queue_state(), queue.next_offset(), || {
            let Counts { ready, unacked, .. } = queue.counts();
            (ready + unacked, queue.body_bytes() + unacked * queue.mean_body_size())
        });
        let excess = queue.take_excess(max_length, max_bytes);
        self.discard(excess, Reason::MaxLength, log);
    }

    /// Has publishers told whose messages are still here after the time that they gave.
    pub(super) fn report_waiting(&mut self, log: &Log<'_>, cluster: &ClusterView<'_>) {
        let Some(queue) = &mut self.queue else { return };
        let now = cluster.wall.max(log.queue_state().time());
        if queue.next_check().is_some_and(|next| next <= now) {
            self.transfers.add(Reason::Waiting, queue.take_checks(now));
        }
    }

    /// The mover reports that these messages, and the notices about them, have arrived.
    pub(crate) fn transferred(&mut self, offsets: Vec<Offset>, log: &mut Log<'_>) {
        let mut settled: BTreeMap<SettleReason, Vec<Offset>> = BTreeMap::new();
        for offset in offsets {
            let Some(reason) = self.transfers.arrived(offset.0).filter(|reason| *reason != Reason::Waiting) else {
                continue;
            };
            self.totals.acked += u64::from(reason == Reason::Acknowledged);
            let reason = if self.goes_to_exchange(reason) { SettleReason::DeadLettered } else { settle_reason(reason) };
            settled.entry(reason).or_default().push(offset);
        }
        for (reason, offsets) in settled {
            self.traces.all(offsets.iter().copied().map(only), &TraceEvent::Leaves(reason));
            log.propose(Proposal::Settle { offsets, reason });
            self.expedite_settles(log);
        }
    }
}

//! The settles, returns and purges that clients request. Each becomes a record in the leader's next entry, and is
//! reported to the entry node when that entry is committed.

use std::ops::Range;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_queue::{Capability, Cause, Leave, Reason};
use warren_queue_messages::{ConsumerKey, Declined, ToEntry};
use warren_ranges::RangeSet;
use warren_replication::exit::Exit;
use warren_replication::message::SettleReason;
use warren_replication::notes::{Note, Notes, Purge};
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_types::{Offset, Process, mutate};

use super::returns::exceeds_delivery_limit;
use super::{Retirement, expedite_settles};
use crate::budget::Budget;
use crate::leader::queue::queries::Query;
use crate::leader::queue::traces::only;
use crate::leader::queue::{Shared, Takeover};
use crate::leader::{Log, Outboxes};
use crate::step::TraceEvent;

/// The number of purges whose results the log keeps.
const RECENT_PURGES: usize = 4;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Acks {
    /// By offset: the processes that wait for the message's settle, apart from its holder in the queue.
    waiters: FxHashMap<u64, Vec<Process>>,
    /// Settles of claimed messages that wait for the end of the takeover, with their senders.
    postponed: Vec<(Process, Vec<Offset>, SettleReason)>,
    /// As in the last note.
    recent_purges: Vec<Purge>,
    /// The number of messages that an unanswered purge has removed.
    purged: u64,
    /// The last message that a client has settled, and the consumer or get that held it.
    last_settled: Option<(Offset, ConsumerKey)>,
}

impl Acks {
    fn notify_waiters(&mut self, offset: u64, outboxes: &mut Outboxes) {
        for process in self.waiters.remove(&offset).unwrap_or_default() {
            outboxes.to(process).settled.push(Offset(offset));
        }
    }
}

fn propose_settle(from: Process, offsets: Vec<Offset>, reason: SettleReason, shared: &mut Shared, log: &mut Log<'_>) {
    if offsets.is_empty() {
        return;
    }
    let exit = if reason == SettleReason::Rejected { Exit::Rejected } else { Exit::Acknowledged };
    shared.traces.all(offsets.iter().copied().map(only), &TraceEvent::Leaves(reason));
    let entry = log.propose(Proposal::Settle { offsets, exit });
    if expedite_settles(shared, log) {
        shared.queries.returning(from, entry);
    }
}

impl Retirement {
    /// Continues from the committed inherited log.
    pub(crate) fn inherit(&mut self, state: &QueueState) {
        let purges = state.notes().map(Notes::purges);
        mutate!(ForgetPurges: let purges = None);
        self.acks.recent_purges = purges.unwrap_or_default().to_vec();
    }

    /// A client has acknowledged messages, or rejected them without requeue.
    pub(crate) fn settle(
        &mut self,
        from: Process,
        mut offsets: Vec<Offset>,
        reason: SettleReason,
        takeover: &Takeover,
        shared: &mut Shared,
        log: &mut Log<'_>,
    ) {
        if reason == SettleReason::Rejected && shared.rules.dead_letter.is_some() {
            return self.retire_for_client(from, &offsets, Reason::Rejected, shared, log);
        }
        if shared.queue.has_watched() {
            let watched: Vec<Offset> = offsets.extract_if(.., |offset| shared.queue.is_watched(offset.0)).collect();
            let reason = if reason == SettleReason::Rejected { Reason::Rejected } else { Reason::Acknowledged };
            self.retire_for_client(from, &watched, reason, shared, log);
        }
        let Shared { queue, common, .. } = shared;
        offsets.retain(|offset| {
            let holder = queue.holder(offset.0).map(|holder| holder.key);
            let is_holder = holder.is_some_and(|key| key.process == from);
            self.acks.last_settled = holder.map(|key| (*offset, key));
            let leave = queue.settle(offset.0);
            // An unknown message was settled before, and that is committed.
            let is_committed = leave == Leave::Unknown;
            mutate!(SettleUncommitted: let is_committed = true);
            if is_committed {
                common.outboxes.to(from).settled.push(*offset);
            }
            if leave != Leave::Unknown && !is_holder {
                self.acks.waiters.entry(offset.0).or_default().push(from);
            }
            leave == Leave::Leaving
        });
        // An earlier leader may still deliver these messages, and a committed settle has to be final.
        if !takeover.fence.is_fenced(log.clock.now) {
            let inherited: Vec<Offset> = offsets.extract_if(.., |offset| offset.0 < takeover.fence.floor).collect();
            self.acks.postponed.extend((!inherited.is_empty()).then_some((from, inherited, reason)));
        }
        propose_settle(from, offsets, reason, shared, log);
    }

    /// The last message that a client has settled. It stays in the log's state until that is committed.
    pub(crate) fn last_settled(&self) -> Option<Offset> {
        self.acks.last_settled.map(|(offset, _)| offset)
    }

    /// The message whose acknowledgement may wait for the next publish (§4.1), because nothing depends on its commit.
    pub(crate) fn may_linger(&self, shared: &Shared) -> Option<Offset> {
        let (offset, consumer) = self.acks.last_settled?;
        // A ready message may await a change of the single active consumer, and a move needs the room below a length limit.
        let is_awaited = shared.queue.has_ready() || shared.rules.drops_when_full();
        // An application that has disconnected must not get the message again after a crash a moment later.
        (!is_awaited && shared.queue.is_attached(&consumer)).then_some(offset)
    }

    /// Proposes the settles that waited until no earlier leader can deliver.
    pub(crate) fn propose_postponed(&mut self, shared: &mut Shared, log: &mut Log<'_>) {
        for (from, offsets, reason) in std::mem::take(&mut self.acks.postponed) {
            propose_settle(from, offsets, reason, shared, log);
        }
    }

    /// An entry node returns messages with their new delivery counts.
    pub(crate) fn requeue(
        &mut self,
        from: Process,
        offsets: Vec<(Offset, u32)>,
        cause: Cause,
        shared: &mut Shared,
        log: &mut Log<'_>,
    ) {
        let mut dead = Vec::new();
        let mut returned = Vec::with_capacity(offsets.len());
        for (offset, count) in offsets {
            // A return counts only if it comes from the holder and carries the next delivery count (§6.8).
            let holder = shared.queue.holder(offset.0);
            let holder = holder.filter(|holder| holder.key.process == from && holder.count + 1 == count);
            mutate!(CountForeignReturn: let holder = shared.queue.holder(offset.0));
            match holder {
                // Its settle or return is proposed already. The holder is notified of the commit.
                Some(holder) if holder.leaving => {}
                // A message that its entry node has taken back may never have reached a client.
                Some(_) if cause != Cause::Revoked && exceeds_delivery_limit(offset, count, cause, shared, log) => {
                    dead.push(offset);
                }
                Some(_) => {
                    shared.queue.start_return(offset.0);
                    returned.push((offset, count));
                }
                None => shared.common.outboxes.to(from).returned.push(offset),
            }
        }
        let ends_reservations = cause.is_by_client();
        mutate!(TakeBackReturned: let ends_reservations = true);
        if ends_reservations {
            let mut reclaimed = Vec::new();
            for &(offset, _) in &returned {
                // An earlier link may have published the message at its site and lost the acknowledgement, so only the
                // first link that received it can be trusted.
                let is_trusted = shared.queue.is_first_sent(offset.0);
                mutate!(TrustLaterLink: let is_trusted = is_trusted || shared.queue.is_reserved(offset.0));
                if is_trusted {
                    reclaimed.push(offset);
                }
            }
            if !reclaimed.is_empty() {
                log.propose(Proposal::Reclaim { offsets: reclaimed });
            }
        }
        if !returned.is_empty() {
            let requested = self.retries.requested(&returned);
            let entry = self.propose_return(returned, cause, shared, log);
            shared.queries.returning(from, entry);
            // This note replaces the queue's retry delay.
            requested.into_iter().for_each(|note| _ = log.propose(Proposal::Note(note)));
        }
        self.retire_for_client(from, &dead, Reason::DeliveryLimit, shared, log);
    }

    /// Keeps messages from a consumer. Its entry node remembers them until it is notified of their settles.
    pub(crate) fn decline(&mut self, from: Process, declined: &Declined, shared: &mut Shared, log: &Log<'_>) {
        for offset in &declined.offsets {
            // After a takeover, the log has messages that the queue has not examined yet.
            if !log.queue_state().live().contains(offset.0) {
                shared.common.outboxes.to(from).settled.push(*offset);
                continue;
            }
            shared.queue.decline(&declined.consumer, offset.0);
            let waiters = self.acks.waiters.entry(offset.0).or_default();
            if !waiters.contains(&from) {
                waiters.push(from);
            }
        }
    }

    /// Retires messages on a request of `from`. That process and any other holder are notified once they are settled.
    fn retire_for_client(
        &mut self,
        from: Process,
        offsets: &[Offset],
        reason: Reason,
        shared: &mut Shared,
        log: &mut Log<'_>,
    ) {
        let mut retired = Vec::with_capacity(offsets.len());
        for &Offset(offset) in offsets {
            if !shared.queue.contains(offset) {
                shared.common.outboxes.to(from).settled.push(Offset(offset));
                continue;
            }
            let holder = shared.queue.holder(offset).map(|holder| holder.key.process);
            retired.extend(shared.queue.retire(offset).then_some(offset));
            let waiters = self.acks.waiters.entry(offset).or_default();
            for process in holder.into_iter().chain([from]) {
                if !waiters.contains(&process) {
                    waiters.push(process);
                }
            }
        }
        self.discard(retired, reason, shared, log);
    }

    /// Removes messages for an operator, whoever holds them. Those that belong to another site stay.
    pub(crate) fn remove(
        &mut self,
        me: Process,
        mut offsets: Vec<Offset>,
        exit: Exit,
        shared: &mut Shared,
        log: &mut Log<'_>,
    ) {
        offsets.retain(|offset| !shared.queue.is_reserved(offset.0) && !shared.queue.is_leaving(offset.0));
        // A message that has moved keeps its request for a notification.
        if exit == Exit::Purged && shared.queue.has_watched() {
            let watched: Vec<Offset> = offsets.extract_if(.., |offset| shared.queue.is_watched(offset.0)).collect();
            self.retire_for_client(me, &watched, Reason::Purged, shared, log);
        }
        offsets.retain(|offset| shared.queue.settle(offset.0) == Leave::Leaving);
        if !offsets.is_empty() {
            offsets.sort_unstable();
            shared.traces.all(offsets.iter().copied().map(only), &TraceEvent::Leaves(exit.in_log()));
            log.propose(Proposal::Settle { offsets, exit });
            log.propose(Proposal::Flush);
        }
    }

    /// Removes all ready messages, and as in RabbitMQ 4.3 the delayed ones. The purge is answered when their settles are committed.
    pub(crate) fn purge(&mut self, from: Process, request: u64, shared: &mut Shared, log: &mut Log<'_>) {
        if shared.queries.is_purging(from, request) {
            return;
        }
        // The answer was lost with a link or a leader. Purging again would remove newer messages.
        if let Some(purge) = self.acks.recent_purges.iter().find(|it| (it.from, it.request) == (from, request)) {
            return shared.common.outboxes.to(from).answers.push(ToEntry::Purged { request, messages: purge.messages });
        }
        let mut purged = RangeSet::from_iter(shared.queue.purge());
        if shared.rules.follows_4_3() {
            shared.queue.purge_delayed().into_iter().for_each(|range| purged.insert(range));
        }
        self.acks.purged += purged.len();
        if shared.intake.first_awaited().is_some() {
            // The remaining messages may need notifications, so they are purged once they have been examined.
            if !purged.is_empty() {
                self.drop_ranges(purged, Reason::Purged, shared, log);
            }
            return shared.queries.push(from, Query::Purge(request), false);
        }
        let messages = std::mem::take(&mut self.acks.purged);
        shared.queries.purge(from, request, messages, purged.clone());
        self.drop_ranges(purged, Reason::Purged, shared, log);
        if messages > 0 && shared.rules.supports(Capability::Notes) {
            let recent = &mut self.acks.recent_purges;
            recent.push(Purge { from, request, messages });
            recent.drain(..recent.len().saturating_sub(RECENT_PURGES));
            shared.queries.noting(log.propose(Proposal::Note(Note::Purges(recent.clone()))));
        }
        shared.queries.answer_purges(&mut shared.common.outboxes);
    }

    /// The settles of these messages are committed.
    pub(crate) fn settled(
        &mut self,
        ranges: Vec<Range<u64>>,
        shared: &mut Shared,
        state: &QueueState,
        budget: &mut Budget,
    ) {
        let Shared { queue, intake, bodies, queries, common, .. } = shared;
        // A run of messages with the same holder costs one look-up of its outbox.
        let mut run: Option<(Process, Vec<Offset>)> = None;
        let has_transfers = !self.transfers.is_idle();
        for offset in ranges.into_iter().flatten() {
            if has_transfers {
                self.transfers.settled(offset);
            }
            intake.settled(offset, state.live());
            self.retries.settled(offset);
            match (queue.settled(offset), &mut run) {
                (Some(key), Some((process, offsets))) if *process == key.process => offsets.push(Offset(offset)),
                (Some(key), run) => {
                    if let Some((process, mut offsets)) = run.replace((key.process, vec![Offset(offset)])) {
                        common.outboxes.to(process).settled.append(&mut offsets);
                    }
                }
                (None, _) => {
                    bodies.forget(offset, budget);
                    queries.settled(offset);
                }
            }
            if !self.acks.waiters.is_empty() {
                self.acks.notify_waiters(offset, &mut common.outboxes);
            }
        }
        if let Some((process, mut offsets)) = run {
            common.outboxes.to(process).settled.append(&mut offsets);
        }
    }

    /// The returns of these messages are committed, with their delivery counts. `now` is in milliseconds since 1970.
    pub(crate) fn returned(&mut self, returned: Vec<(Offset, u32)>, shared: &mut Shared, now: u64) {
        let Shared { queue, rules, traces, common, .. } = shared;
        for (offset, count) in returned {
            traces.all([only(offset)], &TraceEvent::Returned);
            if let Some(key) = queue.returned(offset.0) {
                common.outboxes.to(key.process).returned.push(offset);
            }
            self.retries.returned(queue, offset, now);
            if queue.moves_to_back(offset.0, count, rules) {
                queue.move_to_back(offset.0);
            } else if rules.returns_first {
                queue.move_to_front(offset.0);
            }
        }
    }

    /// A committed record named these messages, which were settled before. The range may be much larger than the queue.
    pub(crate) fn ignored(&mut self, range: Range<u64>, outboxes: &mut Outboxes) {
        let mut offsets: Vec<u64> = if range.end - range.start <= self.acks.waiters.len() as u64 {
            range.collect()
        } else {
            self.acks.waiters.keys().copied().filter(|offset| range.contains(offset)).collect()
        };
        offsets.sort_unstable();
        offsets.into_iter().for_each(|offset| self.acks.notify_waiters(offset, outboxes));
    }
}

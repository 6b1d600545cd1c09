//! The messages for the node's mover: dead letters, delayed messages that are due, and messages whose publishers have
//! requested a notification. Consumers no longer get them. The mover gets each after its note is committed (`notes`).
//! It stays in the log until the mover reports that all targets have confirmed it, and is then settled. A new leader
//! restarts the unfinished transfers in its log, and targets recognize a repeated one by its origin.
//!
//! A transfer that the mover defers frees its place in the window and waits in `backlogs`. A message that is only
//! reported as waiting stays available to consumers.

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::{Capability, Reason};
use warren_ranges::RangeSet;
use warren_replication::queue_state::QueueState;
use warren_types::{Index, Moment, Offset, QueueId, mutate};

use super::backlogs::Backlogs;
use super::notes::note_leaving;
use super::order::{DeathOrder, Waiting, is_ordered};
use crate::bodies::Destination;
use crate::budget::Budget;
use crate::leader::Log;
use crate::leader::queue::Shared;
use crate::settings::Settings;
use crate::step::{Deferral, Transfer};

/// Each batch costs commits in two queues. After a burst of `BURST` small batches, messages that keep coming due are
/// therefore collected for `PACE` microseconds.
const PACE: u64 = 10_000;
const BURST: u64 = 16;

/// A message that the mover has, or gets as soon as its note is committed.
#[derive(Debug, Serialize, Deserialize)]
struct Moving {
    reason: Reason,
    weight: usize,
    /// Set if the message was retired for this reason while it was being reported as waiting.
    then: Option<Reason>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::leader::queue) struct TransferQueue {
    /// Not handed to the mover yet.
    waiting: Waiting,
    order: DeathOrder,
    /// Due messages are handed out in sweeps over the log, and the current sweep continues at this offset. Going back
    /// for each new message would read an entry per message.
    sweep: u64,
    /// When the small batches so far would have been handed out at [`PACE`], and when the next one may be, if it waits.
    paced_until: Moment,
    resume_at: Option<Moment>,
    /// Handed to the mover.
    moving: FxHashMap<u64, Moving>,
    moving_bytes: usize,
    backlogs: Backlogs,
    /// The batches that the mover gets next, each with the entry that must be committed first.
    out: VecDeque<(Index, Vec<Transfer>)>,
    /// Whether the mover has been given anything in this epoch.
    begun: bool,
}

const fn is_timed(reason: Reason) -> bool {
    matches!(reason, Reason::Due | Reason::Expired)
}

impl TransferQueue {
    /// Adds messages to move.
    pub(super) fn add(&mut self, reason: Reason, offsets: impl IntoIterator<Item = u64>) {
        for offset in offsets {
            if let Some(moving) = self.moving.get_mut(&offset) {
                moving.then = Some(reason);
                continue;
            }
            // A retired message is no longer reported as waiting.
            if let Some(reported) = self.waiting.get_mut(&Reason::Waiting) {
                reported.remove_one(offset);
                self.backlogs.forget(offset);
            }
            self.waiting.entry(reason).or_default().insert_one(offset);
            self.order.push_back(offset, reason);
        }
    }

    /// Removes the dead letters that the mover does not have yet, as the queue no longer has a dead
    /// letter exchange. Deferred ones stay, and the mover drops them at their next attempt.
    pub(super) fn give_up(&mut self) -> Vec<(Reason, RangeSet)> {
        let mut given_up: Vec<_> = self.waiting.extract_if(.., |reason, _| reason.is_death()).collect();
        for (reason, offsets) in &mut given_up {
            for retry in self.backlogs.attempted().filter(|offset| offsets.remove_one(*offset)) {
                self.waiting.entry(*reason).or_default().insert_one(retry);
            }
        }
        given_up
    }

    /// The mover has completed an attempt. Returns the transfer's reason; `None` if the message has left the queue
    /// already or still waits for another target.
    pub(super) fn arrived(&mut self, offset: u64) -> Option<Reason> {
        let reason = self.take_back(offset)?.reason;
        self.backlogs.arrived(offset).then_some(reason)
    }

    /// The mover could not complete a transfer.
    pub(crate) fn defer(&mut self, deferral: Deferral) {
        let offset = deferral.offset.0;
        // A retired message is no longer reported as waiting.
        let reason = self.take_back(offset).filter(|moving| moving.then.is_none()).map(|moving| moving.reason);
        match reason {
            Some(reason) => self.backlogs.defer(deferral, reason),
            None => self.backlogs.forget(offset),
        }
    }

    /// Frees the message's place in the window.
    fn take_back(&mut self, offset: u64) -> Option<Moving> {
        let moving = self.moving.remove(&offset)?;
        self.moving_bytes -= moving.weight;
        if let Some(reason) = moving.then {
            self.order.push_back(offset, reason);
            self.waiting.entry(reason).or_default().insert_one(offset);
        }
        Some(moving)
    }

    /// Queues deferred messages again whose retry is due. One backlog gets at most half the window.
    pub(crate) fn retry(&mut self, now: Moment, settings: &Settings) {
        let mut retried = self.backlogs.retry(now, settings.transfer_messages.div_ceil(2));
        retried.sort_unstable();
        for (offset, reason) in retried.into_iter().rev() {
            self.sweep = 0;
            self.order.push_front(offset, reason);
            self.waiting.entry(reason).or_default().insert_one(offset);
        }
    }

    /// When [`TransferQueue::retry`] or [`TransferQueue::fill`] has work next.
    pub(super) fn due(&self) -> Option<Moment> {
        self.backlogs.due().into_iter().chain(self.resume_at).min()
    }

    /// The number of messages that wait for a target queue or a route.
    pub(crate) fn deferred(&self) -> u64 {
        self.backlogs.len()
    }

    /// The number of messages that are deferred or in transit.
    pub(crate) fn unfinished(&self) -> u64 {
        let in_transit = self.waiting.values().map(RangeSet::len).sum::<u64>() + self.moving.len() as u64;
        // A message that is being retried is both.
        self.deferred() + in_transit.saturating_sub(self.backlogs.attempted().count() as u64)
    }

    /// The message's settle is committed, so there is room for another.
    pub(super) fn settled(&mut self, offset: u64) {
        self.backlogs.forget(offset);
        if let Some(moving) = self.moving.remove(&offset) {
            self.moving_bytes -= moving.weight;
        } else {
            self.waiting.values_mut().any(|waiting| waiting.remove_one(offset));
        }
    }

    pub(crate) fn moving_bytes(&self) -> usize {
        self.moving_bytes
    }

    pub(crate) fn is_idle(&self) -> bool {
        !self.is_in_transit() && self.deferred() == 0
    }

    /// Whether the mover has any message, or is about to get one.
    pub(crate) fn is_in_transit(&self) -> bool {
        !self.moving.is_empty() || !self.waiting.values().all(RangeSet::is_empty)
    }

    /// The messages that are in transit, with their reasons.
    pub(super) fn in_transit(&self) -> impl Iterator<Item = (u64, Reason)> {
        let waiting =
            self.waiting.iter().flat_map(|(reason, all)| all.iter().flatten().map(|offset| (offset, *reason)));
        waiting.chain(self.moving.iter().map(|(offset, moving)| (*offset, moving.then.unwrap_or(moving.reason))))
    }

    fn first(&mut self) -> Option<(u64, Reason)> {
        let died_first = self.order.first(&self.waiting);
        let first_of = |(reason, waiting): (&Reason, &RangeSet)| {
            Some((waiting.first_from(self.start(*reason)).or(waiting.first())?, *reason))
        };
        self.unordered().filter_map(first_of).chain(died_first).min()
    }

    /// The waiting messages that are handed out by their offsets now.
    fn unordered(&self) -> impl Iterator<Item = (&Reason, &RangeSet)> {
        self.waiting.iter().filter(|(reason, _)| !is_ordered(**reason) || self.order.is_empty())
    }

    /// The offset from which messages are handed out for this reason, before the lower ones.
    fn start(&self, reason: Reason) -> u64 {
        if is_timed(reason) { self.sweep } else { 0 }
    }

    fn has_room(&self, settings: &Settings) -> bool {
        self.moving.len() < settings.transfer_messages && self.moving_bytes < settings.transfer_bytes
    }

    fn start_moving(
        &mut self,
        offset: u64,
        reason: Reason,
        message: Message,
        queue_state: &QueueState,
        has_origins: bool,
    ) -> Transfer {
        if let Some(waiting) = self.waiting.get_mut(&reason) {
            waiting.remove_one(offset);
            if is_timed(reason) {
                self.sweep = waiting.first_from(offset).unwrap_or(0);
            }
        }
        self.moving.insert(offset, Moving { reason, weight: message.weight(), then: None });
        self.moving_bytes += message.weight();
        let resumption = self.backlogs.resumption(offset);
        let offset = Offset(offset);
        let floor = queue_state.live().first().filter(|_| has_origins).map(|first| Offset(first).min(offset));
        Transfer { offset, reason, count: queue_state.count(offset), message, floor, resumption }
    }

    /// Fills the window with messages whose bodies are in memory, and notes that they are leaving.
    pub(crate) fn fill(&mut self, shared: &mut Shared, budget: &mut Budget, log: &mut Log<'_>, settings: &Settings) {
        let is_paced = self.has_only_few_due(settings);
        let now = log.clock.now;
        let earliest = Moment(self.paced_until.0.saturating_sub(BURST * PACE));
        self.resume_at = (is_paced && now < earliest).then_some(earliest);
        if self.resume_at.is_some() {
            return;
        }
        let mut batch = Vec::new();
        while self.has_room(settings)
            && let Some((offset, reason)) = self.first()
            && let Some(message) = shared.bodies.take(offset, Destination::Mover, budget)
        {
            let has_origins = shared.rules.supports(Capability::Envelopes);
            batch.push(self.start_moving(offset, reason, message, log.queue_state(), has_origins));
        }
        if batch.is_empty() {
            return;
        }
        if is_paced {
            self.paced_until = self.paced_until.max(now).plus_micros(PACE);
        }
        let entry = note_leaving(batch.iter().map(|it| (it.offset.0, it.reason)), &shared.rules, log);
        mutate!(MoveBeforeNote: let entry = None);
        self.out.push_back((entry.unwrap_or_default(), batch));
    }

    /// Whether the waiting messages have all come due, and fill less than half of the window.
    fn has_only_few_due(&self, settings: &Settings) -> bool {
        let count: u64 = self.waiting.values().map(RangeSet::len).sum();
        (1..settings.transfer_messages as u64 / 2).contains(&count)
            && self.waiting.iter().all(|(reason, waiting)| is_timed(*reason) || waiting.is_empty())
    }

    /// Up to `limit` of the messages that are handed out next.
    pub(crate) fn upcoming(&self, limit: usize) -> Vec<u64> {
        let mut died: Vec<u64> = self.order.iter(&self.waiting).take(limit).collect();
        // The order may have only stale entries, until the next message is handed out.
        let by_offset = self.waiting.iter().filter(|(reason, _)| !is_ordered(**reason) || died.is_empty());
        let by_offset: Vec<_> = by_offset.filter(|(_, waiting)| !waiting.is_empty()).collect();
        let share = limit.div_ceil((by_offset.len() + usize::from(!died.is_empty())).max(1));
        died.truncate(share);
        let of_reasons = by_offset.into_iter().flat_map(|(reason, waiting)| {
            let start = self.start(*reason);
            let earlier = waiting.iter().flatten().take_while(move |offset| *offset < start);
            waiting.iter_from(start).flatten().chain(earlier).take(share)
        });
        died.into_iter().chain(of_reasons).collect()
    }

    /// The messages to hand to the mover, now that the log is `committed` up to this entry.
    pub(crate) fn take(&mut self, committed: Index) -> Vec<Transfer> {
        let mut transfers = Vec::new();
        while let Some((_, mut batch)) = self.out.pop_front_if(|(entry, _)| *entry <= committed) {
            transfers.append(&mut batch);
        }
        self.begun |= !transfers.is_empty();
        transfers
    }

    /// The targets whose backlog was cleared in this turn.
    pub(crate) fn take_unblocked(&mut self) -> Vec<QueueId> {
        self.backlogs.take_unblocked()
    }

    /// Whether the mover has to be notified of the end of this epoch.
    pub(crate) fn has_begun(&self) -> bool {
        self.begun
    }
}

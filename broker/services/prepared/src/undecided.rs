//! The life cycle of the messages in one staging queue: waiting for a decision, check-backs, and publishing the
//! outcome. Does no I/O and reads no clock.
//!
//! A decision follows its message in the same queue, so the whole queue must be read. Messages beyond the capacity are
//! [`Parked`]. A decision can overtake its message, because a failed coordinator's messages are requeued with a delay.
//! Such a decision is kept until the message arrives.

mod parked;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_policy::{End, Prepared};
use warren_ranges::PackedSet;

use self::parked::{Fingerprint, Fingerprinter, Parked};
use super::message::{Decision, Identity, Message};

/// How long after a start or a requeue a decision may overtake its message. The broker requeues the messages of a dead
/// node much sooner.
const REORDER_WINDOW: Duration = Duration::from_secs(30);
/// The delays after consecutive failed publishes of a message.
const RETRY: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(250))
    .with_max_delay(Duration::from_secs(10))
    .without_max_times();

/// The reason for holding a message with a duplicate `message_id`.
const AMBIGUOUS: &str = "another prepared message has its message_id";
/// The reason for holding an undecided message.
const UNANSWERED: &str = "it was not decided, and no question about it was answered";

/// The limits on the messages in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// The maximum number of messages.
    pub(crate) messages: usize,
    /// No more messages are admitted once their total size reaches this many bytes.
    pub(crate) bytes: usize,
}

/// The purpose of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A check-back, with its number.
    CheckBack(u32),
    /// The committed message.
    Commit,
    /// A copy for an operator, with the reason.
    Hold(&'static str),
}

/// Identifies a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// The message's delivery tag.
    pub(crate) tag: u64,
    pub(crate) purpose: Purpose,
}

/// An action for the coordinator.
#[derive(Debug)]
pub(crate) enum Step {
    /// Publish a message, and report the result to [`Undecided::on_publish_result`].
    Publish(Ticket, Message),
    /// Requeue the message with this delivery tag.
    Requeue(u64),
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Commit,
    Rollback,
    Hold(&'static str),
}

impl From<Decision> for Outcome {
    fn from(decision: Decision) -> Self {
        match decision {
            Decision::Commit => Self::Commit,
            Decision::Rollback => Self::Rollback,
        }
    }
}

#[derive(Debug)]
struct PreparedMessage {
    message: Message,
    outcome: Option<Outcome>,
    /// The effect of a commit. It changes if another attempt of the message is committed first.
    on_commit: Outcome,
    /// The tag of the decision.
    decision: Option<u64>,
    /// The number of confirmed check-backs.
    check_backs: u32,
    /// Consecutive failed publishes.
    failures: u8,
    /// When the next step is due. `None` if the message is ready or awaits a confirm.
    due: Option<Instant>,
}

/// The messages of one queue that are not acknowledged.
#[derive(Debug)]
pub(crate) struct Undecided {
    settings: Prepared,
    capacity: Capacity,
    /// By delivery tag.
    held: FxHashMap<u64, PreparedMessage>,
    bytes: usize,
    /// The tags of prepared messages.
    ids: BTreeMap<Identity, u64>,
    /// Decisions that came before their messages: the fingerprint of the identity, the tag, and whether it commits.
    early_decisions: PackedSet<(Fingerprint, u64, bool)>,
    fingerprinter: Fingerprinter,
    due: BTreeSet<(Instant, u64)>,
    /// The tags of messages whose next step is due.
    ready: VecDeque<u64>,
    /// Tags to acknowledge, in this order: a message before its decision. Otherwise a failure
    /// between the two would make it undecided again.
    acks: VecDeque<u64>,
    parked: Parked,
    /// Whether parked messages are being requeued.
    is_requeuing: bool,
    last_requeue: Instant,
    /// From this time on, a decision without a message is discarded.
    reordering_until: Instant,
    /// The time up to which the queue has been read.
    read_until: Instant,
    /// Until this time, a resource alarm may be the reason why a message is undecided.
    alarm_until: Instant,
}

impl Undecided {
    pub(crate) fn new(settings: Prepared, capacity: Capacity, now: Instant) -> Self {
        Self {
            settings,
            capacity,
            held: FxHashMap::default(),
            bytes: 0,
            ids: BTreeMap::new(),
            early_decisions: PackedSet::default(),
            fingerprinter: Fingerprinter::default(),
            due: BTreeSet::new(),
            ready: VecDeque::new(),
            acks: VecDeque::new(),
            parked: Parked::default(),
            is_requeuing: false,
            last_requeue: now,
            reordering_until: now + REORDER_WINDOW,
            read_until: now,
            alarm_until: now,
        }
    }

    /// Advances the time up to which the queue has been read. Timers use this time, so that no check-back or `end`
    /// action occurs while the decision is still in the queue.
    pub(crate) fn read_up_to(&mut self, time: Instant) {
        self.read_until = self.read_until.max(time);
        if self.read_until >= self.last_requeue + REORDER_WINDOW {
            self.parked.forget_requeued();
        }
    }

    /// A resource alarm may be blocking the decisions. Until one interval after it, each message gets only its first
    /// check-back, and no `end` action applies.
    pub(crate) fn on_alarm(&mut self, now: Instant) {
        self.alarm_until = now + self.interval();
    }

    /// Whether anything depends on how far the queue has been read.
    pub(crate) fn needs_read_progress(&self, now: Instant) -> bool {
        self.read_until < self.reordering_until
            || self.parked.expected.0 > 0
            || self.due.first().is_some_and(|(due, _)| *due <= now)
    }

    /// The size of the messages in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the capacity. Messages that are in memory stay there.
    pub(crate) fn limit_bytes(&mut self, bytes: usize) {
        self.capacity.bytes = bytes;
    }

    /// Whether messages are parked for lack of capacity.
    pub(crate) fn is_full(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Handles the delivery of a prepared message.
    pub(crate) fn on_prepared(&mut self, tag: u64, message: Message, now: Instant) {
        let is_admitted = self.admits(&message);
        let first = self.ids.get(&message.id).and_then(|tag| self.held.get(tag));
        match first.map(|first| first.message.body == message.body) {
            Some(true) => self.acks.push_back(tag),
            Some(false) => self.set_aside_ambiguous(tag, message, is_admitted),
            None if !self.parked.ambiguous.is_empty()
                && self.parked.ambiguous.remove(self.fingerprinter.of_message(&message)) =>
            {
                self.set_aside_ambiguous(tag, message, is_admitted);
            }
            None if is_admitted => {
                let message = message.detached();
                let id = message.id.clone();
                self.ids.insert(id.clone(), tag);
                self.hold(tag, message, None);
                self.schedule(tag, now + self.interval());
                if let Some((decision_tag, decision)) = self.take_early(&id) {
                    self.on_decision(decision_tag, &id, decision);
                }
            }
            // The first copy stays in the queue.
            None if self.parked.contains(self.fingerprinter.of_message(&message)) => self.acks.push_back(tag),
            None if self.parked.contains_id(self.fingerprinter.of_message(&message)) => {
                self.set_aside_ambiguous(tag, message, false);
            }
            None => self.park(tag, &message),
        }
    }

    fn set_aside_ambiguous(&mut self, tag: u64, message: Message, is_admitted: bool) {
        if !is_admitted {
            self.parked.ambiguous.insert(self.fingerprinter.of_message(&message));
        }
        self.set_aside(tag, message, AMBIGUOUS, is_admitted);
    }

    /// Handles an invalid request. Its publisher has received a confirm, so it is held instead of dropped.
    pub(crate) fn on_invalid(&mut self, tag: u64, message: Message, reason: &'static str) {
        let is_admitted = self.admits(&message);
        self.set_aside(tag, message, reason, is_admitted);
    }

    fn set_aside(&mut self, tag: u64, message: Message, reason: &'static str, is_admitted: bool) {
        if is_admitted {
            self.hold(tag, message.detached(), Some(Outcome::Hold(reason)));
            self.ready.push_back(tag);
        } else {
            self.park(tag, &message);
        }
    }

    /// Handles a decision. The first decision for a message wins.
    pub(crate) fn on_decision(&mut self, tag: u64, id: &Identity, decision: Decision) {
        let message = self.target_of(id);
        let may_be_reordered = self.may_be_reordered();
        match message.and_then(|message| Some((message, self.held.get_mut(&message)?))) {
            Some((message, held)) if held.outcome.is_none() => {
                held.outcome = Some(decision.into());
                held.decision = Some(tag);
                if let Some(due) = held.due.take() {
                    self.due.remove(&(due, message));
                }
                self.ready.push_back(message);
            }
            Some(_) => self.acks.push_back(tag),
            None if may_be_reordered => self.keep_early(tag, id, decision),
            None => self.acks.push_back(tag),
        }
    }

    /// The tag of the message that a decision refers to. A decision without an attempt applies only if it is
    /// unambiguous.
    fn target_of(&self, id: &Identity) -> Option<u64> {
        self.ids.get(id).copied().or_else(|| {
            let mut attempts = self.attempts(id);
            attempts.next().filter(|_| id.attempt.is_empty() && attempts.next().is_none())
        })
    }

    /// The tags of all attempts with this `message_id`.
    fn attempts<'a>(&'a self, id: &'a Identity) -> impl Iterator<Item = u64> + 'a {
        let first = Identity { message_id: id.message_id.clone(), ..Identity::default() };
        self.ids.range(first..).take_while(|(other, _)| other.message_id == id.message_id).map(|(_, tag)| *tag)
    }

    /// Keeps the other attempts of a committed message from being published too. An application that answers check-backs
    /// by `message_id` would commit them, although their transactions were rolled back.
    fn supersede(&mut self, committed: u64) {
        let Some(Message { id, body, .. }) = self.held.get(&committed).map(|held| held.message.clone()) else { return };
        for tag in self.attempts(&id).filter(|tag| *tag != committed).collect::<Vec<_>>() {
            if let Some(other) = self.held.get_mut(&tag) {
                other.on_commit = if other.message.body == body { Outcome::Rollback } else { Outcome::Hold(AMBIGUOUS) };
            }
        }
    }

    /// Whether the message of an unmatched decision may still arrive.
    fn may_be_reordered(&self) -> bool {
        self.is_full() || self.read_until < self.reordering_until
    }

    fn keep_early(&mut self, tag: u64, id: &Identity, decision: Decision) {
        let id = self.fingerprinter.of_id(id);
        if self.early_decisions.first_from((id, 0, false)).is_some_and(|(found, ..)| found == id) {
            self.acks.push_back(tag);
        } else {
            self.early_decisions.insert((id, tag, matches!(decision, Decision::Commit)));
        }
    }

    fn take_early(&mut self, id: &Identity) -> Option<(u64, Decision)> {
        let id = (!self.early_decisions.is_empty()).then(|| self.fingerprinter.of_id(id))?;
        let (_, tag, commits) = self.early_decisions.take_from((id, 0, false), |(found, ..)| *found == id)?;
        Some((tag, if commits { Decision::Commit } else { Decision::Rollback }))
    }

    /// Handles the result of a publish.
    pub(crate) fn on_publish_result(&mut self, ticket: Ticket, is_enqueued: bool, now: Instant) {
        let interval = self.interval();
        let Some(held) = self.held.get_mut(&ticket.tag) else { return };
        let wait = match (ticket.purpose, is_enqueued) {
            // The decision came first.
            (Purpose::CheckBack(_), _) if held.outcome.is_some() => return,
            (Purpose::CheckBack(number), true) => {
                held.check_backs = number;
                held.failures = 0;
                interval
            }
            (_, true) => return self.finish(ticket.tag),
            (_, false) => {
                let delay = RETRY.build().nth(held.failures.into());
                held.failures = held.failures.saturating_add(1);
                delay.unwrap_or_default()
            }
        };
        self.schedule(ticket.tag, now + wait);
    }

    /// The next message to acknowledge.
    pub(crate) fn next_ack(&mut self) -> Option<u64> {
        self.acks.pop_front()
    }

    /// The next step, if any.
    pub(crate) fn next(&mut self, now: Instant) -> Option<Step> {
        if !self.early_decisions.is_empty() && !self.may_be_reordered() {
            // All messages have been redelivered, so the remaining decisions match none.
            self.acks.extend(std::mem::take(&mut self.early_decisions).iter().map(|(_, tag, _)| tag));
        }
        if let Some(tag) = self.next_requeue(now) {
            return Some(Step::Requeue(tag));
        }
        loop {
            let tag = match self.ready.pop_front() {
                Some(tag) => tag,
                None => self.overdue()?,
            };
            if let Some(purpose) = self.purpose(tag) {
                let message = self.held.get(&tag)?.message.clone();
                return Some(Step::Publish(Ticket { tag, purpose }, message));
            }
        }
    }

    /// The next message whose timer has expired.
    fn overdue(&mut self) -> Option<u64> {
        self.due
            .first()
            .is_some_and(|(due, _)| *due <= self.read_until)
            .then(|| self.due.pop_first())?
            .map(|(_, tag)| tag)
    }

    /// The purpose of a message's next publish. `None`: it is done, or has to wait.
    fn purpose(&mut self, tag: u64) -> Option<Purpose> {
        let Prepared { checks, end, .. } = self.settings;
        let held = self.held.get_mut(&tag)?;
        held.due = None;
        if held.outcome.is_none() && self.read_until < self.alarm_until && (held.check_backs > 0 || checks == 0) {
            self.schedule(tag, self.alarm_until);
            return None;
        }
        if held.outcome.is_none() && held.check_backs < checks {
            return Some(Purpose::CheckBack(held.check_backs + 1));
        }
        let outcome = *held.outcome.get_or_insert(match end {
            End::Hold => Outcome::Hold(UNANSWERED),
            End::Commit => Outcome::Commit,
            End::Rollback => Outcome::Rollback,
        });
        match if matches!(outcome, Outcome::Commit) { held.on_commit } else { outcome } {
            Outcome::Commit => {
                self.supersede(tag);
                Some(Purpose::Commit)
            }
            Outcome::Hold(reason) => Some(Purpose::Hold(reason)),
            Outcome::Rollback => {
                self.finish(tag);
                None
            }
        }
    }

    /// The next parked message to requeue. Requeuing starts when half of the capacity is free, and stops when none is.
    fn next_requeue(&mut self, now: Instant) -> Option<u64> {
        let messages = self.held.len() + self.parked.expected.0;
        let bytes = self.bytes + self.parked.expected.1;
        self.is_requeuing |= messages <= self.capacity.messages / 2 && bytes <= self.capacity.bytes / 2;
        self.is_requeuing &= messages < self.capacity.messages && bytes < self.capacity.bytes;
        let tag = self.is_requeuing.then(|| self.parked.next_requeue())??;
        // Decisions in flight will overtake the requeued message.
        self.last_requeue = now;
        self.reordering_until = now + REORDER_WINDOW;
        Some(tag)
    }

    /// Whether a delivered message fits into memory.
    fn admits(&mut self, message: &Message) -> bool {
        // Nothing overtakes a parked message: it may have the same id.
        match self.is_full() {
            true => self.parked.take_reservation(self.fingerprinter.of_message(message)),
            false => self.held.len() < self.capacity.messages && self.bytes < self.capacity.bytes,
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.settings.interval)
    }

    fn park(&mut self, tag: u64, message: &Message) {
        self.parked.park(tag, self.fingerprinter.of_message(message), message.size());
    }

    fn hold(&mut self, tag: u64, message: Message, outcome: Option<Outcome>) {
        self.bytes += message.size();
        let held = PreparedMessage {
            message,
            outcome,
            on_commit: Outcome::Commit,
            decision: None,
            check_backs: 0,
            failures: 0,
            due: None,
        };
        self.held.insert(tag, held);
    }

    fn schedule(&mut self, tag: u64, time: Instant) {
        if let Some(held) = self.held.get_mut(&tag) {
            held.due = Some(time);
            self.due.insert((time, tag));
        }
    }

    fn finish(&mut self, tag: u64) {
        let Some(held) = self.held.remove(&tag) else { return };
        self.bytes -= held.message.size();
        if self.ids.get(&held.message.id) == Some(&tag) {
            self.ids.remove(&held.message.id);
        }
        self.acks.push_back(tag);
        self.acks.extend(held.decision);
        // At full capacity, the table takes tens of megabytes.
        if self.held.is_empty() && self.held.capacity() > self.capacity.messages / 16 {
            self.held.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests;

//! The life cycle of each message of one queue: it waits for a decision, the application is asked,
//! and the result is published. Does no I/O and reads no clock.
//!
//! A decision lies behind its message in the same queue, so the whole queue is read, whatever
//! waits there. Messages for which there is no room are [`Parked`]. Decisions that may have overtaken their message
//! are remembered until it comes: after a failure, the messages that the last coordinator held take a while to come back.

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

/// For how long after a start a decision may overtake its message. The broker gives the messages
/// of a dead node back much sooner.
const UNSETTLED: Duration = Duration::from_secs(30);
/// The delays after consecutive failed publishes of a message.
const RETRY: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_millis(250))
    .with_max_delay(Duration::from_secs(10))
    .without_max_times();

/// Why a message with a `message_id` that another one has is held.
const AMBIGUOUS: &str = "another prepared message has its message_id";
/// Why an undecided message is held.
const UNANSWERED: &str = "it was not decided, and no question about it was answered";

/// How much is held.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    /// The maximum number of messages.
    pub(crate) messages: usize,
    /// No more messages are taken once those that are held have this many bytes.
    pub(crate) bytes: usize,
}

/// The purpose of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// To ask about it. This is the number of the question.
    Question(u32),
    /// Because it is committed.
    Commit,
    /// For an operator to find it, for this reason.
    Hold(&'static str),
}

/// Identifies a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// The message's delivery tag.
    pub(crate) tag: u64,
    pub(crate) purpose: Purpose,
}

/// The next step.
#[derive(Debug)]
pub(crate) enum Step {
    /// Publish a message, and tell [`Undecided::answered`] whether it has arrived.
    Publish(Ticket, Message),
    /// Return the message with this tag to the queue.
    Return(u64),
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
    /// What a commit leads to. It changes when another attempt of the message is committed first.
    on_commit: Outcome,
    /// The tag of the decision.
    decision: Option<u64>,
    /// How many questions about it have arrived.
    asked: u32,
    /// Refusals in a row.
    refusals: u8,
    /// When something is to be done. `None`: now, or after an answer.
    due: Option<Instant>,
}

/// The messages of one queue that are not acknowledged.
#[derive(Debug)]
pub(crate) struct Undecided {
    settings: Prepared,
    room: Room,
    /// By delivery tag.
    held: FxHashMap<u64, PreparedMessage>,
    bytes: usize,
    /// The tags of prepared messages.
    ids: BTreeMap<Identity, u64>,
    /// Decisions that came before their messages: the fingerprint of the identity, the tag, and whether it commits.
    early: PackedSet<(Fingerprint, u64, bool)>,
    fingerprinter: Fingerprinter,
    due: BTreeSet<(Instant, u64)>,
    /// Tags of messages with which something is to be done now.
    ready: VecDeque<u64>,
    /// Tags to acknowledge, in this order: a message before its decision. Otherwise a failure
    /// between the two would make it undecided again.
    done: VecDeque<u64>,
    parked: Parked,
    /// Whether parked messages are being returned, and when the last one was.
    returns: bool,
    returned: Instant,
    /// From this time on, a decision without a message is one for an unknown id.
    settled: Instant,
    /// The time up to which the queue has been read.
    seen: Instant,
    /// Until this time, a resource alarm may be the reason why a message is undecided.
    excused: Instant,
}

impl Undecided {
    pub(crate) fn new(settings: Prepared, room: Room, now: Instant) -> Self {
        Self {
            settings,
            room,
            held: FxHashMap::default(),
            bytes: 0,
            ids: BTreeMap::new(),
            early: PackedSet::default(),
            fingerprinter: Fingerprinter::default(),
            due: BTreeSet::new(),
            ready: VecDeque::new(),
            done: VecDeque::new(),
            parked: Parked::default(),
            returns: false,
            returned: now,
            settled: now + UNSETTLED,
            seen: now,
            excused: now,
        }
    }

    /// The queue has been read up to this time. Intervals end by this clock, so that no message
    /// is asked about, or given up, while its decision waits in the queue.
    pub(crate) fn read_up_to(&mut self, time: Instant) {
        self.seen = self.seen.max(time);
        if self.seen >= self.returned + UNSETTLED {
            self.parked.forget_returned();
        }
    }

    /// A resource alarm may be blocking the decisions. Until one interval after it, each message gets only its first
    /// check-back, and no `end` action applies.
    pub(crate) fn alarmed(&mut self, now: Instant) {
        self.excused = now + self.interval();
    }

    /// Whether anything depends on how far the queue has been read.
    pub(crate) fn waits(&self, now: Instant) -> bool {
        self.seen < self.settled || self.parked.expected.0 > 0 || self.due.first().is_some_and(|(due, _)| *due <= now)
    }

    /// Whether messages wait in the queue because there is no room for them.
    pub(crate) fn is_full(&self) -> bool {
        !self.parked.is_empty()
    }

    /// A prepared message.
    pub(crate) fn prepared(&mut self, tag: u64, message: Message, now: Instant) {
        let is_admitted = self.admits(&message);
        let first = self.ids.get(&message.id).and_then(|tag| self.held.get(tag));
        match first.map(|first| first.message.body == message.body) {
            Some(true) => self.done.push_back(tag),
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
                self.wake(tag, now + self.interval());
                if let Some((decision_tag, decision)) = self.take_early(&id) {
                    self.decided(decision_tag, &id, decision);
                }
            }
            // The first copy stays in the queue.
            None if self.parked.contains(self.fingerprinter.of_message(&message)) => self.done.push_back(tag),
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

    /// A message that cannot be what the queue is for. It was confirmed to its publisher, so it is
    /// not dropped.
    pub(crate) fn strange(&mut self, tag: u64, message: Message, why: &'static str) {
        let is_admitted = self.admits(&message);
        self.set_aside(tag, message, why, is_admitted);
    }

    fn set_aside(&mut self, tag: u64, message: Message, why: &'static str, is_admitted: bool) {
        if is_admitted {
            self.hold(tag, message.detached(), Some(Outcome::Hold(why)));
            self.ready.push_back(tag);
        } else {
            self.park(tag, &message);
        }
    }

    /// A decision. The first one counts.
    pub(crate) fn decided(&mut self, tag: u64, id: &Identity, decision: Decision) {
        let (message, is_unsettled) = (self.decided_by(id), self.is_unsettled());
        match message.and_then(|message| Some((message, self.held.get_mut(&message)?))) {
            Some((message, held)) if held.outcome.is_none() => {
                (held.outcome, held.decision) = (Some(decision.into()), Some(tag));
                if let Some(due) = held.due.take() {
                    self.due.remove(&(due, message));
                }
                self.ready.push_back(message);
            }
            Some(_) => self.done.push_back(tag),
            None if is_unsettled => self.keep_early(tag, id, decision),
            None => self.done.push_back(tag),
        }
    }

    /// The tag of the message that a decision means. One that names no attempt is never applied by guessing.
    fn decided_by(&self, id: &Identity) -> Option<u64> {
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

    /// Whether a decision without a message may still be one for a message that comes later.
    fn is_unsettled(&self) -> bool {
        self.is_full() || self.seen < self.settled
    }

    fn keep_early(&mut self, tag: u64, id: &Identity, decision: Decision) {
        let id = self.fingerprinter.of_id(id);
        if self.early.first_from((id, 0, false)).is_some_and(|(found, ..)| found == id) {
            self.done.push_back(tag);
        } else {
            self.early.insert((id, tag, matches!(decision, Decision::Commit)));
        }
    }

    fn take_early(&mut self, id: &Identity) -> Option<(u64, Decision)> {
        let id = (!self.early.is_empty()).then(|| self.fingerprinter.of_id(id))?;
        let (_, tag, commits) = self.early.take_from((id, 0, false), |(found, ..)| *found == id)?;
        Some((tag, if commits { Decision::Commit } else { Decision::Rollback }))
    }

    /// The broker has answered a publish. `arrived`: a queue has the message.
    pub(crate) fn answered(&mut self, ticket: Ticket, arrived: bool, now: Instant) {
        let interval = self.interval();
        let Some(held) = self.held.get_mut(&ticket.tag) else { return };
        let wait = match (ticket.purpose, arrived) {
            // The decision came first.
            (Purpose::Question(_), _) if held.outcome.is_some() => return,
            (Purpose::Question(number), true) => {
                (held.asked, held.refusals) = (number, 0);
                interval
            }
            (_, true) => return self.finish(ticket.tag),
            (_, false) => {
                let delay = RETRY.build().nth(held.refusals.into());
                held.refusals = held.refusals.saturating_add(1);
                delay.unwrap_or_default()
            }
        };
        self.wake(ticket.tag, now + wait);
    }

    /// The next message to acknowledge.
    pub(crate) fn acknowledge(&mut self) -> Option<u64> {
        self.done.pop_front()
    }

    /// The next step, if anything.
    pub(crate) fn next(&mut self, now: Instant) -> Option<Step> {
        if !self.early.is_empty() && !self.is_unsettled() {
            // All messages have come back: these are for unknown ones.
            self.done.extend(std::mem::take(&mut self.early).iter().map(|(_, tag, _)| tag));
        }
        if let Some(tag) = self.give_back(now) {
            return Some(Step::Return(tag));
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

    /// The next message whose interval or pause is over.
    fn overdue(&mut self) -> Option<u64> {
        self.due.first().is_some_and(|(due, _)| *due <= self.seen).then(|| self.due.pop_first())?.map(|(_, tag)| tag)
    }

    /// The purpose of a message's next publish. `None`: it is done, or has to wait.
    fn purpose(&mut self, tag: u64) -> Option<Purpose> {
        let Prepared { checks, end, .. } = self.settings;
        let held = self.held.get_mut(&tag)?;
        held.due = None;
        if held.outcome.is_none() && self.seen < self.excused && (held.asked > 0 || checks == 0) {
            self.wake(tag, self.excused);
            return None;
        }
        if held.outcome.is_none() && held.asked < checks {
            return Some(Purpose::Question(held.asked + 1));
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
            Outcome::Hold(why) => Some(Purpose::Hold(why)),
            Outcome::Rollback => {
                self.finish(tag);
                None
            }
        }
    }

    /// The next message to return. Returns begin when half of the room is free, and fill it.
    fn give_back(&mut self, now: Instant) -> Option<u64> {
        let (messages, bytes) = (self.held.len() + self.parked.expected.0, self.bytes + self.parked.expected.1);
        self.returns |= messages <= self.room.messages / 2 && bytes <= self.room.bytes / 2;
        self.returns &= messages < self.room.messages && bytes < self.room.bytes;
        let tag = self.returns.then(|| self.parked.give_back())??;
        // Decisions that are on their way now overtake the message.
        (self.returned, self.settled) = (now, now + UNSETTLED);
        Some(tag)
    }

    /// Whether there is room for a message that has just arrived.
    fn admits(&mut self, message: &Message) -> bool {
        // Nothing overtakes a parked message: it may have the same id.
        match self.is_full() {
            true => self.parked.arrives(self.fingerprinter.of_message(message)),
            false => self.held.len() < self.room.messages && self.bytes < self.room.bytes,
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
            asked: 0,
            refusals: 0,
            due: None,
        };
        self.held.insert(tag, held);
    }

    fn wake(&mut self, tag: u64, time: Instant) {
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
        self.done.push_back(tag);
        self.done.extend(held.decision);
        // The table of a full room takes tens of megabytes.
        if self.held.is_empty() && self.held.capacity() > self.room.messages / 16 {
            self.held.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests;

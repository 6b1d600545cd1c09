//! The sessions of this node that publish to a queue. Every publish is kept until the leader
//! answers it, and its channel gets one answer however often it was sent (§4.8).

use std::collections::VecDeque;

use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use warren_message::{Codec, Message};
use warren_queue_messages::ToLeader;
use warren_types::{Confirm, Moment, QueueId, Session, SessionKind};

use super::Replies;
use super::inspection::Unanswered;
use super::resend_timer::ResendTimer;
use crate::settings::Settings;
use crate::step::{Refusal, ToChannel};

/// A publish that the leader has not answered yet.
#[derive(Debug, Serialize, Deserialize)]
struct Publish {
    sequence: u64,
    since: Moment,
    /// See [`size`].
    bytes: usize,
    message: Message,
}

impl Publish {
    fn last_sequence(&self) -> u64 {
        last_sequence(self.sequence, &self.message)
    }
}

/// The bytes that a copy of a message takes, including its bookkeeping.
#[inline]
pub(super) fn size(message: &Message) -> usize {
    message.weight() + size_of::<Message>()
}

fn last_sequence(first: u64, message: &Message) -> u64 {
    first + (message.span() - 1)
}

/// The answers of one turn.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Answers {
    confirmed: Vec<Confirm>,
    full: Vec<(u64, u64)>,
    unavailable: Vec<(u64, u64)>,
    /// Schedule commands that found no message.
    missed: Vec<(u64, u64)>,
}

/// One session's publishes to this queue.
#[derive(Debug, Default, Serialize, Deserialize)]
struct PublishingSession {
    /// By ascending sequence number.
    pending: VecDeque<Publish>,
    /// The last sequence number sent to this queue.
    last: u64,
    /// Its channel is closed, so the session ends when nothing is pending.
    closed: bool,
    /// It is counted in [`Publishers::idle`].
    is_idle: bool,
    answers: Answers,
    /// The sequence number from which the leader last requested a resend, and the time of that resend.
    again: Option<(u64, Moment)>,
    resend_timer: ResendTimer,
}

impl PublishingSession {
    /// Sends the pending publishes from this sequence number on again.
    fn resend(&self, session: Session, from: u64, settings: &Settings, out: &mut Vec<ToLeader>) {
        let Some(floor) = self.pending.front().map(|p| p.sequence) else { return };
        let start = self.pending.partition_point(|p| p.sequence < from);
        // Publishes below the floor need no predecessor (§4.8).
        let mut prev = match start.checked_sub(1) {
            Some(before) => self.pending[before].last_sequence(),
            None => floor - 1,
        };
        let mut messages = Vec::new();
        let mut bytes = 0;
        for publish in self.pending.range(start..) {
            // A leader keeps the order of a move's messages only within one publish.
            if bytes >= settings.resend_bytes && session.kind != SessionKind::Move {
                let batch: Vec<(u64, Message)> = std::mem::take(&mut messages);
                let last = batch.last().map_or(prev, |(sequence, message)| last_sequence(*sequence, message));
                out.push(ToLeader::Publish { session, floor, prev, messages: batch });
                prev = last;
                bytes = 0;
            }
            bytes += publish.message.weight();
            messages.push((publish.sequence, publish.message.clone()));
        }
        if !messages.is_empty() {
            out.push(ToLeader::Publish { session, floor, prev, messages });
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Publishers {
    sessions: FxHashMap<Session, PublishingSession>,
    /// The size of the unanswered publishes of all sessions.
    pending_bytes: usize,
    /// The size of the publishes that the leader has answered since [`Self::take_answered_bytes`].
    answered_bytes: usize,
    /// When the oldest of the publishes arrived that the leader has answered since [`Self::resend_unanswered`].
    oldest_answered: Option<Moment>,
    /// Sessions with answers in this turn.
    answered: Vec<Session>,
    /// Sessions that ended recently.
    ended: VecDeque<Session>,
    /// The number of clients' sessions whose channels have all their answers.
    idle: usize,
}

fn add(ranges: &mut Vec<(u64, u64)>, publish: &Publish) {
    match ranges.last_mut() {
        Some((_, last)) if *last + 1 == publish.sequence => *last = publish.last_sequence(),
        _ => ranges.push((publish.sequence, publish.last_sequence())),
    }
}

impl Publishers {
    /// Whether there are no sessions.
    pub(super) fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Whether no ended session has to be reported to a new leader.
    pub(super) fn has_no_ended(&self) -> bool {
        self.ended.is_empty()
    }

    /// Whether there are answers for channels at the end of the turn.
    pub(super) fn has_answers(&self) -> bool {
        !self.answered.is_empty()
    }

    /// Whether any publish is unanswered.
    pub(super) fn is_waiting(&self) -> bool {
        self.pending_bytes > 0
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub(super) fn take_answered_bytes(&mut self) -> usize {
        std::mem::take(&mut self.answered_bytes)
    }

    /// Whether the session has an unanswered publish with this sequence number or a lower one.
    pub(super) fn is_any_pending_through(&self, session: Session, sequence: u64) -> bool {
        let oldest = self.sessions.get(&session).and_then(|publisher| publisher.pending.front());
        oldest.is_some_and(|publish| publish.sequence <= sequence)
    }

    pub(super) fn unanswered(&self) -> impl Iterator<Item = Unanswered<'_>> {
        self.sessions.iter().flat_map(|(session, publisher)| {
            publisher.pending.iter().map(|Publish { sequence, since, message, .. }| Unanswered {
                session: *session,
                is_closed: publisher.closed,
                sequence: *sequence,
                since: *since,
                message,
            })
        })
    }

    /// Keeps the publishes, and returns the message that sends them to the leader.
    pub(super) fn publish(&mut self, now: Moment, session: Session, messages: Vec<(u64, Message)>) -> Option<ToLeader> {
        let last = messages.last().map(|(sequence, message)| last_sequence(*sequence, message))?;
        let publisher = self.sessions.entry(session).or_default();
        if std::mem::take(&mut publisher.is_idle) {
            self.idle -= 1;
        }
        let prev = std::mem::replace(&mut publisher.last, last);
        publisher.pending.extend(messages.iter().map(|(sequence, message)| {
            let bytes = size(message);
            self.pending_bytes += bytes;
            Publish { sequence: *sequence, since: now, bytes, message: message.clone() }
        }));
        let floor = publisher.pending.front().map_or(0, |p| p.sequence);
        Some(ToLeader::Publish { session, floor, prev, messages })
    }

    /// The session's channel is closed.
    pub(super) fn close(&mut self, session: Session) {
        if let Some(publisher) = self.sessions.get_mut(&session) {
            publisher.closed = true;
            self.answered.push(session);
        }
    }

    /// Sends all pending publishes again.
    pub(super) fn resend_all(&self, settings: &Settings, out: &mut Vec<ToLeader>) {
        for session in self.in_order() {
            if let Some(publisher) = self.sessions.get(&session) {
                publisher.resend(session, 0, settings, out);
            }
        }
    }

    /// Resends the publishes of the sessions that have had no answer for too long. `out` holds the messages that are
    /// not sent yet.
    pub(super) fn resend_unanswered(&mut self, now: Moment, settings: &Settings, out: &mut Vec<ToLeader>) {
        // The time before a publish is sent says nothing about the leader.
        for message in out.iter() {
            if let ToLeader::Publish { session, messages, .. } = message
                && let Some(publisher) = self.sessions.get_mut(session)
                && let Some(((first, _), oldest)) = messages.first().zip(publisher.pending.front())
                && *first <= oldest.sequence
            {
                publisher.resend_timer.postpone();
            }
        }
        let oldest_answered = self.oldest_answered.take();
        let mut due = Vec::new();
        for (session, publisher) in &mut self.sessions {
            let Some(oldest) = publisher.pending.front() else { continue };
            // A leader that answers earlier publishes may only be slow. Other traffic could hide a drop indefinitely.
            if oldest_answered.is_some_and(|since| since <= oldest.since) {
                publisher.resend_timer.reset();
            }
            if publisher.resend_timer.tick(now, settings) {
                due.push(*session);
            }
        }
        due.sort_unstable();
        for session in due {
            self.sessions[&session].resend(session, 0, settings, out);
        }
    }

    /// Gives a newly connected leader the full time to answer.
    pub(super) fn reset_resend_timers(&mut self) {
        self.sessions.values_mut().for_each(|publisher| publisher.resend_timer.reset());
    }

    /// The leader lacks the publishes of this session from this sequence number on.
    pub(super) fn again(
        &mut self,
        now: Moment,
        session: Session,
        from: u64,
        settings: &Settings,
        out: &mut Vec<ToLeader>,
    ) {
        let Some(publisher) = self.sessions.get_mut(&session) else { return };
        // The leader requests this for every message after the gap, but one resend is enough.
        let is_recent = |at| now.micros_since(at) < settings.replica.resend;
        if publisher.again.is_some_and(|(same, at)| same == from && is_recent(at)) {
            return;
        }
        publisher.again = Some((from, now));
        publisher.resend(session, from, settings, out);
    }

    /// Reports the ended sessions to the leader again.
    pub(super) fn resend_ended(&self, out: &mut Vec<ToLeader>) {
        out.extend(self.ended.iter().map(|session| ToLeader::EndSession { session: *session }));
    }

    /// The leader has confirmed publishes.
    pub(super) fn confirm(&mut self, session: Session, confirms: &[Confirm]) {
        for confirm in confirms {
            self.answer(session, confirm.range(), |answers, publish| {
                let first = publish.sequence;
                let last = publish.last_sequence();
                Confirm { first, last, offset: confirm.offset_of(first) }.append_to(&mut answers.confirmed);
            });
        }
    }

    /// The leader has refused publishes. A schedule command is refused only if it finds no message.
    pub(super) fn refuse(&mut self, session: Session, ranges: &[(u64, u64)], why: Refusal, codec: &dyn Codec) {
        for range in ranges {
            self.answer(session, *range, |answers, publish| {
                let list = match why {
                    _ if crate::formats::is_schedule_command(&publish.message, codec) => &mut answers.missed,
                    Refusal::Full => &mut answers.full,
                    Refusal::Unavailable => &mut answers.unavailable,
                };
                add(list, publish);
            });
        }
    }

    /// Ends the pending publishes in this range. Each is passed on once, even if the answer is repeated.
    fn answer(&mut self, session: Session, (first, last): (u64, u64), mut add: impl FnMut(&mut Answers, &Publish)) {
        let Some(PublishingSession { pending, answers, .. }) = self.sessions.get_mut(&session) else { return };
        let start = match pending.front() {
            Some(front) if front.sequence >= first => 0,
            _ => pending.partition_point(|p| p.sequence < first),
        };
        let mut end = start;
        let mut bytes = 0;
        while let Some(publish) = pending.get(end).filter(|p| p.sequence <= last) {
            add(answers, publish);
            bytes += publish.bytes;
            end += 1;
        }
        if let Some(Publish { since, .. }) = pending.drain(start..end).next() {
            self.oldest_answered = Some(self.oldest_answered.map_or(since, |oldest| oldest.min(since)));
        }
        self.pending_bytes -= bytes;
        self.answered_bytes += bytes;
        if self.answered.last() != Some(&session) {
            self.answered.push(session);
        }
    }

    /// Refuses all pending publishes.
    pub(super) fn refuse_all(&mut self) {
        for session in self.in_order() {
            self.answer(session, (0, u64::MAX), |answers, publish| add(&mut answers.unavailable, publish));
        }
    }

    fn in_order(&self) -> Vec<Session> {
        let mut sessions: Vec<Session> = self.sessions.keys().copied().collect();
        sessions.sort_unstable();
        sessions
    }

    /// Nacks the publishes that have timed out (§4.5), and returns whether there were any.
    pub(super) fn time_out(&mut self, now: Moment, settings: &Settings) -> bool {
        let before = self.pending_bytes;
        for (session, publisher) in &mut self.sessions {
            let mut late = false;
            while let Some(publish) = publisher.pending.front() {
                if now.micros_since(publish.since) < settings.confirm_timeout {
                    break;
                }
                add(&mut publisher.answers.unavailable, publish);
                self.pending_bytes -= publish.bytes;
                publisher.pending.pop_front();
                late = true;
            }
            if late {
                self.answered.push(*session);
            }
        }
        self.pending_bytes < before
    }

    /// Passes on the collected answers as ranges, and ends closed sessions without pending publishes.
    pub(super) fn flush(&mut self, queue: QueueId, replies: &mut Replies, mut send: impl FnMut(ToLeader)) {
        let mut answered = std::mem::take(&mut self.answered);
        for session in answered.drain(..) {
            let Some(publisher) = self.sessions.get_mut(&session) else { continue };
            let Answers { confirmed, full, unavailable, missed } = std::mem::take(&mut publisher.answers);
            let over = publisher.closed && publisher.pending.is_empty();
            if publisher.pending.is_empty() {
                // Each channel has a session in every queue that it publishes to, so idle ones must keep no capacity.
                publisher.pending = VecDeque::new();
                publisher.resend_timer.reset();
                let is_idle = !over && session.kind == SessionKind::Client;
                self.idle = self.idle + usize::from(is_idle) - usize::from(publisher.is_idle);
                publisher.is_idle = is_idle;
            }
            if !confirmed.is_empty() {
                replies.push((session.connection, session.channel, ToChannel::Confirmed(queue, confirmed)));
            }
            for (refused, why) in [(full, Refusal::Full), (unavailable, Refusal::Unavailable)] {
                if !refused.is_empty() {
                    replies.push((session.connection, session.channel, ToChannel::Refused(queue, refused, why)));
                }
            }
            if !missed.is_empty() {
                replies.push((session.connection, session.channel, ToChannel::Missed(queue, missed)));
            }
            if over {
                self.sessions.remove(&session);
                self.ended.push_back(session);
                send(ToLeader::EndSession { session });
            }
        }
        self.answered = answered;
    }

    /// The number of sessions that [`Self::suspend_idle`] would remove.
    pub(super) fn idle(&self) -> usize {
        self.idle
    }

    /// Removes the idle sessions here and from the leader's table. None of their publishes will be sent again, and their
    /// next publish names no predecessor, so it enters the table like a first one (§4.8).
    ///
    /// They are not added to `ended`: repeated to a new leader, such an end could follow a later publish.
    pub(super) fn suspend_idle(&mut self, out: &mut Vec<ToLeader>) {
        let removed = self.sessions.extract_if(|_, publisher| publisher.is_idle);
        let mut sessions: Vec<Session> = removed.map(|(session, _)| session).collect();
        sessions.sort_unstable();
        out.extend(sessions.into_iter().map(|session| ToLeader::EndSession { session }));
        self.sessions.shrink_to_fit();
        self.idle = 0;
    }

    /// Forgets the oldest of the sessions that ended recently.
    pub(super) fn trim(&mut self, settings: &Settings) {
        while self.ended.len() > settings.ended_sessions {
            self.ended.pop_front();
        }
    }
}

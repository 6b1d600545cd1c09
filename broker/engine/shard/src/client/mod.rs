//! The client side of a queue: the state of *this* node's clients, wherever the queue is led (§4.8, §6.8). It keeps
//! each publish until it is answered, each delivery until its acknowledgement or return is committed, and each request
//! until its answer. It can therefore repeat all of them to the next leader, or over the next link.

mod ack_delay;
mod channels;
mod credit;
mod declined;
mod deliveries;
mod held;
mod inspection;
mod offset_map;
mod publishers;
mod queries;
mod requests;
mod resend_timer;
mod sending;
mod shares;
mod withdrawal;

use std::collections::{BTreeMap, VecDeque};

use rustc_hash::{FxHashMap, FxHashSet};
use serde::{Deserialize, Serialize};
use warren_queue::{Cause, Rules};
use warren_queue_messages::{ClaimedMessage, ConsumeOutcome, ConsumerKey, ConsumerSpec, ToEntry, ToLeader};
use warren_replication::message::SettleReason;
use warren_types::{Moment, NodeId, Offset, QueueId, SessionKind};

use crate::pacing::Pacing;
use crate::settings::Settings;
use crate::step::{Refusal, ToChannel};
use ack_delay::AckDelay;
use channels::Channels;
use declined::DeclinedMessages;
use held::{HeldMessages, HeldState};
use publishers::Publishers;
use queries::Query;
pub(crate) use requests::ClientRequest;

#[derive(Debug, Serialize, Deserialize)]
struct Consumer {
    spec: ConsumerSpec,
    /// The client asked to be cancelled when the queue gets another leader.
    cancel_on_failover: bool,
    /// Its position in the order of attaching.
    order: u64,
    /// The leader has confirmed it.
    attached: bool,
    /// It is cancelled. With `no-ack`, it stays until its deliveries are written.
    cancelled: bool,
    /// Deliveries that the channel has not written yet: those of earlier epochs or links, which no
    /// leader counts any more, and the present ones.
    unwritten_before: u64,
    unwritten: u64,
    /// Written, and not yet reported to the leader.
    written: u32,
    /// With `no-ack`: messages to settle as soon as they are written.
    unsettled: VecDeque<u64>,
    /// Deliveries since the leader last attached it, modulo 2³².
    received: u32,
    /// Its last flow was a drain, which is complete.
    is_drained: bool,
}

/// Answers to channels of this node: connection, channel, event.
pub(crate) type Replies = Vec<(u64, u16, ToChannel)>;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct QueueClient {
    publishers: Publishers,
    consumers: FxHashMap<u64, Consumer>,
    next_order: u64,
    /// Consumers that the leader has not confirmed yet.
    attaching: FxHashSet<u64>,
    /// Consumers whose channel waits for [`ToChannel::Demand`], and until when.
    report_deadlines: BTreeMap<u64, Moment>,
    /// The same state, indexed by channel.
    channels: Channels,
    /// Consumers that have written something in this turn.
    wrote: Vec<u64>,
    held: HeldMessages,
    declined: DeclinedMessages,
    /// Local clients that received a message before its current holder, and have not answered since. This happens when
    /// this node was cut off and its claim came too late (§2.7). A return does not identify its delivery.
    outdated: FxHashMap<u64, Vec<ConsumerKey>>,
    gets: BTreeMap<u64, ConsumerKey>,
    queries: BTreeMap<u64, Query>,
    last_query: u64,
    /// The number of deliveries that were returned because their consumer no longer existed.
    undeliverable: u64,
    /// Answers of this turn, in case the lease turns out to be lost.
    just_answered: Vec<(u64, Query)>,
    just_empty: Vec<ConsumerKey>,
    /// Whether the leader or the link to it has changed in this turn.
    just_detached: bool,
    /// Whether a consumer's credit was replaced in this turn.
    just_granted: bool,
    /// Whether the queue has a single active consumer, as of the last request.
    is_single_active: bool,
    /// Messages for the leader, in order.
    out: Vec<ToLeader>,
    ack_delay: AckDelay,
    pub(crate) pacing: Pacing,
    /// Whether the first message in `out` is a publish that waits for room.
    is_held_up: bool,
    /// Whether `pacing` still counts publishes from before the last detach.
    has_void_publishes: bool,
    /// A connected leader has our claim.
    attached: bool,
}

impl QueueClient {
    /// Whether it has no state, so that it can be dropped.
    pub(crate) fn is_idle(&self) -> bool {
        self.publishers.is_empty()
            && self.consumers.is_empty()
            && self.held.is_empty()
            && self.outdated.is_empty()
            && self.gets.is_empty()
            && self.queries.is_empty()
            && (self.publishers.has_no_ended() || self.attached)
            && self.out.is_empty()
            && !self.has_just_answered()
    }

    /// Whether this turn has a reply that may have to be withdrawn.
    pub(crate) fn has_just_answered(&self) -> bool {
        !(self.just_answered.is_empty() && self.just_empty.is_empty())
    }

    /// Whether it waits for an answer or for time to pass.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.gets.is_empty()
            || !self.queries.is_empty()
            || self.publishers.is_waiting()
            || !self.attaching.is_empty()
            || !self.report_deadlines.is_empty()
            || self.held.is_any_leaving()
            || !self.out.is_empty()
    }

    /// Begins a turn. The replies of the last one can no longer be withdrawn.
    pub(crate) fn begin(&mut self) {
        self.just_answered.clear();
        self.just_empty.clear();
        self.just_detached = false;
        self.just_granted = false;
    }

    fn send(&mut self, message: ToLeader) {
        if self.attached {
            self.out.push(message);
        }
    }

    /// The leader is disconnected, or its epoch has ended, so all messages sent to it are void (§6.8).
    pub(crate) fn detach(&mut self) {
        self.attached = false;
        self.just_detached = true;
        self.out.clear();
        self.is_held_up = false;
        self.has_void_publishes = true;
        self.void_reports();
        for consumer in self.consumers.values_mut() {
            consumer.unwritten_before += std::mem::take(&mut consumer.unwritten);
            consumer.written = 0;
            consumer.received = 0;
        }
    }

    /// Cancels the consumers that requested it for a failover. Their messages are returned, except those that are being
    /// written and need no acknowledgement.
    pub(crate) fn failed_over(&mut self, replies: &mut Replies) {
        let cancelled = |consumer: &&mut Consumer| consumer.cancel_on_failover && consumer.attached;
        let mut consumers: Vec<&mut Consumer> = self.consumers.values_mut().filter(cancelled).collect();
        consumers.sort_unstable_by_key(|consumer| consumer.order);
        for consumer in consumers {
            let key = consumer.spec.key;
            if !consumer.cancelled {
                replies.push((key.connection, key.channel, ToChannel::Cancelled { consumer: key.number }));
            }
            consumer.cancelled = true;
            self.declined.forget(&key);
            if !consumer.spec.no_ack {
                for offset in self.channels.delivered((key.connection, key.channel)) {
                    if self.held.get(offset).is_some_and(|held| held.key == key) {
                        self.held.start_leaving(offset, HeldState::Returning(Cause::Revoked));
                    }
                }
            }
        }
        self.consumers.retain(|_, consumer| !consumer.cancelled || !consumer.unsettled.is_empty());
    }

    /// Sends the claim to a newly connected leader, followed by all unanswered requests.
    pub(crate) fn attach(&mut self, node: NodeId, now: Moment, settings: &Settings) {
        self.detach();
        self.attached();
        self.await_reports(now);
        self.send_everything(node, settings);
    }

    /// A connected leader has the claim.
    pub(crate) fn attached(&mut self) {
        self.attached = true;
        self.publishers.reset_resend_timers();
    }

    /// Whether there is more to do in this turn.
    pub(crate) fn has_more(&self) -> bool {
        let may_send = !self.out.is_empty() && !self.is_held_up;
        may_send || self.publishers.has_answers() || !self.wrote.is_empty()
    }

    fn send_everything(&mut self, node: NodeId, settings: &Settings) {
        let mut consumers: Vec<&Consumer> = self.consumers.values().filter(|c| !c.cancelled).collect();
        consumers.sort_unstable_by_key(|c| c.order);
        let (attached, attaching): (Vec<_>, Vec<_>) = consumers.into_iter().partition(|c| c.attached);
        let mut held: Vec<_> = self.held.iter().collect();
        held.sort_unstable_by_key(|(offset, _)| *offset);
        self.out.push(ToLeader::Claim {
            node,
            consumers: attached.iter().map(|c| c.spec.clone()).collect(),
            held: held
                .iter()
                .map(|(o, h)| ClaimedMessage { offset: Offset(*o), count: h.count, consumer: h.key })
                .collect(),
            declined: self.declined.all(),
        });
        let mut settles: BTreeMap<SettleReason, Vec<Offset>> = BTreeMap::new();
        let mut returns: BTreeMap<Cause, Vec<(Offset, u32)>> = BTreeMap::new();
        for (offset, message) in held {
            match message.state {
                HeldState::Held => {}
                HeldState::Settling(reason) => settles.entry(reason).or_default().push(Offset(offset)),
                HeldState::Returning(cause) => {
                    returns.entry(cause).or_default().push((Offset(offset), message.count + 1))
                }
            }
        }
        for (reason, offsets) in settles {
            self.out.push(ToLeader::Settle { offsets, reason });
        }
        self.out.extend(returns.into_iter().map(|(cause, offsets)| deliveries::return_request(offsets, cause)));
        for consumer in attaching {
            self.out.push(ToLeader::Consume { spec: Box::new(consumer.spec.clone()) });
        }
        for key in self.gets.values() {
            self.out.push(ToLeader::Get { key: *key });
        }
        for (&request, query) in &self.queries {
            self.out.push(query.kind.message(request));
        }
        self.publishers.resend_all(settings, &mut self.out);
        self.publishers.resend_ended(&mut self.out);
    }

    /// Handles a message of the leader that has this node's claim.
    pub(crate) fn message(
        &mut self,
        now: Moment,
        queue: QueueId,
        rules: &Rules,
        message: ToEntry,
        settings: &Settings,
        replies: &mut Replies,
    ) {
        // The leader confirms a message before it delivers it, and a connection that does both must see that order.
        if matches!(
            message,
            ToEntry::Deliver { .. } | ToEntry::Read { .. } | ToEntry::Got { .. } | ToEntry::Fetched { .. }
        ) {
            self.flush_answers(queue, replies);
        }
        match message {
            ToEntry::Confirmed { session, confirms } => self.publishers.confirm(session, &confirms),
            ToEntry::Refused { session, ranges, .. } => {
                let needs_room = rules.refuses_when_full() || session.kind == SessionKind::Move;
                let why = if needs_room && !rules.standby { Refusal::Full } else { Refusal::Unavailable };
                self.publishers.refuse(session, &ranges, why, settings.codec);
            }
            ToEntry::Again { session, from } => {
                self.publishers.again(now, session, from, settings, &mut self.out);
            }
            ToEntry::Deliver { deliveries, floor } => {
                replies.reserve(deliveries.len());
                for delivery in deliveries {
                    self.deliver((queue, rules.counted, floor), delivery, replies);
                }
            }
            ToEntry::Read { consumer, next, messages } => self.read(queue, consumer, next, messages, replies),
            ToEntry::Settled { offsets } => {
                self.declined.settled(&offsets);
                for offset in offsets {
                    self.held.remove(offset.0);
                    if !self.outdated.is_empty() {
                        self.outdated.remove(&offset.0);
                    }
                }
            }
            ToEntry::Returned { offsets } => {
                for offset in offsets {
                    // The message may have been delivered here again meanwhile.
                    if self.held.get(offset.0).is_some_and(|held| matches!(held.state, HeldState::Returning(_))) {
                        self.held.remove(offset.0);
                    }
                }
            }
            ToEntry::Consuming { consumer: key, outcome } => {
                let Some(consumer) = self.consumers.get_mut(&key.number).filter(|c| !c.attached && !c.cancelled) else {
                    return;
                };
                let attached = outcome == ConsumeOutcome::Attached;
                consumer.attached = attached;
                self.attaching.remove(&key.number);
                let event = ToChannel::Consuming { consumer: key.number, attached };
                if !attached {
                    self.remove_consumer(key);
                }
                replies.push((key.connection, key.channel, event));
            }
            ToEntry::Standing { consumer: key, standing } => {
                let Some(Consumer { spec, .. }) = self.consumers.get_mut(&key.number) else { return };
                let is_active = standing.activated > 0;
                let before = std::mem::replace(&mut spec.standing, standing);
                let is_watched = spec.flow.is_some() && rules.reports_activity();
                if is_watched || spec.subscriber().is_some() && before.activated != standing.activated {
                    replies.push((
                        key.connection,
                        key.channel,
                        ToChannel::Activity { consumer: key.number, is_active },
                    ));
                }
            }
            ToEntry::Demand { consumer, limit, has_backlog } => self.demand(consumer, limit, has_backlog, replies),
            ToEntry::Drained { consumer, flow } => self.drained(consumer, flow, replies),
            ToEntry::Named { request, answer } => {
                self.reply(request, replies, |request| ToChannel::Named { request, answer });
            }
            ToEntry::Fetched { request, fetched } => {
                self.reply(request, replies, |request| ToChannel::Fetched { request, fetched });
            }
            ToEntry::Empty { key, .. } => {
                if self.got(key) {
                    self.just_empty.push(key);
                    replies.push((
                        key.connection,
                        key.channel,
                        ToChannel::Got { get: key.number, queue, count: None, found: None },
                    ));
                }
            }
            ToEntry::Got { delivery, ready } => {
                let key = delivery.consumer;
                if !self.got(key) {
                    self.return_undeliverable(*delivery);
                    return;
                }
                self.record_delivery(&delivery, None);
                let count = rules.counted.then_some(delivery.count);
                let found = Some((delivery.offset, delivery.redelivered, delivery.message, ready));
                replies.push((key.connection, key.channel, ToChannel::Got { get: key.number, queue, count, found }));
            }
            ToEntry::Purged { request, messages } => {
                self.reply(request, replies, |request| ToChannel::Purged { request, messages });
            }
            ToEntry::Counted { request, ready, consumers } => {
                self.reply(request, replies, |request| ToChannel::Counted { request, ready, consumers });
            }
            ToEntry::Closed { request, closing } => {
                self.reply(request, replies, |request| ToChannel::Closed { request, closing });
            }
        }
    }

    /// Refuses publishes that have timed out (§4.5), and repeats the others if the leader does not answer.
    pub(crate) fn tick(&mut self, now: Moment, settings: &Settings) {
        self.ack_delay.tick();
        let has_timed_out = !self.pacing.explains_delay() && self.publishers.time_out(now, settings);
        if has_timed_out && self.is_held_up {
            self.drop_timed_out();
        }
        if self.attached && self.publishers.is_waiting() {
            // Only publishes are ever dropped, and only they may be sent twice over one link: a second claim would
            // revoke the deliveries in flight to this node.
            self.publishers.resend_unanswered(now, settings, &mut self.out);
        }
    }

    /// Repeats all unanswered publishes.
    pub(crate) fn resend_publishes(&mut self, settings: &Settings) {
        if self.attached {
            self.publishers.resend_all(settings, &mut self.out);
        }
    }

    fn flush_answers(&mut self, queue: QueueId, replies: &mut Replies) {
        if !self.publishers.has_answers() {
            return;
        }
        let attached = self.attached;
        let out = &mut self.out;
        self.publishers.flush(queue, replies, |message| {
            if attached {
                out.push(message);
            }
        });
    }

    /// Ends the turn: passes on its confirms as ranges, and reports the written deliveries.
    pub(crate) fn flush(&mut self, queue: QueueId, replies: &mut Replies) {
        self.flush_answers(queue, replies);
        for number in self.wrote.drain(..) {
            let Some(consumer) = self.consumers.get_mut(&number) else { continue };
            let messages = std::mem::take(&mut consumer.written);
            let consumer = consumer.spec.key;
            if messages > 0 && self.attached {
                self.out.push(ToLeader::Written { consumer, messages });
            }
        }
    }

    /// The number of sessions that can be suspended now. That needs a connected leader.
    pub(crate) fn idle_sessions(&self) -> usize {
        if self.attached { self.publishers.idle() } else { 0 }
    }

    /// Frees the state of the [idle sessions](Self::idle_sessions) on this node and on the queue's replicas.
    pub(crate) fn suspend_idle_sessions(&mut self) {
        if self.attached {
            self.publishers.suspend_idle(&mut self.out);
        }
    }

    /// Bounds the state that is kept only for a new leader.
    pub(crate) fn trim(&mut self, settings: &Settings) {
        self.publishers.trim(settings);
    }

    /// Notifies all waiting clients that the queue is deleted (§5.6).
    pub(crate) fn deleted(mut self, queue: QueueId, replies: &mut Replies) {
        self.attached = false;
        self.publishers.refuse_all();
        self.flush(queue, replies);
        let mut consumers: Vec<&Consumer> = self.consumers.values().filter(|c| !c.cancelled).collect();
        consumers.sort_unstable_by_key(|c| c.order);
        for consumer in consumers {
            let ConsumerKey { connection, channel, number, .. } = consumer.spec.key;
            let event = if consumer.attached {
                ToChannel::Cancelled { consumer: number }
            } else {
                ToChannel::Gone { request: number }
            };
            replies.push((connection, channel, event));
        }
        for key in self.gets.values() {
            replies.push((key.connection, key.channel, ToChannel::Gone { request: key.number }));
        }
        for query in self.queries.values() {
            replies.push((query.connection, query.channel, ToChannel::Gone { request: query.request }));
        }
    }
}

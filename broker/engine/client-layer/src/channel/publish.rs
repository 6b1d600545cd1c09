//! Sends messages to the queues that they are routed to, and confirms them.

use std::sync::Arc;

use bytes::Bytes;
use warren_broker::catalog::staging;
use warren_broker::delivery::direct::Address;
use warren_broker::delivery::mqtt::Audience;
use warren_broker::operations::alarm;
use warren_broker::operations::{Destinations, OperationError, PublishSource};
use warren_broker::routing::copies;
use warren_convert::stored::StoredPublish;
use warren_convert::view::{hidden, schedule};
use warren_convert::{Incoming, Metadata};
use warren_message::Message;
use warren_shard::step::Refusal;
use warren_types::{QueueId, SessionKind};

use super::{Channel, Confirm, Pending, Publish, Rejection, Sink};
use crate::context::{Context, Fanout, no_lease};
use crate::error::ChannelError;

/// The bytes that each publish costs its connection's budget in addition to its own size.
const OVERHEAD: usize = 128;

/// An authorized message and its destinations.
#[derive(Debug)]
pub(super) struct Routed {
    pub(super) queues: Arc<[QueueId]>,
    /// The direct MQTT subscribers.
    audience: Audience,
    /// The requesters, if the message is a direct reply.
    replies: Vec<Address>,
    pub(super) message: Message,
    mandatory: bool,
    /// The node has waited for a lease in vain, so destinations may be missing.
    pub(super) is_uncertain: bool,
}

impl Routed {
    /// Whether the message will be returned to its publisher.
    pub(super) fn is_returned(&self) -> bool {
        self.mandatory && !self.is_uncertain && !self.is_routed()
    }

    /// Whether the message has any destination.
    #[inline]
    fn is_routed(&self) -> bool {
        !(self.queues.is_empty() && self.audience.is_empty() && self.replies.is_empty())
    }
}

/// Messages of which either all or none are published. It keeps their routes while a backend is asked about the others.
pub(crate) struct Batch<'a> {
    routed: Vec<Routed>,
    rest: &'a [Publish],
}

impl<'a> Batch<'a> {
    pub(crate) const fn new(publishes: &'a [Publish]) -> Self {
        Self { routed: Vec::new(), rest: publishes }
    }
}

impl Channel {
    /// Confirms all later publishes, which are numbered from 1. Repeating the call has no effect.
    ///
    /// # Errors
    /// The channel is transactional.
    pub fn enable_confirms(&mut self) -> Result<(), ChannelError> {
        if self.transaction.is_some() {
            return Err(ChannelError::AlreadyTransactional);
        }
        self.confirms.enable();
        Ok(())
    }

    /// Confirms a publish even if one of its queues is deleted meanwhile, so that a departing subscriber does not fail it.
    pub fn ignore_deleted_queues(&mut self) {
        self.ignores_deleted_queues = true;
    }

    /// Whether a publish to this exchange and routing key [frees memory](alarm::frees_memory). That includes all publishes
    /// of a staging queue's coordinator, which carries out the decisions.
    #[must_use]
    pub fn frees_memory(&self, ctx: &Context, address: (&str, &str), properties: &Bytes) -> bool {
        let catalog = ctx.broker().catalog();
        let is_staging = |id| catalog.queue(id).is_some_and(|queue| staging::settings(&catalog, queue).is_some());
        ctx.access.is_link() && self.consumers.values().any(|consumer| is_staging(consumer.queue))
            || alarm::frees_memory(&catalog, &ctx.access.vhost, address, properties)
    }

    /// Routes a message and sends it to its queues, or adds it to the transaction. Returns whether the message has any
    /// destination. There is no reply.
    ///
    /// # Errors
    /// The message is invalid or too large, the exchange does not exist, or the user may not publish to it. In a
    /// transaction, also if the node has waited for a lease in vain.
    pub fn publish(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        message: impl Incoming,
    ) -> Result<bool, ChannelError> {
        let is_repeat = message.is_repeat();
        let mut routed = if self.session.kind == SessionKind::SiteLink {
            let stored = StoredPublish::of(message, &mut self.scratch).ok_or(OperationError::Unreadable)?;
            self.route(ctx, stored)?
        } else {
            self.route(ctx, message)?
        };
        let is_routed = routed.is_routed();
        if is_repeat {
            routed.audience = Audience::default();
        }
        self.submit(ctx, sink, routed).map(|()| is_routed)
    }

    /// Like [`Self::publish`], but sends no message before all are authorized and routed.
    pub(crate) fn publish_batch(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        batch: &mut Batch<'_>,
    ) -> Result<(), ChannelError> {
        while let Some((publish, rest)) = batch.rest.split_first() {
            batch.routed.push(self.route(ctx, publish.clone())?);
            batch.rest = rest;
            self.authorization_waits = 0;
        }
        batch.routed.drain(..).try_for_each(|routed| self.submit(ctx, sink, routed))
    }

    #[inline]
    fn submit(&mut self, ctx: &mut Context, sink: &mut impl Sink, routed: Routed) -> Result<(), ChannelError> {
        match &mut self.transaction {
            None if routed.is_uncertain && self.confirms.is_enabled() => {
                self.confirms.reject();
                self.schedule_confirms(ctx);
            }
            None => self.send(ctx, sink, routed),
            Some(transaction) => transaction.publishes.add(ctx, routed)?,
        }
        Ok(())
    }

    /// Authorizes and routes a message.
    #[inline]
    pub(super) fn route(&mut self, ctx: &mut Context, mut message: impl Incoming) -> Result<Routed, ChannelError> {
        if let Some(user) = message.raw_user_id() {
            ctx.operate(|operations| operations.access.check_user_id(operations.catalog, user))?;
        }
        OperationError::check_size("message", message.size() as u64, ctx.settings().max_message_size)?;
        if ctx.settings().interceptors.has_incoming() {
            self.intercept(ctx, &mut message)?;
        }
        let is_uncertain = !ctx.has_lease() && !self.needs_no_lease(ctx, &message);
        if is_uncertain && ctx.repeat_with_lease() {
            return Err(no_lease());
        }
        let source = PublishSource {
            access: &ctx.access,
            reply_to: self.requester.as_ref().map(|requester| requester.address),
            is_site_link: self.session.kind == SessionKind::SiteLink,
        };
        let destinations = self.router.route(&mut ctx.routes, &*ctx.clients.broker, source, &mut message);
        // An undecided publish is counted when it is repeated.
        if destinations.is_ok() || !ctx.access.is_undecided() {
            let is_first = self.counters.published == 0;
            let is_confirmed = self.confirms.is_enabled();
            self.count(ctx, |counters| {
                counters.published += 1;
                counters.publishers += u64::from(is_first);
                counters.to_confirm += u64::from(is_confirmed);
            });
        }
        let Destinations { queues, audience, replies } = destinations?;
        let mandatory = message.is_mandatory();
        let message = message.into_message(&mut self.scratch);
        Ok(Routed { queues, audience, replies, message, mandatory, is_uncertain })
    }

    /// Whether even an outdated catalog cannot lose a message unnoticed. It must be a direct reply, or name one known queue
    /// and get a nack if that has been deleted meanwhile.
    #[cold]
    fn needs_no_lease(&self, ctx: &Context, message: &impl Incoming) -> bool {
        let (exchange, routing_key) = message.address();
        let has_copies = message.properties().is_some_and(|properties| {
            let headers = Metadata::parse(properties).ok().and_then(|metadata| metadata.headers);
            copies::is_requested(properties, &headers.unwrap_or_default())
        });
        let reports_deletion = self.confirms.is_enabled() && !self.ignores_deleted_queues;
        let is_known = ctx.broker().catalog().queue_named(&ctx.access.vhost, routing_key.as_str()).is_ok();
        let is_reply = Address::parse(routing_key.as_bytes()).is_some();
        exchange.is_empty() && !has_copies && (is_reply || is_known && reports_deletion)
    }

    /// Sends a message to its destinations. A mandatory message without any is returned to the client.
    #[inline]
    pub(super) fn send(&mut self, ctx: &mut Context, sink: &mut impl Sink, routed: Routed) {
        let Routed { queues, audience, replies, mut message, mandatory, .. } = routed;
        self.is_echoed = false;
        if self.confirms.is_lagging(&queues) {
            // Copied, because a slice would keep the read buffer alive, with the traffic of other queues in it.
            message = message.detached();
        }
        let reached = (queues.len() + replies.len()) as u64 + u64::from(!audience.is_empty());
        self.count(ctx, |counters| {
            counters.routed += reached;
            counters.dropped += u64::from(reached == 0 && !mandatory);
        });
        if reached == 0 && mandatory {
            self.return_unroutable(ctx, sink, message.clone());
        }
        if ctx.is_traced() {
            ctx.trace_publish(self.number, &message, &queues);
        }
        let reply = || Message { properties: hidden::visible_unqueued(&message.properties), ..message.clone() };
        ctx.replies.extend(replies.into_iter().map(|address| (address, reply())));
        ctx.outbox.push(audience, &message);
        ctx.account.charge(1, message.weight());
        let weight = message.weight() + OVERHEAD;
        let sequence = ctx.unconfirmed.update(&mut self.confirms, |confirms| confirms.publish(&queues, weight));
        self.schedule_confirms(ctx);
        let Some((last, others)) = queues.split_last() else { return };
        if mandatory && schedule::may_be_command(&message.properties) {
            self.schedule_commands.insert(sequence, message.clone());
        }
        if others.is_empty() {
            self.note_target(ctx, *last);
            ctx.batch.publish(*last, self.session, sequence, message);
        } else {
            queues.iter().for_each(|queue| self.note_target(ctx, *queue));
            ctx.fan_out(Fanout { queues, session: self.session, sequence, message });
        }
    }

    #[inline]
    fn note_target(&mut self, ctx: &Context, queue: QueueId) {
        self.is_echoed |= self.queues.insert(queue, false, |queue| ctx.queue_exists(queue));
    }

    fn return_unroutable(&mut self, ctx: &mut Context, sink: &mut impl Sink, mut message: Message) {
        self.count(ctx, |counters| counters.returned += 1);
        sink.prepare(&mut message, None, &mut self.scratch);
        sink.return_unroutable(message);
    }

    /// Handles a queue's answer to the publishes in these inclusive ranges of sequence numbers.
    pub(super) fn on_publish_answer(
        &mut self,
        ctx: &mut Context,
        queue: QueueId,
        ranges: &[(u64, u64)],
        accepted: bool,
    ) {
        let accepted = accepted || self.ignores_deleted_queues && !ctx.queue_exists(queue);
        ctx.unconfirmed.update(&mut self.confirms, |confirms| confirms.on_answer(queue, ranges, accepted));
        self.schedule_commands.remove(ranges);
        self.schedule_confirms(ctx);
        if let Some(Pending::Commit(commit)) = &mut self.pending {
            // A queue that was deleted meanwhile does not fail the commit.
            commit.is_rejected |= !accepted && ctx.queue_exists(queue);
        }
    }

    /// Handles schedule commands that matched no delayed message. They are treated like unroutable messages.
    pub(super) fn on_missed(&mut self, ctx: &mut Context, sink: &mut impl Sink, queue: QueueId, ranges: &[(u64, u64)]) {
        for message in self.schedule_commands.remove(ranges) {
            self.return_unroutable(ctx, sink, message);
        }
        self.on_publish_answer(ctx, queue, ranges, true);
    }

    #[inline]
    fn schedule_confirms(&mut self, ctx: &mut Context) {
        if !self.is_confirming && self.confirms.has_due() {
            self.is_confirming = true;
            ctx.confirming.push(self.number);
        }
    }

    /// Whether the last publish went to a queue that this channel has read from, so that it may be delivered here.
    #[inline]
    #[must_use]
    pub fn is_echoed(&self) -> bool {
        self.is_echoed
    }

    /// The number of publishes that wait for a queue.
    #[inline]
    #[must_use]
    pub fn unconfirmed(&self) -> usize {
        self.confirms.waiting()
    }

    /// The bytes that these publishes count against the connection's publish budget.
    #[inline]
    #[must_use]
    pub fn unconfirmed_bytes(&self) -> usize {
        self.confirms.bytes()
    }

    /// Passes all due confirms to the sink. See [`Context::next_confirming_channel`].
    pub fn send_confirms(&mut self, ctx: &mut Context, sink: &mut impl Sink) {
        self.is_confirming = false;
        let (acks, nacks) = self.confirms.count_due();
        self.count(ctx, |counters| {
            counters.confirmed += acks;
            counters.nacked += nacks;
        });
        let refusals = self.confirms.take_refusals();
        self.confirms.take_due(|confirm| match confirm {
            Confirm::Ack { .. } => sink.confirm(confirm),
            Confirm::Nack { tag } => {
                let catalog = ctx.broker().catalog();
                let refusal = refusals.get(&tag);
                // A queue that was deleted has neither a name nor a limit.
                let queue = refusal.and_then(|(queue, _)| catalog.queue(*queue)).map(|queue| &*queue.name);
                let is_full = queue.is_some() && refusal.is_some_and(|(_, why)| *why == Refusal::Full);
                sink.reject(tag, Rejection { queue, is_full });
            }
        });
    }
}

//! `basic.publish`: sends complete messages to the queues that they reach, and handles the queues' answers.

use std::sync::Arc;

use bytes::Bytes;
use warren_amqp::{ReplyCode, ShortStr, basic};
use warren_broker::direct::Address;
use warren_broker::operations::{Destinations, Publishing};
use warren_broker::routing::copies;
use warren_replication::message::Message;
use warren_replication::types::QueueId;
use warren_shard::order;

use super::content::Publish;
use super::{Channel, Waiting};
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// What each publish costs its connection's budget in addition to its octets.
const OVERHEAD: usize = 128;
const NO_ROUTE: ShortStr = ShortStr::from_static("NO_ROUTE");

/// A publish and its destinations.
#[derive(Debug)]
pub(super) struct Routed {
    pub(super) targets: Arc<[QueueId]>,
    /// The requesters, if it is a direct reply.
    pub(super) replies: Vec<Address>,
    pub(super) publish: Publish,
}

/// Returns a mandatory publish to the client that reached nothing.
pub(super) fn give_back(
    ctx: &mut Context,
    channel: u16,
    exchange: ShortStr,
    routing_key: ShortStr,
    properties: &Bytes,
    body: &Bytes,
) {
    let returned = basic::Return { reply_code: ReplyCode::NoRoute.code(), reply_text: NO_ROUTE, exchange, routing_key };
    let shown = copies::shown(properties);
    ctx.out.frames.content(channel, &returned, shown.as_ref().unwrap_or(properties), body, ctx.frame_max);
}

impl Channel {
    pub(super) fn publish(&mut self, ctx: &mut Context, publish: Publish) -> Result<(), Fault> {
        let Publish { method, properties, body } = publish;
        let (is_first, confirms) = (self.tally.published == 0, self.confirms.is_selected());
        self.tell(ctx, |tally| {
            tally.published += 1;
            tally.publishers += u64::from(is_first);
            tally.to_confirm += u64::from(confirms);
        });
        if method.immediate {
            return Err(Fault::not_implemented("immediate=true"));
        }
        let publishing = Publishing {
            exchange: &method.exchange,
            routing_key: &method.routing_key,
            properties,
            reply_to: self.requester.as_ref().map(|requester| requester.address),
            from_site: self.session.brings_origins(),
        };
        let Destinations { queues, replies, properties } =
            self.publisher.route(&mut ctx.routes, &*ctx.server.broker, &ctx.access, publishing)?;
        let routed = Routed { targets: queues, replies, publish: Publish { method, properties, body } };
        match &mut self.transaction {
            None => self.send(ctx, routed),
            Some(transaction) => transaction.publish(routed, ctx.server.settings.transaction_budget)?,
        }
        Ok(())
    }

    /// Sends a publish to its queues. If it is mandatory and reaches none, it is returned to the client.
    pub(super) fn send(&mut self, ctx: &mut Context, routed: Routed) {
        let Routed { targets, replies, publish: Publish { method, properties, body } } = routed;
        let reached = (targets.len() + replies.len()) as u64;
        self.tell(ctx, |tally| {
            tally.routed += reached;
            tally.dropped += u64::from(reached == 0 && !method.mandatory);
        });
        if reached == 0 && method.mandatory {
            self.tell(ctx, |tally| tally.returned += 1);
            let (exchange, routing_key) = (method.exchange.clone(), method.routing_key.clone());
            give_back(ctx, self.number, exchange, routing_key, &properties, &body);
        }
        let is_order = method.mandatory && order::is_likely(&properties);
        let message = Message {
            exchange: method.exchange.into_bytes(),
            routing_key: method.routing_key.into_bytes(),
            properties,
            body,
        };
        if ctx.firehose.is_some() {
            ctx.trace_publish(self.number, &message, &targets);
        }
        let reply = || Message { properties: copies::shown_unqueued(&message.properties), ..message.clone() };
        ctx.replies.extend(replies.into_iter().map(|address| (address, reply())));
        let before = (self.confirms.waiting(), self.confirms.weight());
        let sequence = self.confirms.publish(&targets, message.weight() + OVERHEAD);
        if is_order && !targets.is_empty() {
            self.orders.sent(sequence, message.clone());
        }
        ctx.unanswered.messages += self.confirms.waiting() - before.0;
        ctx.unanswered.bytes += self.confirms.weight() - before.1;
        self.note_due(ctx);
        if let Some((last, others)) = targets.split_last() {
            for queue in others {
                self.publish_to(ctx, *queue, sequence, message.clone());
            }
            self.publish_to(ctx, *last, sequence, message);
        }
    }

    fn publish_to(&mut self, ctx: &mut Context, queue: QueueId, sequence: u64, message: Message) {
        self.queues.note(queue, false, |queue| ctx.has_queue(queue));
        ctx.batch.publish(queue, self.session, sequence, message);
    }

    /// Handles a queue's answer to publishes.
    ///
    /// # Errors
    /// None. If a publish of a commit was refused, the commit itself fails later.
    pub(super) fn on_answered(
        &mut self,
        ctx: &mut Context,
        queue: QueueId,
        ranges: &[(u64, u64)],
        kept: bool,
    ) -> Result<(), Fault> {
        let before = (self.confirms.waiting(), self.confirms.weight());
        self.confirms.answered(queue, ranges, kept);
        self.orders.answered(ranges);
        ctx.unanswered.messages -= before.0 - self.confirms.waiting();
        ctx.unanswered.bytes -= before.1 - self.confirms.weight();
        self.note_due(ctx);
        if let Some(Waiting::Commit(commit)) = &mut self.waiting {
            // A commit does not fail because a queue was deleted meanwhile.
            commit.refused |= !kept && ctx.has_queue(queue);
        }
        Ok(())
    }

    fn note_due(&mut self, ctx: &mut Context) {
        if !self.is_confirming && self.confirms.has_due() {
            self.is_confirming = true;
            ctx.confirming.push(self.number);
        }
    }
}

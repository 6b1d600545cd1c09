//! Publishes and delivers AMQP 1.0 messages without converting them.

use bytes::Bytes;
use warren_amqp::ShortStr;
use warren_amqp10::section::property;
use warren_amqp10::{Sections, Value};
use warren_convert::amqp10;
use warren_message::Annotation;
use warren_shard::step::Local;

use super::publish::{NO_PROPERTIES, Routed};
use super::{Channel, Publish, SharedTransaction, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// The bytes that the envelopes of several messages share in one allocation.
const ENVELOPES: usize = 2048;

impl Channel {
    /// Passes AMQP 1.0 messages to the sink as they are stored, and other messages in their 0-9-1 form. The delivery
    /// count and the stream offset appear only in [`Delivery`](super::Delivery), not in headers.
    pub fn deliver_amqp10(&mut self) {
        self.delivers_amqp10 = true;
    }

    /// While a client ID is set, AMQP 1.0 publishes carry it for subscriptions that exclude their own client, and are not
    /// mandatory: a topic need not have subscribers.
    #[inline]
    pub fn publish_to_topics_as(&mut self, client_id: Option<Bytes>) {
        self.topic_client = client_id;
    }

    /// Adds annotations to a delivery that the client is about to return or reject. They are ignored for a stream. There is
    /// no reply.
    pub fn annotate(&mut self, ctx: &mut Context, tag: u64, annotations: Vec<Annotation>) {
        if let Some(held) = self.unacked.get(tag).filter(|held| !held.is_requeued) {
            ctx.batch.push(held.queue, Local::Annotate(held.offset, annotations));
        }
    }

    /// Like [`Channel::publish`], for a mandatory AMQP 1.0 message. `sections` must be parsed from `message`.
    ///
    /// # Errors
    /// As [`Channel::publish`].
    #[inline]
    pub fn publish_amqp10(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        route: (ShortStr, ShortStr),
        message: &Bytes,
        sections: &Sections<'_>,
    ) -> Result<(), ChannelError> {
        let routed = self.route_amqp10(ctx, route, message, sections)?;
        self.submit(ctx, sink, routed)
    }

    /// Like [`Channel::publish_amqp10`], but the message waits for the transaction and is not confirmed. Returns false
    /// instead of returning an unroutable message.
    ///
    /// # Errors
    /// As [`Channel::publish`], or the transaction is too large.
    pub fn publish_amqp10_in(
        &mut self,
        ctx: &mut Context,
        transaction: &mut SharedTransaction,
        route: (ShortStr, ShortStr),
        message: &Bytes,
        sections: &Sections<'_>,
    ) -> Result<bool, ChannelError> {
        let routed = self.route_amqp10(ctx, route, message, sections)?;
        if routed.is_returned() { Ok(false) } else { transaction.publish(ctx, routed).map(|()| true) }
    }

    #[inline]
    fn route_amqp10(
        &mut self,
        ctx: &mut Context,
        (exchange, routing_key): (ShortStr, ShortStr),
        message: &Bytes,
        sections: &Sections<'_>,
    ) -> Result<Routed, ChannelError> {
        let mandatory = self.topic_client.is_none();
        let keeps_view = amqp10::needs_view(sections);
        // The view omits a user ID that is not a short string, so it would not be checked.
        if keeps_view && let Value::Binary(user) | Value::String(user) = sections.properties.field(property::USER_ID) {
            ctx.operate(|operations| operations.access.check_user_id(operations.catalog, user))?;
        }
        let properties = match keeps_view || ctx.routes.reads_properties(&exchange) {
            true => amqp10::view(message, sections),
            false => Bytes::from_static(NO_PROPERTIES),
        };
        let mut routed =
            self.route(ctx, Publish { exchange, routing_key, properties, body: message.clone(), mandatory }, None)?;
        if !keeps_view {
            routed.message.properties = Bytes::new();
        }
        if self.scratch.capacity() < ENVELOPES / 8 {
            self.scratch.reserve(ENVELOPES);
        }
        let mut envelope = amqp10::envelope(message, sections, &routed.message.properties);
        envelope.annotations.client.clone_from(&self.topic_client);
        routed.message.envelope = envelope.encode_into(&mut self.scratch);
        Ok(routed)
    }
}

//! Publishes MQTT messages without converting them.

use bytes::Bytes;
use warren_amqp::ShortStr;
use warren_broker::mqtt::Audience;
use warren_broker::operations::OperationError;
use warren_convert::mqtt::{self, Publication};
use warren_message::Sender;
use warren_mqtt::topic;

use super::publish::NO_PROPERTIES;
use super::{Channel, Publish, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// A message that an MQTT client publishes.
#[derive(Debug)]
pub struct MqttPublish<'a> {
    /// The exchange that MQTT clients use.
    pub exchange: &'a ShortStr,
    /// The message, with a valid topic name.
    pub publication: Publication<'a>,
    /// The identity by which queues drop the message if it is repeated.
    pub sender: Sender,
    /// Whether the message may have been published before. Direct subscribers do not receive it then.
    pub is_repeat: bool,
}

impl Channel {
    /// Like [`Channel::publish`], for an MQTT message. Returns whether it matches any queue or direct subscriber.
    ///
    /// # Errors
    /// As [`Channel::publish`].
    #[inline]
    pub fn publish_mqtt(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        publish: MqttPublish<'_>,
    ) -> Result<bool, ChannelError> {
        let MqttPublish { exchange, publication, sender, is_repeat } = publish;
        let keeps_view = mqtt::needs_view(&publication);
        let properties = match keeps_view || ctx.routes.reads_properties(exchange) {
            true => mqtt::view(&publication),
            false => Bytes::from_static(NO_PROPERTIES),
        };
        // The key is short enough, so the conversion cannot fail.
        let routing_key = ShortStr::try_from(topic::to_short_key(publication.topic)).unwrap_or_default();
        // The size limit applies to the payload, not to its stored form.
        OperationError::check_size("message", publication.payload.len() as u64, ctx.settings().max_message_size)?;
        let publish = Publish { exchange: exchange.clone(), routing_key, properties, ..Publish::default() };
        let mut routed = self.route(ctx, publish, Some(publication.topic))?;
        if !keeps_view {
            routed.message.properties = Bytes::new();
        }
        routed.message.envelope = mqtt::envelope(&publication, &routed.message.properties, sender);
        routed.message.body = publication.encode();
        let is_routed = routed.is_routed();
        if is_repeat {
            routed.audience = Audience::default();
        }
        self.submit(ctx, sink, routed).map(|()| is_routed)
    }
}

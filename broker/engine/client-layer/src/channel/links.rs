//! Exchanges messages with the links between clusters (REPLICATION.md §4.8).

use bytes::Bytes;
use warren_broker::operations::OperationError;
use warren_convert::amqp091::{BARE, origin};
use warren_convert::{mqtt, stored};
use warren_message::{Envelope, Format, Message, Origin, RemoteQueue};
use warren_replication::types::{Offset, QueueId};

use super::publish::{NO_PROPERTIES, Routed};
use super::{Channel, Publish};
use crate::context::Context;

/// The delivery options of another site's link.
#[derive(Clone, Copy, Debug)]
pub(super) struct ForLink {
    /// The identity of the queue for that site.
    pub(super) queue: RemoteQueue,
    /// Whether the link understands [`stored`] messages.
    pub(super) is_stored: bool,
}

impl Channel {
    /// Like [`Channel::prepare`]. For the link of another site, it adds the position by which that site deduplicates.
    pub(super) fn prepare_for(
        &mut self,
        consumer: u64,
        message: &mut Message,
        count: Option<u32>,
        (from, offset, floor): (QueueId, Offset, Offset),
    ) {
        let link = self.consumers.get(&consumer).and_then(|consumer| consumer.link);
        let Some(ForLink { queue, is_stored }) = link else { return self.prepare(message, count) };
        // Each partition numbers its messages separately.
        let queue = RemoteQueue { queue: from.0, ..queue };
        if !is_stored {
            self.prepare(message, count);
            message.properties = origin::write(&queue, &message.properties, offset.0, floor.0);
            return;
        }
        let mut envelope = BARE.envelope_of(message);
        // Sequences count from 1.
        envelope.annotations.sender.origin =
            Some(Origin { queue, sequence: offset.0 + 1, floor: floor.min(offset).0 + 1 });
        let (properties, body) = stored::wrap(Message { envelope: envelope.encode(), ..std::mem::take(message) });
        *message = Message { properties, body, ..Message::default() };
    }

    /// Routes a [`stored`] message of one of this node's links. The publish gives the route, and the message keeps its own
    /// exchange and routing key.
    pub(super) fn route_stored(&mut self, ctx: &mut Context, publish: Publish) -> Result<Routed, OperationError> {
        let message = stored::unwrap(&publish.properties, &publish.body).ok_or(OperationError::Unreadable)?;
        let given = message.envelope.decode().ok_or(OperationError::Unreadable)?;
        let has_view = !message.properties.is_empty();
        let properties = if has_view { message.properties.clone() } else { Bytes::from_static(NO_PROPERTIES) };
        let mut routed = self.route(ctx, Publish { properties, ..publish }, mqtt::topic_of(&message))?;
        let properties = if has_view { routed.message.properties } else { Bytes::new() };
        // Routing has checked the properties, and may have changed them.
        let mut envelope = if given.format == Format::AMQP_091 {
            BARE.bare_envelope(&properties)
        } else {
            Envelope { batch: None, transaction: None, ..given.clone() }
        };
        envelope.annotations.sender = given.annotations.sender;
        routed.message = Message { envelope: envelope.encode(), properties, ..message };
        Ok(routed)
    }
}

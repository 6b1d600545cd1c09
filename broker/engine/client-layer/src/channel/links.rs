//! Prepares deliveries for the links between clusters (REPLICATION.md §4.8).

use warren_convert::view::origin;
use warren_convert::{CODEC, stored};
use warren_message::{Message, Origin, RemoteQueue};
use warren_types::{Offset, QueueId};

use super::{Channel, Sink};

/// The delivery options of another site's link.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkOptions {
    /// The identity of the queue for that site.
    pub(super) queue: RemoteQueue,
    /// Whether the link understands [`stored`] messages.
    pub(super) is_stored: bool,
}

impl Channel {
    /// Like [`Sink::prepare`]. For the link of another site, it adds the position by which that site deduplicates.
    pub(super) fn prepare_for(
        &mut self,
        sink: &impl Sink,
        consumer: u64,
        message: &mut Message,
        count: Option<u32>,
        (from, offset, floor): (QueueId, Offset, Offset),
    ) {
        let link = self.consumers.get(&consumer).and_then(|consumer| consumer.link);
        let Some(LinkOptions { queue, is_stored }) = link else {
            return sink.prepare(message, count, &mut self.scratch);
        };
        // Each partition numbers its messages separately.
        let queue = RemoteQueue { queue: from.0, ..queue };
        if !is_stored {
            sink.prepare(message, count, &mut self.scratch);
            message.properties = origin::write(&queue, &message.properties, offset.0, floor.0);
            return;
        }
        let mut envelope = CODEC.envelope_of(message);
        // Sequences count from 1.
        envelope.annotations.sender.origin =
            Some(Origin { queue, sequence: offset.0 + 1, floor: floor.min(offset).0 + 1 });
        let (properties, body) = stored::wrap(Message { envelope: envelope.encode(), ..std::mem::take(message) });
        *message = Message { properties, body, ..Message::default() };
    }
}

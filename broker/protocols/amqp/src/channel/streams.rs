//! What is different for streams: each message carries its offset, and an acknowledgement only
//! gives the consumer credit.

use rustc_hash::FxHashMap;
use warren_amqp::with_long_header;
use warren_broker::operations::not_for_streams;
use warren_replication::message::Message;
use warren_replication::types::{Offset, QueueId};

use super::Channel;
use super::consume::Parked;
use super::settle::Fate;
use super::unacked::Held;
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// The header that holds a message's offset.
const OFFSET: &str = "x-stream-offset";

impl Channel {
    /// Handles messages that a consumer reads from a stream.
    pub(super) fn on_read(&mut self, ctx: &mut Context, queue: QueueId, number: u64, messages: Vec<(Offset, Message)>) {
        // The consumer was cancelled meanwhile. The messages are still in the stream.
        if !self.consumers.contains_key(&number) {
            return;
        }
        for (offset, mut message) in messages {
            self.prepare(&mut message, None);
            let said = i64::try_from(offset.0).unwrap_or(i64::MAX);
            // This cannot fail, because unreadable properties are refused when a message is published.
            if let Ok(properties) = with_long_header(&message.properties, OFFSET, said, &mut self.scratch) {
                message.properties = properties;
            }
            self.on_delivery(ctx, number, Parked { consumer: number, queue, offset, redelivered: false, message });
        }
    }

    /// Fails if the client holds messages of a stream, because these cannot be requeued.
    pub(super) fn refuse_to_recover(&self, ctx: &Context) -> Result<(), Fault> {
        if self.streams.is_empty() {
            return Ok(());
        }
        match self.unacked.iter().find_map(|held| self.streams.get(&held.queue)) {
            Some(name) => Err(not_for_streams("basic.recover", ctx.access.queue(name)).into()),
            None => Ok(()),
        }
    }
}

/// Settles or returns a delivery. A message cannot be removed from a stream or returned to it, so every
/// outcome only gives the consumer credit, as in RabbitMQ 4.
pub(super) fn meet(streams: &FxHashMap<QueueId, String>, ctx: &mut Context, channel: u16, held: Held, fate: Fate) {
    if streams.is_empty() || !streams.contains_key(&held.queue) {
        fate.meet(&mut ctx.batch, held);
    } else if let Some(consumer) = held.consumer {
        ctx.batch.credit(held.queue, ctx.consumer_key(channel, consumer));
    }
}

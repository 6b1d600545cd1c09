//! Consumers of streams. A leader counts a batch as one message. The channel splits it, applies the prefetch limit to
//! its messages, and reports the batch as written and acknowledged only once.

use std::collections::VecDeque;
use std::time::UNIX_EPOCH;

use rustc_hash::FxHashMap;
use warren_broker::heavy;
use warren_convert::amqp091::{mark, notify};
use warren_convert::{batch, select};
use warren_message::{Malformed, Message};
use warren_queue_messages::ReadFrom;
use warren_replication::types::{Offset, QueueId};
use warren_selector::Selector;

use super::deliver::Arrival;
use super::{Channel, Sink};
use crate::context::Context;

/// The approximate bytes of batches that a consumer may have unacknowledged. The delivery window cannot limit them,
/// because it counts their compressed size.
const MAX_UNPACKED: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct StreamConsumers {
    /// The streams that the channel has consumed from, with their names for errors.
    pub(super) names: FxHashMap<QueueId, String>,
    consumers: FxHashMap<u64, StreamConsumer>,
}

#[derive(Debug, Default)]
struct StreamConsumer {
    /// Earlier messages of its first batch are skipped.
    from: Offset,
    /// The leader sends a batch if any of its messages matches.
    selector: Option<Selector>,
    prefetch: u32,
    unacked: u32,
    /// The number of acknowledgements that the leader does not expect, because their messages share a batch with others.
    surplus: u32,
    /// Messages and batches from the leader. The delivery window bounds them.
    stored: VecDeque<(Offset, Message)>,
    /// The rest of the current batch.
    unpacked: VecDeque<(Offset, Message)>,
}

/// A consumer's next delivery.
enum Next {
    /// A message, and whether it is the last one of its batch.
    Message(Offset, Message, bool),
    /// A batch has no message for the consumer.
    Skipped,
}

impl StreamConsumer {
    fn has_backlog(&self) -> bool {
        !self.stored.is_empty() || !self.unpacked.is_empty()
    }

    fn unpack(&mut self, first: Offset, batch: &Message) -> Result<(), Malformed> {
        let messages = batch::split(batch)?.into_iter().map(|(nth, it)| (Offset(first.0 + u64::from(nth)), it));
        let now = UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64);
        let matches = |message: &Message| self.selector.as_ref().is_none_or(|it| select::matches(it, message, now));
        self.unpacked.extend(messages.filter(|(offset, message)| *offset >= self.from && matches(message)));
        Ok(())
    }

    /// `skipped` is called for an unreadable batch.
    fn next(&mut self, skipped: impl FnOnce(Offset, Malformed)) -> Option<Next> {
        if self.unacked >= self.prefetch {
            return None;
        }
        if self.unpacked.is_empty() {
            let (first, message) = self.stored.pop_front()?;
            if !message.envelope.is_batch() {
                self.unacked += 1;
                return Some(Next::Message(first, message, true));
            }
            heavy::unpack(&message, || self.unpack(first, &message)).unwrap_or_else(|error| skipped(first, error));
        }
        let Some((_, message)) = self.unpacked.front() else { return Some(Next::Skipped) };
        if message.weight().saturating_mul(self.unacked as usize) > MAX_UNPACKED {
            return None;
        }
        let (offset, message) = self.unpacked.pop_front()?;
        self.unacked += 1;
        self.surplus += u32::from(!self.unpacked.is_empty());
        Some(Next::Message(offset, message, self.unpacked.is_empty()))
    }
}

impl StreamConsumers {
    pub(super) fn add(
        &mut self,
        number: u64,
        (queue, name): (QueueId, &str),
        from: ReadFrom,
        prefetch: u32,
        selector: Option<Selector>,
    ) {
        let from = if let ReadFrom::Offset(offset) = from { offset } else { Offset(0) };
        self.names.insert(queue, name.to_owned());
        self.consumers.insert(number, StreamConsumer { from, selector, prefetch, ..StreamConsumer::default() });
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.consumers.remove(&number);
    }

    #[inline]
    pub(super) fn is_stream(&self, queue: QueueId) -> bool {
        !self.names.is_empty() && self.names.contains_key(&queue)
    }

    /// Whether any message from a leader has not been delivered yet.
    pub(super) fn has_backlog(&self) -> bool {
        self.consumers.values().any(StreamConsumer::has_backlog)
    }

    /// Counts an acknowledgement. Returns whether the leader expects it.
    pub(super) fn acknowledge(&mut self, number: u64) -> bool {
        let Some(consumer) = self.consumers.get_mut(&number) else { return false };
        let is_expected = consumer.surplus == 0;
        consumer.unacked = consumer.unacked.saturating_sub(1);
        consumer.surplus = consumer.surplus.saturating_sub(1);
        is_expected
    }
}

impl Channel {
    /// Handles messages for a browser or from a stream. Those of a cancelled consumer need no requeue.
    pub(super) fn on_stream_read(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        consumer: u64,
        messages: Vec<(Offset, Message)>,
    ) {
        if let Some(reader) = self.streams.consumers.get_mut(&consumer) {
            reader.stored.extend(messages);
            self.deliver_stored(ctx, sink, consumer);
        } else if let Some(queue) = self.consumers.get(&consumer).map(|browser| browser.queue) {
            for (offset, mut message) in messages {
                sink.prepare(&mut message, None, &mut self.scratch);
                self.on_arrival(
                    ctx,
                    sink,
                    Arrival {
                        consumer,
                        queue,
                        offset,
                        floor: Offset(0),
                        redelivered: false,
                        count: None,
                        is_in_window: true,
                        message,
                    },
                );
            }
        }
    }

    /// Continues the batches that wait for acknowledgements.
    #[inline]
    pub(super) fn resume_streams(&mut self, ctx: &mut Context, sink: &mut impl Sink) {
        let waiting = self.streams.consumers.iter().filter(|(_, it)| it.has_backlog());
        for consumer in waiting.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.deliver_stored(ctx, sink, consumer);
        }
    }

    /// Delivers as many messages as the consumer's limits allow, each with its offset.
    fn deliver_stored(&mut self, ctx: &mut Context, sink: &mut impl Sink, consumer: u64) {
        let Some(queue) = self.consumers.get(&consumer).map(|consumer| consumer.queue) else { return };
        while self.can_deliver(sink)
            && let Some(next) = self.streams.consumers.get_mut(&consumer).and_then(|reader| {
                reader.next(|offset, error| ctx.broker().incidents().skipped(queue, offset, "a consumer", error))
            })
        {
            let Next::Message(offset, mut message, is_last) = next else {
                let key = ctx.consumer_key(self.number, consumer);
                ctx.written.add(queue, key);
                ctx.batch.credit(queue, key);
                continue;
            };
            // Kafka and stream clients append without a check of their headers, which a link would publish with its rights.
            let is_unchecked = ctx.access.is_link() && !mark::is_set(&message.properties);
            sink.prepare(&mut message, None, &mut self.scratch);
            if is_unchecked {
                notify::remove(&mut message.properties);
            }
            sink.add_stream_offset(&mut message, offset.0, &mut self.scratch);
            let arrival = Arrival {
                consumer,
                queue,
                offset,
                floor: Offset(0),
                redelivered: false,
                count: None,
                is_in_window: is_last,
                message,
            };
            self.on_arrival(ctx, sink, arrival);
        }
    }
}

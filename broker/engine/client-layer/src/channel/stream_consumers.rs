//! Consumers of streams. A leader counts a batch as one message. The channel splits it, applies the prefetch limit to
//! its messages, and reports the batch as written and acknowledged only once.

use rustc_hash::FxHashMap;
use warren_broker::delivery::parked::Parked;
use warren_broker::shard::used_queues::UsedQueues;
use warren_convert::view::{mark, notify};
use warren_message::{Malformed, Message};
use warren_queue_messages::{ReadFrom, Reading};
use warren_selector::Selector;
use warren_types::{Offset, QueueId};

use super::deliver::Arrival;
use super::{Channel, Sink};
use crate::context::Context;
use crate::streams::{Selection, Unpacker};

/// The approximate bytes of batches that a consumer may have unacknowledged. The delivery window cannot limit them,
/// because it counts their compressed size.
const MAX_UNPACKED: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct StreamConsumers {
    /// The streams that the channel has consumed from.
    queues: UsedQueues,
    consumers: FxHashMap<u64, StreamConsumer>,
}

#[derive(Debug, Default)]
struct StreamConsumer {
    /// The requested offset. Leaders of releases before 0.4.0 do not mark the earlier messages of its batch as skipped.
    from: Offset,
    selection: Selection,
    prefetch: u32,
    unacked: u32,
    /// The number of acknowledgements that the leader does not expect, because their messages share a batch with others.
    surplus: u32,
    /// Messages and batches from the leader. The delivery window bounds them.
    stored: Parked<(Offset, Message)>,
    /// The current batch: its next messages, which are empty only at its end, and its further parts.
    unpacked: Parked<(Offset, Message)>,
    unpacker: Option<Unpacker>,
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

    /// Unpacks the next part of the current batch if the previous one has been delivered.
    fn unpack(&mut self, skipped: impl FnOnce(Offset, Malformed)) {
        if let Some(unpacker) = self.unpacker.as_mut().filter(|_| self.unpacked.is_empty()) {
            self.unpacked = unpacker.next_part(&self.selection, skipped).into();
            self.unpacker.take_if(|unpacker| unpacker.is_done());
        }
    }

    /// `skipped` is called for an unreadable batch.
    fn next(&mut self, skipped: impl Fn(Offset, Malformed)) -> Option<Next> {
        if self.unacked >= self.prefetch {
            return None;
        }
        if self.unpacked.is_empty() {
            let (first, mut message) = self.stored.pop_front()?;
            if !message.envelope.is_batch() {
                self.unacked += 1;
                return Some(Next::Message(first, message, true));
            }
            message.skip_to(first.0, self.from.0);
            self.unpacker = Some(Unpacker::new(first, message));
            self.unpack(&skipped);
        }
        let Some((_, message)) = self.unpacked.get_mut(0) else { return Some(Next::Skipped) };
        if message.weight().saturating_mul(self.unacked as usize) > MAX_UNPACKED {
            return None;
        }
        let (offset, message) = self.unpacked.pop_front()?;
        self.unpack(&skipped);
        self.unacked += 1;
        self.surplus += u32::from(!self.unpacked.is_empty());
        Some(Next::Message(offset, message, self.unpacked.is_empty()))
    }
}

impl StreamConsumers {
    pub(super) fn add(
        &mut self,
        number: u64,
        queue: QueueId,
        reading: &Reading,
        prefetch: u32,
        selector: Option<Selector>,
        exists: impl Fn(QueueId) -> bool,
    ) {
        let from = if let ReadFrom::Offset(offset) = reading.from { offset } else { Offset(0) };
        let selection = Selection { filter: reading.filter.clone(), selector };
        self.queues.add(queue, exists);
        self.consumers.insert(number, StreamConsumer { from, selection, prefetch, ..StreamConsumer::default() });
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.consumers.remove(&number);
    }

    #[inline]
    pub(super) fn is_stream(&self, queue: QueueId) -> bool {
        self.queues.contains(queue)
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
        if let Some(reader) = self.streams.consumers.get_mut(&consumer) {
            reader.unpacker.iter_mut().for_each(|unpacker| unpacker.limit(ctx.claim_spool()));
            reader.unpacked.limit(|| ctx.claim_spool());
            reader.stored.limit(|| ctx.claim_spool());
        }
    }
}

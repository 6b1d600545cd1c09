//! Passes messages from queues and streams to the client, as deliveries to consumers or as the results of gets.

use warren_broker::delivery::parked::HasMessage;
use warren_message::Message;
use warren_replication::message::SettleReason;
use warren_shard::step::Local;
use warren_types::{Offset, QueueId};

use super::unacked::UnackedDelivery;
use super::{Channel, Delivery, Fetched, Pending, Place, Reply, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// A message from a queue that has not been delivered to the client yet.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) consumer: u64,
    pub(super) queue: QueueId,
    pub(super) offset: Offset,
    pub(super) floor: Offset,
    pub(super) redelivered: bool,
    pub(super) count: Option<u32>,
    /// Whether the delivery window counts it. Of the messages of a batch, only the last one counts.
    pub(super) is_in_window: bool,
    pub(super) message: Message,
}

impl HasMessage for Arrival {
    fn message(&mut self) -> &mut Message {
        &mut self.message
    }
}

impl Channel {
    /// Fetches the next message of a queue, and replies [`Reply::Fetched`]. With `no_ack`, the message is acknowledged
    /// immediately.
    ///
    /// # Errors
    /// The queue does not exist, is a stream, is a quorum queue with a single active consumer, or may not be read.
    pub fn get(&mut self, ctx: &mut Context, name: &str, no_ack: bool) -> Result<(), ChannelError> {
        let queue = ctx.operate(|operations| operations.queue_to_get_from(name))?;
        ctx.await_current_names()?;
        let request = ctx.clients.next_request_id();
        self.queues.insert(queue, true, |queue| ctx.queue_exists(queue));
        if !no_ack {
            self.start_timing(ctx, queue, None);
        }
        self.pending = Some(Pending::Get { request, no_ack, queue: name.to_owned() });
        ctx.batch.push(queue, Local::Get(ctx.consumer_key(self.number, request)));
        Ok(())
    }

    pub(super) fn on_got(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        request: u64,
        queue: QueueId,
        delivery_count: Option<u32>,
        found: Option<(Offset, bool, Message, u64)>,
    ) {
        // Otherwise the get belongs to an earlier channel with this number, whose close has requeued the message.
        let Some(Pending::Get { no_ack, queue: name, .. }) = self.take_request(request) else { return };
        let Some((offset, redelivered, mut message, remaining)) = found else {
            self.count(ctx, |counters| counters.got_nothing += 1);
            return sink.reply(Reply::Fetched(None));
        };
        let redelivered = sink.is_redelivered(&message, redelivered);
        sink.prepare(&mut message, delivery_count, &mut self.scratch);
        self.add_sent_time(sink, &mut message);
        let tag = if no_ack {
            ctx.batch.settle(queue, offset, SettleReason::Acked);
            self.unacked.next_tag()
        } else {
            self.unacked.insert(UnackedDelivery { queue, offset, consumer: None, is_requeued: false, at: ctx.stamp() })
        };
        ctx.trace_delivery(self.number, &message, &name, redelivered);
        self.count(ctx, |counters| {
            counters.delivered += 1;
            counters.got += 1;
            counters.got_no_ack += u64::from(no_ack);
            counters.redelivered += u64::from(redelivered);
        });
        sink.reply(Reply::Fetched(Some(Fetched { tag, redelivered, message, remaining })));
    }

    /// Whether messages have arrived that the sink, the credit or a prefetch limit holds back.
    #[inline]
    #[must_use]
    pub fn has_undelivered(&self) -> bool {
        !self.parked.is_empty() || self.streams.has_backlog()
    }

    /// Delivers, parks or requeues a message for a consumer.
    pub(super) fn on_arrival(&mut self, ctx: &mut Context, sink: &mut impl Sink, arrival: Arrival) {
        if !self.consumers.contains_key(&arrival.consumer) {
            return self.requeue_late_arrival(ctx, &arrival);
        }
        if let Some(credit) = &mut self.credit {
            credit.at_queue = credit.at_queue.saturating_sub(1);
        }
        if self.parked.is_empty() && self.can_deliver(sink) {
            self.deliver(ctx, sink, arrival);
            self.rebalance_if_unstable(ctx);
        } else {
            // As in RabbitMQ, the channel's prefetch limit also applies to consumers without acknowledgements.
            self.parked.push_back(arrival);
            self.parked.limit(|| ctx.claim_spool());
        }
    }

    /// Requeues a message that the queue sent before it learned that the consumer was cancelled.
    fn requeue_late_arrival(&self, ctx: &mut Context, arrival: &Arrival) {
        // The close of an earlier channel with this number has already requeued its messages.
        if arrival.consumer < self.first_request_id {
            return;
        }
        let offsets = vec![arrival.offset];
        // Only the link of another site itself can state that it has not used a message (REPLICATION.md §4.9).
        let request = if ctx.access.visitor.is_some() { Local::Return(offsets) } else { Local::GiveBack(offsets) };
        ctx.batch.push(arrival.queue, request);
        // Counting it as written preserves the order in which a no-ack consumer's messages are settled.
        ctx.batch.written(arrival.queue, ctx.consumer_key(self.number, arrival.consumer), 1);
    }

    pub(super) fn deliver(&mut self, ctx: &mut Context, sink: &mut impl Sink, arrival: Arrival) {
        let Arrival { consumer: number, queue, offset, floor, redelivered, count, is_in_window, mut message } = arrival;
        self.add_sent_time(sink, &mut message);
        let Some(consumer) = self.consumers.get_mut(&number) else { return };
        consumer.redelivered += u64::from(redelivered);
        let no_ack = consumer.no_ack;
        let tag = if no_ack {
            self.unacked.next_tag()
        } else {
            self.unacked.insert(UnackedDelivery {
                queue,
                offset,
                consumer: Some(number),
                is_requeued: false,
                at: ctx.stamp(),
            })
        };
        if ctx.is_traced() {
            ctx.trace_delivery(self.number, &message, &consumer.queue_name, redelivered);
        }
        if let Some(credit) = &mut self.credit {
            credit.remaining = credit.remaining.saturating_sub(1);
        }
        let stream_offset = self.streams.is_stream(queue).then_some(offset.0);
        let place = Some(Place { queue, offset, floor });
        sink.deliver(Delivery { consumer_tag: &consumer.tag, tag, redelivered, count, stream_offset, place, message });
        self.count(ctx, |counters| {
            counters.delivered += 1;
            counters.delivered_no_ack += u64::from(no_ack);
            counters.redelivered += u64::from(redelivered);
        });
        if is_in_window {
            let key = ctx.consumer_key(self.number, number);
            if no_ack && let Some(end) = sink.buffered_bytes() {
                ctx.written.add_single(queue, key, end);
            } else {
                ctx.written.add(queue, key);
            }
        }
        if let Some(shares) = &mut self.shares {
            shares.delivered(number, self.unacked.of_consumer(number));
        }
    }
}

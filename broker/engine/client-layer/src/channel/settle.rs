//! Acknowledges, rejects and requeues the messages that a client holds.

use rustc_hash::{FxHashMap, FxHashSet};
use warren_message::Annotation;
use warren_replication::message::SettleReason;
use warren_shard::step::Local;
use warren_types::{Offset, QueueId};

use super::barrier::Barrier;
use super::stream_consumers::StreamConsumers;
use super::unacked::UnackedDelivery;
use super::{Channel, Pending, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// The outcome with which a client settles a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// The message is removed from its queue.
    Ack,
    /// The message is removed from its queue, and dead-lettered if the queue has a dead-letter exchange.
    Reject,
    /// The message returns to its position in the queue, after a failed delivery.
    Requeue,
    /// The same, but the client reports no failure. Only quorum queues of RabbitMQ 4.3 make that distinction.
    Return,
    /// The same, but the delivery does not count, because the client has not processed it. Requires storage format 3.
    Release,
    /// The message is dead-lettered if the queue has a dead-letter exchange. Otherwise it returns to the queue, and this
    /// consumer does not receive it again.
    Decline {
        /// Whether the delivery counts.
        is_counted: bool,
    },
}

/// Sends a disposition to the message's queue. A stream cannot remove or requeue a message, so there every disposition
/// only gives the consumer credit, as in RabbitMQ 4.
#[inline]
pub(super) fn dispose(
    ctx: &mut Context,
    streams: &mut StreamConsumers,
    channel: u16,
    delivery: UnackedDelivery,
    disposition: Disposition,
) {
    if streams.is_stream(delivery.queue) {
        if let Some(consumer) = delivery.consumer.filter(|consumer| streams.acknowledge(*consumer)) {
            ctx.batch.credit(delivery.queue, ctx.consumer_key(channel, consumer));
        }
        return;
    }
    match disposition {
        _ if delivery.is_requeued => {}
        Disposition::Ack => ctx.batch.settle(delivery.queue, delivery.offset, SettleReason::Acked),
        Disposition::Reject => ctx.batch.settle(delivery.queue, delivery.offset, SettleReason::Rejected),
        Disposition::Requeue => ctx.batch.give_back(delivery.queue, delivery.offset),
        Disposition::Return => ctx.batch.requeue(delivery.queue, delivery.offset),
        Disposition::Release => ctx.batch.release(delivery.queue, delivery.offset),
        Disposition::Decline { is_counted } => match delivery.consumer {
            Some(number) => {
                let consumer = ctx.consumer_key(channel, number);
                let offsets = vec![delivery.offset];
                ctx.batch.push(delivery.queue, Local::Decline { consumer, offsets, is_counted });
            }
            None => ctx.batch.give_back(delivery.queue, delivery.offset),
        },
    }
}

impl Channel {
    /// Settles the delivery with this tag, and with `multiple` all earlier ones. Tag 0 with `multiple` selects all
    /// deliveries. There is no reply.
    ///
    /// # Errors
    /// The client does not hold the delivery.
    pub fn settle(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        tag: u64,
        multiple: bool,
        disposition: Disposition,
    ) -> Result<(), ChannelError> {
        self.unacked.settled_at = Some(ctx.stamp());
        if let Some(transaction) = &mut self.transaction {
            // The deliveries count against the prefetch limit until the commit.
            return self.unacked.take(tag, multiple, |tag, delivery| transaction.settle(tag, delivery, disposition));
        }
        let before = self.unacked.len();
        self.unacked
            .take(tag, multiple, |_, delivery| dispose(ctx, &mut self.streams, self.number, delivery, disposition))?;
        self.count_settled(ctx, disposition, (before - self.unacked.len()) as u64);
        self.release_parked(ctx, sink);
        Ok(())
    }

    /// Adds annotations to a delivery that the client is about to requeue or reject. They are ignored for a stream. There
    /// is no reply.
    pub fn annotate(&mut self, ctx: &mut Context, tag: u64, annotations: Vec<Annotation>) {
        if let Some(delivery) = self.unacked.get(tag).filter(|delivery| !delivery.is_requeued) {
            ctx.batch.push(delivery.queue, Local::Annotate(delivery.offset, annotations));
        }
    }

    #[inline]
    pub(super) fn count_settled(&mut self, ctx: &mut Context, disposition: Disposition, settled: u64) {
        match disposition {
            Disposition::Requeue | Disposition::Return | Disposition::Release | Disposition::Decline { .. } => {
                self.count(ctx, |counters| counters.requeued += settled)
            }
            Disposition::Ack | Disposition::Reject => self.count(ctx, |counters| counters.acked += settled),
        }
    }

    /// Settles all deliveries, and replies when their queues have processed that.
    pub(crate) fn settle_all(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        disposition: Disposition,
    ) -> Result<(), ChannelError> {
        let queues: FxHashSet<QueueId> = self.unacked.iter().map(|(_, delivery)| delivery.queue).collect();
        self.settle(ctx, sink, 0, true, disposition)?;
        self.pending = Some(Pending::Settle(Barrier::of(ctx, self.number, queues)));
        self.poll_barrier(ctx, sink)
    }

    /// Returns all unacknowledged messages to their queues, and replies [`Reply::Done`](super::Reply::Done) when they
    /// are available to other clients. The deliveries of a stream count as acknowledged.
    ///
    /// # Errors
    /// A queue does not answer.
    pub fn recover(&mut self, ctx: &mut Context, sink: &mut impl Sink) -> Result<(), ChannelError> {
        let requeued = self.unacked.len() as u64;
        self.count(ctx, |counters| counters.requeued += requeued);
        let mut by_queue: FxHashMap<QueueId, Vec<Offset>> = FxHashMap::default();
        self.unacked.take_all(|_, delivery| {
            if self.streams.is_stream(delivery.queue) {
                dispose(ctx, &mut self.streams, self.number, delivery, Disposition::Return);
            } else {
                by_queue.entry(delivery.queue).or_default().extend((!delivery.is_requeued).then_some(delivery.offset));
            }
        });
        let queues: Vec<QueueId> = by_queue.keys().copied().collect();
        for (queue, offsets) in by_queue.into_iter().filter(|(_, offsets)| !offsets.is_empty()) {
            ctx.batch.push(queue, Local::Recover(offsets));
        }
        self.pending = Some(Pending::Settle(Barrier::of(ctx, self.number, queues)));
        self.poll_barrier(ctx, sink)
    }
}

//! Transactions that span the channels of a connection.
//!
//! A commit has two phases, so that a failure can duplicate a message but never lose one: the dispositions are sent only
//! after all queues have confirmed the publishes.

use rustc_hash::FxHashSet;
use warren_convert::Incoming;
use warren_message::Annotation;
use warren_shard::step::Local;
use warren_types::{Offset, QueueId};

use super::barrier::Barrier;
use super::settle::{Disposition, dispose};
use super::transaction::Publishes;
use super::unacked::UnackedDelivery;
use super::{Channel, Pending, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// The publishes and dispositions of any channels that wait for [`Channel::commit_publishes`] and
/// [`Channel::end_transaction`].
#[derive(Debug, Default)]
pub struct SharedTransaction {
    publishes: Publishes,
    /// The settled deliveries, with the numbers of their channels.
    dispositions: Vec<(u16, UnackedDelivery, Disposition)>,
    annotations: Vec<Annotated>,
}

/// An annotation that a commit adds to a delivery, before its disposition.
#[derive(Debug)]
struct Annotated {
    channel: u16,
    queue: QueueId,
    offset: Offset,
    annotation: Annotation,
}

impl SharedTransaction {
    /// Drops the dispositions of a channel that is closing, which requeues their messages. Returns whether it had any.
    pub fn forget_channel(&mut self, number: u16) -> bool {
        let before = self.dispositions.len();
        self.dispositions.retain(|(channel, ..)| *channel != number);
        self.annotations.retain(|annotated| annotated.channel != number);
        self.dispositions.len() < before
    }

    /// Discards the publishes and requeues the settled deliveries, without waiting for their queues.
    pub fn abort(self, ctx: &mut Context) {
        let delivery =
            self.dispositions.into_iter().map(|(_, delivery, _)| delivery).filter(|delivery| !delivery.is_requeued);
        delivery.for_each(|delivery| ctx.batch.give_back(delivery.queue, delivery.offset));
    }
}

impl Channel {
    /// Like [`Channel::publish`], but the message waits for the transaction and is not confirmed. Returns false instead of
    /// returning an unroutable mandatory message.
    ///
    /// # Errors
    /// As [`Channel::publish`], or the transaction is too large.
    pub fn publish_in(
        &mut self,
        ctx: &mut Context,
        transaction: &mut SharedTransaction,
        message: impl Incoming,
    ) -> Result<bool, ChannelError> {
        // A commit succeeds even if a queue has been deleted, so the route must be current.
        ctx.require_lease()?;
        let routed = self.route(ctx, message)?;
        if routed.is_returned() { Ok(false) } else { transaction.publishes.add(ctx, routed).map(|()| true) }
    }

    /// Like [`Channel::annotate`], but the annotation waits for the transaction.
    pub fn annotate_in(&self, transaction: &mut SharedTransaction, tag: u64, annotation: Annotation) {
        if let Some(delivery) = self.unacked.get(tag).filter(|delivery| !delivery.is_requeued) {
            let annotated =
                Annotated { channel: self.number, queue: delivery.queue, offset: delivery.offset, annotation };
            transaction.annotations.push(annotated);
        }
    }

    /// Like [`Channel::settle`], but the disposition waits for the transaction. A stream keeps its messages whatever the
    /// outcome is, so its deliveries are settled immediately.
    ///
    /// # Errors
    /// The client does not hold the delivery.
    pub fn settle_in(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        transaction: &mut SharedTransaction,
        tag: u64,
        disposition: Disposition,
    ) -> Result<(), ChannelError> {
        self.unacked.take(tag, false, |_, delivery| match self.streams.is_stream(delivery.queue) {
            true => dispose(ctx, &mut self.streams, self.number, delivery, disposition),
            false => transaction.dispositions.push((self.number, delivery, disposition)),
        })?;
        self.release_parked(ctx, sink);
        Ok(())
    }

    /// Sends a transaction's publishes in their order, and replies [`Reply::Done`](super::Reply::Done) when all are
    /// confirmed.
    ///
    /// # Errors
    /// [`ChannelError::PartialCommit`], after which the channel remains usable.
    pub fn commit_publishes(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        transaction: &mut SharedTransaction,
    ) -> Result<(), ChannelError> {
        self.begin_commit(ctx, sink, std::mem::take(&mut transaction.publishes), Vec::new())
    }

    /// Applies a transaction's dispositions if it `is_committed`, and requeues their messages otherwise. Replies
    /// [`Reply::Done`](super::Reply::Done) when the queues' leaders have processed that.
    ///
    /// # Errors
    /// As [`Channel::poll_barrier`].
    pub fn end_transaction(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        transaction: SharedTransaction,
        is_committed: bool,
    ) -> Result<(), ChannelError> {
        let queues: FxHashSet<QueueId> =
            transaction.dispositions.iter().map(|(_, delivery, _)| delivery.queue).collect();
        if is_committed {
            for Annotated { queue, offset, annotation, .. } in transaction.annotations {
                ctx.batch.push(queue, Local::Annotate(offset, vec![annotation]));
            }
        }
        for (channel, delivery, disposition) in transaction.dispositions {
            let disposition = if is_committed { disposition } else { Disposition::Requeue };
            dispose(ctx, &mut self.streams, channel, delivery, disposition);
            self.count_settled(ctx, disposition, 1);
        }
        self.pending = Some(Pending::Settle(Barrier::of(ctx, self.number, queues)));
        self.poll_barrier(ctx, sink)
    }
}

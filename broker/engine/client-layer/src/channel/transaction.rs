//! Transactions. Publishes are checked and routed when they arrive, but nothing is sent before the commit. The commit
//! sends the publishes, and the dispositions once all queues have confirmed those. As in RabbitMQ, a failed commit may
//! leave publishes in some of the queues. It never removes the messages that they were made from.

use std::collections::VecDeque;

use rustc_hash::FxHashSet;
use warren_memory::Reservation;
use warren_types::QueueId;

use super::barrier::Barrier;
use super::publish::Routed;
use super::settle::{Disposition, dispose};
use super::unacked::UnackedDelivery;
use super::{Channel, Pending, Reply, Sink};
use crate::context::{Context, Retained, Uncommitted, no_lease};
use crate::error::ChannelError;

/// A commit pauses while this many bytes are unconfirmed, so that it does not monopolize the queues. The publishes of a
/// smaller transaction reach each queue together.
const MAX_IN_FLIGHT: usize = 4 << 20;

/// The publishes that wait for a commit.
#[derive(Debug, Default)]
pub(super) struct Publishes {
    all: Vec<Routed>,
    /// The memory that they retain, in bytes.
    size: usize,
    retained: Retained,
    memory: Uncommitted,
}

impl Publishes {
    pub(super) fn add(&mut self, ctx: &Context, mut routed: Routed) -> Result<(), ChannelError> {
        if routed.is_uncertain {
            return Err(no_lease());
        }
        let budget = ctx.settings().transaction_budget;
        self.size += size_of::<Routed>() + routed.message.weight();
        if self.size > budget {
            return Err(ChannelError::TransactionTooLarge(budget));
        }
        self.retained.set(ctx, self.size)?;
        self.memory.grow_to(ctx, self.size)?;
        // Copied, because a slice would keep the read buffer alive, with the traffic of other channels in it.
        routed.message = routed.message.detached();
        self.all.push(routed);
        Ok(())
    }
}

/// The operations that wait for the next commit.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) publishes: Publishes,
    /// The settled deliveries with their tags, in the client's order.
    dispositions: Vec<(u64, UnackedDelivery, Disposition)>,
    /// How many of them were delivered to consumers and not by a get.
    of_consumers: usize,
}

impl Transaction {
    pub(super) fn settle(&mut self, tag: u64, delivery: UnackedDelivery, disposition: Disposition) {
        self.of_consumers += usize::from(delivery.consumer.is_some());
        self.dispositions.push((tag, delivery, disposition));
    }

    /// The numbers of publishes and dispositions.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.publishes.all.len() as u64, self.dispositions.len() as u64)
    }

    /// The number of settled deliveries to consumers. They count against the prefetch limit until the commit.
    pub(super) fn of_consumers(&self) -> usize {
        self.of_consumers
    }
}

/// A commit in progress.
#[derive(Debug, Default)]
pub(super) struct Commit {
    /// The publishes that have yet to be sent.
    publishes: VecDeque<Routed>,
    _memory: Option<Reservation>,
    /// The dispositions to send after the last confirm; `None` once they are sent.
    dispositions: Option<Vec<(u64, UnackedDelivery, Disposition)>>,
    /// Whether a queue has rejected a publish.
    pub(super) is_rejected: bool,
    pub(super) barrier: Barrier,
}

impl Channel {
    /// Makes all later publishes and dispositions wait for a commit. There is no reply.
    ///
    /// # Errors
    /// The channel has confirms enabled.
    pub fn enable_transactions(&mut self) -> Result<(), ChannelError> {
        if self.confirms.is_enabled() {
            return Err(ChannelError::AlreadyConfirming);
        }
        self.transaction.get_or_insert_default();
        Ok(())
    }

    /// Commits the transaction and begins the next. Replies [`Reply::Done`] when all publishes are confirmed and all
    /// requeued messages are back in their queues.
    ///
    /// # Errors
    /// The channel is not transactional, or a queue rejected a publish.
    pub fn commit(&mut self, ctx: &mut Context, sink: &mut impl Sink) -> Result<(), ChannelError> {
        let Transaction { publishes, dispositions, .. } = self.take_transaction()?;
        self.begin_commit(ctx, sink, publishes, dispositions)
    }

    pub(super) fn begin_commit(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        publishes: Publishes,
        dispositions: Vec<(u64, UnackedDelivery, Disposition)>,
    ) -> Result<(), ChannelError> {
        let commit = Commit {
            publishes: publishes.all.into(),
            _memory: publishes.memory.reservation,
            dispositions: Some(dispositions),
            ..Commit::default()
        };
        self.continue_commit(ctx, sink, Box::new(commit))
    }

    pub(super) fn continue_commit(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        mut commit: Box<Commit>,
    ) -> Result<(), ChannelError> {
        while self.confirms.bytes() < MAX_IN_FLIGHT
            && let Some(mut routed) = commit.publishes.pop_front()
        {
            // A mandatory message whose queues were all deleted meanwhile is returned to the client.
            if !routed.queues.iter().all(|queue| ctx.queue_exists(*queue)) {
                routed.queues = routed.queues.iter().copied().filter(|queue| ctx.queue_exists(*queue)).collect();
            }
            self.send(ctx, sink, routed);
        }
        let is_answered = commit.publishes.is_empty() && self.confirms.waiting() == 0;
        if is_answered && commit.is_rejected {
            // The deliveries stay unacknowledged, so that closing the channel requeues them.
            self.unacked.restore(commit.dispositions.into_iter().flatten().map(|(tag, delivery, _)| (tag, delivery)));
            return Err(ChannelError::PartialCommit);
        }
        let dispositions = commit.dispositions.take_if(|_| is_answered);
        let has_settled = dispositions.is_some();
        if let Some(dispositions) = dispositions {
            let requeued = dispositions
                .iter()
                .filter(|(_, _, disposition)| matches!(disposition, Disposition::Requeue | Disposition::Return));
            let queues: FxHashSet<QueueId> = requeued.map(|(_, delivery, _)| delivery.queue).collect();
            for (_, delivery, disposition) in dispositions {
                dispose(ctx, &mut self.streams, self.number, delivery, disposition);
            }
            commit.barrier = Barrier::of(ctx, self.number, queues);
        }
        if is_answered && commit.barrier.is_done() {
            sink.reply(Reply::Done);
        } else {
            self.pending = Some(Pending::Commit(commit));
        }
        if has_settled {
            self.release_parked(ctx, sink);
        }
        Ok(())
    }

    /// Discards the transaction and begins the next. The settled deliveries become unacknowledged again. There is no
    /// reply.
    ///
    /// # Errors
    /// The channel is not transactional.
    pub fn roll_back(&mut self) -> Result<(), ChannelError> {
        let transaction = self.take_transaction()?;
        self.unacked.restore(transaction.dispositions.into_iter().map(|(tag, delivery, _)| (tag, delivery)));
        Ok(())
    }

    fn take_transaction(&mut self) -> Result<Transaction, ChannelError> {
        self.transaction.as_deref_mut().map(std::mem::take).ok_or(ChannelError::NotTransactional)
    }
}

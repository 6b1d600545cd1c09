//! Closes a channel. The client is notified only after the channel's queues have processed the close.

use std::sync::Arc;

use rustc_hash::FxHashSet;
use warren_memory::Reservation;
use warren_shard::step::Local;
use warren_types::QueueId;

use super::Channel;
use super::barrier::Barrier;
use crate::context::{COPY_SIZE, Context, ProposalResult, QueueEvent};

/// A channel that waits for its queues to process its close.
pub struct ClosingChannel {
    number: u16,
    barrier: Barrier,
    /// Covers the publishes that were unconfirmed at the close.
    _memory: Option<Reservation>,
}

impl Channel {
    /// Cancels the consumers, requeues the unacknowledged messages and rolls back the transaction. Publishes that were
    /// already sent still reach their queues.
    #[must_use]
    pub fn close(mut self, ctx: &mut Context) -> ClosingChannel {
        let consumed: FxHashSet<QueueId> = self.consumers.values().map(|consumer| consumer.queue).collect();
        let mut barrier = Barrier::default();
        let affected = self.release(ctx);
        let memory = self.charge_unconfirmed(ctx, &affected);
        for queue in affected {
            barrier.add(ctx, self.number, queue, consumed.contains(&queue));
        }
        ClosingChannel { number: self.number, barrier, _memory: memory }
    }

    /// Accounts for the publishes that outlive the channel. The barrier skips queues without a leader, so in that case a
    /// task holds the reservation instead, until the queues have leaders or the publishes have timed out.
    fn charge_unconfirmed(&self, ctx: &Context, queues: &[QueueId]) -> Option<Reservation> {
        if self.confirms.waiting() == 0 {
            return None;
        }
        let reservation =
            ctx.clients.input.publishes.charge(self.confirms.bytes() + self.confirms.copies() * COPY_SIZE);
        let broker = Arc::clone(&ctx.clients.broker);
        let queues = queues.to_vec();
        let have_leaders = move || {
            let catalog = broker.catalog();
            queues.iter().all(|queue| catalog.queue(*queue).is_none_or(|queue| queue.assignment.leader.is_some()))
        };
        if have_leaders() {
            return Some(reservation);
        }
        let mut changes = ctx.broker().catalog_changes();
        let elected = async move {
            while !have_leaders() && changes.changed().await.is_ok() {}
            drop(reservation);
        };
        tokio::spawn(warren_tasks::inherited(tokio::time::timeout(ctx.settings().confirm_timeout, elected)));
        None
    }

    /// Closes the channel without a barrier. Returns the queues in which other clients can observe the effects.
    pub(crate) fn release(&mut self, ctx: &mut Context) -> Vec<QueueId> {
        self.cancel_requester(ctx, None);
        self.withdraw_position_request(ctx);
        // A client that retries on a new channel must not get the refusal that closed this one.
        ctx.access.decisions().inspect(|decisions| decisions.forget_refusals());
        for (_, consumer) in self.consumers.drain() {
            consumer.on_removed(ctx, self.number);
        }
        if let Some(events) = ctx.events() {
            events.channel_closed(self.number);
        }
        if let Some(registration) = &mut ctx.registration {
            registration.close_channel();
            ctx.counters.channels_closed += 1;
        }
        ctx.counters.publishers_closed += self.counters.publishers;
        ctx.unconfirmed.release(&self.confirms);
        ctx.first_sequence = ctx.first_sequence.max(self.confirms.next_sequence());
        let is_publishing = self.confirms.waiting() > 0;
        let mut affected = Vec::new();
        for (queue, was_read) in std::mem::take(&mut self.queues).into_queues() {
            ctx.batch.push(queue, Local::ChannelClosed { session: self.session });
            if is_publishing || was_read {
                affected.push(queue);
            }
        }
        affected
    }
}

impl ClosingChannel {
    pub(crate) fn number(&self) -> u16 {
        self.number
    }

    /// Whether the close has taken effect or timed out, so that the client may be notified and the number reused.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.barrier.is_done()
    }

    /// Handles an event from a queue.
    pub fn on_event(&mut self, ctx: &mut Context, event: &QueueEvent) {
        self.barrier.on_event(ctx, self.number, event);
    }

    /// Handles the catalog's answer to a proposal.
    pub fn on_proposal(&mut self, ctx: &mut Context, answer: &ProposalResult) {
        self.barrier.on_proposal(ctx, self.number, answer);
    }
}

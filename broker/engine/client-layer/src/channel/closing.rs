//! Closes a channel. The client is notified only after the channel's queues have processed the close.

use rustc_hash::FxHashSet;
use warren_replication::types::QueueId;
use warren_shard::step::Local;

use super::Channel;
use super::barrier::Barrier;
use crate::context::{Context, ProposalResult, QueueEvent};

/// A channel that waits for its queues to process its close.
pub struct ClosingChannel {
    number: u16,
    barrier: Barrier,
}

impl Channel {
    /// Cancels the consumers, requeues the unacknowledged messages and rolls back the transaction. Publishes that were
    /// already sent still reach their queues.
    #[must_use]
    pub fn close(mut self, ctx: &mut Context) -> ClosingChannel {
        let consumed: FxHashSet<QueueId> = self.consumers.values().map(|consumer| consumer.queue).collect();
        let mut barrier = Barrier::default();
        for queue in self.release(ctx) {
            barrier.add(ctx, self.number, queue, consumed.contains(&queue));
        }
        ClosingChannel { number: self.number, barrier }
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

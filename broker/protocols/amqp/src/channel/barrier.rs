//! Waits until queues have processed what they were sent. When a client is told that its consumer
//! is cancelled, or that its channel or connection is closed, this must be true at every node: the
//! consumer is off its queue, messages that were returned or published before are there for the
//! next `basic.get`, and a queue that is deleted with its last consumer is gone.

use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_broker::ports::ProposalError;
use warren_catalog::{Command, Refusal};
use warren_queue_messages::Closing;
use warren_replication::types::QueueId;
use warren_shard::step::{Local, ToChannel};

use crate::connection::context::{Agreed, Context};

/// How long to wait for queues: longer than a failover takes. A queue that has not answered by then
/// lacks the mirrors to commit anything, and nobody sees the effects before it can.
const PATIENCE: Duration = Duration::from_secs(5);

/// The queues that one command waits for.
#[derive(Debug, Default)]
pub(crate) struct Barrier {
    /// When to stop waiting in any case.
    until: Option<Instant>,
    /// The queues that were asked and have not answered, by request.
    asked: FxHashMap<u64, QueueId>,
    /// The queues that are being deleted, by proposal.
    deletions: FxHashMap<u64, QueueId>,
}

/// A queue that a channel or one of its consumers leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Left {
    pub(crate) queue: QueueId,
    /// The channel had a consumer there, which may have been the queue's last.
    pub(crate) consumed: bool,
}

impl Barrier {
    /// Whether there is nothing left to wait for, or the time is up.
    pub(crate) fn is_over(&self) -> bool {
        self.asked.is_empty() && self.deletions.is_empty() || self.until.is_some_and(|until| Instant::now() >= until)
    }

    /// Waits until a queue has processed everything that it was sent so far. A queue without a
    /// leader is left out: it cannot answer, but nobody can use it either.
    pub(crate) fn wait_for(&mut self, ctx: &mut Context, channel: u16, left: Left) {
        let Left { queue, consumed } = left;
        let goes = {
            let catalog = ctx.broker().catalog();
            let Some(declared) = catalog.queue(queue).filter(|queue| queue.assignment.leader.is_some()) else { return };
            if ctx.is_ending && declared.exclusive == Some(ctx.owner()) {
                // The queue is deleted with the connection, which waits for that separately.
                return;
            }
            consumed && declared.auto_delete
        };
        let (connection, request) = (ctx.connection, ctx.next_number());
        let question = if goes {
            Local::Close { connection, channel, request, if_unused: true, if_empty: false }
        } else {
            Local::Barrier { connection, channel, request }
        };
        let until = *self.until.get_or_insert_with(|| Instant::now() + PATIENCE);
        ctx.barriers_until = ctx.barriers_until.max(Some(until));
        ctx.batch.push(queue, question);
        self.asked.insert(request, queue);
    }

    /// Handles an event that may be a queue's answer.
    pub(crate) fn on_event(&mut self, ctx: &mut Context, channel: u16, event: &ToChannel) {
        match event {
            ToChannel::Counted { request, .. } | ToChannel::Gone { request } => {
                self.asked.remove(request);
            }
            ToChannel::Closed { request, closing } => {
                let Some(queue) = self.asked.remove(request) else { return };
                if let Closing::Closed { at, .. } = closing {
                    let proposal = ctx.propose(channel, Command::DeleteQueue { queue, compared: Some(*at) });
                    self.deletions.insert(proposal, queue);
                }
            }
            _ => {}
        }
    }

    /// Handles the result of a proposal, which may be the deletion of one of these queues.
    pub(crate) fn on_agreed(&mut self, ctx: &mut Context, channel: u16, agreed: &Agreed) {
        let Some(queue) = self.deletions.remove(&agreed.proposal) else { return };
        // The queue's assignment in the catalog has changed since its leader agreed to the
        // deletion, so ask again. If the cluster could not agree, the leader keeps trying by
        // itself.
        if matches!(agreed.result, Err(ProposalError::Refused(Refusal::Stale(_)))) {
            self.wait_for(ctx, channel, Left { queue, consumed: true });
        }
    }
}

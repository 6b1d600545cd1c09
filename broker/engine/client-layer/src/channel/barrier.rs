//! Waits until queues have processed everything that a channel has sent them.
//!
//! A cancel or close must be visible on all nodes before it is confirmed: the consumer is detached, requeued and
//! published messages are available to the next get, and an auto-delete queue without consumers is deleted.

use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_broker::ports::ProposalError;
use warren_catalog::{Command, Queue, Refusal, State};
use warren_queue_messages::Closing;
use warren_shard::step::{Local, ToChannel};
use warren_types::QueueId;

use crate::context::{Context, ProposalResult};

/// Longer than a failover. A queue that takes longer lacks the mirrors to commit, so no client can observe it either.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a queue has a dead-letter exchange, and the leaders and replicas to complete its transfers. Only then is it
/// useful to wait for them before an unconditional deletion.
pub(super) fn can_transfer_dead_letters(catalog: &State, queue: QueueId) -> bool {
    let can_commit = |queue: &Queue| queue.assignment.leader.is_some() && !queue.assignment.is_short();
    catalog.queue(queue).is_some_and(|queue| catalog.limits_in_force(queue).dead_letter_exchange.is_some())
        && catalog.partitions(queue).all(|(_, partition)| can_commit(partition))
}

/// The queues that one operation waits for.
#[derive(Debug, Default)]
pub(crate) struct Barrier {
    deadline: Option<Instant>,
    /// The queues that have not answered, by request.
    requests: FxHashMap<u64, QueueId>,
    /// The queues that are being deleted, by proposal.
    deletions: FxHashMap<u64, QueueId>,
}

impl Barrier {
    /// Creates a barrier for queues that have not lost a consumer.
    pub(super) fn of(ctx: &mut Context, channel: u16, queues: impl IntoIterator<Item = QueueId>) -> Self {
        let mut barrier = Self::default();
        queues.into_iter().for_each(|queue| barrier.add(ctx, channel, queue, false));
        barrier
    }

    /// Creates a barrier that deletes the connection's exclusive queues which may have dead letters in transit, after
    /// those have arrived.
    pub(crate) fn of_exclusive_queues(ctx: &mut Context, channel: u16) -> Self {
        let queues: Vec<QueueId> = {
            let catalog = ctx.broker().catalog();
            catalog.owned_by(&ctx.owner()).filter(|queue| can_transfer_dead_letters(&catalog, *queue)).collect()
        };
        let connection = ctx.info.id;
        let mut barrier = Self::default();
        for queue in queues {
            let request = barrier.add_request(ctx, queue);
            ctx.batch.push(queue, Local::Close { connection, channel, request, if_unused: false, if_empty: false });
        }
        barrier
    }

    /// Whether all queues have answered or the barrier has timed out.
    pub(crate) fn is_done(&self) -> bool {
        self.requests.is_empty() && self.deletions.is_empty()
            || self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Adds a queue. With `lost_consumer`, an auto-delete queue is deleted if that consumer was its last. A queue without
    /// a leader is skipped: it cannot answer, and no client can use it.
    pub(super) fn add(&mut self, ctx: &mut Context, channel: u16, queue: QueueId, lost_consumer: bool) {
        let may_delete = {
            let catalog = ctx.broker().catalog();
            let Some(declared) = catalog.queue(queue).filter(|queue| queue.assignment.leader.is_some()) else { return };
            if ctx.is_closing && declared.exclusive == Some(ctx.owner()) {
                // The connection deletes this queue and waits for that separately.
                return;
            }
            lost_consumer && declared.auto_delete
        };
        let connection = ctx.info.id;
        let request = self.add_request(ctx, queue);
        let message = if may_delete {
            Local::Close { connection, channel, request, if_unused: true, if_empty: false }
        } else {
            Local::Barrier { connection, channel, request }
        };
        ctx.batch.push(queue, message);
    }

    /// Returns the number of a new request to this queue, whose answer the barrier waits for.
    fn add_request(&mut self, ctx: &mut Context, queue: QueueId) -> u64 {
        let request = ctx.clients.next_request_id();
        let deadline = *self.deadline.get_or_insert_with(|| Instant::now() + TIMEOUT);
        ctx.barrier_deadline = ctx.barrier_deadline.max(Some(deadline));
        self.requests.insert(request, queue);
        request
    }

    /// Handles an event, which may be a queue's answer.
    pub(crate) fn on_event(&mut self, ctx: &mut Context, channel: u16, event: &ToChannel) {
        match event {
            ToChannel::Counted { request, .. } | ToChannel::Gone { request } => {
                self.requests.remove(request);
            }
            ToChannel::Closed { request, closing } => {
                let Some(queue) = self.requests.remove(request) else { return };
                if let Closing::Closed { at, .. } = closing {
                    let proposal = ctx.propose(channel, Command::DeleteQueue { queue, compared: Some(*at) });
                    self.deletions.insert(proposal, queue);
                }
            }
            _ => {}
        }
    }

    /// Handles the result of a proposal, which may be the deletion of one of the queues.
    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, channel: u16, answer: &ProposalResult) {
        let Some(queue) = self.deletions.remove(&answer.proposal) else { return };
        // The queue's assignment changed after its leader had agreed, so ask again. If the catalog is unavailable, the
        // leader retries the deletion itself.
        if matches!(answer.result, Err(ProposalError::Refused(Refusal::Stale(_)))) {
            self.add(ctx, channel, queue, true);
        }
    }
}

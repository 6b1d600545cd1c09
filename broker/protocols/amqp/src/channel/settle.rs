//! Acknowledging, rejecting and recovering the messages that a client holds.

use rustc_hash::FxHashMap;
use warren_broker::batch::Batch;
use warren_replication::message::SettleReason;
use warren_replication::types::{Offset, QueueId};
use warren_shard::step::Local;

use super::barrier::{Barrier, Left};
use super::unacked::{Held, UnknownTag};
use super::{Channel, Waiting, streams};
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// What happens to a message that a client settles or returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is removed from its queue.
    Acked,
    /// It is removed from its queue, and dead-lettered if the queue has a dead-letter exchange.
    Rejected,
    /// It returns to its place in the queue.
    Requeued,
}

impl Fate {
    pub(super) fn rejected(requeue: bool) -> Self {
        if requeue { Self::Requeued } else { Self::Rejected }
    }

    pub(super) fn meet(self, batch: &mut Batch, held: Held) {
        match self {
            _ if held.gone => {}
            Self::Acked => batch.settle(held.queue, held.offset, SettleReason::Acked),
            Self::Rejected => batch.settle(held.queue, held.offset, SettleReason::Rejected),
            Self::Requeued => batch.give_back(held.queue, held.offset),
        }
    }
}

impl From<UnknownTag> for Fault {
    fn from(unknown: UnknownTag) -> Self {
        Self::precondition_failed(format_args!("unknown delivery tag {}", unknown.0))
    }
}

impl Channel {
    pub(super) fn settle(&mut self, ctx: &mut Context, tag: u64, multiple: bool, fate: Fate) -> Result<(), Fault> {
        if let Some(transaction) = &mut self.transaction {
            // Until the commit the deliveries count as held, so this makes no room yet.
            self.unacked.take(tag, multiple, |tag, held| transaction.settle(tag, held, fate))?;
            return Ok(());
        }
        let before = self.unacked.len();
        self.unacked.take(tag, multiple, |_, held| streams::meet(&self.streams, ctx, self.number, held, fate))?;
        let given_up = (before - self.unacked.len()) as u64;
        match fate {
            Fate::Requeued => self.tell(ctx, |tally| tally.requeued += given_up),
            _ => self.tell(ctx, |tally| tally.acked += given_up),
        }
        self.release_parked(ctx);
        Ok(())
    }

    pub(super) fn recover(&mut self, ctx: &mut Context, requeue: bool, wants_answer: bool) -> Result<(), Fault> {
        if !requeue {
            return Err(Fault::not_implemented("requeue=false"));
        }
        self.refuse_to_recover(ctx)?;
        let held = self.unacked.len() as u64;
        self.tell(ctx, |tally| tally.requeued += held);
        let mut returned: FxHashMap<QueueId, Vec<Offset>> = FxHashMap::default();
        self.unacked.take_all(|_, held| {
            let offsets = returned.entry(held.queue).or_default();
            offsets.extend((!held.gone).then_some(held.offset));
        });
        let queues: Vec<QueueId> = returned.keys().copied().collect();
        for (queue, offsets) in returned.into_iter().filter(|(_, offsets)| !offsets.is_empty()) {
            ctx.batch.push(queue, Local::GiveBack(offsets));
        }
        let barrier = self.behind(ctx, queues);
        self.waiting = Some(Waiting::Recover { wants_answer, barrier });
        self.pass_barrier(ctx)
    }

    /// A barrier that is over when messages returned to these queues are there for everybody.
    pub(super) fn behind(&self, ctx: &mut Context, queues: impl IntoIterator<Item = QueueId>) -> Barrier {
        let mut barrier = Barrier::default();
        for queue in queues {
            barrier.wait_for(ctx, self.number, Left { queue, consumed: false });
        }
        barrier
    }
}

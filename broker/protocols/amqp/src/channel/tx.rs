//! Transactions (class `tx`) of one channel. Publishes are checked and routed when they arrive, but
//! nothing is sent before the commit. Then all publishes go to their queues together, or in
//! portions if there are many, and the acknowledgements follow. The commit is answered when all
//! queues have confirmed. As in RabbitMQ, a crash during the commit may leave its effects in some
//! queues only.
//!
//! A rollback leaves deliveries in the client's hands. Closing the channel rolls back.

use std::collections::VecDeque;
use std::sync::Arc;

use rustc_hash::FxHashSet;
use warren_amqp::tx;
use warren_replication::types::QueueId;

use super::barrier::Barrier;
use super::publish::Routed;
use super::settle::Fate;
use super::unacked::Held;
use super::{Channel, Waiting, streams};
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// A commit sends more publishes only while fewer octets than this are unconfirmed, because the
/// queues serve others, too. Up to this size, publishes reach a queue together.
const PORTION: usize = 4 << 20;

/// What the next commit will do.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    publishes: Vec<Routed>,
    /// How many octets of memory `publishes` keeps alive.
    weight: usize,
    /// Deliveries to settle or return, with their tags, in the client's order.
    settles: Vec<(u64, Held, Fate)>,
    /// How many of them were delivered to consumers, and not by `basic.get`.
    of_consumers: usize,
}

impl Transaction {
    /// Adds a publish.
    ///
    /// # Errors
    /// The transaction is larger than its budget.
    pub(super) fn publish(&mut self, routed: Routed, budget: usize) -> Result<(), Fault> {
        self.weight += size_of::<Routed>() + routed.publish.properties.len() + routed.publish.body.len();
        if self.weight > budget {
            return Err(Fault::precondition_failed(format_args!("transaction is larger than {budget} bytes")));
        }
        self.publishes.push(routed);
        Ok(())
    }

    /// Adds a delivery to settle or return.
    pub(super) fn settle(&mut self, tag: u64, held: Held, fate: Fate) {
        self.of_consumers += usize::from(held.consumer.is_some());
        self.settles.push((tag, held, fate));
    }

    /// The numbers of publishes and acknowledgements that wait for the commit.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.publishes.len() as u64, self.settles.len() as u64)
    }

    /// How many deliveries to consumers wait for the commit. Until then they count as held.
    pub(super) fn of_consumers(&self) -> usize {
        self.of_consumers
    }
}

/// A commit in progress.
#[derive(Debug, Default)]
pub(crate) struct Commit {
    /// The publishes that have yet to be sent.
    publishes: VecDeque<Routed>,
    /// The deliveries to settle after the last publish; `None` once that is done.
    settles: Option<Vec<(u64, Held, Fate)>>,
    /// Whether a queue has refused a publish.
    pub(super) refused: bool,
    pub(super) barrier: Barrier,
}

impl Channel {
    pub(super) fn select_transactions(&mut self, ctx: &mut Context) -> Result<(), Fault> {
        if self.confirms.is_selected() {
            return Err(Fault::precondition_failed("cannot switch from confirm to tx mode"));
        }
        self.transaction.get_or_insert_default();
        ctx.reply(self.number, false, &tx::SelectOk);
        Ok(())
    }

    pub(super) fn commit(&mut self, ctx: &mut Context) -> Result<(), Fault> {
        let Transaction { publishes, settles, .. } = self.take_transaction()?;
        let commit = Commit { publishes: publishes.into(), settles: Some(settles), ..Commit::default() };
        self.go_on_committing(ctx, Box::new(commit))
    }

    /// Sends the next part of a commit. Answers the client when all publishes are confirmed and all
    /// requeued messages are back in their queues.
    pub(super) fn go_on_committing(&mut self, ctx: &mut Context, mut commit: Box<Commit>) -> Result<(), Fault> {
        while self.confirms.weight() < PORTION
            && let Some(mut routed) = commit.publishes.pop_front()
        {
            // A mandatory publish that has lost all its queues meanwhile is returned to the client.
            still_there(ctx, &mut routed);
            self.send(ctx, routed);
        }
        let settles = if commit.publishes.is_empty() { commit.settles.take() } else { None };
        let settled = settles.is_some();
        if let Some(settles) = settles {
            let requeued = settles.iter().filter(|(_, _, fate)| *fate == Fate::Requeued);
            let queues: FxHashSet<QueueId> = requeued.map(|(_, held, _)| held.queue).collect();
            for (_, held, fate) in settles {
                streams::meet(&self.streams, ctx, self.number, held, fate);
            }
            commit.barrier = self.behind(ctx, queues);
        }
        if !commit.publishes.is_empty() || self.confirms.waiting() > 0 || !commit.barrier.is_over() {
            self.waiting = Some(Waiting::Commit(commit));
        } else if commit.refused {
            return Err(Fault::precondition_failed("partial tx completion"));
        } else {
            ctx.reply(self.number, false, &tx::CommitOk);
        }
        if settled {
            self.release_parked(ctx);
        }
        Ok(())
    }

    pub(super) fn roll_back(&mut self, ctx: &mut Context) -> Result<(), Fault> {
        let transaction = self.take_transaction()?;
        self.unacked.put_back(transaction.settles.into_iter().map(|(tag, held, _)| (tag, held)));
        ctx.reply(self.number, false, &tx::RollbackOk);
        Ok(())
    }

    /// Takes the current transaction, and begins the next.
    fn take_transaction(&mut self) -> Result<Transaction, Fault> {
        let transaction = self.transaction.as_mut().map(|transaction| std::mem::take(&mut **transaction));
        transaction.ok_or_else(|| Fault::precondition_failed("channel is not transactional"))
    }
}

/// Removes deleted queues from a publish's targets.
fn still_there(ctx: &Context, routed: &mut Routed) {
    let catalog = ctx.broker().catalog();
    if routed.targets.iter().any(|queue| catalog.queue(*queue).is_none()) {
        let targets: Arc<[QueueId]> =
            routed.targets.iter().filter(|queue| catalog.queue(**queue).is_some()).copied().collect();
        routed.targets = targets;
    }
}

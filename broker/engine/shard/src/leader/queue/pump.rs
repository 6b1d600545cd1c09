//! The end of a leader's turn. [`Leader::pump`] runs six phases, and each relies on those before it:
//!
//! 1. **Resume** the input that was postponed, so that the later phases act on all requests so far.
//! 2. **Take over.** Until the takeover is complete, and without a lease, the leader may not decide about messages that
//!    another node may hold, so the turn ends here. It also does at a standby site.
//! 3. **Retire** refused and expired messages, which must not be delivered.
//! 4. **Dispatch.**
//! 5. **Enforce** the limits and **reply**. Both follow dispatch: a waiting consumer gets a message even if its TTL or
//!    the length limit is 0, and a count or a barrier covers the deliveries and drops of this turn.
//! 6. **Hand off** the results: transfers to the mover, notes to the log and requests to the catalog. The earlier
//!    phases produce them.
//!
//! All proposals of the turn then form one log entry. If a phase ends the turn early, a commit or a
//! [`super::Part::wakeup`] causes the next one.
//!
//! Most turns of a busy queue only extend its log or report a disk's progress. They skip all phases, because the commit
//! that follows runs them; see [`Leader::can_skip_pump`].

use std::ops::ControlFlow::{self, Break, Continue};

use warren_message::Codec;
use warren_queue_messages::{ConsumerKey, Delivery, ToEntry, ToLeader};
use warren_replication::message::SettleReason;
use warren_replication::queue_state::QueueState;
use warren_replication::step::PublishedBlock;
use warren_types::{Index, NodeId, Offset, Process, SessionKind, mutate};

use super::{Leader, Shared, Stage, dispatch};
use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::leader::Log;
use crate::step::{CatalogRequest, Trace, Transfers};

impl Leader {
    /// Does all work that has become possible, and returns a request for the catalog, if any. An `auto_delete` queue is
    /// deleted with its last consumer.
    pub(crate) fn pump(
        &mut self,
        log: &mut Log<'_>,
        budget: &mut Budget,
        cluster: &Cluster,
        auto_delete: bool,
    ) -> Option<CatalogRequest> {
        self.lifecycle.set_auto_delete(auto_delete);
        self.shared.adjust_prefetch(budget, cluster);
        self.resume(log, cluster);
        self.take_over(log, budget, cluster).continue_value()?;
        self.retirement.before_dispatch(&mut self.shared, log).continue_value()?;
        let cx = &mut dispatch::Context { shared: &mut self.shared, log, budget, cluster };
        self.dispatch.run(&self.retirement, cx).continue_value()?;
        self.enforce_and_reply(log, budget, cluster);
        self.shared.statistics.capacity.set(self.shared.queue.has_capacity(), cluster.now);
        self.hand_off(log, budget, cluster)
    }

    /// Whether handling this request leaves no work for [`Self::pump`] before the next commit. Until that commit the
    /// replica needs ticks, and each tick pumps.
    pub(crate) fn can_skip_pump(&self, request: &ToLeader) -> bool {
        let shared = &self.shared;
        match request {
            ToLeader::Publish { session, .. } | ToLeader::Block(PublishedBlock { session, .. }) => {
                session.kind == SessionKind::Client && self.accepts_blocks()
            }
            ToLeader::Written { .. } | ToLeader::Settle { reason: SettleReason::Acked, .. } => {
                shared.stage == Stage::Serving
                    && shared.common.waiting.is_empty()
                    && !shared.queue.has_watched()
                    && self.dispatch.is_drained(shared)
            }
            _ => false,
        }
    }

    /// The message whose acknowledgement may wait for the next publish.
    pub(crate) fn may_linger(&self) -> Option<Offset> {
        self.retirement.may_linger(&self.shared)
    }

    /// Whether it has work that is limited per turn, which would slow down if turns skipped [`Self::pump`].
    pub(crate) fn has_incremental_work(&self) -> bool {
        self.dispatch.scan.is_some() || self.shared.queue.is_behind()
    }

    fn resume(&mut self, log: &mut Log<'_>, cluster: &Cluster) {
        // Without its session, a held publish that is already in the log would be accepted again.
        let may_end_sessions = !self.admission.is_holding();
        mutate!(EndHeldSessions: let may_end_sessions = true);
        if may_end_sessions {
            self.shared.common.expire_sessions(log, cluster);
        }
        self.retirement.settle_bodiless(log);
        self.admit(log, cluster, |admission, cx| admission.resume_held(cx));
        self.process_waiting(log, cluster);
    }

    fn take_over(&mut self, log: &mut Log<'_>, budget: &mut Budget, cluster: &Cluster) -> ControlFlow<()> {
        if self.shared.stage == Stage::Inheriting {
            return Break(());
        }
        if self.takeover.open_if_claimed(&mut self.shared, cluster) {
            self.process_waiting(log, cluster);
        }
        let Self { shared, takeover, dispatch, retirement, lifecycle, .. } = self;
        if takeover.blocker(shared, cluster).is_some() {
            if takeover.delivers_early(shared, cluster) {
                retirement.retire_refused(shared, log);
                dispatch.run_early(takeover.fence.floor, &mut dispatch::Context { shared, log, budget, cluster });
            }
            return Break(());
        }
        retirement.propose_postponed(shared, log);
        if takeover.complete(shared, log) {
            let silent = takeover.fence.silent(lifecycle.may_have_unlisted_consumers(shared), cluster);
            lifecycle.took_over(silent, &shared.rules, cluster);
        }
        // The notes of a standby site's queue follow those of the active site until the site takes over.
        if !shared.rules.standby {
            takeover.apply_notes(retirement, shared, log);
        }
        let lost = retirement.return_orphans(shared, log, cluster);
        lifecycle.consumers_lost(lost, &shared.rules, cluster);
        if shared.rules.standby {
            retirement.note_transfers(&shared.rules, log);
            shared.common.limits.exempt_all(&shared.rules, log);
            self.answer_queries(log);
            return Break(());
        }
        dispatch.standings.report_active(shared);
        Continue(())
    }

    fn enforce_and_reply(&mut self, log: &mut Log<'_>, budget: &mut Budget, cluster: &Cluster) {
        self.retirement.after_dispatch(&mut self.shared, log);
        // The queue's length is final for this turn, so the publishes that waited for the takeover can be judged.
        self.admit(log, cluster, |admission, cx| admission.resume_held(cx));
        self.retirement.report_waiting(&mut self.shared, log);
        self.answer_queries(log);
        self.dispatch.reply(&mut dispatch::Context { shared: &mut self.shared, log, budget, cluster });
    }

    fn hand_off(&mut self, log: &mut Log<'_>, budget: &mut Budget, cluster: &Cluster) -> Option<CatalogRequest> {
        // Due messages have been retired by now, so no schedule command finds one of them.
        self.admit(log, cluster, |admission, cx| admission.apply_commands(cx));
        let Self { shared, admission, dispatch, retirement, lifecycle, .. } = self;
        retirement.transfers.retry(cluster.now, &cluster.settings);
        // The mover's note comes first, because it keeps a successor from delivering before it has applied the others.
        if !retirement.transfers.is_idle() {
            dispatch.recipients.add_mover(cluster.me, &shared.rules, log);
        }
        retirement.transfers.fill(shared, budget, log, &cluster.settings);
        lifecycle.note_usage(shared, log);
        admission.expire_keys(&shared.rules, log);
        lifecycle.request(retirement, shared, cluster).or_else(|| admission.resizing.request(shared, log))
    }

    /// All proposals of the turn are in entries up to `last`. Returns the turn's traces.
    pub(crate) fn sealed(&mut self, last: Index) -> impl Iterator<Item = Trace> {
        self.shared.queries.sealed(last);
        self.shared.traces.take()
    }

    /// Takes this turn's messages for the mover of the process `me`.
    pub(crate) fn take_transfers(&mut self, me: Process, state: &QueueState, codec: &dyn Codec) -> Vec<Transfers> {
        let Self { shared, dispatch, retirement, .. } = self;
        let mut all: Vec<_> = retirement.transfers.take_unblocked().into_iter().map(Transfers::Unblocked).collect();
        let may_move = dispatch.recipients.may_move(me, shared, state);
        let mut batch = if may_move { retirement.transfers.take(state.applied().index) } else { Vec::new() };
        for transfer in &mut batch {
            shared.annotations.apply(transfer.offset, &mut transfer.message, &shared.rules, state, codec);
        }
        all.extend((!batch.is_empty()).then_some(Transfers::Move(shared.common.epoch, batch)));
        all
    }

    /// Sends the messages that were held back, except for deliveries that were settled or reassigned meanwhile.
    pub(crate) fn send_held_back(&mut self, mut send: impl FnMut(NodeId, ToEntry)) {
        let Shared { common, queue, queries, stage: Stage::Claiming | Stage::Serving, .. } = &mut self.shared else {
            return;
        };
        let is_held = |queue: &warren_queue::Queue<ConsumerKey>, delivery: &Delivery| {
            queue.holder(delivery.offset.0).is_some_and(|holder| holder.key == delivery.consumer && !holder.leaving)
        };
        for (to, mut message) in common.held_back.drain(..) {
            match &mut message {
                ToEntry::Deliver { deliveries, .. } => deliveries.retain(|delivery| {
                    let is_held = is_held(queue, delivery);
                    if !is_held {
                        queue.refund(&delivery.consumer);
                        queue.written(&delivery.consumer, 1);
                    }
                    is_held
                }),
                ToEntry::Got { delivery, .. } if !is_held(queue, delivery) => {
                    queries.get(delivery.consumer);
                    continue;
                }
                _ => {}
            }
            send(to, message);
        }
    }
}

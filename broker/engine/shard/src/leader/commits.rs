//! Applies committed entries to the queue, and tells the entry nodes that wait for them.

use std::ops::Range;

use warren_queue::Queue;
use warren_replication::mutation::{self, Mutation};
use warren_replication::notes::Notes;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Committed;
use warren_replication::types::{Offset, Process};

use super::succession::Rotation;
use super::{Leader, number, only};
use crate::bodies::Budget;
use crate::cluster_view::ClusterView;
use crate::step::TraceEvent;

impl Leader {
    /// An entry is committed.
    pub(crate) fn committed(
        &mut self,
        committed: Committed,
        queue_state: &QueueState,
        budget: &mut Budget,
        cluster: &ClusterView<'_>,
    ) {
        let Committed {
            index,
            expiring,
            first_offset,
            weights,
            entry,
            confirmed,
            refused,
            settled,
            returned,
            ignored,
            reserved,
            reclaimed,
            watermark,
            ..
        } = committed;
        for (session, confirms) in confirmed {
            self.outboxes.to(session.process).confirm(session, confirms);
        }
        for (session, ranges) in refused {
            self.outboxes.to(session.process).refuse(session, ranges);
        }
        self.gate.committed(queue_state.next_offset().0);
        self.queries.committed(index);
        self.named.committed(queue_state, &mut self.outboxes);
        let Some(queue) = &mut self.queue else {
            if index >= self.takeover.inherited || mutation::on(Mutation::ServeBeforeInherited) {
                self.inherit(queue_state, cluster);
            }
            return;
        };
        if !weights.is_empty() {
            if let Some(entry) = &entry {
                self.traces.kept(cluster.settings.codec, entry, &self.assignment);
                self.supply.bodies.committed((entry, weights.len()), queue.counts(), budget, cluster.settings);
                if let Some(scan) = self.scan.as_mut().filter(|_| !self.supply.bodies.contains(first_offset.0)) {
                    scan.committed(index, entry, budget, cluster.settings);
                }
            }
            self.intake.committed(queue, first_offset.0, &weights, expiring, entry.as_ref(), cluster.settings.codec);
            self.fresh = self.fresh.min(first_offset.0);
        }
        queue.set_watermark(watermark.0);
        let mut last: Option<(Process, Vec<Offset>)> = None;
        let moving = !self.transfers.is_idle();
        for offset in settled.into_iter().flatten().map(Offset) {
            if moving {
                self.transfers.over(offset.0);
            }
            self.intake.settled(offset.0, queue_state.live());
            self.retries.settled(offset.0);
            match queue.settled(offset.0) {
                Some(key) => {
                    // Runs of one holder cost one look-up.
                    match &mut last {
                        Some((process, offsets)) if *process == key.process => offsets.push(offset),
                        _ => {
                            if let Some((process, mut offsets)) = last.replace((key.process, vec![offset])) {
                                self.outboxes.to(process).settled.append(&mut offsets);
                            }
                        }
                    }
                }
                None => {
                    self.supply.bodies.forget(offset.0, budget);
                    self.queries.settled(offset.0);
                }
            }
            if !self.settle_waiters.is_empty() {
                for process in self.settle_waiters.remove(&offset.0).unwrap_or_default() {
                    self.outboxes.to(process).settled.push(offset);
                }
            }
        }
        if let Some((process, mut offsets)) = last {
            self.outboxes.to(process).settled.append(&mut offsets);
        }
        for (offset, count) in returned {
            self.traces.all([only(offset)], &TraceEvent::Returned);
            if let Some(key) = queue.returned(offset.0) {
                self.outboxes.to(key.process).returned.push(offset);
            }
            self.retries.returned(queue, &self.rules, (offset, count), cluster.wall.max(queue_state.time()));
            if queue.moves_to_back(offset.0, count, &self.rules) {
                queue.move_to_back(offset.0);
            }
        }
        for offset in reserved.into_iter().flat_map(|(_, offsets)| offsets) {
            queue.reserved(offset);
        }
        reclaimed.into_iter().for_each(|offset| queue.reclaimed(offset));
        for range in ignored {
            self.notify_settle_waiters(range);
        }
        self.answer_purges();
    }

    /// These messages are gone, so everyone who asked to settle them is notified. The range may hold
    /// offsets that never existed.
    fn notify_settle_waiters(&mut self, range: Range<u64>) {
        let mut asked: Vec<u64> = if range.end - range.start <= self.settle_waiters.len() as u64 {
            range.collect()
        } else {
            self.settle_waiters.keys().copied().filter(|offset| range.contains(offset)).collect()
        };
        asked.sort_unstable();
        for offset in asked {
            for process in self.settle_waiters.remove(&offset).unwrap_or_default() {
                self.outboxes.to(process).settled.push(Offset(offset));
            }
        }
    }

    /// The inherited log is committed. The queue is built from its state and stays shut until all
    /// nodes have claimed.
    fn inherit(&mut self, queue_state: &QueueState, cluster: &ClusterView<'_>) {
        let recipients = self.recipients.inherit(queue_state.notes().and_then(Notes::recipients));
        self.takeover.inherit(queue_state.watermark().0, recipients, cluster);
        self.review_recipients_soon(cluster.now);
        let next = queue_state.next_offset().0;
        let known = self.intake.inherit(queue_state);
        let mut queue = Queue::new(cluster.settings.window, known, next, self.takeover.floor);
        queue.adopt(&self.rules);
        queue.number_consumers_from(self.epoch.0 << 32);
        queue.may_have_delivered(self.restored);
        queue.set_watermark(queue_state.watermark().0);
        let reserved = queue_state.reserved().iter();
        for (offset, site) in reserved.filter(|_| !mutation::on(Mutation::ForgetReserved)) {
            queue.inherit_reserved(offset, number(&mut self.sites, site));
        }
        self.supply.inherit(&queue);
        self.limits.inherit(queue_state);
        let noted = queue_state.notes().map(Notes::usage).unwrap_or_default();
        self.usage.inherit(noted, self.takeover.is_continuous, &self.rules, cluster.clock());
        let purges = queue_state.notes().filter(|_| !mutation::on(Mutation::ForgetPurges)).map(Notes::purges);
        self.recent_purges = purges.unwrap_or_default().to_vec();
        self.rotation = Rotation::new(queue.next_turn());
        self.queue = Some(queue);
    }

    pub(super) fn answer_purges(&mut self) {
        while let Some((from, message)) = self.queries.purged() {
            self.outboxes.to(from).answers.push(message);
        }
    }
}

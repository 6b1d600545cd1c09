//! Keeps the log's note of the recipients up to date (§6.7), and uses the inherited note to deliver
//! before the predecessor's lease has expired.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_queue_messages::ConsumerSpec;
use warren_replication::mutation::{self, Mutation};
use warren_replication::notes::Note;
use warren_replication::queue_state::QueueState;
use warren_replication::step::Proposal;
use warren_replication::types::{Moment, Process};

use super::{Leader, Log};
use crate::bodies::Budget;
use crate::cluster_view::ClusterView;

/// While a process without consumers holds messages, reviews are this many review delays apart.
const REVIEW_INTERVAL: u64 = 10;

/// When the recipients are next compared with the queue's clients.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Review {
    /// See [`crate::Settings::review_delay`].
    pub(super) delay: u64,
    pub(super) due: Option<Moment>,
}

impl Leader {
    /// Schedules a review, after which unused recipients are gone from the log.
    pub(super) fn review_recipients_soon(&mut self, now: Moment) {
        if !self.recipients.current().processes.is_empty() {
            let due = now.plus_micros(self.review.delay);
            self.review.due = Some(self.review.due.map_or(due, |earlier| earlier.min(due)));
        }
    }

    fn add_recipient(&mut self, process: Process, now: Moment) {
        if self.recipients.add(process) {
            self.review_recipients_soon(now);
        }
    }

    /// A consumer that only waits to become the single active one is not a recipient yet.
    pub(super) fn record_consumer(&mut self, spec: &ConsumerSpec, now: Moment) {
        if !self.rules.single_active || spec.site.is_some() {
            self.recipients.add(spec.key.process);
        }
        self.review_recipients_soon(now);
    }

    /// The consumers have changed, and may now rely on the order. The review finds out whether they do.
    pub(super) fn promise_order(&mut self, now: Moment) {
        self.recipients.set_unordered(false);
        self.review_recipients_soon(now);
    }

    /// Records the processes that this turn may send messages to.
    pub(super) fn record_recipients(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        // If commits are slow, removing what is still being added could hold deliveries up indefinitely.
        if self.may_send(log.queue_state()) && self.review.due.take_if(|due| *due <= cluster.now).is_some() {
            self.review_recipients(cluster);
        }
        if let Some(queue) = self.queue.as_ref().filter(|queue| queue.head().is_some()) {
            let active = queue.sole_consumer().map(|key| key.process);
            for process in active.into_iter().chain(self.queries.getters()).collect::<Vec<_>>() {
                self.add_recipient(process, cluster.now);
            }
        }
        self.write_recipients(log);
    }

    /// Records this process if its mover is about to get messages.
    pub(super) fn record_mover(&mut self, log: &mut Log<'_>, cluster: &ClusterView<'_>) {
        if !self.transfers.is_idle() {
            self.add_recipient(cluster.me, cluster.now);
            self.recipients.set_unordered(false);
            self.write_recipients(log);
        }
    }

    fn write_recipients(&mut self, log: &mut Log<'_>) {
        if self.rules.format_3 {
            self.recipients.write(|recipients| log.propose(Proposal::Note(Note::Recipients(recipients))));
        }
    }

    /// Reduces the recipients to the processes that consume, get, hold or move messages.
    fn review_recipients(&mut self, cluster: &ClusterView<'_>) {
        let Some(queue) = &self.queue else { return };
        let is_single = self.rules.single_active && self.sites.is_empty();
        let keys = if is_single { queue.sole_consumer().into_iter().collect() } else { queue.consumers() };
        let consuming: BTreeSet<Process> = keys.iter().map(|key| key.process).collect();
        let is_moving = !self.transfers.is_idle();
        self.recipients.retain(|process| {
            consuming.contains(process)
                || self.queries.getters().any(|getter| getter == *process)
                || is_moving && *process == cluster.me
                || !queue.held_by(|key| key.process == *process).is_empty()
        });
        consuming.iter().for_each(|process| _ = self.recipients.add(*process));
        let competes = consuming.len() > 1 && !self.rules.single_active && self.sites.is_empty();
        self.recipients.set_unordered(competes && !is_moving);
        if is_moving || self.recipients.current().processes.len() > consuming.len() {
            self.review.due = Some(cluster.now.plus_micros(REVIEW_INTERVAL * self.review.delay));
        }
    }

    /// Whether messages may go to the current recipients. Below `min-in-sync` no note can be committed;
    /// the catalog voids the notes instead.
    pub(super) fn may_send(&self, queue_state: &QueueState) -> bool {
        self.assignment.is_short() || self.recipients.is_in_force(queue_state.applied().index)
    }

    /// Whether the mover of this process may get messages.
    pub(crate) fn may_move(&self, me: Process, queue_state: &QueueState) -> bool {
        let recipients = self.recipients.current();
        recipients.processes.contains(&me) && !recipients.is_unordered && self.may_send(queue_state)
    }

    /// Whether consumers get the messages that no earlier leader can deliver, although a recipient is silent.
    pub(super) fn delivers_early(&self, cluster: &ClusterView<'_>) -> bool {
        self.takeover.allows_early_deliveries(cluster.live)
            && self.queue.as_ref().is_some_and(|queue| !queue.is_open())
            && !self.intake.is_inheriting()
            && !self.released
            && !self.rules.single_active
            && !self.rules.standby
            && cluster.leased()
    }

    pub(super) fn deliver_early(&mut self, log: &mut Log<'_>, budget: &mut Budget, cluster: &ClusterView<'_>) {
        self.retire_refused(log);
        self.write_recipients(log);
        let may_send = self.may_send(log.queue_state());
        let Some(queue) = &mut self.queue else { return };
        if queue.floor().is_none() {
            let floor = if mutation::on(Mutation::DeliverBelowFloor) { 0 } else { self.takeover.floor };
            queue.open_from(floor);
        }
        // Only an open queue expires messages, and an expired one must not be delivered.
        let now = cluster.wall.max(log.queue_state().time());
        if queue.has_room() && queue.next_due().is_none_or(|due| due > now) {
            self.supply.raise_watermark(queue, log, cluster.settings);
            if may_send {
                self.deliver(log, budget, cluster.settings.codec);
            }
        }
    }
}

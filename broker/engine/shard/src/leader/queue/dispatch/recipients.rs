//! Keeps the log's note of the processes that may receive messages up to date (§6.7). A successor waits only for their
//! claims, instead of waiting for the leases of all nodes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_queue::{Capability, Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_replication::notes::{Note, Notes};
use warren_replication::queue_state::QueueState;
use warren_replication::recipients::{self, Recorder};
use warren_replication::step::Proposal;
use warren_types::{Index, Moment, Offset, Process};

use super::{Context, Sites};
use crate::cluster::Cluster;
use crate::leader::Log;
use crate::leader::queue::Shared;

/// While a process without consumers holds messages, reviews are this many review delays apart.
const REVIEW_INTERVAL: u64 = 10;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Recipients {
    recorder: Recorder,
    /// See [`crate::Settings::review_delay`].
    review_delay: u64,
    /// When the recipients are next compared with the queue's clients, to remove the unused ones.
    pub(super) review_due: Option<Moment>,
    /// The entry with this leader's last [`Note::Undelivered`].
    undelivered_at: Index,
}

impl Recipients {
    pub(super) fn new(review_delay: u64) -> Self {
        Self { review_delay, ..Self::default() }
    }

    /// Continues from the inherited note, and returns it unless it is void.
    pub(crate) fn inherit<'a>(&mut self, state: &'a QueueState, now: Moment) -> Option<&'a recipients::Recipients> {
        let inherited = self.recorder.inherit(state.notes().and_then(Notes::recipients));
        self.review_soon(now);
        inherited
    }

    pub(crate) fn set_generation(&mut self, generation: u32) {
        self.recorder.set_generation(generation);
    }

    fn review_soon(&mut self, now: Moment) {
        if !self.recorder.current().processes.is_empty() {
            let due = now.plus_micros(self.review_delay);
            self.review_due = Some(self.review_due.map_or(due, |earlier| earlier.min(due)));
        }
    }

    fn add(&mut self, process: Process, now: Moment) {
        if self.recorder.add(process) {
            self.review_soon(now);
        }
    }

    /// The clients have changed, and `process`, if any, is a recipient now.
    pub(super) fn add_and_review(&mut self, process: Option<Process>, now: Moment) {
        process.into_iter().for_each(|process| _ = self.recorder.add(process));
        self.review_soon(now);
    }

    /// The single active consumer was enabled or disabled, so any consumer may get messages.
    pub(crate) fn add_all(&mut self, queue: &Queue<ConsumerKey>, now: Moment) {
        queue.consumers().iter().for_each(|key| _ = self.recorder.add(key.process));
        self.promise_order(now);
    }

    /// Records this process, because its mover is about to get messages.
    pub(crate) fn add_mover(&mut self, me: Process, rules: &Rules, log: &mut Log<'_>) {
        self.add(me, log.clock.now);
        self.recorder.set_unordered(false);
        self.write(rules, log);
    }

    /// The consumers have changed, and may now rely on the order of messages. The review determines whether they do.
    pub(super) fn promise_order(&mut self, now: Moment) {
        self.recorder.set_unordered(false);
        self.review_soon(now);
    }

    pub(super) fn review_if_gone(&mut self, cluster: &Cluster) {
        if self.recorder.current().processes.iter().any(|process| cluster.is_gone(*process)) {
            self.promise_order(cluster.now);
        }
    }

    /// Records the processes that this turn may send messages to. `is_moving` means that the mover has messages.
    pub(super) fn record(&mut self, is_moving: bool, sites: &Sites, cx: &mut Context<'_, '_>) {
        let shared = &*cx.shared;
        let now = cx.cluster.now;
        // If commits are slow, removing a recipient that is still being added could block deliveries indefinitely.
        let is_reviewed =
            self.may_send(shared, cx.log.queue_state()) && self.review_due.take_if(|due| *due <= now).is_some();
        if is_reviewed {
            self.review(is_moving, sites, shared, cx.cluster);
        }
        if shared.queue.head().is_some() {
            let active = shared.queue.sole_consumer().map(|key| key.process);
            active.into_iter().chain(shared.queries.getters()).for_each(|process| self.add(process, now));
        }
        self.write(&shared.rules, cx.log);
        if is_reviewed
            && self.recorder.current().processes.is_empty()
            && shared.rules.supports(Capability::UnmarkedBacklogs)
        {
            // The watermark stays far ahead of the last delivery. Without this note, a successor would mark the backlog
            // that now builds up as redelivered (§6.8).
            if let Some(offset) = shared.queue.undelivered() {
                self.undelivered_at = cx.log.propose(Proposal::Note(Note::Undelivered(Offset(offset))));
            }
        }
    }

    /// Proposes a note if the recipients have changed.
    pub(super) fn write(&mut self, rules: &Rules, log: &mut Log<'_>) {
        if rules.supports(Capability::Notes) {
            self.recorder.write(|recipients| log.propose(Proposal::Note(Note::Recipients(recipients))));
        }
    }

    /// Reduces the recipients to the processes that consume, get, hold or move messages.
    fn review(&mut self, is_moving: bool, sites: &Sites, shared: &Shared, cluster: &Cluster) {
        let Shared { queue, rules, queries, .. } = shared;
        let is_single = rules.single_active && sites.is_empty();
        let keys = if is_single { queue.sole_consumer().into_iter().collect() } else { queue.consumers() };
        let consuming: BTreeSet<Process> = keys.iter().map(|key| key.process).collect();
        self.recorder.retain(|process| {
            consuming.contains(process)
                || queries.getters().any(|getter| getter == *process)
                || is_moving && *process == cluster.me
                || !queue.held_by(|key| key.process == *process).is_empty()
        });
        consuming.iter().for_each(|process| _ = self.recorder.add(*process));
        let competes = consuming.len() > 1 && !rules.single_active && sites.is_empty();
        self.recorder.set_unordered(competes && !is_moving);
        if is_moving || self.recorder.current().processes.len() > consuming.len() {
            self.review_due = Some(cluster.now.plus_micros(REVIEW_INTERVAL * self.review_delay));
        }
    }

    /// Whether messages may go to the current recipients. Below `min-in-sync` no note can be committed, so the catalog
    /// voids the notes instead.
    pub(super) fn may_send(&self, shared: &Shared, state: &QueueState) -> bool {
        let committed = state.applied().index;
        // A successor of such a queue trusts the note in any generation, so its end must be committed first.
        let contradicts_note = shared.rules.keeps_backlog_unmarked
            && !self.recorder.current().processes.is_empty()
            && (committed < self.undelivered_at || state.notes().and_then(Notes::undelivered).is_some());
        !contradicts_note && (shared.assignment.is_short() || self.recorder.is_in_force(committed))
    }

    /// Whether the mover of this process may get messages.
    pub(in crate::leader::queue) fn may_move(&self, me: Process, shared: &Shared, state: &QueueState) -> bool {
        let recipients = self.recorder.current();
        recipients.processes.contains(&me) && !recipients.is_unordered && self.may_send(shared, state)
    }
}

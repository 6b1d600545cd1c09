//! The leader side of a queue. It turns requests of entry nodes into proposals for the log, applies committed entries
//! to a [`Queue`], and replies to the entry nodes.
//!
//! A [`Leader`] consists of [`Shared`] state and five [`Part`]s, each of which owns the state of one duty:
//!
//! | Part | Duty |
//! | --- | --- |
//! | [`Takeover`] | Decides when the leader may serve consumers, and restores the decisions of earlier leaders |
//! | [`Admission`] | Accepts, refuses or holds publishes |
//! | [`Dispatch`] | Delivers messages to consumers, gets, browsers and other sites |
//! | [`Retirement`] | Removes messages: acknowledgements, returns, expiry, length limits, purges and dead letters |
//! | [`Lifecycle`] | Closes and deletes a queue that is unused or empty |
//!
//! A part reaches another only through an argument. The leader calls them for each input: `inbox` routes requests,
//! `events` applies commits, rule changes and reads, and `pump` ends the turn.

mod admission;
mod annotations;
mod dispatch;
mod events;
mod gauges;
mod inbox;
mod inspection;
mod intake;
mod lifecycle;
mod memory;
mod offloading;
mod pump;
mod queries;
mod queued_keys;
mod retirement;
mod schedule;
mod shared;
mod statistics;
mod takeover;
mod traces;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_queue::{Counts, Queue, Rules};
use warren_queue_messages::ConsumerKey;
use warren_replication::queue_state::QueueState;
use warren_replication::replica::Replica;
use warren_types::{Assignment, Boot, Clock, Moment, NodeId, Process};

use crate::budget::Budget;
use crate::cluster::Cluster;
use crate::leader::{Common, Disconnect};
use crate::step::{SiteStatus, SoleConsumer};
use crate::wakeup::Wakeup;
use admission::Admission;
use dispatch::Dispatch;
pub(crate) use inspection::Backlog;
use lifecycle::Lifecycle;
use retirement::Retirement;
use shared::{Shared, Stage};
pub(crate) use takeover::Blocker;
use takeover::Takeover;

/// The duties of every part. A part that omits one stalls its queue silently, so no method has a default.
trait Part {
    /// When the part needs a turn without input. Implementations destructure `self` without `..`, so that a new field
    /// does not compile until it has been considered here.
    fn wakeup(&self, shared: &Shared, clock: Clock) -> Wakeup;

    /// Drops or suspends the state that belongs to the disconnected processes.
    fn disconnected(&mut self, disconnect: Disconnect<'_>, shared: &mut Shared);

    /// Whether new publishes must be decoded, because this part may refuse, hold or change them.
    fn inspects_publishes(&self, shared: &Shared) -> bool;
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Leader {
    shared: Shared,
    takeover: Takeover,
    admission: Admission,
    dispatch: Dispatch,
    retirement: Retirement,
    lifecycle: Lifecycle,
}

impl Leader {
    /// Starts an epoch. The replica's log must end with the epoch's first entry.
    pub(crate) fn new(
        common: Common,
        assignment: &Arc<Assignment>,
        rules: &Arc<Rules>,
        replica: &Replica,
        cluster: &Cluster,
    ) -> Self {
        Self {
            shared: Shared::new(common, assignment, rules),
            takeover: Takeover::new(assignment, replica, cluster),
            admission: Admission::default(),
            dispatch: Dispatch::new(&cluster.settings),
            retirement: Retirement::default(),
            lifecycle: Lifecycle::default(),
        }
    }

    fn parts(&self) -> [&dyn Part; 5] {
        let Self { shared: _, takeover, admission, dispatch, retirement, lifecycle } = self;
        [takeover, admission, dispatch, retirement, lifecycle]
    }

    pub(crate) fn wakeup(&self, clock: Clock) -> Wakeup {
        let parts = self.parts().map(|part| part.wakeup(&self.shared, clock));
        match parts.into_iter().fold(self.shared.wakeup(), Wakeup::min) {
            // The active site enforces all deadlines.
            Wakeup::At(_) if self.shared.rules.standby => Wakeup::Never,
            wakeup => wakeup,
        }
    }

    pub(crate) fn disconnected(&mut self, disconnect: Disconnect<'_>) {
        let Self { shared, takeover, admission, dispatch, retirement, lifecycle } = self;
        shared.queries.forget(|process| disconnect.affects(process));
        for part in [takeover as &mut dyn Part, admission, dispatch, retirement, lifecycle] {
            part.disconnected(disconnect, shared);
        }
    }

    /// Whether a block of publishes may be appended without being decoded.
    pub(crate) fn accepts_blocks(&self) -> bool {
        !self.parts().iter().any(|part| part.inspects_publishes(&self.shared))
    }

    pub(crate) fn common(&self) -> &Common {
        &self.shared.common
    }

    pub(crate) fn common_mut(&mut self) -> &mut Common {
        &mut self.shared.common
    }

    /// The queue, once the inherited log is committed.
    pub(crate) fn queue(&self) -> Option<&Queue<ConsumerKey>> {
        (self.shared.stage != Stage::Inheriting).then_some(&self.shared.queue)
    }

    /// The queue's counts, once the inherited log is committed.
    pub(crate) fn counts(&self) -> Option<Counts> {
        self.queue().map(|_| self.shared.counts())
    }

    /// The reason why consumers are not served now, if any.
    pub(crate) fn blocker(&self, cluster: &Cluster) -> Option<Blocker> {
        self.takeover.blocker(&self.shared, cluster)
    }

    /// Whether no earlier leader can still deliver.
    pub(crate) fn is_alone(&self, now: Moment) -> bool {
        self.takeover.fence.predecessor_over(now)
    }

    /// Whether this process has given up its right to deliver, for a handover (§6.5).
    pub(crate) fn is_released(&self) -> bool {
        self.takeover.is_released
    }

    pub(crate) fn set_released(&mut self, is_released: bool) {
        self.takeover.is_released = is_released;
    }

    pub(crate) fn registered(&mut self, node: NodeId, boot: Boot) {
        self.takeover.fence.registered(node, boot);
    }

    /// Whether no other process has a consumer or holds a message.
    pub(crate) fn serves_only(&self, me: Process) -> bool {
        let is_remote = |key: &ConsumerKey| key.process != me;
        let is_local =
            |queue: &Queue<_>| !queue.consumers().iter().any(is_remote) && queue.held_by(is_remote).is_empty();
        !self.dispatch.has_browsers() && self.queue().is_some_and(is_local)
    }

    /// The number of messages whose transfer waits for a target queue, a route, or enough replicas to commit its note.
    pub(crate) fn deferred_count(&self) -> u64 {
        let transfers = &self.retirement.transfers;
        if self.shared.assignment.is_short() { transfers.unfinished() } else { transfers.deferred() }
    }

    /// The exclusive or single active consumer.
    pub(crate) fn sole_consumer(&self) -> Option<Box<SoleConsumer>> {
        self.dispatch.tags.sole_consumer(&self.shared)
    }

    /// The sites that have a link or reserved messages.
    pub(crate) fn site_statuses(&self, state: &QueueState) -> Vec<SiteStatus> {
        self.dispatch.sites.statuses(&self.shared.queue, state)
    }

    /// The property `timestamp` of the message that is delivered next.
    pub(crate) fn head_timestamp(&self) -> Option<u64> {
        self.shared.statistics.head_timestamp(&self.shared.queue, &self.shared.bodies)
    }

    /// Up to `limit` due times and offsets of a delay queue that follow `after`, ascending. `None` while some
    /// messages have not been examined.
    pub(crate) fn scheduled(&self, after: (u64, u64), limit: usize) -> Option<Vec<(u64, u64)>> {
        let queue = self.queue().filter(|_| !self.shared.intake.has_more())?;
        Some(self.shared.intake.schedule.after(queue, after, limit))
    }

    /// Frees the memory that only a busy queue needs.
    pub(crate) fn shrink(&mut self) {
        let Shared { common, queries, bodies, queue, statistics, .. } = &mut self.shared;
        statistics.arrivals.shrink();
        common.waiting.shrink_to_fit();
        queries.shrink();
        bodies.shrink();
        if queue.is_open() {
            queue.shrink();
            self.takeover.fence.forget_claims();
        }
    }

    /// Ends the epoch for this process. Returns whether the mover has to be notified.
    pub(crate) fn end(mut self, budget: &mut Budget) -> bool {
        self.shared.bodies.clear(budget);
        self.dispatch.drop_scan(budget);
        self.retirement.transfers.has_begun()
    }
}

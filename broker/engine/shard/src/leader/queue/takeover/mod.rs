//! Decides when a leader may serve consumers. A failover takes these steps:
//!
//! 1. The catalog elects the leader (§6.2). It appends `EpochStart`, aligns the mirrors' logs with its own (§5.2), and
//!    accepts publishes immediately.
//! 2. When the inherited log is committed, the leader builds its queue from it.
//! 3. Every other node sees the new epoch in its copy of the catalog. It stops forwarding the old leader's deliveries,
//!    *claims* the messages that its clients hold, and resends all unanswered requests (§6.8). The session table
//!    removes duplicates.
//! 4. Deliveries resume as soon as every process that the log lists as a recipient has claimed. If the failed node was
//!    one, the messages that it may hold wait for its lease to expire (§6.7, `fence`).
//! 5. Before it delivers them, the leader restores retry delays, moves to the back of the queue and pending dead
//!    letters from notes in the log (§6.10, `restore`).

mod fence;
mod restore;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_queue::Queue;
use warren_queue_messages::ToLeader;
use warren_replication::notes::Notes;
use warren_replication::queue_state::QueueState;
use warren_replication::recipients::Recipients;
use warren_replication::replica::Replica;
use warren_types::{Assignment, Clock, NodeId};

use super::{Part, Shared, Stage};
use crate::cluster::Cluster;
use crate::leader::{Disconnect, Log};
use crate::wakeup::Wakeup;
use fence::Fence;
use restore::Unapplied;

/// The reason why a leader does not serve consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocker {
    /// The inherited log is not committed, or its messages have not been examined.
    Log,
    /// The predecessor's lease may still be valid, and the predecessor may reach a client.
    Predecessor,
    /// Some entry nodes have not claimed.
    Claims,
    /// This node has no lease.
    Lease,
    /// The leader has stopped delivering for the election of its successor (§6.5).
    Successor,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Takeover {
    pub(super) fence: Fence,
    /// This process has given up its right to deliver, for a handover (§6.5).
    pub(super) is_released: bool,
    /// Nodes whose link has broken while their claim was waiting. Their consumers are attached as suspended.
    pub(super) stale_claims: BTreeSet<NodeId>,
    unapplied: Unapplied,
    /// Messages below this offset were copied from a backup or another site, where they may have been delivered.
    restored: u64,
}

impl Part for Takeover {
    fn wakeup(&self, shared: &Shared, _: Clock) -> Wakeup {
        // The fence's timeouts are polled. A handover has its own ticks, and notes are applied after commits.
        let Self { fence: _, is_released: _, stale_claims: _, unapplied: _, restored: _ } = self;
        Wakeup::ticks_if(shared.stage != Stage::Serving)
    }

    fn disconnected(&mut self, disconnect: Disconnect<'_>, shared: &mut Shared) {
        if let Disconnect::Link(node) = disconnect
            && shared.common.waiting.iter().any(|(from, it)| from.node == node && matches!(it, ToLeader::Claim { .. }))
        {
            self.stale_claims.insert(node);
        }
    }

    fn inspects_publishes(&self, shared: &Shared) -> bool {
        shared.stage != Stage::Serving
    }
}

impl Takeover {
    pub(super) fn new(assignment: &Assignment, replica: &Replica, cluster: &Cluster) -> Self {
        let mut fence = Fence::new(assignment, cluster, replica.last().index, replica.next_offset().0);
        cluster.boots.iter().for_each(|(node, boot)| fence.registered(*node, *boot));
        Self { fence, is_released: false, stale_claims: BTreeSet::new(), unapplied: Unapplied::default(), restored: 0 }
    }

    /// Builds the queue from the committed inherited log, which lists these recipients. The queue is not open yet.
    pub(super) fn inherit(
        &mut self,
        shared: &mut Shared,
        state: &QueueState,
        recipients: Option<&Recipients>,
        cluster: &Cluster,
    ) {
        self.fence.inherit(state.watermark().0, recipients, cluster);
        let known = shared.intake.inherit(state);
        let is_valid = recipients.is_some() || shared.rules.keeps_backlog_unmarked;
        let undelivered = state.notes().and_then(Notes::undelivered).filter(|_| is_valid);
        let delivered = undelivered.map_or(self.fence.floor, |offset| offset.0.min(self.fence.floor));
        shared.queue = Queue::new(cluster.settings.window, known, state.next_offset().0, delivered);
        shared.queue.adopt(&shared.rules);
        shared.queue.number_consumers_from(shared.common.epoch.0 << 32);
        shared.queue.may_have_delivered(self.restored);
        shared.queue.set_watermark(state.watermark().0);
        shared.common.limits.inherit(state);
        shared.stage = Stage::Claiming;
    }

    /// Opens the queue if all nodes have claimed or are too late. Returns whether it was opened by this call.
    pub(super) fn open_if_claimed(&self, shared: &mut Shared, cluster: &Cluster) -> bool {
        // Claims wait until the inherited messages have been examined, which does not make them late.
        let has_waiting_claims = || shared.common.waiting.iter().any(|(_, it)| matches!(it, ToLeader::Claim { .. }));
        let opens = !shared.queue.is_open()
            && self.fence.grace_over(cluster.now, &cluster.live, &cluster.boots)
            && !has_waiting_claims();
        if opens {
            shared.queue.open();
        }
        opens
    }

    /// Called when there is no [`Blocker`]. Returns true the first time.
    pub(super) fn complete(&mut self, shared: &mut Shared, log: &Log<'_>) -> bool {
        let is_first = std::mem::replace(&mut shared.stage, Stage::Serving) != Stage::Serving;
        if is_first {
            self.unapplied.offsets.insert(0..log.queue_state().next_offset().0);
        }
        is_first
    }

    pub(super) fn blocker(&self, shared: &Shared, cluster: &Cluster) -> Option<Blocker> {
        if shared.stage == Stage::Inheriting || shared.intake.is_inheriting() {
            Some(Blocker::Log)
        } else if !self.fence.is_fenced(cluster.now) {
            Some(Blocker::Predecessor)
        } else if self.is_released {
            Some(Blocker::Successor)
        } else if !cluster.leased() {
            Some(Blocker::Lease)
        } else {
            (!shared.queue.is_open()).then_some(Blocker::Claims)
        }
    }

    /// Whether consumers get the messages that no earlier leader can deliver, although a recipient has not claimed.
    pub(super) fn delivers_early(&self, shared: &Shared, cluster: &Cluster) -> bool {
        self.fence.allows_early_deliveries(&cluster.live)
            && shared.stage != Stage::Inheriting
            && !shared.queue.is_open()
            && !shared.intake.is_inheriting()
            && !shared.intake.awaits_bucket()
            && !self.is_released
            && !shared.rules.single_active
            && !shared.rules.standby
            && cluster.leased()
    }
}

//! The handles of Raft and gossip, which start after the rest of a node's membership.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, watch};
use warren_types::NodeId;

use crate::gossip::{Gossip, Roster};
use crate::raft::Raft;

/// How long a batch waits for the response of a leader that has been replaced.
const LAST_RESPONSE: Duration = Duration::from_millis(500);

/// Raft and gossip. Each is set once, when it has started.
#[derive(Default)]
pub(crate) struct Handles {
    raft: OnceLock<Raft>,
    gossip: OnceLock<Gossip>,
    roster: OnceLock<watch::Receiver<Arc<Roster>>>,
    members_lock: Mutex<()>,
}

impl Handles {
    /// Raft, once it has started.
    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.raft.get()
    }

    /// Gossip, once it has started and the disk has been checked.
    pub(crate) fn gossip(&self) -> Option<&Gossip> {
        self.gossip.get()
    }

    /// The processes in gossip. Unlike [`Self::gossip`], it is set before the disk has been checked.
    pub(crate) fn roster(&self) -> Option<&watch::Receiver<Arc<Roster>>> {
        self.roster.get()
    }

    /// Makes the roster available before gossip itself.
    pub(crate) fn set_roster_of(&self, gossip: &Gossip) {
        self.roster.get_or_init(|| gossip.roster());
    }

    /// Stores both handles. Returns `false` if they were already set.
    pub(crate) fn set(&self, gossip: Gossip, raft: Raft) -> bool {
        self.gossip.set(gossip).is_ok() && self.raft.set(raft).is_ok()
    }

    /// Serializes changes of the Raft membership.
    pub(crate) async fn lock_members(&self) -> MutexGuard<'_, ()> {
        self.members_lock.lock().await
    }

    /// Like [`Self::lock_members`], but returns `None` while another change is in progress.
    pub(crate) fn try_lock_members(&self) -> Option<MutexGuard<'_, ()>> {
        self.members_lock.try_lock().ok()
    }

    /// The last known Raft leader, which may have failed since.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.raft()?.server_metrics().borrow().current_leader.map(NodeId)
    }

    /// The term in which this node leads, if it believes that it does.
    pub(crate) fn leading(&self) -> Option<u64> {
        let metrics = self.raft()?.server_metrics();
        let metrics = metrics.borrow();
        metrics.state.is_leader().then_some(metrics.vote.leader_id.term)
    }

    /// The voters of the catalog.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        let voters = |raft: &Raft| raft.server_metrics().borrow().membership_config.voter_ids().map(NodeId).collect();
        self.raft().map(voters).unwrap_or_default()
    }

    /// Waits until another node leads, and the former leader has had time for a last response. A frozen one keeps its
    /// connections open.
    pub(crate) async fn await_successor(&self, leader: NodeId) {
        if let Some(mut metrics) = self.raft().map(Raft::server_metrics) {
            // This fails only when the node stops.
            let _ = metrics.wait_for(|it| it.current_leader.is_some_and(|current| current != leader.0)).await;
        }
        tokio::time::sleep(LAST_RESPONSE).await;
    }

    /// Waits until the leader changes, or for `at_most`.
    pub(crate) async fn await_leader_change(&self, at_most: Duration) {
        let Some(raft) = self.raft() else {
            tokio::time::sleep(at_most).await;
            return;
        };
        let mut metrics = raft.server_metrics();
        let before = metrics.borrow_and_update().current_leader;
        let moved = async {
            if metrics.wait_for(|metrics| metrics.current_leader != before).await.is_err() {
                // Raft has stopped. Returning early would make the caller retry in a busy loop.
                std::future::pending::<()>().await;
            }
        };
        // The caller retries in either case.
        let _ = tokio::time::timeout(at_most, moved).await;
    }
}

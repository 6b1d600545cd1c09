//! Keeps the catalog's leadership with a node that can exercise it (§6.13). openraft has neither of the two mechanisms.
//!
//! * A *pre-vote* precedes every election. A node that has lost only its own connection to the leader finds no support,
//!   so it does not raise its term, which would depose that leader.
//! * A leader that is impaired, or worse connected than another voter, *gives way* to that voter. A leader that stops
//!   gives way too, so that the other nodes keep their leases.
//!
//! Neither affects safety: Raft alone decides which node is elected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;
use warren_types::NodeId;

use crate::core::Core;
use crate::elections::MARGIN;
use crate::heartbeats;
use crate::raft::machine::Catalog;

/// How long a leader waits for its successor to have the whole log. Without it, the successor may lose the election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a leader stays silent for its successor's election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's part in a change of the catalog's leader.
#[derive(Default)]
pub(crate) struct Succession {
    is_giving_way: AtomicBool,
    append_lock: Mutex<()>,
    log_is_behind: AtomicBool,
}

impl Succession {
    /// Whether this leader is silent so that its successor can be elected.
    pub(crate) fn is_giving_way(&self) -> bool {
        self.is_giving_way.load(Relaxed)
    }

    fn begin_giving_way(&self) {
        self.is_giving_way.store(true, Relaxed);
    }

    fn end_giving_way(&self) {
        self.is_giving_way.store(false, Relaxed);
    }

    /// Held for each write to Raft's log. A leader that steps down holds it, so that its successor can catch up.
    pub(crate) async fn lock_appends(&self) -> MutexGuard<'_, ()> {
        self.append_lock.lock().await
    }

    /// Records that a voter with a longer catalog log has rejected this node's vote request.
    pub(crate) fn note_log_is_behind(&self) {
        self.log_is_behind.store(true, Relaxed);
    }

    /// Whether [`Self::note_log_is_behind`] was called since the last call of this method.
    pub(crate) fn take_log_is_behind(&self) -> bool {
        self.log_is_behind.swap(false, Relaxed)
    }
}

impl Core {
    /// Whether this node has lost its leader too.
    pub(crate) async fn supports_election(&self, candidate: NodeId) -> bool {
        let timing = &self.config.timing;
        let silence = (timing.silence + self.delays.allowance()) / 2;
        let Some(leader) = self.leader().filter(|leader| *leader != candidate) else { return true };
        if leader == self.node() {
            let expired_for = self.lease.expired_for();
            return self.succession.is_giving_way() || expired_for >= silence;
        }
        // The candidate may have noticed the leader's end slightly earlier.
        let mut changes = self.liveness.changes();
        let lease_end = self.liveness.last_leader_contact() + timing.raft_lease;
        let has_crashed = timeout_at(lease_end, changes.wait_for(|()| self.liveness.has_crashed(leader))).await.is_ok();
        // A leader that has lost only its gossip may still be quiet, and then sends less often than the Raft lease needs.
        let silence_if_lost = timing.raft_lease.max(heartbeats::MAX_SILENCE);
        let max_silence = if self.liveness.live_process(leader).is_some() { silence } else { silence_if_lost };
        has_crashed || self.leader() != Some(leader) || self.liveness.last_leader_contact().elapsed() >= max_silence
    }

    /// The voter that should lead the catalog instead of this node.
    pub(crate) fn better_leader(&self) -> Option<NodeId> {
        let latest = self.health.latest();
        // Without gossip, this node knows nothing about the others, and cannot act as the controller.
        let is_blind = latest.unheard().next().is_some() && !self.sees_majority();
        let better =
            if is_blind { latest.unheard().collect() } else { latest.assessment.better_leaders(self.process()) };
        let paths = self.own_report().paths;
        let answers = |node: &NodeId| paths.get(node).is_some_and(|path| path.is_answered());
        let voters = self.voters();
        better.into_iter().find(|node| voters.contains(node) && answers(node) && is_staying(&self.catalog, *node))
    }

    /// The voter that should lead the catalog after this leader has stopped. `None` if no majority remains.
    fn successor(&self) -> Option<NodeId> {
        let voters = self.voters();
        let mut others = self.liveness.live_list();
        others.retain(|process| process.node != self.node() && voters.contains(&process.node));
        if others.len() <= voters.len() / 2 {
            return None;
        }
        let matched = self.raft()?.metrics().borrow().replication.clone()?;
        let latest = self.health.latest();
        let staying = others.into_iter().filter(|process| is_staying(&self.catalog, process.node));
        let best = staying.max_by_key(|process| {
            let is_healthy = !latest.assessment.impaired.contains_key(process);
            (is_healthy, matched.get(&process.node.0).copied().flatten())
        });
        best.map(|process| process.node)
    }
}

fn is_staying(catalog: &Catalog, node: NodeId) -> bool {
    let state = catalog.state();
    state.node(node).is_some_and(|it| !it.stopping) && !state.balancing().decommissions().contains_key(&node)
}

/// Whether a majority of the voters supports an election.
pub(crate) async fn has_support(core: &Arc<Core>, voters: &BTreeSet<NodeId>) -> bool {
    if let Some(raft) = core.raft() {
        // Raft reports the addresses only when it first sends to them.
        for (id, node) in raft.server_metrics().borrow().membership_config.nodes() {
            core.peers.set_joined_address(NodeId(*id), &node.addr);
        }
    }
    let ask = |node: &NodeId| {
        let mut client = core.peers.client(*node).ok()?;
        let request = core.peers.request_to(*node);
        // Releases up to 0.4.0 know no pre-vote.
        Some(async move { client.pre_vote(request).await.map_or_else(|it| it.code() == Code::Unimplemented, |_| true) })
    };
    let mut responses: JoinSet<bool> = voters.iter().filter(|node| **node != core.node()).filter_map(ask).collect();
    let count = async {
        let mut needed = voters.len() / 2;
        while needed > 0 {
            let Some(response) = responses.join_next().await else { return false };
            needed -= usize::from(response.unwrap_or(false));
        }
        true
    };
    core.delays.timeout(core.config.timing.silence / 2, count).await.unwrap_or(false)
}

/// Transfers the catalog's leadership before this node stops. If that fails, the others elect a leader afterwards.
pub(crate) async fn step_down(core: &Core) {
    let Some((raft, successor)) = core.raft().zip(core.leading().and_then(|_| core.successor())) else { return };
    let transfer = async {
        let _guard = core.succession.lock_appends().await;
        // After this round trip, the metrics include every write that Raft has accepted.
        core.handles.read_index().await.ok()?;
        give_way(core, successor).await;
        if core.leading().is_some() {
            return None;
        }
        raft.server_metrics().wait_for(|metrics| metrics.current_leader.is_some()).await.ok()?;
        core.leader()
    };
    // By then the leases have expired, so a longer wait would only delay the election.
    let leader = timeout(ELECTION_TIMEOUT.min(core.config.timing.lease + core.delays.allowance()), transfer)
        .await
        .ok()
        .flatten();
    // The timeout may have interrupted `give_way`.
    core.succession.end_giving_way();
    if let Some(leader) = leader {
        let node = core.catalog.state().name_of(leader);
        tracing::info!(node, "transferred the catalog's leadership");
    } else {
        tracing::info!("cannot transfer the catalog's leadership; the other nodes will elect a leader");
    }
}

/// Makes another voter the leader. Returns when it is, or the attempt has failed.
pub(crate) async fn give_way(core: &Core, to: NodeId) {
    let (Some(raft), Ok(mut client)) = (core.raft(), core.peers.client(to)) else { return };
    let mut metrics = raft.metrics();
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    let has_log = metrics.wait_for(|metrics| {
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&to.0).copied().flatten());
        matched.map(|id| id.index) >= metrics.last_log_index
    });
    let _ = timeout(CATCH_UP_TIMEOUT, has_log).await.map(drop);
    // The voters reject a candidate as long as they hear from this leader.
    core.succession.begin_giving_way();
    // Among up to three voters, this node's vote completes the majority. The others vote when their Raft leases end.
    if core.voters().len() > 3 {
        tokio::time::sleep(core.config.timing.raft_lease + MARGIN).await;
    }
    if timeout_at(deadline, client.take_over(core.peers.request_to(to))).await.is_ok_and(|asked| asked.is_ok()) {
        let _ = timeout_at(deadline, metrics.wait_for(|metrics| !metrics.state.is_leader())).await.map(drop);
    }
    core.succession.end_giving_way();
}

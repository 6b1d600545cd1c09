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
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;
use warren_peer::catalog::Payload;
use warren_types::NodeId;

use crate::clock;
use crate::core::Core;
use crate::elections::MARGIN;

/// How long a leader waits for its successor to have the whole log. Without it, the successor may lose the election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a leader stays silent for its successor's election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    pub(crate) fn request_to(&self, node: NodeId) -> Payload {
        Payload { header: Some(self.peers.header(node)), ..Payload::default() }
    }

    /// Whether this node has lost its leader too.
    pub(crate) async fn supports_election(&self, candidate: NodeId) -> bool {
        let timing = &self.config.timing;
        let silence = (timing.silence + self.delays.allowance()) / 2;
        let Some(leader) = self.leader().filter(|leader| *leader != candidate) else { return true };
        if leader == self.node() {
            let expired_for = Duration::from_micros(clock::now().micros_since(*self.lease.borrow()));
            return self.is_giving_way.load(Relaxed) || expired_for >= silence;
        }
        // The candidate may have noticed the leader's end slightly earlier.
        let mut changes = self.liveness.changes();
        let lease_end = self.liveness.last_leader_contact() + timing.raft_lease;
        let has_crashed = timeout_at(lease_end, changes.wait_for(|()| self.liveness.has_crashed(leader))).await.is_ok();
        let max_silence = if self.liveness.live_process(leader).is_some() { silence } else { timing.raft_lease };
        has_crashed || self.leader() != Some(leader) || self.liveness.last_leader_contact().elapsed() >= max_silence
    }

    /// The voter that should lead the catalog instead of this node.
    pub(crate) fn better_leader(&self) -> Option<NodeId> {
        let latest = self.health.latest();
        // Without gossip, this node knows nothing about the others, and cannot act as the controller.
        let is_blind = latest.unheard().next().is_some() && !self.sees_majority();
        let better = if is_blind { latest.unheard().collect() } else { latest.assessment.better_leaders(self.process) };
        let paths = self.own_report().paths;
        let answers = |node: &NodeId| paths.get(node).is_some_and(|path| path.is_answered());
        let voters = self.voters();
        better.into_iter().find(|node| voters.contains(node) && answers(node) && self.is_staying(*node))
    }

    fn is_staying(&self, node: NodeId) -> bool {
        let state = self.catalog.state();
        state.node(node).is_some_and(|it| !it.stopping) && !state.balancing().decommissions().contains_key(&node)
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
        let staying = others.into_iter().filter(|process| self.is_staying(process.node));
        let best = staying.max_by_key(|process| {
            let is_healthy = !latest.assessment.impaired.contains_key(process);
            (is_healthy, matched.get(&process.node.0).copied().flatten())
        });
        best.map(|process| process.node)
    }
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
        let request = core.request_to(*node);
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
        let _guard = core.append_lock.lock().await;
        // After this round trip, the metrics include every write that Raft has accepted.
        core.read_index().await.ok()?;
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
    core.is_giving_way.store(false, Relaxed);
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
    core.is_giving_way.store(true, Relaxed);
    // Among up to three voters, this node's vote completes the majority. The others vote when their Raft leases end.
    if core.voters().len() > 3 {
        tokio::time::sleep(core.config.timing.raft_lease + MARGIN).await;
    }
    if timeout_at(deadline, client.take_over(core.request_to(to))).await.is_ok_and(|asked| asked.is_ok()) {
        let _ = timeout_at(deadline, metrics.wait_for(|metrics| !metrics.state.is_leader())).await.map(drop);
    }
    core.is_giving_way.store(false, Relaxed);
}

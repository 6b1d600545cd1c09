//! Keeps the catalog's leadership with a node that can exercise it (§6.13). openraft has neither of the two mechanisms.
//!
//! * A *pre-vote* precedes every election. A node that has lost only its own connection to the leader finds no support,
//!   so it does not raise its term, which would depose that leader. Neither does a node whose log is too short,
//!   or that would overtake an election for which a slow voter is still writing.
//! * A leader that is impaired, or worse connected than another voter, *gives way* to that voter. A leader that stops
//!   gives way too, so that the other nodes keep their leases.
//!
//! Neither affects safety: Raft alone decides which node is elected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;
use warren_catalog::health::MAX_LEASE_GAP;
use warren_peer::catalog::Payload;
use warren_types::NodeId;

use crate::core::Core;
use crate::elections::{MARGIN, time_for_writes};
use crate::heartbeats;
use crate::raft::log::Log;
use crate::raft::machine::Catalog;
use crate::raft::{LogId, Vote};

/// How long a leader waits for its successor to have the whole log, besides its own writes. Without the log, the successor
/// may lose the election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a leader stays silent for its successor's election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's part in a change of the catalog's leader.
#[derive(Default)]
pub(crate) struct Succession {
    is_giving_way: AtomicBool,
    append_lock: Mutex<()>,
    log_is_behind: AtomicBool,
    /// Raft's vote, and when it was first observed.
    vote: parking_lot::Mutex<Option<(Vote, Instant)>>,
    /// Shared by the vote requests that are being handled.
    voting: RwLock<()>,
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

    /// Held while proposals are added to Raft's log. A leader that gives way holds it, so that its successor can catch up.
    pub(crate) async fn lock_appends(&self) -> MutexGuard<'_, ()> {
        self.append_lock.lock().await
    }

    /// Records Raft's current vote, and returns its age. The vote changes with each election, and again with its result.
    pub(crate) fn observe_vote(&self, current: Vote) -> Duration {
        let mut known = self.vote.lock();
        known.take_if(|(vote, _)| *vote != current);
        let (_, since) = known.get_or_insert_with(|| (current, Instant::now()));
        since.elapsed()
    }

    /// Held while a vote request is handled. Raft shows the new vote only once it is on disk.
    pub(crate) async fn begin_voting(&self) -> RwLockReadGuard<'_, ()> {
        self.voting.read().await
    }

    fn is_voting(&self) -> bool {
        self.voting.try_write().is_err()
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
    /// The ID of the last entry of this node's log. `None` if the log is empty or unreadable.
    fn last_log_id(&self) -> Option<LogId> {
        Log::new(self.database.clone()).last_log_id().ok().flatten()
    }

    /// Whether this node has lost its leader too, and the last election has had its time. A candidate that names the last
    /// entry of its log must also be able to get this node's vote.
    pub(crate) async fn supports_election(&self, candidate: NodeId, last_log_id: Option<LogId>) -> bool {
        if last_log_id.is_some() && last_log_id < self.last_log_id() {
            return false;
        }
        let Some(vote) = self.raft().map(|raft| raft.server_metrics().borrow().vote) else { return false };
        let vote_age = self.succession.observe_vote(vote);
        let write_time = self.own_report().write_time();
        let is_in_election = self.succession.is_voting() || vote_age < time_for_writes(write_time);
        // The candidates' backoff covers shorter writes, and after a crash all voters must campaign at the same time.
        if is_in_election && write_time > self.delays.harmless {
            return false;
        }
        let timing = &self.config.timing;
        let silence = (timing.silence + self.delays.allowance()) / 2;
        let Some(leader) = self.leader().filter(|leader| *leader != candidate) else { return true };
        if leader == self.node() {
            // A new leader's lease has expired under its predecessor.
            let has_had_time = vote_age >= MAX_LEASE_GAP + self.delays.allowance();
            return self.succession.is_giving_way() || (has_had_time && self.lease.expired_for() >= silence);
        }
        // The candidate may have noticed the leader's end slightly earlier.
        let mut changes = self.liveness.changes();
        let lease_end = self.liveness.last_leader_contact() + timing.raft_lease;
        let has_crashed = timeout_at(lease_end, changes.wait_for(|()| self.liveness.has_crashed(leader))).await.is_ok();
        // A leader that has lost only its gossip may still be quiet, and then sends less often than the Raft lease needs.
        let silence_if_lost = timing.raft_lease.max(heartbeats::MAX_SILENCE);
        let is_lost = self.liveness.live_process(leader).is_none() || self.is_cut_off(leader);
        let max_silence = if is_lost { silence_if_lost } else { silence };
        has_crashed || self.leader() != Some(leader) || self.liveness.last_leader_contact().elapsed() >= max_silence
    }

    /// Whether a node is cut off or down, even if gossip reports it as alive. The voters treat such a leader as lost:
    /// it may lose too many packets to give way, and yet too few to stay silent for the whole timeout. A leader whose
    /// membership port works does give way, and an election would only compete with its successor's.
    pub(crate) fn is_cut_off(&self, node: NodeId) -> bool {
        let latest = self.health.latest();
        let path = latest.reports.get(&self.process()).and_then(|own| own.paths.get(&node));
        if path.is_some_and(|path| path.round_trip().is_some()) {
            return false;
        }
        latest.assessment.impaired.iter().any(|(process, impairment)| process.node == node && !impairment.is_serving())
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
        let mut candidates = better.into_iter().chain(self.last_resorts(&voters));
        candidates.find(|node| voters.contains(node) && answers(node) && is_staying(&self.catalog, *node))
    }

    /// The nodes that reach a majority, however impaired they are, if this leader has lost its own. It cannot wait for an
    /// election, because the voters that still hear it support none.
    fn last_resorts(&self, voters: &BTreeSet<NodeId>) -> Vec<NodeId> {
        if self.lease.expired_for() < MAX_LEASE_GAP || self.own_report().reaches_majority(self.node(), voters) {
            return Vec::new();
        }
        let latest = self.health.latest();
        let connected = latest.reports.iter().filter(|(process, report)| report.reaches_majority(process.node, voters));
        connected.map(|(process, _)| process.node).collect()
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

/// Whether a majority of the voters supports an election. After the leader's crash, the logs do not count: a voter that
/// cannot win campaigns too, in order to end its Raft lease.
pub(crate) async fn has_support(core: &Arc<Core>, voters: &BTreeSet<NodeId>, has_crashed: bool) -> bool {
    if let Some(raft) = core.raft() {
        // Raft reports the addresses only when it first sends to them.
        for (id, node) in raft.server_metrics().borrow().membership_config.nodes() {
            core.peers.set_joined_address(NodeId(*id), &node.addr);
        }
    }
    let last_log_id = if has_crashed { None } else { core.last_log_id() };
    let body = last_log_id.and_then(|id| postcard::to_stdvec(&id).ok()).unwrap_or_default();
    let ask = |node: &NodeId| {
        let mut client = core.peers.client(*node).ok()?;
        let request = Payload { body: body.clone().into(), ..core.peers.request_to(*node) };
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
    // On Raft's connection, the request could wait behind an entry that the faulty network does not carry.
    let (Some(raft), Some(mut client)) = (core.raft(), core.peers.separate_client(to)) else { return };
    let mut metrics = raft.metrics();
    let _guard = core.succession.lock_appends().await;
    if core.leading().is_none() {
        return;
    }
    let catch_up = async {
        // After the read, the metrics include every write that Raft has accepted. The echo opens the connection.
        let _ = tokio::join!(core.handles.read_index(), client.echo(core.peers.request_to(to)));
        let has_log = metrics.wait_for(|metrics| {
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&to.0).copied().flatten());
            matched.map(|id| id.index) >= metrics.last_log_index
        });
        let _ = has_log.await;
    };
    let _ = core.delays.timeout(CATCH_UP_TIMEOUT + time_for_writes(core.own_report().write_time()), catch_up).await;
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    // The voters reject a candidate as long as they hear from this leader.
    core.succession.begin_giving_way();
    // Among up to three voters, this node's vote completes the majority. The others vote when their Raft leases end.
    if core.voters().len() > 3 {
        tokio::time::sleep(core.config.timing.raft_lease + MARGIN).await;
    }
    let transfer = async {
        if client.take_over(core.peers.request_to(to)).await.is_ok() {
            let _ = metrics.wait_for(|metrics| !metrics.state.is_leader()).await;
        }
    };
    let _ = core.delays.timeout_at(deadline, transfer).await;
    core.succession.end_giving_way();
}

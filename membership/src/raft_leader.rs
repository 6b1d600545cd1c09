//! The requests that the Raft leader handles for all nodes: catalog writes, lease grants, and the addition and removal
//! of nodes. A node that is not the leader rejects them. `service.rs` exposes them over the network.

use std::time::Duration;

use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use tonic::{Code, Status};
use warren_catalog::Command;
use warren_store::ClusterId;
use warren_types::{NodeId, Process};

use crate::clock;
use crate::core::Core;
use crate::handles::Handles;
use crate::lease::rounds;
use crate::propose::Written;
use crate::raft::{Outcomes, Raft};
use crate::runtime::unblocked;

/// How long a deposed leader waits for the next one to commit or remove its entries.
const LATE_RESULT: Duration = Duration::from_secs(1);

/// Why a request failed, and whether the caller should retry.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Denied {
    /// This node is not the leader: retry on another node.
    #[error("not the catalog leader")]
    NotLeader,
    /// A transient failure: retry later.
    #[error("{0}")]
    Unavailable(String),
    /// A permanent failure: do not retry.
    #[error("{0}")]
    Refused(String),
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        let code = match denied {
            Denied::NotLeader => Code::Aborted,
            Denied::Unavailable(_) => Code::Unavailable,
            Denied::Refused(_) => Code::FailedPrecondition,
        };
        Self::new(code, denied.to_string())
    }
}

impl From<Status> for Denied {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Aborted => Self::NotLeader,
            Code::FailedPrecondition => Self::Refused(status.message().to_owned()),
            _ => Self::Unavailable(status.message().to_owned()),
        }
    }
}

impl From<RaftError<u64, ClientWriteError<u64, BasicNode>>> for Denied {
    fn from(error: RaftError<u64, ClientWriteError<u64, BasicNode>>) -> Self {
        match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => Self::NotLeader,
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl Handles {
    /// Waits for the result of a write to Raft's log, but not for long after this node's term as the leader has ended.
    /// openraft never answers if a snapshot of the next leader replaces the entry.
    pub(crate) async fn until_deposed<T, E: Into<Denied>>(
        &self,
        write: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Denied> {
        let mut metrics = self.raft().ok_or(Denied::NotLeader)?.server_metrics();
        let term = self.leading();
        let deposed = async {
            while term.is_some() && self.leading() == term && metrics.changed().await.is_ok() {}
            tokio::time::sleep(LATE_RESULT).await;
        };
        tokio::select! {
            result = write => result.map_err(Into::into),
            () = deposed => Err(Denied::NotLeader),
        }
    }

    /// Changes the Raft membership; the caller holds [`Self::lock_members`]. With `retain`, a removed voter stays as a
    /// learner.
    pub(crate) async fn change_members(
        &self,
        change: ChangeMembers<u64, BasicNode>,
        retain: bool,
    ) -> Result<(), Denied> {
        let raft = self.raft().ok_or(Denied::NotLeader)?;
        self.until_deposed(raft.change_membership(change, retain)).await?;
        Ok(())
    }

    /// An index at or above all that were committed before the call. A majority confirms that this node still leads.
    pub(crate) async fn read_index(&self) -> Result<u64, Denied> {
        match self.raft().ok_or(Denied::NotLeader)?.get_read_log_id().await {
            Ok((read, _)) => Ok(read.map_or(0, |id| id.index)),
            Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(_))) => Err(Denied::NotLeader),
            Err(other) => Err(Denied::Unavailable(other.to_string())),
        }
    }
}

impl Core {
    /// Writes commands to the catalog, in one Raft entry with others that arrive at the same time. Returns
    /// when every node that holds a lease has applied them (§6.7).
    pub(crate) async fn write(&self, commands: Vec<Command>) -> Result<Written, Denied> {
        let written = self.commit(commands).await?;
        self.applied_by_holders(written.log_id.index).await;
        Ok(written)
    }

    /// Like [`Self::write`], but returns as soon as this node has applied the commands.
    pub(crate) async fn commit(&self, commands: Vec<Command>) -> Result<Written, Denied> {
        if self.leading().is_none() {
            return Err(Denied::NotLeader);
        }
        let written = self.proposals.write(commands).await?;
        // Before any write is acknowledged in a new term, the table must record that leases of earlier terms may still
        // be valid.
        self.grants.change(|table| {
            table.begin_term(written.log_id.leader_id.term, clock::now());
            table.applied(self.process(), written.log_id.index);
        });
        Ok(written)
    }

    /// Waits until every node that may hold a lease has applied the log up to this index.
    async fn applied_by_holders(&self, index: u64) {
        let mut changes = self.grants.subscribe();
        loop {
            changes.borrow_and_update();
            let blocked = {
                let state = self.catalog.state();
                let nodes = state.nodes().map(|node| (node.process.member(), Some(node.process.boot)));
                let disks = nodes.chain(state.retired().map(|disk| (disk, None)));
                let extension = Duration::from_micros(state.lease_extension().awaited);
                self.grants.read(|table| table.blocked(index, clock::now(), extension, disks))
            };
            let Some(end) = blocked else { return };
            tokio::select! {
                _ = changes.changed() => {}
                () = tokio::time::sleep(clock::until(end)) => {}
            }
        }
    }

    /// Grants a lease to a process. The lease is valid once the process has applied the catalog up to the returned
    /// index.
    pub(crate) async fn grant(&self, process: Process, applied: u64) -> Result<u64, Denied> {
        let term = self.leading().ok_or(Denied::NotLeader)?;
        let grant = {
            let state = self.catalog.state();
            if !state.is_registered(&process) {
                return Err(Denied::Unavailable(format!(
                    "{} has not registered this boot",
                    state.name_of(process.node)
                )));
            }
            let grant = self.grants.change(|table| {
                let now = clock::now();
                table.begin_term(term, now);
                table.applied(process, applied);
                (!table.is_left_behind(process, now)).then(|| table.request(process, now))
            });
            let lags = || format!("{} has not caught up with the catalog", state.name_of(process.node));
            grant.ok_or_else(|| Denied::Unavailable(lags()))?
        };
        let period = self.config.timing.renewal();
        let delay = rounds::delay(period, clock::since_shared_tick(period));
        let confirmed = self.grants.rounds().join(delay, self.handles.read_index()).await;
        self.grants.change(|table| match confirmed {
            Ok(read) => table.confirm(grant, read),
            Err(_) => table.refuse(grant),
        });
        confirmed
    }

    /// Records a process's applied index.
    pub(crate) fn record_applied(&self, process: Process, applied: u64) -> Result<(), Denied> {
        self.leading().ok_or(Denied::NotLeader)?;
        let state = self.catalog.state();
        if state.is_registered(&process) && self.grants.read(|table| table.lacks(process, applied)) {
            self.grants.change(|table| table.applied(process, applied));
        }
        Ok(())
    }

    /// Records that a process has released its lease.
    pub(crate) fn record_released(&self, process: Process) -> Result<(), Denied> {
        self.leading().ok_or(Denied::NotLeader)?;
        let state = self.catalog.state();
        if state.is_registered(&process) {
            self.grants.change(|table| table.release(process));
        }
        Ok(())
    }

    /// Admits a node that has no cluster yet. It becomes a learner, and the controller promotes it when it has caught
    /// up. Returns the cluster's ID, and the index of the entry that has added the learner.
    pub(crate) async fn admit(&self, process: Process, name: &str, address: &str) -> Result<(ClusterId, u64), Denied> {
        self.leading().ok_or(Denied::NotLeader)?;
        let raft = self.raft().ok_or(Denied::NotLeader)?;
        let cluster = self.peers.cluster().ok_or_else(|| Denied::Unavailable("not in a cluster yet".to_owned()))?;
        // The cluster may end with this node, and would leave the new member without a voter.
        if self.lifecycle.is_resigning() {
            return Err(Denied::Unavailable("its catalog leader is being reset".to_owned()));
        }
        if warren_store::node_id(name) != process.node {
            return Err(Denied::Refused(format!("the node ID of `{name}` does not match its name")));
        }
        if let Some(node) = self.catalog.state().node(process.node).filter(|node| node.name != name) {
            return Err(Denied::Refused(format!(
                "the names `{name}` and `{}` give the same node id; rename one of the nodes",
                node.name
            )));
        }
        let other_disk = |other: &Process| other.incarnation != process.incarnation;
        if self.liveness.live_process(process.node).as_ref().is_some_and(other_disk) {
            return Err(Denied::Unavailable(format!(
                "a node named `{name}` is already running with another data directory"
            )));
        }
        self.check_release(process, name)?;
        let _guard = self.handles.lock_members().await;
        let membership = raft.server_metrics().borrow().membership_config.clone();
        let id = process.node.0;
        if membership.nodes().any(|(member, _)| *member == id) {
            // The node has a new disk and has lost its votes and acknowledgements, so its old membership
            // must end before a new one begins (§5.5).
            let voters: Vec<u64> = membership.voter_ids().collect();
            if voters.contains(&id) {
                if voters.len() == 1 {
                    return Err(Denied::Refused("the only voter of the catalog cannot lose its disk".to_owned()));
                }
                self.handles.change_members(ChangeMembers::RemoveVoters([id].into()), false).await?;
            } else {
                self.handles.change_members(ChangeMembers::RemoveNodes([id].into()), false).await?;
            }
        }
        let added = self.handles.until_deposed(raft.add_learner(id, BasicNode::new(address), false)).await?;
        tracing::info!(node = name, %address, "a node is joining the cluster");
        Ok((cluster, added.log_id.index))
    }

    /// Refuses a node whose release is older than the cluster version. It would be given replicas and leaders, but could
    /// not read their entries or the catalog's later commands.
    fn check_release(&self, process: Process, name: &str) -> Result<(), Denied> {
        let required = self.catalog.state().version();
        match self.gossip().and_then(|gossip| Some(gossip.roster().borrow().get(&process)?.record.reads)) {
            Some(supported) if supported < required => Err(Denied::Refused(format!(
                "node `{name}` runs an earlier release: it supports catalog version {supported}, but the cluster uses \
                 version {required}; install the release of the other nodes"
            ))),
            None if required > 0 => Err(Denied::Unavailable(format!("gossip has not announced node `{name}` yet"))),
            _ => Ok(()),
        }
    }

    /// Adds a running node as a learner again if it was admitted, but Raft no longer lists it. Until it has registered,
    /// a node that reuses a removed node's name looks like a leftover of that removal, so it can be dropped by mistake.
    /// It already belongs to the cluster then, and does not repeat its join request.
    pub(crate) async fn readmit(&self) -> Result<(), Denied> {
        let Some((raft, gossip)) = self.raft().zip(self.gossip()) else { return Ok(()) };
        let Some(_guard) = self.handles.try_lock_members() else { return Ok(()) };
        let membership = raft.server_metrics().borrow().membership_config.clone();
        let roster = gossip.roster().borrow().clone();
        let dropped = roster.values().map(|seen| &seen.record).find(|record| {
            record.cluster() == self.peers.cluster()
                && !(record.leaving || record.in_doubt)
                && membership.membership().get_node(&record.node).is_none()
                && self.catalog.state().retired().all(|disk| disk != record.process().member())
        });
        if let Some(record) = dropped {
            self.handles.until_deposed(raft.add_learner(record.node, BasicNode::new(record.catalog), false)).await?;
            tracing::info!(node = record.name, address = %record.catalog, "a node is joining the cluster");
        }
        Ok(())
    }

    /// Refuses to demote a voter unless a majority of the others runs. A change of voters takes effect when it is
    /// appended and cannot be withdrawn, so the catalog would stall until the missing voters return.
    fn check_majority_without(&self, raft: &Raft, node: NodeId) -> Result<(), Denied> {
        let mut present = self.gossip().map(|it| it.others_of(self.peers.cluster(), self.node())).unwrap_or_default();
        present.insert(self.node());
        let voters: Vec<NodeId> = raft.server_metrics().borrow().membership_config.voter_ids().map(NodeId).collect();
        let others = voters.into_iter().filter(|voter| *voter != node);
        let (up, down): (Vec<NodeId>, Vec<NodeId>) = others.partition(|voter| present.contains(voter));
        if up.len() > down.len() {
            return Ok(());
        }
        if down.is_empty() {
            return Err(Denied::Refused("it is the only voter; remove the other nodes first".to_owned()));
        }
        let state = self.catalog.state();
        let names: Vec<String> = down.iter().map(|id| state.name_of(*id)).collect();
        Err(Denied::Refused(format!(
            "the remaining nodes would have no majority; start or remove {} first",
            names.join(" or ")
        )))
    }

    /// Removes a node from the cluster permanently: from the catalog, then from Raft.
    pub(crate) async fn remove_node(&self, node: NodeId, force: bool) -> Result<Outcomes, Denied> {
        self.leading().ok_or(Denied::NotLeader)?;
        let raft = self.raft().ok_or(Denied::NotLeader)?;
        // This process always counts as alive, but has not registered if it only runs in order to resign.
        let mut live = self.liveness.live_list();
        live.retain(|process| self.catalog.state().is_registered(process));
        if live.iter().any(|process| process.node == node) {
            return Err(Denied::Refused("the node is running; stop it first".to_owned()));
        }
        if !force {
            self.catalog.state().check_running_copies(node, &live).map_err(Denied::Refused)?;
        }
        let forget = Command::Forget { node, live, force };
        let disk = self.catalog.state().node(node).map(|node| node.process.member());
        let extension = Duration::from_micros(self.catalog.state().lease_extension().awaited);
        if disk.is_some_and(|disk| self.grants.read(|table| table.holds(disk, clock::now(), extension))) {
            return Err(Denied::Unavailable("the node still holds a lease".to_owned()));
        }
        // Operators may stop another node as soon as the catalog shows the removal. A decommissioned catalog leader is
        // still a voter, so demote it first; otherwise the majority could be lost.
        // The same holds for a node that resigns, which cannot restart once it is forgotten.
        let is_present = self.handles.roster().is_some_and(|roster| roster.borrow().keys().any(|it| it.node == node));
        let resigns = is_present && unblocked(|| self.catalog.state().clone().apply(&forget).0.is_ok());
        if resigns || self.catalog.state().balancing().is_dismissed(node) {
            let _guard = self.handles.lock_members().await;
            if raft.server_metrics().borrow().membership_config.voter_ids().any(|voter| voter == node.0) {
                self.check_majority_without(raft, node)?;
                self.handles.change_members(ChangeMembers::RemoveVoters([node.0].into()), true).await?;
            }
        }
        // The catalog refuses if the node has the last copy of a queue. The node then also stays in Raft.
        let outcomes = self.write(vec![forget]).await?.outcomes;
        if outcomes.iter().all(Result::is_ok) {
            let _guard = self.handles.lock_members().await;
            let membership = raft.server_metrics().borrow().membership_config.clone();
            if membership.voter_ids().any(|voter| voter == node.0) {
                self.handles.change_members(ChangeMembers::RemoveVoters([node.0].into()), false).await?;
            } else if membership.nodes().any(|(member, _)| *member == node.0) {
                self.handles.change_members(ChangeMembers::RemoveNodes([node.0].into()), false).await?;
            }
        }
        Ok(outcomes)
    }
}

pub(crate) fn stopped() -> Denied {
    Denied::Unavailable("membership has stopped".to_owned())
}

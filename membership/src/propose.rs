//! How a command gets into the catalog. Each node gathers the proposals of its callers into batches
//! and sends them to the Raft leader, again and again until one answers ([`forward`]). The leader
//! gathers the batches of all nodes into log entries ([`write()`]). So one round trip and one write
//! serve many commands.
//!
//! A batch whose answer is lost is proposed again. Commands are made so that this does no harm:
//! declaring twice has the effect of declaring once, and a compare-and-set fails the second time.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use warren_catalog::{Command, Outcome, Refusal};
use warren_peer::catalog::{ForgetRequest, Payload};
use warren_replication::types::NodeId;

use crate::core::Core;
use crate::raft::{Batch, LogId, Outcomes};
use crate::raft_leader::{Denied, stopped};

/// The most commands in one batch.
const BATCH: usize = 512;
/// The most batches of a node that are on their way to the leader.
const FORWARDED: usize = 32;
/// How long the next batch waits for the answer to the one before, and grows meanwhile. It is short,
/// because that answer may wait for the end of a lease, and the next batch may be an election.
const GATHER: Duration = Duration::from_millis(5);
/// The most entries in progress in Raft: one is written while the next one is gathered.
const WRITTEN: usize = 2;
/// How many proposals can wait to be gathered. When there are more, callers wait.
pub(crate) const QUEUED: usize = 4096;
/// How long to wait before asking a leader again, unless another one is elected first.
const PAUSE: Duration = Duration::from_millis(20);
/// How long a leader may take for one batch. It answers when all lease holders have applied it,
/// which takes no longer than a lease.
const ANSWER: Duration = Duration::from_secs(3);

/// Why a proposal failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// The catalog has refused the command.
    #[error("{0}")]
    Refused(Refusal),
    /// No leader with a majority was found in time. The command may still be applied: check the state, or
    /// propose it again.
    #[error("the catalog cannot be written: {0}")]
    Unavailable(String),
    /// This node may not write to the catalog: it belongs to another cluster, or was removed from this one.
    #[error("{0}")]
    Denied(String),
    /// Membership has stopped.
    #[error("membership has stopped")]
    Stopped,
}

/// A command, and where its outcome goes.
pub(crate) struct Proposal {
    pub(crate) command: Command,
    pub(crate) deadline: Instant,
    pub(crate) answer: oneshot::Sender<Result<Outcome, ProposeError>>,
}

/// A batch for the leader to write.
pub(crate) struct Write {
    pub(crate) commands: Vec<Command>,
    pub(crate) answer: oneshot::Sender<Result<Written, Denied>>,
}

/// A batch that was committed and applied here.
pub(crate) struct Written {
    pub(crate) log_id: LogId,
    pub(crate) outcomes: Outcomes,
}

/// The outcomes of a batch, and the log index at which it is in the catalog.
pub(crate) struct Answered {
    pub(crate) outcomes: Outcomes,
    index: u64,
}

/// Sends this node's proposals to the leader.
pub(crate) async fn forward(core: Arc<Core>, mut inbox: mpsc::Receiver<Proposal>) {
    let permits = Arc::new(Semaphore::new(FORWARDED));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let mut batch = Vec::new();
        if inbox.recv_many(&mut batch, BATCH).await == 0 {
            return;
        }
        let core = core.clone();
        let settled = tokio::spawn(async move {
            settle(&core, batch).await;
            drop(permit);
        });
        let _ = tokio::time::timeout(GATHER, settled).await;
    }
}

/// Proposes a batch until it is answered or its time is up.
async fn settle(core: &Core, batch: Vec<Proposal>) {
    let Some(deadline) = batch.iter().map(|proposal| proposal.deadline).max() else { return };
    let commands: Vec<Command> = batch.iter().map(|proposal| proposal.command.clone()).collect();
    let result = match persist(core, commands, deadline).await {
        // The caller expects to find the result on this node. But the leader waits only for nodes with a
        // lease, and this node may have lost its lease.
        Ok(answered) => match tokio::time::timeout_at(deadline, core.applies(answered.index)).await {
            Ok(()) => Ok(answered.outcomes),
            Err(_) => Err(ProposeError::Unavailable(
                "the change is committed, but this node has not applied it yet".to_owned(),
            )),
        },
        Err(error) => Err(error),
    };
    match result {
        Ok(outcomes) => {
            for (proposal, outcome) in batch.into_iter().zip(outcomes) {
                // The caller may have gone away.
                let _ = proposal.answer.send(outcome.map_err(ProposeError::Refused));
            }
        }
        Err(error) => {
            for proposal in batch {
                let _ = proposal.answer.send(Err(error.clone()));
            }
        }
    }
}

/// Proposes commands until they are answered or the deadline has passed.
pub(crate) async fn persist(core: &Core, commands: Vec<Command>, deadline: Instant) -> Result<Answered, ProposeError> {
    loop {
        let denied = match attempt(core, &commands, deadline).await {
            Ok(answered) => return Ok(answered),
            Err(Denied::Refused(why)) => return Err(ProposeError::Denied(why)),
            Err(denied) => denied,
        };
        if Instant::now() + PAUSE >= deadline {
            return Err(ProposeError::Unavailable(denied.to_string()));
        }
        core.leader_moves(PAUSE).await;
    }
}

async fn attempt(core: &Core, commands: &[Command], deadline: Instant) -> Result<Answered, Denied> {
    let Some(leader) = core.leader() else { return Err(Denied::Unavailable("no leader is known".to_owned())) };
    let until = deadline.min(Instant::now() + ANSWER);
    let answered = async {
        if leader == core.node() {
            let written = core.write(commands.to_vec()).await?;
            return Ok(Answered { outcomes: written.outcomes, index: written.log_id.index });
        }
        let answer = core.ask_to_write(leader, commands).await?;
        if answer.outcomes.len() == commands.len() {
            Ok(answer)
        } else {
            Err(Denied::Unavailable("the response has the wrong length".to_owned()))
        }
    };
    tokio::time::timeout_at(until, answered)
        .await
        .unwrap_or_else(|_| Err(Denied::Unavailable(format!("no response from the leader, node {leader}"))))
}

impl Core {
    async fn ask_to_write(&self, leader: NodeId, commands: &[Command]) -> Result<Answered, Denied> {
        let body = postcard::to_stdvec(commands).map_err(|error| Denied::Refused(error.to_string()))?;
        let mut client = self.peers.client(leader).map_err(|error| Denied::Unavailable(error.to_string()))?;
        let payload = Payload { header: Some(self.peers.header(leader)), body: body.into(), index: 0 };
        let answer = client.propose(payload).await.map_err(Denied::from)?.into_inner();
        let outcomes = postcard::from_bytes(&answer.body).map_err(|error| Denied::Unavailable(error.to_string()))?;
        Ok(Answered { outcomes, index: answer.index })
    }

    /// Waits until this node has applied the catalog up to an index.
    async fn applies(&self, index: u64) {
        // This fails only when the node ends.
        let _ = self.catalog.applied().wait_for(|applied| *applied >= index).await;
    }

    /// Waits until another leader is known, for at most this long.
    pub(crate) async fn leader_moves(&self, at_most: Duration) {
        let Some(raft) = self.raft() else {
            tokio::time::sleep(at_most).await;
            return;
        };
        let mut metrics = raft.server_metrics();
        let before = metrics.borrow_and_update().current_leader;
        let moved = metrics.wait_for(|metrics| metrics.current_leader != before);
        // The caller tries again in either case.
        let _ = tokio::time::timeout(at_most, moved).await;
    }
}

/// Asks the leader to remove a node from the cluster.
pub(crate) async fn forget(core: &Core, node: NodeId, force: bool, deadline: Instant) -> Result<(), ProposeError> {
    loop {
        let asked = async {
            let leader = core.leader().ok_or_else(|| Denied::Unavailable("no leader is known".to_owned()))?;
            if leader == core.node() {
                return core.expel(node, force).await;
            }
            let mut client = core.peers.client(leader).map_err(|error| Denied::Unavailable(error.to_string()))?;
            let request = ForgetRequest { header: Some(core.peers.header(leader)), node: node.0, force };
            let answer = client.forget(request).await?.into_inner();
            postcard::from_bytes(&answer.body).map_err(|error| Denied::Unavailable(error.to_string()))
        };
        let answered = tokio::time::timeout_at(deadline, asked).await;
        match answered.unwrap_or_else(|_| Err(Denied::Unavailable("no response".to_owned()))) {
            Ok(outcomes) => {
                let refusal = outcomes.into_iter().find_map(Result::err);
                return refusal.map_or(Ok(()), |refusal| Err(ProposeError::Refused(refusal)));
            }
            Err(Denied::Refused(why)) => return Err(ProposeError::Denied(why)),
            Err(denied) if Instant::now() + PAUSE >= deadline => {
                return Err(ProposeError::Unavailable(denied.to_string()));
            }
            Err(_) => core.leader_moves(PAUSE).await,
        }
    }
}

/// Writes the batches that reach this node as the Raft leader.
pub(crate) async fn write(core: Arc<Core>, mut inbox: mpsc::Receiver<Write>) {
    let permits = Arc::new(Semaphore::new(WRITTEN));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let mut writes = Vec::new();
        if inbox.recv_many(&mut writes, BATCH).await == 0 {
            return;
        }
        let mut commands = Vec::new();
        let mut shares = Vec::with_capacity(writes.len());
        for write in writes {
            shares.push((write.commands.len(), write.answer));
            commands.extend(write.commands);
        }
        let Some(raft) = core.raft().cloned() else {
            deny(shares, &Denied::NotLeader);
            continue;
        };
        match raft.client_write_ff(Batch(commands)).await {
            Ok(receiver) => {
                tokio::spawn(async move {
                    match receiver.await {
                        Ok(Ok(response)) => divide(shares, response.log_id, response.data),
                        Ok(Err(error)) => deny(shares, &Denied::from(openraft::error::RaftError::APIError(error))),
                        Err(_) => deny(shares, &stopped()),
                    }
                    drop(permit);
                });
            }
            Err(_) => deny(shares, &stopped()),
        }
    }
}

type Share = (usize, oneshot::Sender<Result<Written, Denied>>);

fn divide(shares: Vec<Share>, log_id: LogId, outcomes: Outcomes) {
    let mut outcomes = outcomes.into_iter();
    for (count, answer) in shares {
        let outcomes = outcomes.by_ref().take(count).collect();
        let _ = answer.send(Ok(Written { log_id, outcomes }));
    }
}

fn deny(shares: Vec<Share>, denied: &Denied) {
    for (_, answer) in shares {
        let _ = answer.send(Err(denied.clone()));
    }
}

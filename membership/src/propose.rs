//! Proposals. Each node collects its callers' commands into batches and sends them to the Raft leader, retrying until a
//! leader responds ([`forward`]). The leader combines the batches of all nodes into log entries ([`write()`]). One
//! round trip and one write therefore serve many commands.
//!
//! A batch is proposed again if its response is late or lost. Its commands have IDs, so the catalog applies each only
//! once and repeats its result. Before catalog version 9 they have none, and a repetition is applied again. The commands
//! with which a node joins and leaves need none, because they are idempotent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use warren_catalog::{Capability, Command, Outcome, ProposalId, Refusal};
use warren_peer::catalog::ForgetRequest;
use warren_types::NodeId;

use crate::core::Core;
use crate::forks::Call;
use crate::raft::{Batch, LogId, Outcomes};
use crate::raft_leader::{Denied, stopped};
use crate::read_index::Readers;

/// The maximum number of commands in one batch.
const MAX_BATCH: usize = 512;
/// The maximum number of batches that a node has in flight to the leader.
const MAX_BATCHES_IN_FLIGHT: usize = 32;
/// How long the next batch accumulates while it waits for the response to the previous one. It is short, because that
/// response may wait for a lease to expire, and the next batch may contain an election.
const LINGER: Duration = Duration::from_millis(5);
/// The maximum number of entries in progress in Raft: one is written while the next one accumulates.
const MAX_WRITES_IN_FLIGHT: usize = 2;
/// The capacity of the proposal queue. Callers wait when it is full.
const QUEUE_CAPACITY: usize = 4096;
/// The retry delay. A change of leader ends it early.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The timeout for one batch. The leader responds when all lease holders have applied it, which takes no longer than a
/// lease.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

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

/// The queues through which this node's callers write to the catalog and wait for current reads.
pub(crate) struct Proposals {
    to_forward: mpsc::Sender<Proposal>,
    to_write: mpsc::Sender<Write>,
    readers: Readers,
}

/// The receiving ends of [`Proposals`].
pub(crate) struct Inboxes {
    /// For [`forward`].
    pub(crate) proposals: mpsc::Receiver<Proposal>,
    /// For [`write()`].
    pub(crate) writes: mpsc::Receiver<Write>,
}

impl Proposals {
    pub(crate) fn new() -> (Self, Inboxes) {
        let (to_forward, proposals) = mpsc::channel(QUEUE_CAPACITY);
        let (to_write, writes) = mpsc::channel(QUEUE_CAPACITY);
        (Self { to_forward, to_write, readers: Readers::default() }, Inboxes { proposals, writes })
    }

    /// Queues a command for the leader, and waits for its outcome.
    pub(crate) async fn submit(&self, command: Command, deadline: Instant) -> Result<Outcome, ProposeError> {
        let (answer, answered) = oneshot::channel();
        let proposal = Proposal { command, deadline, answer };
        self.to_forward.send(proposal).await.map_err(|_| ProposeError::Stopped)?;
        answered.await.unwrap_or(Err(ProposeError::Stopped))
    }

    /// Queues a batch for this node's own Raft log, and waits until it is committed and applied here.
    pub(crate) async fn write(&self, commands: Vec<Command>) -> Result<Written, Denied> {
        let (answer, written) = oneshot::channel();
        self.to_write.send(Write { commands, answer }).await.map_err(|_| stopped())?;
        written.await.map_err(|_| stopped())?
    }

    pub(crate) fn readers(&self) -> &Readers {
        &self.readers
    }
}

/// A command, and the channel for its outcome.
pub(crate) struct Proposal {
    command: Command,
    deadline: Instant,
    answer: oneshot::Sender<Result<Outcome, ProposeError>>,
}

/// A batch for the leader to write.
pub(crate) struct Write {
    commands: Vec<Command>,
    answer: oneshot::Sender<Result<Written, Denied>>,
}

/// A batch that was committed and applied here.
pub(crate) struct Written {
    pub(crate) log_id: LogId,
    pub(crate) outcomes: Outcomes,
}

/// The outcomes of a batch, and the index of its log entry.
pub(crate) struct BatchResponse {
    pub(crate) outcomes: Outcomes,
    index: u64,
}

/// Sends this node's proposals to the leader.
pub(crate) async fn forward(core: Arc<Core>, mut inbox: mpsc::Receiver<Proposal>) {
    let permits = Arc::new(Semaphore::new(MAX_BATCHES_IN_FLIGHT));
    // The number of the next command, and that of the first command of each batch in flight.
    let mut next = 0;
    let in_flight = Arc::new(Mutex::new(BTreeSet::new()));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let mut batch = Vec::new();
        if inbox.recv_many(&mut batch, MAX_BATCH).await == 0 {
            return;
        }
        let core = core.clone();
        let in_flight = in_flight.clone();
        let first = next;
        next += batch.len() as u64;
        let floor = {
            let mut in_flight = in_flight.lock();
            in_flight.insert(first);
            in_flight.first().copied().unwrap_or(first)
        };
        let submitted = tokio::spawn(async move {
            submit_batch(&core, batch, ProposalId { process: core.process(), number: first, floor }).await;
            in_flight.lock().remove(&first);
            drop(permit);
        });
        let _ = tokio::time::timeout(LINGER, submitted).await;
    }
}

/// Proposes a batch and sends each outcome to its caller. The commands get consecutive IDs from `first` on.
async fn submit_batch(core: &Core, batch: Vec<Proposal>, first: ProposalId) {
    let Some(deadline) = batch.iter().map(|proposal| proposal.deadline).max() else { return };
    let has_ids = core.catalog.state().supports(Capability::ProposalIds);
    let identified = |(number, proposal): (u64, &Proposal)| match proposal.command.clone() {
        command if has_ids => Command::Identified { id: ProposalId { number, ..first }, command: Box::new(command) },
        command => command,
    };
    let commands = (first.number..).zip(&batch).map(identified).collect();
    let result = match propose_with_retries(core, commands, deadline).await {
        // The caller expects to read its write on this node. But the leader waits only for lease holders, and this node
        // may have lost its lease.
        Ok(answered) => match core.delays.timeout_at(deadline, core.catalog.await_applied(answered.index)).await {
            Ok(()) => Ok(answered.outcomes),
            Err(_) => Err(ProposeError::Unavailable(
                "the change is committed, but this node has not applied it yet".to_owned(),
            )),
        },
        Err(error) => Err(error),
    };
    warren_tasks::delays::point("catalog-reply").await;
    match result {
        Ok(outcomes) => {
            for (proposal, outcome) in batch.into_iter().zip(outcomes) {
                // The caller may have been cancelled.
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

/// Proposes commands, and retries until a leader responds or the deadline passes.
pub(crate) async fn propose_with_retries(
    core: &Core,
    commands: Vec<Command>,
    deadline: Instant,
) -> Result<BatchResponse, ProposeError> {
    loop {
        let denied = match attempt(core, &commands, deadline).await {
            Ok(answered) => return Ok(answered),
            Err(Denied::Refused(why)) => return Err(ProposeError::Denied(why)),
            Err(denied) => denied,
        };
        if Instant::now() + RETRY_DELAY >= deadline + core.delays.allowance() {
            return Err(ProposeError::Unavailable(denied.to_string()));
        }
        warren_types::rare::reached("catalog-proposal-is-repeated");
        core.handles.await_leader_change(RETRY_DELAY).await;
    }
}

async fn attempt(core: &Core, commands: &[Command], deadline: Instant) -> Result<BatchResponse, Denied> {
    let Some(leader) = core.leader() else { return Err(Denied::Unavailable("no leader is known".to_owned())) };
    // The leader may have to wait for a silent node's lease, which is still extended after the allowance has ended.
    let extension = Duration::from_micros(core.catalog.lease_extension().borrow().awaited);
    let until = deadline.min(Instant::now() + REQUEST_TIMEOUT) + extension;
    let answered = async {
        if leader == core.node() {
            let written = core.write(commands.to_vec()).await?;
            return Ok(BatchResponse { outcomes: written.outcomes, index: written.log_id.index });
        }
        let answer = core.send_to_leader(leader, commands).await?;
        if answer.outcomes.len() == commands.len() {
            Ok(answer)
        } else {
            Err(Denied::Unavailable("the response has the wrong length".to_owned()))
        }
    };
    tokio::select! {
        answer = core.delays.timeout_at(until, answered) => answer.unwrap_or_else(|_| {
            let leader = core.catalog.state().name_of(leader);
            Err(Denied::Unavailable(format!("no response from the leader, {leader}")))
        }),
        () = core.handles.await_successor(leader) => Err(Denied::NotLeader),
    }
}

impl Core {
    async fn send_to_leader(&self, leader: NodeId, commands: &[Command]) -> Result<BatchResponse, Denied> {
        let body = postcard::to_stdvec(commands).map_err(|error| Denied::Refused(error.to_string()))?;
        let answer = self.call(leader, Call::Propose, body).await?;
        let outcomes = postcard::from_bytes(&answer.body).map_err(|error| Denied::Unavailable(error.to_string()))?;
        Ok(BatchResponse { outcomes, index: answer.index })
    }
}

/// Asks the leader to remove a node from the cluster.
pub(crate) async fn forget(core: &Core, node: NodeId, force: bool, deadline: Instant) -> Result<(), ProposeError> {
    let was_member = core.catalog.state().node(node).is_some();
    loop {
        let asked = async {
            let leader = core.leader().ok_or_else(|| Denied::Unavailable("no leader is known".to_owned()))?;
            if leader == core.node() {
                return core.remove_node(node, force).await;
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
                // An attempt whose response was lost may have removed the node.
                let is_removed = was_member && core.catalog.state().node(node).is_none();
                return refusal.filter(|_| !is_removed).map_or(Ok(()), |refusal| Err(ProposeError::Refused(refusal)));
            }
            Err(Denied::Refused(why)) => return Err(ProposeError::Denied(why)),
            Err(denied) if Instant::now() + RETRY_DELAY >= deadline => {
                return Err(ProposeError::Unavailable(denied.to_string()));
            }
            Err(_) => core.handles.await_leader_change(RETRY_DELAY).await,
        }
    }
}

/// Writes the batches that reach this node as the Raft leader.
pub(crate) async fn write(core: Arc<Core>, mut inbox: mpsc::Receiver<Write>) {
    let permits = Arc::new(Semaphore::new(MAX_WRITES_IN_FLIGHT));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let mut writes = Vec::new();
        if inbox.recv_many(&mut writes, MAX_BATCH).await == 0 {
            return;
        }
        let mut commands = Vec::new();
        let mut waiters = Vec::with_capacity(writes.len());
        for write in writes {
            waiters.push((write.commands.len(), write.answer));
            commands.extend(write.commands);
        }
        let Some(raft) = core.raft().cloned() else {
            deny(waiters, &Denied::NotLeader);
            continue;
        };
        let _guard = core.succession.lock_appends().await;
        match raft.client_write_ff(Batch(commands)).await {
            Ok(receiver) => {
                let core = core.clone();
                tokio::spawn(async move {
                    let result = async {
                        let applied = receiver.await.map_err(|_| stopped())?;
                        applied.map_err(|error| Denied::from(openraft::error::RaftError::APIError(error)))
                    };
                    match core.handles.until_deposed(result).await {
                        Ok(response) => distribute_outcomes(waiters, response.log_id, response.data),
                        Err(denied) => deny(waiters, &denied),
                    }
                    drop(permit);
                });
            }
            Err(_) => deny(waiters, &stopped()),
        }
    }
}

type Waiter = (usize, oneshot::Sender<Result<Written, Denied>>);

fn distribute_outcomes(waiters: Vec<Waiter>, log_id: LogId, outcomes: Outcomes) {
    let mut outcomes = outcomes.into_iter();
    for (count, answer) in waiters {
        let outcomes = outcomes.by_ref().take(count).collect();
        let _ = answer.send(Ok(Written { log_id, outcomes }));
    }
}

fn deny(waiters: Vec<Waiter>, denied: &Denied) {
    for (_, answer) in waiters {
        let _ = answer.send(Err(denied.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_after_the_writer_has_stopped_may_be_retried() {
        let (proposals, inboxes) = Proposals::new();
        drop(inboxes);
        assert!(matches!(proposals.write(Vec::new()).await, Err(Denied::Unavailable(_))));
    }
}

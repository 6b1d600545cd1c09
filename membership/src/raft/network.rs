//! Raft's calls to the other nodes, over the channels of [`Peers`](crate::peers::Peers).

use std::sync::Arc;
use std::time::Duration;

use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{AnyError, BasicNode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use warren_types::NodeId;

use super::TypeConfig;
use crate::core::Core;
use crate::delays::MAX_ALLOWANCE;
use crate::elections::time_for_writes;
use crate::forks::Call;
use crate::heartbeats::Carrier;

/// The retry delay for an unreachable node.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The timeout of an append, without the receiver's writes.
const APPEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Long, because the next election does not wait for it, and a late vote still counts until then.
const VOTE_TIMEOUT: Duration = MAX_ALLOWANCE;
/// The timeout for one chunk of a snapshot, including its fsync at the receiver.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates a [`Connection`] to each node.
pub(crate) struct Network(pub(crate) Arc<Core>);

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Connection {
        let target = NodeId(target);
        self.0.peers.set_joined_address(target, &node.addr);
        Connection { core: self.0.clone(), target }
    }
}

/// Raft's connection to one node.
pub(crate) struct Connection {
    core: Arc<Core>,
    target: NodeId,
}

type Failed<E> = RPCError<u64, BasicNode, E>;

impl Connection {
    /// The receiver's write time, as it reports it.
    fn write_time(&self) -> Duration {
        let Some(roster) = self.core.handles.roster() else { return Duration::ZERO };
        let roster = roster.borrow();
        let of_target = roster.iter().filter(|(process, _)| process.node == self.target);
        of_target.map(|(_, seen)| seen.report.write_time()).max().unwrap_or_default()
    }

    async fn call<Q: Serialize, A: DeserializeOwned, E: std::error::Error>(
        &self,
        call: Call,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, Failed<E>> {
        let unreachable = |error: &dyn std::error::Error| {
            RPCError::Unreachable(Unreachable::new(&AnyError::error(error.to_string())))
        };
        let body = postcard::to_stdvec(request).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        let timeout = timeout + time_for_writes(self.write_time());
        let response = self.core.delays.timeout(timeout, self.core.call(self.target, call, body)).await;
        let response = response.map_err(|elapsed| RPCError::Network(NetworkError::new(&elapsed)))?;
        let response = response.map_err(|status| unreachable(&status))?;
        postcard::from_bytes(&response.body).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }
}

impl RaftNetwork<TypeConfig> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failed<RaftError<u64>>> {
        if self.core.succession.is_giving_way() {
            return Err(RPCError::Unreachable(Unreachable::new(&AnyError::error("this leader is giving way"))));
        }
        let began = Instant::now();
        let response = self.call(Call::Append, &request, APPEND_TIMEOUT).await?;
        if began.elapsed() <= self.core.config.timing.tolerance {
            self.core.heartbeats.record(self.target, Carrier::Append);
        }
        Ok(response)
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failed<RaftError<u64, InstallSnapshotError>>> {
        let response: SnapshotAnswer = self.call(Call::Snapshot, &request, SNAPSHOT_TIMEOUT).await?;
        response.map_err(|error| {
            RPCError::RemoteError(openraft::error::RemoteError::new(self.target.0, RaftError::APIError(error)))
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, Failed<RaftError<u64>>> {
        let response: VoteResponse<u64> = self.call(Call::Vote, &request, VOTE_TIMEOUT).await?;
        if response.last_log_id > request.last_log_id {
            self.core.succession.note_log_is_behind();
        }
        Ok(response)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY_DELAY))
    }
}

/// The response to a snapshot chunk. A receiver that expects a different chunk returns an error, and the sender
/// restarts the transfer.
pub(crate) type SnapshotAnswer = Result<InstallSnapshotResponse<u64>, InstallSnapshotError>;

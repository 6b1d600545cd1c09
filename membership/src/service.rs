//! The catalog's gRPC service. It checks the cluster and the target node of each call, and dispatches the call to Raft
//! or to the leader's handlers.

use std::net::SocketAddr;
use std::sync::Arc;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use warren_catalog::Command;
use warren_peer::catalog::catalog_server::{Catalog, CatalogServer};
use warren_peer::catalog::{
    AppliedReport, ForgetRequest, Greeting, Header, JoinReply, JoinRequest, LeaseReply, LeaseRequest, Nothing, Payload,
    Process as WireProcess, SuspectReport,
};
use warren_store::ClusterId;
use warren_types::{Boot, Incarnation, NodeId, Process};

use crate::clock;
use crate::core::Core;
use crate::heartbeats::Carrier;
use crate::peers::MAX_MESSAGE;
use crate::raft::network::SnapshotAnswer;
use crate::raft::{Raft, TypeConfig};

/// The service of one node.
pub(crate) struct Service {
    core: Arc<Core>,
    /// After startup, Raft behaves as if it had just had contact with its last leader, and rejects vote requests until
    /// this time.
    votes_from: Instant,
}

impl Service {
    /// To be called once Raft has started.
    pub(crate) fn server(core: Arc<Core>) -> CatalogServer<Self> {
        let votes_from = Instant::now() + core.config.timing.raft_lease;
        let server = CatalogServer::new(Self { core, votes_from });
        server.max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE)
    }

    /// Accepts only calls from the same cluster that are addressed to this node. A node without a cluster accepts none,
    /// because they are addressed to an earlier owner of its name or address.
    fn check(&self, header: Option<Header>) -> Result<(), Status> {
        let header = self.addressed(header)?;
        match self.core.peers.cluster() {
            Some(own) if own.0 == header.cluster => Ok(()),
            Some(own) => {
                Err(Status::failed_precondition(wrong_cluster(ClusterId(header.cluster), own, self.core.address())))
            }
            None => Err(Status::unavailable(format!("{} belongs to no cluster yet", self.core.config.node_name))),
        }
    }

    fn addressed(&self, header: Option<Header>) -> Result<Header, Status> {
        let header = header.ok_or_else(|| Status::invalid_argument("no header"))?;
        if header.to != 0 && header.to != self.core.node().0 {
            let wanted = self.core.catalog.state().name_of(NodeId(header.to));
            return Err(Status::unavailable(format!("this is {}, not {wanted}", self.core.config.node_name)));
        }
        Ok(header)
    }

    /// Checks a request without a body, and returns its sender.
    fn sender(&self, request: Request<Payload>) -> Result<NodeId, Status> {
        let header = request.into_inner().header;
        self.check(header)?;
        Ok(NodeId(header.map_or(0, |header| header.from)))
    }

    fn raft(&self) -> Result<&Raft, Status> {
        self.core.raft().ok_or_else(|| Status::unavailable("starting"))
    }

    /// Decodes a request from a node with the same history. `term` returns the term of a Raft request.
    fn payload<Q: DeserializeOwned>(
        &self,
        request: Request<Payload>,
        term: fn(&Q) -> Option<u64>,
    ) -> Result<Q, Status> {
        let payload = request.into_inner();
        self.check(payload.header)?;
        let decoded =
            postcard::from_bytes(&payload.body).map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.core.check_history(&payload, term(&decoded))?;
        Ok(decoded)
    }
}

/// The message for a caller from another cluster.
pub(crate) fn wrong_cluster(caller: ClusterId, own: ClusterId, address: SocketAddr) -> String {
    format!("this data directory belongs to cluster {caller}, the cluster at {address} is {own}")
}

fn answer<A: Serialize>(answer: &A) -> Result<Response<Payload>, Status> {
    let body = postcard::to_stdvec(answer).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::new(Payload { body: body.into(), ..Payload::default() }))
}

fn failed(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

/// A process as it is sent over the network.
pub(crate) fn to_wire(process: Process, header: Option<Header>) -> WireProcess {
    WireProcess { header, node: process.node.0, incarnation: process.incarnation.0, boot: process.boot.0 }
}

fn from_wire(process: Option<WireProcess>) -> Result<(Process, Option<Header>), Status> {
    let process = process.ok_or_else(|| Status::invalid_argument("no process"))?;
    let known =
        Process { node: NodeId(process.node), incarnation: Incarnation(process.incarnation), boot: Boot(process.boot) };
    Ok((known, process.header))
}

#[tonic::async_trait]
impl Catalog for Service {
    async fn append_entries(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let rpc = self.payload(request, |rpc: &AppendEntriesRequest<TypeConfig>| Some(rpc.vote.leader_id.term))?;
        let leader = NodeId(rpc.vote.leader_id.node_id);
        let contact = self.core.liveness.begin_contact();
        let answered = self.raft()?.append_entries(rpc).await.map_err(failed)?;
        if !matches!(answered, AppendEntriesResponse::HigherVote(_)) {
            contact.confirm();
            self.core.heartbeats.record(leader, Carrier::Append);
        }
        answer(&answered)
    }

    async fn vote(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let rpc = self.payload(request, |rpc: &VoteRequest<u64>| Some(rpc.vote.leader_id.term))?;
        let _guard = self.core.succession.begin_voting().await;
        if !crate::join::has_own_membership(&self.core).await {
            return Err(Status::unavailable("this node has a new disk, and has not caught up yet"));
        }
        // A delayed response costs the candidate less than a second election.
        if Instant::now() <= self.votes_from {
            tokio::time::sleep_until(self.votes_from).await;
        }
        // The candidate may have detected the leader's crash slightly before this node, whose Raft would reject the
        // vote until it campaigns itself or its lease expires.
        if let Some(leader) = self.core.leader().filter(|leader| *leader != self.core.node()) {
            let mut metrics = self.raft()?.server_metrics();
            let is_over = metrics.wait_for(|metrics| metrics.current_leader != Some(leader.0));
            let lease_end = self.core.liveness.last_leader_contact() + self.core.config.timing.raft_lease;
            let _ = tokio::time::timeout_at(lease_end, is_over).await;
        }
        answer(&self.raft()?.vote(rpc).await.map_err(failed)?)
    }

    async fn install_snapshot(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let rpc = self.payload(request, |rpc: &InstallSnapshotRequest<TypeConfig>| Some(rpc.vote.leader_id.term))?;
        let answered: SnapshotAnswer = match self.raft()?.install_snapshot(rpc).await {
            Ok(installed) => Ok(installed),
            Err(openraft::error::RaftError::APIError(mismatch)) => Err(mismatch),
            Err(error) => return Err(failed(error)),
        };
        answer(&answered)
    }

    async fn propose(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let commands: Vec<Command> = self.payload(request, |_| None)?;
        let written = self.core.write(commands).await?;
        let mut answer = answer(&written.outcomes)?;
        answer.get_mut().index = written.log_id.index;
        Ok(answer)
    }

    async fn lease(&self, request: Request<LeaseRequest>) -> Result<Response<LeaseReply>, Status> {
        let request = request.into_inner();
        let (process, header) = from_wire(request.process)?;
        self.check(header)?;
        let read_index = self.core.grant(process, request.applied).await?;
        Ok(Response::new(LeaseReply { read_index }))
    }

    async fn read_index(&self, request: Request<WireProcess>) -> Result<Response<LeaseReply>, Status> {
        self.check(request.into_inner().header)?;
        Ok(Response::new(LeaseReply { read_index: self.core.handles.read_index().await? }))
    }

    async fn applied(&self, request: Request<AppliedReport>) -> Result<Response<Nothing>, Status> {
        let request = request.into_inner();
        let (process, header) = from_wire(request.process)?;
        self.check(header)?;
        self.core.record_applied(process, request.applied)?;
        Ok(Response::new(Nothing {}))
    }

    async fn release(&self, request: Request<WireProcess>) -> Result<Response<Nothing>, Status> {
        let (process, header) = from_wire(Some(request.into_inner()))?;
        self.check(header)?;
        self.core.record_released(process)?;
        Ok(Response::new(Nothing {}))
    }

    async fn suspect(&self, request: Request<SuspectReport>) -> Result<Response<Nothing>, Status> {
        let request = request.into_inner();
        self.check(request.header)?;
        let from = request.header.map_or(NodeId(0), |header| NodeId(header.from));
        let (suspect, _) = from_wire(request.suspect)?;
        self.core.liveness.reported(suspect, from);
        Ok(Response::new(Nothing {}))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let request = request.into_inner();
        let header = self.addressed(request.header)?;
        match self.core.peers.cluster() {
            Some(own) if header.cluster != 0 && header.cluster != own.0 => {
                let why = wrong_cluster(ClusterId(header.cluster), own, self.core.address());
                return Err(Status::failed_precondition(why));
            }
            _ => {}
        }
        let (process, _) = from_wire(request.process)?;
        let (cluster, admitted) = self.core.admit(process, &request.name, &request.address).await?;
        Ok(Response::new(JoinReply { cluster: cluster.0, admitted }))
    }

    async fn check_member(&self, request: Request<WireProcess>) -> Result<Response<Nothing>, Status> {
        let (process, header) = from_wire(Some(request.into_inner()))?;
        // A node of another cluster may have taken over this address, and its refusal must not count.
        self.check(header).map_err(failed)?;
        self.core.catalog.check_member(process)?;
        Ok(Response::new(Nothing {}))
    }

    async fn history(&self, request: Request<WireProcess>) -> Result<Response<Payload>, Status> {
        self.check(request.into_inner().header)?;
        answer(&*self.core.catalog.history.lock())
    }

    async fn echo(&self, request: Request<Payload>) -> Result<Response<Payload>, Status> {
        let Payload { header, body, .. } = request.into_inner();
        self.check(header)?;
        if let Some(header) = header {
            self.core.heartbeats.record(NodeId(header.from), Carrier::Probe);
        }
        Ok(Response::new(Payload { body, ..Payload::default() }))
    }

    async fn pre_vote(&self, request: Request<Payload>) -> Result<Response<Nothing>, Status> {
        let last_log_id = postcard::from_bytes(&request.get_ref().body).ok();
        match self.core.supports_election(self.sender(request)?, last_log_id).await {
            true => Ok(Response::new(Nothing {})),
            false => Err(Status::aborted("this node does not support the election")),
        }
    }

    async fn take_over(&self, request: Request<Payload>) -> Result<Response<Nothing>, Status> {
        if self.core.leader() != Some(self.sender(request)?) || !crate::join::has_own_membership(&self.core).await {
            return Err(Status::aborted("this node cannot succeed the caller"));
        }
        tracing::info!("the catalog leader gives way to this node: starting an election");
        self.raft()?.trigger().elect().await.map_err(failed)?;
        Ok(Response::new(Nothing {}))
    }

    async fn may_form(&self, request: Request<WireProcess>) -> Result<Response<Nothing>, Status> {
        let (process, header) = from_wire(Some(request.into_inner()))?;
        self.addressed(header)?;
        self.core.may_form(process)?;
        Ok(Response::new(Nothing {}))
    }

    async fn greet(&self, _: Request<Nothing>) -> Result<Response<Greeting>, Status> {
        let config = &self.core.config;
        Ok(Response::new(Greeting {
            name: config.node_name.clone(),
            cluster: config.cluster_name.clone(),
            clock: clock::system(),
            agreed_clock: self.core.clocks.agreed().unwrap_or(0),
            peer: config.peer_address.to_string(),
            public_name: config.public_name.clone(),
            cluster_id: self.core.peers.cluster().map_or(0, |cluster| cluster.0),
            faults: self.core.health_alarms().iter().map(ToString::to_string).collect(),
        }))
    }

    async fn forget(&self, request: Request<ForgetRequest>) -> Result<Response<Payload>, Status> {
        let request = request.into_inner();
        self.check(request.header)?;
        answer(&self.core.remove_node(NodeId(request.node), request.force).await?)
    }
}

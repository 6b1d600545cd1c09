//! Keeps two [histories](History) of one cluster apart (§5.5).
//!
//! A node accepts Raft's requests and proposals only from a process whose history it has compared with its own. The nodes
//! of each history thus elect only among themselves, and at most one group has a majority. A node of another group exits
//! when it learns of that majority, and keeps its data.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Status};
use warren_peer::catalog::Payload;
use warren_types::NodeId;

use crate::core::Core;
use crate::raft::history::History;
use crate::service::to_wire;

/// How long a node may take to return its history.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The requests that require a common history.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    Append,
    Vote,
    Snapshot,
    Propose,
}

#[derive(Default)]
pub(crate) struct Forks {
    /// For each node, the nonce of the process whose history has matched, and the term in which it did.
    compared: Mutex<BTreeMap<NodeId, (u64, Option<u64>)>>,
    /// Set when a majority runs with another history.
    is_outvoted: watch::Sender<bool>,
}

impl Forks {
    /// Returns the reason when this node must exit.
    pub(crate) async fn outvoted(&self) -> String {
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.is_outvoted.subscribe().wait_for(|is_outvoted| *is_outvoted).await;
        "the other nodes have continued from another history of this cluster, because data directories were rolled back, \
         and joining them would mix the data of both. To keep this node's data, stop the other nodes and run `warren \
         recover` here; to keep theirs, empty this node's data directory"
            .to_owned()
    }
}

impl Core {
    /// Sends a request, and repeats it with this node's history if the receiver asks for that.
    pub(crate) async fn call(&self, to: NodeId, call: Call, body: Vec<u8>) -> Result<Payload, Status> {
        let mut client = self.peers.client(to).map_err(|error| Status::unavailable(error.to_string()))?;
        let header = Some(self.peers.header(to));
        let has_lease = self.lease.is_valid();
        let mut payload =
            Payload { header, body: body.into(), nonce: self.identity.nonce(), has_lease, ..Payload::default() };
        // A vote begins a term, and an election should take one round trip.
        let mut has_history = call == Call::Vote;
        loop {
            if has_history {
                let history = postcard::to_stdvec(&*self.catalog.history.lock());
                payload.history = history.map_err(|error| Status::internal(error.to_string()))?.into();
            }
            let response = match call {
                Call::Append => client.append_entries(payload.clone()).await,
                Call::Vote => client.vote(payload.clone()).await,
                Call::Snapshot => client.install_snapshot(payload.clone()).await,
                Call::Propose => client.propose(payload.clone()).await,
            };
            match response {
                Err(status) if status.code() == Code::OutOfRange && !has_history => has_history = true,
                response => return response.map(tonic::Response::into_inner),
            }
        }
    }

    /// Refuses a request from another history. `term` is that of a Raft request: the sender may have followed another
    /// leader since its last one.
    pub(crate) fn check_history(&self, request: &Payload, term: Option<u64>) -> Result<(), Status> {
        let from = NodeId(request.header.map_or(0, |header| header.from));
        let known = self.formation.forks().compared.lock().get(&from).copied();
        let is_compared = known.is_some_and(|known| known.0 == request.nonce && (term.is_none() || known.1 == term));
        // Releases up to 0.4.0 send no nonce.
        if is_compared || request.nonce == 0 {
            return Ok(());
        }
        if request.history.is_empty() {
            return Err(Status::out_of_range("the sender's history is needed"));
        }
        let theirs =
            postcard::from_bytes(&request.history).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if self.catalog.history.lock().contradicts(&theirs) {
            if request.has_lease {
                self.formation.forks().is_outvoted.send_replace(true);
            }
            return Err(Status::unavailable(format!("{} has another history of this cluster", self.config.node_name)));
        }
        self.formation.forks().compared.lock().insert(from, (request.nonce, term));
        Ok(())
    }

    /// Whether a node responds, and has a history that does not contradict this one.
    pub(crate) async fn shares_history(&self, node: NodeId, history: &History) -> bool {
        let Ok(mut client) = self.peers.client(node) else { return false };
        match timeout(TIMEOUT, client.history(to_wire(self.process(), Some(self.peers.header(node))))).await {
            Ok(Ok(theirs)) => postcard::from_bytes(&theirs.into_inner().body).is_ok_and(|it| !history.contradicts(&it)),
            Ok(Err(status)) => status.code() == Code::Unimplemented,
            Err(_) => false,
        }
    }
}

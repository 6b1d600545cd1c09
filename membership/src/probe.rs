//! Queries a node's identity with the cluster secret, but without joining. This shows whether a node on
//! this machine could connect to it.

use std::error::Error;
use std::time::Duration;

use tokio::time::timeout;
use tonic::{Code, Status};
use warren_peer::catalog::{Greeting, Nothing};
use warren_store::ClusterId;
use warren_trust::Trust;

use crate::clock;
use crate::peers::connect;

/// The timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a node could not be probed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The address is not `host:port`.
    #[error("invalid address")]
    InvalidAddress,
    /// The node did not respond in time.
    #[error("no response")]
    Timeout,
    /// The connection failed, or the node rejected the secret.
    #[error("{}", root_cause(.0))]
    Request(Box<Status>),
}

/// A node's response to [`probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its name.
    pub name: String,
    /// The name of its cluster.
    pub cluster: String,
    /// The cluster's name for clients; empty before release 0.4.0.
    pub public_name: String,
    /// The ID of its cluster, if it has joined one and runs release 0.4.0 or later.
    pub cluster_id: Option<ClusterId>,
    /// Where other nodes reach its replication port.
    pub peer: String,
    /// The offset of its clock from the local clock, in milliseconds; positive if it is ahead.
    pub ahead: i64,
    /// The slow disks and faulty connections that it sees in its cluster, as alarms.
    pub faults: Vec<String>,
}

/// Probes the node at this membership address. Returns `None` for an early version that does not
/// support the request.
///
/// # Errors
/// The node does not respond, or rejects the secret.
pub async fn probe(address: &str, trust: &Trust) -> Result<Option<NodeInfo>, ProbeError> {
    let mut client = connect(address, trust, TIMEOUT).ok_or(ProbeError::InvalidAddress)?;
    let sent_at = clock::system();
    let answer = timeout(TIMEOUT, client.greet(Nothing {})).await.map_err(|_| ProbeError::Timeout)?;
    let received_at = clock::system();
    match answer {
        Ok(greeting) => {
            let greeting = greeting.into_inner();
            // Assume that the node read its clock halfway through the round trip.
            let local = sent_at.midpoint(received_at);
            let ahead = i64::try_from(greeting.clock).unwrap_or(i64::MAX).saturating_sub_unsigned(local);
            let Greeting { name, cluster, public_name, cluster_id, peer, faults, .. } = greeting;
            let cluster_id = (cluster_id != 0).then_some(ClusterId(cluster_id));
            Ok(Some(NodeInfo { name, cluster, public_name, cluster_id, peer, ahead, faults }))
        }
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(ProbeError::Request(Box::new(status))),
    }
}

/// The innermost cause, which is the most specific.
fn root_cause(status: &Status) -> String {
    let mut cause: &dyn Error = status;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

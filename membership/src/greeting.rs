//! Asks a node who it is, as somebody who knows the cluster's secret and is no node. This shows whether
//! nodes on this machine can talk with it.

use std::error::Error;
use std::time::Duration;

use tokio::time::timeout;
use tonic::{Code, Status};
use warren_peer::catalog::Nothing;
use warren_trust::Trust;

use crate::clock;
use crate::peers::connect;

/// How long to wait for an answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// What a node has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Greeted {
    /// Its name.
    pub name: String,
    /// The name of its cluster.
    pub cluster: String,
    /// Where other nodes reach its replication port.
    pub peer: String,
    /// By how many milliseconds its clock is ahead of the one here.
    pub ahead: i64,
}

/// Greets the node whose membership address this is. `None` if it is of an early version, which does not
/// answer that.
///
/// # Errors
/// Why it does not answer, or does not let this node in.
pub async fn greet(address: &str, trust: &Trust) -> Result<Option<Greeted>, String> {
    let mut client = connect(address, trust).ok_or("invalid address")?;
    let asked = clock::wall();
    let answer = timeout(PATIENCE, client.greet(Nothing {})).await.map_err(|_| "no response")?;
    let answered = clock::wall();
    match answer {
        Ok(greeting) => {
            let greeting = greeting.into_inner();
            // The answer was given about half-way between.
            let here = asked.midpoint(answered);
            let ahead = i64::try_from(greeting.clock).unwrap_or(i64::MAX).saturating_sub_unsigned(here);
            Ok(Some(Greeted { name: greeting.name, cluster: greeting.cluster, peer: greeting.peer, ahead }))
        }
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(reason(&status)),
    }
}

/// The innermost cause, which says most.
fn reason(status: &Status) -> String {
    let mut cause: &dyn Error = status;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

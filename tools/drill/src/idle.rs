//! Idle queues beside the drill's own. Very many of them mean a lot of work for a node that takes
//! over or rejoins.

use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use warren_amqp::uri::Uri;
use warren_load::{Topology, outcome};

use super::cluster::{find_queue, is_in_sync};
use super::{Cluster, DrillError};

/// How many clients declare the queues in parallel.
const CLIENTS: usize = 16;
/// Of each client's queues, check at most this many for being in sync.
const SAMPLES: usize = 8;

/// The idle queues, grouped by the client that declared them.
pub(super) struct Idle(Vec<Topology>);

impl Idle {
    /// Declares about `count` queues, mirrored like the drill's own.
    ///
    /// # Errors
    /// See [`DrillError::Load`].
    pub(super) fn declare(own: &Topology, count: usize, nodes: &[Uri], runtime: &Runtime) -> Result<Self, DrillError> {
        if count == 0 || nodes.is_empty() {
            return Ok(Self(Vec::new()));
        }
        let prefix = |client| format!("{}-idle-{client}", own.prefix);
        let queues = count.div_ceil(CLIENTS);
        let parts: Vec<Topology> =
            (0..CLIENTS).map(|client| Topology { prefix: prefix(client), queues, ..own.clone() }).collect();
        let mut declaring = JoinSet::new();
        for (part, uri) in parts.iter().cloned().zip(nodes.iter().cycle().cloned()) {
            declaring.spawn_on(async move { part.declare(&uri).await }, runtime.handle());
        }
        runtime.block_on(async {
            while let Some(declared) = declaring.join_next().await {
                outcome(declared)?;
            }
            Ok(Self(parts))
        })
    }

    /// The names of an evenly spread sample of the queues.
    pub(super) fn samples(&self) -> Vec<String> {
        let of = |part: &Topology| {
            let step = part.queues.div_ceil(SAMPLES).max(1);
            let names: Vec<String> = (0..part.queues).step_by(step).map(|nth| part.queue_of(nth).to_string()).collect();
            names
        };
        self.0.iter().flat_map(of).collect()
    }
}

/// Removes queues from the list whose replicas are all in sync; true if none is left.
pub(super) fn are_in_sync(cluster: &impl Cluster, queues: &mut Vec<String>) -> bool {
    while let Some(queue) = queues.last() {
        if !find_queue(cluster, queue).is_some_and(|row| row.leader.is_some() && is_in_sync(&row)) {
            return false;
        }
        queues.pop();
    }
    true
}

//! The clients of a node. Each counts up in a parameter of the catalog, so the value shows which changes a catalog has.

use std::sync::Arc;
use std::time::Duration;

use warren_catalog::{Command, ParameterKey, State};
use warren_history::Rng;

use crate::kernel::{self, HostId};
use crate::node::Node;

const CLIENTS_PER_NODE: u64 = 2;

/// A change that the catalog has acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct Acknowledgement {
    pub(crate) host: HostId,
    pub(crate) counter: ParameterKey,
    pub(crate) value: u64,
    /// The true time at which the client proposed it.
    pub(crate) proposed_at: Duration,
}

/// The value of a counter in this catalog; 0 if it has none.
pub(crate) fn value_of(counter: &ParameterKey, state: &State) -> u64 {
    state.parameters().get(counter).and_then(|value| value.parse().ok()).unwrap_or(0)
}

pub(crate) fn spawn(node: &Arc<Node>) {
    for client in 0..CLIENTS_PER_NODE {
        tokio::spawn(run(Arc::clone(node), client));
    }
}

async fn run(node: Arc<Node>, client: u64) {
    let history = &node.surroundings.history;
    let name = format!("{}-{}-{client}", node.host, node.membership.process().boot.0);
    let mut rng = Rng::new(history.jitter ^ (node.host as u64 * CLIENTS_PER_NODE + client) << 32);
    // A change that has failed may still be applied at any later time, so the client then continues with another counter.
    for failures in 0.. {
        let name = format!("{name}-{failures}");
        let counter = ParameterKey { component: "counter".to_owned(), vhost: String::new(), name };
        for value in 1.. {
            tokio::time::sleep(Duration::from_millis(rng.below(2 * history.client_pause))).await;
            let proposed_at = kernel::with(|kernel| kernel.now);
            let command = Command::SetParameter { key: counter.clone(), value: u64::to_string(&value) };
            if let Err(error) = node.membership.propose(command).await {
                tracing::info!(%error, "a client's change has failed");
                break;
            }
            let acknowledgement = Acknowledgement { host: node.host, counter: counter.clone(), value, proposed_at };
            node.surroundings.acknowledged.lock().push(acknowledgement);
        }
    }
}

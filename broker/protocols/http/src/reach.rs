//! Whether each node reaches the others, and how soon they answer it. It is measured when somebody
//! asks.

use std::time::Duration;

use axum::Json;
use axum::extract::State as Shared;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use warren_replication::types::NodeId;

use super::Api;

/// The path at which a node tells how it reaches the others.
pub(super) const LOCAL: &str = "/api/local/reach";

/// How long another node may take to answer. Whoever asks waits for this, too.
const PATIENCE: Duration = Duration::from_secs(1);

/// The way from one node to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Way {
    /// The other node.
    to: String,
    /// Whether their replication link is up.
    up: bool,
    /// How many milliseconds pass until the other node has answered; `null` if it does not.
    millis: Option<f64>,
}

pub(super) async fn local(Shared(api): Shared<Api>) -> Json<Vec<Way>> {
    Json(here(&api).await)
}

/// The ways from this node to all others.
pub(super) async fn here(api: &Api) -> Vec<Way> {
    let up: Vec<NodeId> = api.cluster.linked();
    let others: Vec<(String, String, bool)> = {
        let catalog = api.cluster.catalog();
        let others = catalog.nodes().filter(|node| node.name != api.cluster.name());
        others.map(|node| (node.name.clone(), node.addresses.peer.clone(), up.contains(&node.id()))).collect()
    };
    let mut asking = JoinSet::new();
    for (to, address, up) in others {
        let nodes = api.nodes.clone();
        asking.spawn(async move {
            let delay = nodes.delay(&address, PATIENCE).await;
            Way { to, up, millis: delay.map(|delay| delay.as_secs_f64() * 1_000.0) }
        });
    }
    let mut ways = asking.join_all().await;
    ways.sort_by(|a, b| a.to.cmp(&b.to));
    ways
}

//! The state and latency of the links between nodes, measured on request.

use std::time::Duration;

use axum::Json;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use warren_types::NodeId;

use crate::state::Api;

/// The path at which a node reports its links.
pub(crate) const LOCAL: &str = "/api/local/reach";

/// How long another node may take to answer. The request waits that long too.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The link from one node to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PeerLink {
    /// The other node.
    to: String,
    /// Whether their replication link is up.
    up: bool,
    /// The round-trip time in milliseconds; `null` if the other node does not answer.
    millis: Option<f64>,
}

pub(crate) async fn local(api: Api) -> Json<Vec<PeerLink>> {
    Json(here(&api).await)
}

/// The links from this node to all others.
pub(crate) async fn here(api: &Api) -> Vec<PeerLink> {
    let up: Vec<NodeId> = api.control.linked();
    let others: Vec<(String, String, bool)> = {
        let catalog = api.cluster.catalog();
        let others = catalog.nodes().filter(|node| node.name != api.cluster.name());
        others.map(|node| (node.name.clone(), node.addresses.peer.clone(), up.contains(&node.id()))).collect()
    };
    let mut probes = JoinSet::new();
    for (to, address, up) in others {
        let peers = api.peers.clone();
        probes.spawn(warren_tasks::inherited(async move {
            let delay = peers.latency(&address, TIMEOUT).await;
            PeerLink { to, up, millis: delay.map(|delay| delay.as_secs_f64() * 1_000.0) }
        }));
    }
    let mut links = probes.join_all().await;
    links.sort_by(|a, b| a.to.cmp(&b.to));
    links
}

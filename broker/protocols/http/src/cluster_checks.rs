//! RabbitMQ's health checks of the whole cluster: queues without a leader, and missing nodes.

use std::collections::BTreeMap;

use axum::extract::{Path, State as Shared};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use warren_catalog::{Pattern, Queue};
use warren_policy::QueueType;

use super::access::{ANY_USER, OBSERVE, User};
use super::health::{failed, ok};
use super::operations::Operations;
use super::{Api, ApiError};

pub(super) fn routes(operations: Operations) -> Operations {
    let paths = [
        "/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts",
        "/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}",
        "/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}",
        "/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
    ];
    let add = |operations: Operations, path| {
        operations.get(path, OBSERVE, "Fails if a quorum queue has no leader", leaderless)
    };
    let size = "/api/health/checks/reached-target-cluster-size";
    paths.into_iter().fold(operations, add).get(size, ANY_USER, "Fails if a node of the cluster is down", complete)
}

async fn leaderless(
    user: User,
    Shared(api): Shared<Api>,
    Path(path): Path<BTreeMap<String, String>>,
) -> Result<Response, ApiError> {
    let pattern = path.get("pattern").map_or("", String::as_str);
    Pattern::check(pattern).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let (pattern, live) = (Pattern::new(pattern), api.cluster.live());
    let catalog = api.cluster.catalog();
    // Without a majority, the catalog still names the failed leader.
    let is_down = |queue: &&Queue| queue.assignment.leader.is_none_or(|leader| !live.contains(&leader));
    let is_meant = |queue: &&Queue| {
        queue.kind() == QueueType::Quorum
            && path.get("vhost").is_none_or(|vhost| *vhost == queue.vhost)
            && user.sees(&catalog, &queue.vhost)
            && pattern.is_match(&queue.name)
    };
    let row = |queue: &Queue| {
        let readable = queue.resource().to_string();
        json!({ "name": queue.name, "readable_name": readable, "virtual_host": queue.vhost, "type": "quorum" })
    };
    let queues: Vec<Value> =
        catalog.queues().map(|(_, queue)| queue).filter(is_down).filter(is_meant).map(row).collect();
    Ok(match queues.is_empty() {
        true => ok().into_response(),
        false => failed("some quorum queues have no leader", json!({ "queues": queues })),
    })
}

async fn complete(Shared(api): Shared<Api>) -> Response {
    let nodes = api.cluster.nodes();
    let online = nodes.iter().filter(|node| node.alive).count();
    if online == nodes.len() {
        return ok().into_response();
    }
    failed(&format!("{online} of {} nodes are online", nodes.len()), json!({}))
}

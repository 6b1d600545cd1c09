//! RabbitMQ's health checks of the whole cluster: queues without a leader, and missing nodes.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use warren_catalog::{Pattern, Queue};
use warren_policy::QueueType;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::health::{failed, ok};
use crate::state::Api;

pub(crate) async fn leaderless(user: User, api: Api, Path(path): Path<BTreeMap<String, String>>) -> ApiResult {
    let pattern = path.get("pattern").map_or("", String::as_str);
    Pattern::check(pattern).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let pattern = Pattern::new(pattern);
    let live = api.cluster.live();
    let catalog = api.cluster.catalog();
    // Without a majority, the catalog still names the failed leader.
    let is_down = |queue: &Queue| queue.assignment.leader.is_none_or(|leader| !live.contains(&leader));
    let down =
        catalog.whole_queues().filter(|(id, _)| catalog.partitions(*id).any(|(_, partition)| is_down(partition)));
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
    let queues: Vec<Value> = down.map(|(_, queue)| queue).filter(is_meant).map(row).collect();
    Ok(match queues.is_empty() {
        true => ok().into_response(),
        false => failed("some quorum queues have no leader", json!({ "queues": queues })),
    })
}

/// Whether the cluster has its target size, or else whether all its nodes run. The cluster operator's startup probe
/// sends no credentials, and must pass while another member is down.
pub(crate) async fn complete(api: Api) -> Response {
    let nodes = api.cluster.nodes();
    let (found, wanted, state) = match api.settings.target_size {
        Some(target) => (nodes.len(), target, "have joined"),
        None => (nodes.iter().filter(|node| node.alive).count(), nodes.len(), "are online"),
    };
    if found >= wanted {
        return ok().into_response();
    }
    failed(&format!("{found} of {wanted} nodes {state}"), json!({}))
}

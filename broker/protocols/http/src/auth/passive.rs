//! Keeps clients from changing a standby site.

use axum::http::request::Parts;
use warren_catalog::standby::is_passive;

use crate::error::ApiError;
use crate::state::Api;

/// The resources that only the active site may change, as path prefixes below `/api/`.
const COPIED: [&str; 13] = [
    "queues",
    "exchanges",
    "bindings",
    "definitions",
    "vhost",
    "user",
    "permissions",
    "topic-permissions",
    "parameters",
    "shovels",
    "consumer-groups",
    "mqtt",
    "stream/super-streams",
];

/// Refuses changes that would make a standby differ from the active site.
pub(crate) fn check_request(api: &Api, request: &Parts) -> Result<(), ApiError> {
    let path = request.uri.path().strip_prefix("/api/").unwrap_or_default();
    // Actions concern this site's own replicas of a queue.
    let is_action = path.starts_with("queues/") && path.split('/').nth(3) == Some("actions");
    let changes = !request.method.is_safe() && !is_action && COPIED.iter().any(|kind| path.starts_with(kind));
    if (changes || path.starts_with("aliveness-test")) && is_passive(&api.cluster.catalog()) {
        return Err(ApiError::conflict("this site is a standby: do this at the active site"));
    }
    Ok(())
}

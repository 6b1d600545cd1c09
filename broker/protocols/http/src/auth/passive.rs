//! Keeps clients from changing a standby site.

use axum::http::Method;
use axum::http::request::Parts;
use warren_catalog::standby::{has_own_policies, is_passive};

use crate::error::{ApiError, ApiResult};
use crate::state::Api;

/// The resources that only the active site may change, as path prefixes below `/api/`.
const COPIED: [&str; 14] = [
    "queues",
    "exchanges",
    "bindings",
    "definitions",
    "vhost",
    "user",
    "permissions",
    "topic-permissions",
    "parameters",
    "global-parameters",
    "shovels",
    "consumer-groups",
    "mqtt",
    "stream/super-streams",
];
/// The same, unless each site has its own policies.
const POLICIES: [&str; 2] = ["policies", "operator-policies"];
/// The paths below those prefixes that concern only this site.
const LOCAL: [&str; 3] = ["queues/rebalance", "policies/primary", "global-parameters/cluster_name"];

/// Refuses changes that would make a standby differ from the active site.
pub(crate) fn check_request(api: &Api, request: &Parts) -> ApiResult<()> {
    let path = request.uri.path().strip_prefix("/api/").unwrap_or_default();
    let is_below = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
    // Actions concern this site's own replicas of a queue.
    let is_action = path.starts_with("queues/") && path.split('/').nth(3) == Some("actions");
    let is_preview = request.method == Method::POST && is_below(&POLICIES) && path.ends_with("/diff");
    let changes = !(request.method.is_safe() || is_action || is_preview || LOCAL.contains(&path));
    let is_copied = || is_below(&COPIED) || (is_below(&POLICIES) && !has_own_policies(&api.cluster.catalog()));
    if ((changes && is_copied()) || path.starts_with("aliveness-test")) && is_passive(&api.cluster.catalog()) {
        return Err(ApiError::conflict("this site is a standby: do this at the active site"));
    }
    Ok(())
}

//! A standby site: a cluster that follows another one with definitions, messages and acknowledgements,
//! and takes over when it is told to (docs/standby.md). The standby asks the active site's API what
//! differs, again and again.
//!
//! - `site.rs`: a site's role as the catalog keeps it; `remote.rs`: requests to the other site
//! - `source.rs`: the active site compares its queues with the copies; `follower.rs`: the standby updates them
//! - `definitions.rs`: the same for everything but messages
//! - `progress.rs`: how far the standby is; `switching.rs`: changes of roles
//! - `leftovers.rs`: what becomes of the queues that a site had before it began to follow

mod definitions;
mod follower;
mod leftovers;
mod progress;
mod remote;
mod site;
mod source;
mod switching;

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::http::request::Parts;
use warren_broker::standby::is_passive;
use warren_http_client::model::Role;

use crate::access::{ADMINISTRATOR, MONITORING, PEER_ADMINISTRATOR, PEER_MONITORING};
use crate::operations::Operations;
use crate::{Api, ApiError};
use progress::Task;
pub(crate) use progress::{Progress, lag_here};
use remote::Remote;
use site::Site;

const STANDBY: &str = "/api/standby";
const TAKE_OVER: &str = "/api/standby/take-over";
const STEP_DOWN: &str = "/api/standby/step-down";
pub(crate) const CHANGES: &str = "/api/standby/changes";
pub(crate) const DEFINITIONS: &str = "/api/standby/definitions";

/// The pause between two comparisons of queues.
const SOON: Duration = Duration::from_millis(100);
/// The pause between two comparisons of definitions, and after a failure.
const LATER: Duration = Duration::from_millis(500);

/// What only the active site may change, by the beginning of its path below `/api/`.
const COPIED: [&str; 10] = [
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
];

pub(crate) fn routes(operations: Operations) -> Operations {
    operations
        .get(STANDBY, MONITORING, "Whether this site is active or a standby, and its lag", progress::show)
        .put(STANDBY, ADMINISTRATOR, "Makes this site the standby of another one", switching::follow)
        .body(switching::FOLLOW)
        .delete(STANDBY, ADMINISTRATOR, "Makes this site active without changing the other one", switching::detach)
        .post(TAKE_OVER, ADMINISTRATOR, "Makes this site active and the other one its standby", switching::take_over)
        .body(switching::FORCE)
        .post(
            "/api/standby/give-back",
            ADMINISTRATOR,
            "Makes the previously active site take over",
            switching::give_back,
        )
        .put(
            STEP_DOWN,
            ADMINISTRATOR,
            "For a standby that takes over: rejects this site's clients",
            switching::step_down,
        )
        .delete(
            STEP_DOWN,
            ADMINISTRATOR,
            "For a standby whose takeover failed: serves clients again",
            switching::resume,
        )
        .post(CHANGES, ADMINISTRATOR, "For a standby: the messages that its queues lack", source::changes)
        .post(DEFINITIONS, ADMINISTRATOR, "For a standby: the definitions, if its own differ", definitions::show)
        .post(source::LOCAL, PEER_ADMINISTRATOR, "Internal: what a standby lacks of this node's queues", source::local)
        .get(progress::LOCAL, PEER_MONITORING, "Internal: the standby lag of this node's queues", progress::local)
}

/// Refuses changes that would make a standby differ from the active site.
pub(crate) fn check_request(api: &Api, request: &Parts) -> Result<(), ApiError> {
    let path = request.uri.path().strip_prefix("/api/").unwrap_or_default();
    // Actions concern this site's own replicas of a queue.
    let is_action = path.split('/').nth(3) == Some("actions");
    let changes = !request.method.is_safe() && !is_action && COPIED.iter().any(|kind| path.starts_with(kind));
    if (changes || path.starts_with("aliveness-test")) && is_passive(&api.cluster.catalog()) {
        return Err(conflict("this site is a standby: do this at the active site"));
    }
    Ok(())
}

fn conflict(reason: impl Into<String>) -> ApiError {
    ApiError::new(StatusCode::CONFLICT, "refused", reason)
}

/// Does this node's part of what the site's role asks for, until the task is dropped.
pub(crate) async fn run(api: &Api) {
    tokio::join!(repeat(api, Task::Queues), repeat(api, Task::Site));
}

async fn repeat(api: &Api, task: Task) {
    let mut kept: Option<Remote> = None;
    let mut first = 0;
    loop {
        let site = Site::of(&api.cluster.catalog());
        let Some(other) = site.other.as_ref().filter(|_| api.cluster.health().is_ok()) else {
            api.standby.note(task, None);
            tokio::time::sleep(LATER).await;
            continue;
        };
        kept.take_if(|remote| !remote.is_for(&other.access));
        let remote = &*kept.get_or_insert_with(|| Remote::new(&other.access));
        let pair = site::Pair { api, site: &site, other, remote };
        let begun = Instant::now();
        let pause = match (task, site.role) {
            (Task::Queues, Role::Standby) => follower::round(pair, &mut first).await,
            (Task::Site, Role::Standby) if leads_catalog(api) => definitions::copy(pair).await.map(|_| LATER),
            (Task::Site, Role::Active) if leads_catalog(api) => switching::demote(pair).await.map(|()| LATER),
            _ => Ok(LATER),
        };
        api.standby.note(task, pause.as_ref().err().map(ApiError::reason));
        // Very many queues take long to compare. That must leave both sites most of their time.
        let pause = pause.unwrap_or(LATER);
        tokio::time::sleep((2 * begun.elapsed()).clamp(pause, 10 * pause)).await;
    }
}

/// What concerns the whole site is done by one node.
fn leads_catalog(api: &Api) -> bool {
    api.cluster.nodes().iter().any(|node| node.name == api.cluster.name() && node.raft == "leader")
}

//! Actions on one queue, at RabbitMQ's path for them: synchronising copies (§5.3), electing a
//! leader that may lack messages (§6.3), and acknowledging takeovers.

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use warren_broker::ports::ProposalError;
use warren_catalog::{Command, Queue, Refusal, State};
use warren_http_client::model::QueueAction;
use warren_replication::types::{Process, QueueId};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::request::parse_json;
use crate::state::Api;

/// Performs the `action` of the body.
pub(crate) async fn act(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    let QueueAction { action } = parse_json(&bytes)?;
    let live = api.cluster.live();
    let commands = commands(&api.cluster.catalog(), &vhost, &name, &action, &live)?;
    for command in commands {
        api.cluster.propose(&user.name, command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The catalog commands for an action, one for each partition that it concerns.
fn commands(catalog: &State, vhost: &str, name: &str, action: &str, live: &[Process]) -> ApiResult<Vec<Command>> {
    let (id, _) = catalog.queue_named(vhost, name).map_err(|refusal: Refusal| ProposalError::Refused(refusal))?;
    // If none is down, the catalog explains why it refuses the election.
    let skips_led = action == "elect" && catalog.partitions(id).any(|(_, queue)| queue.assignment.leader.is_none());
    let concerned = catalog.partitions(id).filter(|(_, queue)| !skips_led || queue.assignment.leader.is_none());
    concerned.filter_map(|(id, queue)| command(catalog, id, queue, action, live.to_vec()).transpose()).collect()
}

/// The catalog command for an action; `None` if there is nothing to do.
fn command(
    catalog: &State,
    id: QueueId,
    queue: &Queue,
    action: &str,
    live: Vec<Process>,
) -> ApiResult<Option<Command>> {
    let synchronize = |on| Command::Synchronize { queue: id, on, live };
    match action {
        "sync" => return Ok(Some(synchronize(true))),
        "cancel_sync" => return Ok(Some(synchronize(false))),
        "elect" | "acknowledge" => {}
        other => {
            let expected = "expected sync, cancel_sync, elect or acknowledge";
            return Err(ApiError::bad_request(format!("unknown action '{other}', {expected}")));
        }
    }
    if catalog.version() == 0 {
        return Err(ApiError::bad_request(format!("'{action}' requires all nodes to run this version of Warren")));
    }
    if action == "acknowledge" {
        let last = queue.takeovers().last().map(|takeover| takeover.epoch);
        return Ok(last.map(|up_to| Command::Acknowledge { queue: id, up_to }));
    }
    let assignment = &queue.assignment;
    Ok(Some(Command::ForceElection { queue: id, epoch: assignment.epoch, version: assignment.version }))
}

//! Actions on one queue, at RabbitMQ's path for them: synchronising copies (§5.3), electing a
//! leader that may lack messages (§6.3), acknowledging takeovers, restarting or changing the leader, and adding or
//! deleting a replica (§6.6).

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use warren_broker::catalog::update::update;
use warren_broker::ports::ProposalError;
use warren_catalog::topics::SuperStreamCommand;
use warren_catalog::{Capability, Command, Node, Queue, Refusal, State, Subject};
use warren_http_client::model::QueueAction;
use warren_types::{NodeId, Process, QueueId};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes;
use crate::request::parse_json;
use crate::state::Api;

/// Performs the `action` of the body.
pub(crate) async fn act(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    let QueueAction { action, node } = parse_json(&bytes)?;
    let find = |name: String| {
        let node = nodes::find(&api.cluster.catalog(), &name).map(Node::id);
        node.ok_or_else(|| ApiError::bad_request(format!("no node '{name}' in the cluster")))
    };
    let node = node.map(find).transpose()?;
    let live = api.cluster.live();
    if ["add_replica", "delete_replica"].contains(&action.as_str()) {
        let node = node.ok_or_else(|| ApiError::bad_request(format!("'{action}' requires a `node`")))?;
        let plan = |catalog: &State| reassignment(catalog, &vhost, &name, node, action == "add_replica", &live);
        update(&*api.cluster, &user.name, Subject::Replicas(vhost.clone(), name.clone()), plan).await?;
        return Ok(StatusCode::NO_CONTENT);
    }
    let commands = match action.as_str() {
        "restart" if api.cluster.catalog().queue_named(&vhost, &name)?.1.is_classic() => {
            return Err(ApiError::conflict("only quorum queues and streams can be restarted"));
        }
        "restart" => restarts(&api.cluster.catalog(), &vhost, &name, node, &live)?,
        "hand_over" => handovers(&api.cluster.catalog(), &vhost, &name, node, &live)?,
        _ => commands(&api.cluster.catalog(), &vhost, &name, &action, &live)?,
    };
    for command in commands {
        api.cluster.propose(&user.name, command).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// The command that adds or deletes a node's replica; `None` if the queue already has the requested nodes.
fn reassignment(
    catalog: &State,
    vhost: &str,
    name: &str,
    node: NodeId,
    is_added: bool,
    live: &[Process],
) -> ApiResult<Option<Command>> {
    let (id, queue) = catalog.queue_named(vhost, name)?;
    let refuse =
        |why: &str| Err(ApiError::conflict(format!("cannot change the replicas of {}: {why}", queue.resource())));
    if queue.is_classic() {
        return refuse("only policies place classic queues");
    }
    if catalog.partitions(id).nth(1).is_some() {
        return refuse("only policies place partitioned queues");
    }
    if queue.target.contains(&node) == is_added {
        return Ok(None);
    }
    if is_added && !live.iter().any(|process| process.node == node) {
        return refuse("the node is not running");
    }
    let others = queue.target.iter().copied().filter(|other| *other != node);
    let mut replicas: Vec<NodeId> = others.chain(is_added.then_some(node)).collect();
    if replicas.is_empty() {
        return refuse("the last replica cannot be removed");
    }
    // The first node becomes a stream's preferred leader.
    replicas.sort_by_key(|node| queue.assignment.leader.is_none_or(|leader| leader.node != *node));
    catalog.check_reassignment(queue, &replicas)?;
    Ok(Some(Command::SuperStream(SuperStreamCommand::Reassign { stream: id, replicas })))
}

/// The commands that start a new epoch in each partition.
fn restarts(
    catalog: &State,
    vhost: &str,
    name: &str,
    preferred: Option<NodeId>,
    live: &[Process],
) -> ApiResult<Vec<Command>> {
    let (id, queue) = catalog.queue_named(vhost, name)?;
    let live = live.iter().copied().collect();
    let commands: Option<_> = catalog.partitions(id).map(|(id, _)| catalog.restart(id, preferred, &live)).collect();
    commands.ok_or_else(|| ApiError::conflict(format!("{} has no leader", queue.resource())))
}

/// The commands that have each partition's leader hand over to an in-sync mirror (§6.5).
fn handovers(
    catalog: &State,
    vhost: &str,
    name: &str,
    to: Option<NodeId>,
    live: &[Process],
) -> ApiResult<Vec<Command>> {
    let to = to.ok_or_else(|| ApiError::bad_request("'hand_over' requires a `node`"))?;
    let (id, queue) = catalog.queue_named(vhost, name)?;
    if queue.plan.group.is_some() {
        return Err(ApiError::conflict("the queues of a primary-backup policy move together: switch its primary"));
    }
    let has_copy = |queue: &Queue| live.iter().any(|it| it.node == to && queue.assignment.isr.contains(&it.member()));
    if !catalog.partitions(id).all(|(_, partition)| has_copy(partition)) {
        return Err(ApiError::conflict(format!("the node has no in-sync replica of {}", queue.resource())));
    }
    let live = live.iter().copied().collect();
    let led_elsewhere = catalog.partitions(id).filter(|(_, it)| it.assignment.leader.is_none_or(|it| it.node != to));
    // A restart chooses another successor if the preferred one cannot lead.
    let is_wanted =
        |command: &Command| matches!(command, Command::PlanHandovers { moves } if moves.iter().all(|it| it.2 == to));
    let commands: Option<Vec<_>> =
        led_elsewhere.map(|(id, _)| catalog.restart(id, Some(to), &live).filter(is_wanted)).collect();
    let mut commands = commands.ok_or_else(|| {
        let causes = "the queue is down, or the node is drained, stopping, impaired or losing its replica";
        ApiError::conflict(format!("the node cannot lead {} now: {causes}", queue.resource()))
    })?;
    // The choice also holds if the node already leads, or takes over from an impaired one.
    commands.extend(catalog.homes_command(catalog.partitions(id).map(|(id, _)| (id, to)).collect()));
    Ok(commands)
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
            let expected =
                "expected sync, cancel_sync, elect, acknowledge, restart, hand_over, add_replica or delete_replica";
            return Err(ApiError::bad_request(format!("unknown action '{other}', {expected}")));
        }
    }
    if !catalog.supports(Capability::ForcedElections) {
        return Err(ApiError::bad_request(format!("'{action}' requires all nodes to run this version of Warren")));
    }
    if action == "acknowledge" {
        let last = queue.takeovers().last().map(|takeover| takeover.epoch);
        return Ok(last.map(|up_to| Command::Acknowledge { queue: id, up_to }));
    }
    let assignment = &queue.assignment;
    Ok(Some(Command::ForceElection { queue: id, epoch: assignment.epoch, version: assignment.version }))
}

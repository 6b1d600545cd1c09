//! Health checks for load balancers and orchestrators, and those of RabbitMQ's API.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use chrono::DateTime;
use serde_json::{Value, json};
use warren_catalog::Queue;
use warren_http_client::model::{HealthView, NodeRow};
use warren_policy::Placement;
use warren_replication::types::{Member, NodeId};
use warren_tls::FileExpiry;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes::find_row;
use crate::state::Api;

const WOULD_LOSE_MAJORITY: &str = "stopping this node would leave the cluster without a majority";
const WOULD_LOSE_COPY: &str = "stopping this node would take a copy from a queue whose mirrors have not caught up";

/// Whether the node serves clients.
pub(crate) async fn serving(api: Api) -> ApiResult<Json<HealthView>> {
    check_serving(&api).map(|()| Json(view(&api)))
}

/// Fails if a load balancer must not send clients to this node.
pub(crate) fn check_serving(api: &Api) -> ApiResult<()> {
    api.cluster.health()?;
    match api.clients.is_under_maintenance() {
        true => Err(ApiError::unavailable(format!("{} is in maintenance mode", api.cluster.name()))),
        false => Ok(()),
    }
}

/// The health of a node that serves clients, with the alarms of all live nodes: a memory or disk
/// alarm on one node blocks publishers on all nodes.
pub(crate) fn view(api: &Api) -> HealthView {
    let nodes = api.cluster.nodes().into_iter().filter(|node| node.alive);
    let alarms = nodes.flat_map(|node| node.alarms.into_iter().map(move |alarm| format!("{}: {alarm}", node.name)));
    HealthView { status: "ok".to_owned(), node: api.cluster.name().to_owned(), alarms: alarms.collect() }
}

/// The process runs, so restarting it would not help.
pub(crate) async fn live() -> Json<Value> {
    ok()
}

/// Succeeds if the node serves clients, or if an orchestrator must start more nodes before it can.
pub(crate) async fn ready(api: Api) -> Response {
    match check_serving(&api) {
        Err(error) if api.cluster.is_stopping() || !api.control.awaits_peers() => failed(error.reason(), json!({})),
        Err(error) => Json(json!({ "status": "ok", "waiting": error.reason() })).into_response(),
        Ok(()) => ok().into_response(),
    }
}

/// Fails while waiting for other nodes would make a stop safer: the majority depends on this node, or a queue would
/// lose a copy before its other mirrors have caught up. The reasons begin alike, because hooks look for those words.
pub(crate) async fn stoppable(api: Api) -> Response {
    let (voters, others) = count_voters(&api, &api.cluster.nodes());
    if api.cluster.health().is_err() {
        return ok().into_response();
    }
    if voters > 2 && others == voters / 2 {
        return failed(WOULD_LOSE_MAJORITY, json!({}));
    }
    let live: BTreeSet<NodeId> = api.cluster.live().into_iter().map(|process| process.node).collect();
    let here = api.cluster.process().node;
    let awaits_mirrors = api.cluster.catalog().queues().any(|(_, queue)| awaits_mirror(queue, here, &live));
    if awaits_mirrors { failed(WOULD_LOSE_COPY, json!({})) } else { ok().into_response() }
}

/// Whether a queue with an in-sync replica on this node has a mirror that is worth waiting for: one that is catching up,
/// or one that is down while the queue cannot do without this node.
fn awaits_mirror(queue: &Queue, here: NodeId, live: &BTreeSet<NodeId>) -> bool {
    let assignment = &queue.assignment;
    let has = |members: &BTreeSet<Member>, node: NodeId| members.iter().any(|member| member.node == node);
    if assignment.leader.is_none() || !has(&assignment.isr, here) {
        return false;
    }
    let is_current =
        |node: NodeId| live.contains(&node) && (has(&assignment.isr, node) || has(&assignment.trailing, node));
    let others = assignment.replicas.iter().filter(|node| **node != here && is_current(**node)).count();
    let is_critical = others < assignment.min_in_sync.max(1) as usize;
    queue.target.iter().filter(|node| **node != here && !is_current(**node)).any(|node| match live.contains(node) {
        true => assignment.manual.as_ref().is_none_or(|allowed| has(allowed, *node)),
        false => is_critical,
    })
}

/// The number of the catalog's voters, and of those besides this node that are alive.
fn count_voters(api: &Api, nodes: &[NodeRow]) -> (usize, usize) {
    let voters = nodes.iter().filter(|node| ["leader", "follower"].contains(&node.raft.as_str()));
    (voters.clone().count(), voters.filter(|node| node.alive && node.name != api.cluster.name()).count())
}

pub(crate) fn ok() -> Json<Value> {
    Json(json!({ "status": "ok" }))
}

pub(crate) fn failed(reason: &str, mut more: Value) -> Response {
    more["status"] = "failed".into();
    more["reason"] = reason.into();
    (StatusCode::SERVICE_UNAVAILABLE, Json(more)).into_response()
}

/// Whether the node serves clients, in the form of RabbitMQ's checks.
pub(crate) async fn in_service(api: Api) -> Response {
    match check_serving(&api) {
        Ok(()) => ok().into_response(),
        Err(error) => failed(error.reason(), json!({})),
    }
}

pub(crate) async fn alarms(api: Api) -> Response {
    alarms_of(&api.cluster.nodes())
}

pub(crate) async fn local_alarms(api: Api) -> Response {
    let mut nodes = api.cluster.nodes();
    nodes.retain(|node| node.name == api.cluster.name());
    alarms_of(&nodes)
}

/// Only the alarms that RabbitMQ has, too: they hold back publishers.
fn alarms_of(nodes: &[NodeRow]) -> Response {
    let raised = nodes.iter().filter(|node| node.alive).flat_map(|node| {
        node.alarms.iter().filter_map(|alarm| {
            let resource = match alarm.as_str() {
                "disk" => "disk space",
                "memory" => "memory",
                _ => return None,
            };
            Some(json!({ "node": node.name, "resource": resource }))
        })
    });
    let raised: Vec<Value> = raised.collect();
    if raised.is_empty() {
        ok().into_response()
    } else {
        failed("there are alarms in effect", json!({ "alarms": raised }))
    }
}

/// Virtual hosts have no processes of their own that could fail: they are available whenever the
/// node serves clients.
pub(crate) async fn virtual_hosts(user: User, api: Api) -> Response {
    match api.cluster.health() {
        Ok(()) => ok().into_response(),
        Err(reason) => {
            let catalog = api.cluster.catalog();
            let vhosts: Vec<&str> =
                catalog.vhosts().map(|(name, _)| name).filter(|name| user.sees(&catalog, name)).collect();
            failed(&reason.to_string(), json!({ "virtual-hosts": vhosts }))
        }
    }
}

pub(crate) async fn port(api: Api, Path(port): Path<String>) -> Response {
    let Ok(wanted) = port.parse::<u16>() else { return ApiError::bad_request("Invalid port").into_response() };
    let ports: Vec<u16> = api.cluster.listeners().into_iter().map(|(_, address)| address.port()).collect();
    match ports.contains(&wanted) {
        true => Json(json!({ "status": "ok", "port": wanted })).into_response(),
        false => failed("no listener on this port", json!({ "missing": wanted, "ports": ports })),
    }
}

pub(crate) async fn protocol(api: Api, Path(protocol): Path<String>) -> Response {
    let canonical = |name| match name {
        "amqp091" | "amqp0-9-1" | "amqp10" | "amqp1.0" => "amqp",
        "amqps" => "amqp/ssl",
        "web-amqp" | "web_amqp" => "http/web-amqp",
        "mqtts" => "mqtt/ssl",
        "web-mqtt" | "web_mqtt" => "http/web-mqtt",
        "web-stomp" | "web_stomp" => "http/web-stomp",
        other => other,
    };
    let wanted: Vec<&str> = protocol.split(',').map(canonical).collect();
    let protocols: Vec<&str> = api.cluster.listeners().into_iter().map(|(protocol, _)| protocol).collect();
    let missing: Vec<&str> = wanted.iter().copied().filter(|name| !protocols.contains(name)).collect();
    // RabbitMQ 4.1 introduced lists. A single protocol keeps the earlier form of the response.
    match (&wanted[..], missing.is_empty()) {
        ([one], true) => Json(json!({ "status": "ok", "protocol": one })).into_response(),
        (_, true) => Json(json!({ "status": "ok", "protocols": protocols })).into_response(),
        (wanted, false) => {
            let missing = if let [one] = wanted { json!(one) } else { json!(missing) };
            failed("no listener for this protocol", json!({ "missing": missing, "protocols": protocols }))
        }
    }
}

/// Whether the certificates of all TLS listeners stay valid for the given time.
pub(crate) async fn certificates(api: Api, Path((within, unit)): Path<(String, String)>) -> ApiResult {
    let within = within.parse::<u64>().map_err(|_| ApiError::bad_request("Invalid expiration value"))?;
    let days = match unit.as_str() {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => return Err(ApiError::bad_request("Time unit not recognised, expected days, weeks, months or years")),
    };
    let until = SystemTime::now() + Duration::from_secs(within.min(100_000).saturating_mul(days * 86_400));
    let expiring = |file: Option<&FileExpiry>| -> (String, Vec<String>) {
        let times = file.iter().flat_map(|file| &file.times).filter(|time| **time < until);
        let dates = times.map(|time| date(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()));
        (file.map(|file| file.file.display().to_string()).unwrap_or_default(), dates.collect())
    };
    let listeners = api.control.certificates().into_iter();
    let expired: Vec<Value> = listeners
        .filter(|listener| listener.expiry.earliest().any(|(_, time)| time < until))
        .map(|listener| {
            let (certfile, chain) = expiring(Some(&listener.expiry.chain));
            let (cacertfile, authorities) = expiring(listener.expiry.authorities.as_ref());
            json!({
                "node": api.cluster.name(), "interface": listener.address.ip().to_string(),
                "port": listener.address.port(), "protocol": listener.protocol, "certfile": certfile,
                "certfile_expires_on": chain, "cacertfile": cacertfile, "cacertfile_expires_on": authorities,
            })
        })
        .collect();
    Ok(match expired.is_empty() {
        true => ok().into_response(),
        false => failed("a certificate expires within the period", json!({ "expired": expired })),
    })
}

/// `2026-12-23 13:45:10`, in UTC.
pub(crate) fn date(seconds: u64) -> String {
    let date = i64::try_from(seconds).ok().and_then(|seconds| DateTime::from_timestamp(seconds, 0));
    date.map(|date| date.format("%Y-%m-%d %H:%M:%S").to_string()).unwrap_or_default()
}

/// Whether this node is below its limit on client connections.
pub(crate) async fn room(api: Api) -> Response {
    let numbers = api.cluster.stats();
    if numbers.connections < numbers.max_connections {
        return ok().into_response();
    }
    let (limit, connections) = (numbers.max_connections, numbers.connections);
    failed("the node has reached its connection limit", json!({ "limit": limit, "connections": connections }))
}

/// An old check of RabbitMQ's that monitoring tools still make.
pub(crate) async fn old(api: Api) -> Response {
    match api.cluster.health() {
        Ok(()) => local_alarms(api).await,
        Err(reason) => failed(&reason.to_string(), json!({})),
    }
}

/// The same check for a node by its name. Another node is judged by what this one knows of it.
pub(crate) async fn old_of(api: Api, Path(name): Path<String>) -> ApiResult {
    let nodes = api.cluster.nodes();
    let node = find_row(&nodes, &name)?;
    if node.name == api.cluster.name() {
        return Ok(old(api).await);
    }
    Ok(if node.alive { alarms_of(std::slice::from_ref(node)) } else { failed("the node is down", json!({})) })
}

/// Whether the other nodes can continue without this node: they have a majority, and all of each queue.
pub(crate) async fn critical(user: User, api: Api) -> Response {
    let nodes = api.cluster.nodes();
    if nodes.len() == 1 {
        return Json(json!({ "status": "ok", "reason": "single node cluster" })).into_response();
    }
    let (voters, others) = count_voters(&api, &nodes);
    let live: BTreeSet<NodeId> = api.cluster.live().into_iter().map(|process| process.node).collect();
    let catalog = api.cluster.catalog();
    let Some(here) = catalog.node_named(api.cluster.name()).map(warren_catalog::Node::id) else {
        return ok().into_response();
    };
    let stops = catalog.queues().filter(|(_, queue)| {
        let assignment = &queue.assignment;
        let others = |members: &BTreeSet<Member>| {
            members.iter().filter(|member| member.node != here && live.contains(&member.node)).count()
        };
        let (in_sync, trailing) = (others(&assignment.isr), others(&assignment.trailing));
        queue.plan.placement != Placement::Local
            && assignment.isr.iter().any(|member| member.node == here)
            && (in_sync == 0 || in_sync + trailing < assignment.min_in_sync as usize)
    });
    let stops: Vec<_> = stops.map(|(_, queue)| queue).collect();
    let queues: Vec<Value> = stops
        .iter()
        .filter(|queue| user.sees(&catalog, &queue.vhost))
        .map(|queue| {
            let readable = format!("queue '{}' in vhost '{}'", queue.name, queue.vhost);
            let kind = queue.kind().name();
            json!({ "name": queue.name, "readable_name": readable, "virtual_host": queue.vhost, "type": kind })
        })
        .collect();
    if others <= voters / 2 {
        return failed(WOULD_LOSE_MAJORITY, json!({ "queues": queues }));
    }
    if stops.is_empty() {
        return ok().into_response();
    }
    failed("stopping this node would leave some queues with too few in-sync replicas", json!({ "queues": queues }))
}

//! Health checks for load balancers and orchestrators, and those of RabbitMQ's API.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use chrono::DateTime;
use serde_json::{Value, json};
use warren_http_client::model::{HealthView, NodeRow};
use warren_tls::FileExpiry;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::nodes::find_row;
use crate::state::Api;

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

/// Whether the node would serve one more client.
pub(crate) async fn accepting(api: Api) -> Response {
    match check_serving(&api) {
        Ok(()) => room(api).await,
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
    let limit = numbers.max_connections;
    let connections = numbers.connections;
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

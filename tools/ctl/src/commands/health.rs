//! Health checks. A failed check exits with status 69.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};

use serde_json::{Value, json};
use warren_http_client::model::QueueRow;

use crate::command::{Command, Needs, command};
use crate::context::{Context, text};
use crate::error::{Error, Result};
use crate::node::api;

const RUNNING: &str = "RabbitMQ on node {node} is fully booted and running";

pub(super) const COMMANDS: &[Command] = &[
    command("ping", "Checks that the node's process responds", ping)
        .needs(Needs::Process)
        .banner("Will ping {node}. This only checks if the OS process is running and responds on its control socket."),
    command("check_running", "Checks that the node serves clients or awaits its peers", |c| serving(c, RUNNING))
        .needs(Needs::Process)
        .banner("Checking if RabbitMQ is running on node {node} ..."),
    command("is_running", "Reports whether the node has started and reaches a majority", is_running)
        .needs(Needs::Process)
        .banner("Asking node {node} for its status ..."),
    command("is_booting", "Reports whether the node is starting", is_booting)
        .needs(Needs::Process)
        .banner("Asking node {node} for its boot status ..."),
    command("node_health_check", "Same as check_running", |c| serving(c, "Health check passed"))
        .needs(Needs::Ready)
        .banner("Checking health of node {node} ..."),
    command("check_virtual_hosts", "Checks that the virtual hosts are available", |c| {
        check(c, "/api/health/checks/virtual-hosts")?;
        c.passed("Node {node} reported all vhosts as running")
    })
    .banner("Checking if all vhosts are running on node {node} ..."),
    command("check_alarms", "Fails if any node has a memory or disk alarm", |c| check_alarms(c, false))
        .needs(Needs::Ready)
        .banner("Asking node {node} to report any local resource alarms ..."),
    command("check_local_alarms", "Fails if this node has a memory or disk alarm", |c| check_alarms(c, true))
        .needs(Needs::Ready)
        .banner("Asking node {node} to report any local resource alarms ..."),
    command("alarms", "Lists the memory and disk alarms", list_alarms)
        .needs(Needs::Ready)
        .banner("Asking node {node} to report any known resource alarms ..."),
    command("check_port_connectivity [--address=<ip>]", "Connects to each of the node's listeners", connectivity)
        .needs(Needs::Ready),
    command("check_port_listener <port>", "Checks that the node listens on a port", |c| {
        check(c, &api("health/checks/port-listener", &[c.arguments.at(0)])?)?;
        c.passed("A listener for port {0} is running on node {node}.")
    })
    .banner("Asking node {node} if there's an active listener on port {0} ..."),
    command("check_protocol_listener <protocol>", "Checks that the node has a listener for a protocol", |c| {
        check(c, &api("health/checks/protocol-listener", &[&c.arguments.at(0).to_lowercase()])?)?;
        c.passed("A listener for protocol {0} is running on node {node}.")
    })
    .banner("Asking node {node} if there's an active listener for protocol {0} ..."),
    command(
        "check_certificate_expiration [--within=<count>] [--unit=<unit>]",
        "Fails if a certificate expires within some days, weeks, months or years",
        certificates,
    )
    .banner("Checking certificate expiration for all certificates on node {node} ..."),
    command("has_reached_target_cluster_size", "Checks that all nodes of the cluster run", |c| {
        check(c, "/api/health/checks/reached-target-cluster-size")?;
        c.passed("The cluster of node {node} has reached its target size")
    }),
    command("check_if_metadata_store_is_initialized", "Checks that the node has loaded the catalog", |c| {
        has_catalog(c, false)
    })
    .needs(Needs::Process)
    .banner("Checking if metadata store on node {node} has finished initializing ..."),
    command("check_if_metadata_store_is_initialized_with_data", "Also checks that a virtual host exists", |c| {
        has_catalog(c, true)
    })
    .needs(Needs::Process)
    .banner("Checking if metadata store on node {node} has finished initializing ..."),
    command(
        "check_if_any_deprecated_features_are_used",
        "Fails if a feature that Warren deprecates is used",
        deprecated,
    )
    .banner("Checking if any deprecated features are used ..."),
    command(
        "check_for_quorum_queues_without_an_elected_leader <pattern> [--across-all-vhosts]",
        "Fails if a matching quorum queue has no leader",
        leaderless,
    ),
    command(
        "check_if_new_quorum_queue_replicas_have_finished_initial_sync",
        "Fails if a quorum queue's replica on this node is not in sync",
        synchronized,
    )
    .banner("Checking if node {node} runs promotable replicas of any queues ..."),
];

/// Runs one of the API's health checks.
pub(super) fn check(context: &Context, path: &str) -> Result {
    let mut response = context.node.check(path).map_err(|error| match error {
        Error::Rejected { status: 400, reason } => Error::Usage(reason),
        other => other,
    })?;
    if response.remove("status").is_some_and(|status| status == "ok") {
        return Ok(());
    }
    let reason = response.remove("reason").unwrap_or_default();
    Err(failed(context, text(&reason), response.into()))
}

/// The error of a check. It names the first few of the `queues` in `details`.
fn failed(context: &Context, reason: &str, mut details: Value) -> Error {
    let mut message = format!("Check failed on node {}: {reason}", context.status.name);
    for (number, queue) in details.get_mut("queues").and_then(Value::as_array_mut).into_iter().flatten().enumerate() {
        // Playbooks select queues by the name of RabbitMQ's module.
        queue["type"] = format!("rabbit_{}_queue", text(&queue["type"])).into();
        if number < 20 {
            message += &format!("\n{}", text(&queue["readable_name"]));
        }
    }
    context.failed(message, details)
}

fn has_catalog(context: &Context, needs_data: bool) -> Result {
    let status = &context.status;
    if status.is_starting || status.is_stopped {
        return Err(failed(context, status.not_serving.as_deref().unwrap_or("the node is starting"), json!({})));
    }
    if needs_data && status.vhosts == 0 {
        return Err(failed(context, "the cluster has no virtual host", json!({})));
    }
    context.passed("Metadata store on node {node} has completed its initialization")
}

fn deprecated(context: &Context) -> Result {
    let used = context.node.rows("/api/deprecated-features/used")?;
    let names: Vec<&str> = used.iter().map(|feature| text(&feature["name"])).collect();
    if names.is_empty() {
        return context.passed("Cluster reported no deprecated features in use");
    }
    Err(failed(context, &format!("{} are used", names.join(", ")), json!({"deprecated_features": names})))
}

fn leaderless(context: &Context) -> Result {
    const CHECK: &str = "health/checks/quorum-queues-without-elected-leaders";
    let (scope, shown) = match context.arguments.flag("across-all-vhosts") {
        true => (vec!["all-vhosts"], "all vhosts"),
        false => (vec!["vhost", context.vhost()?], "vhost {vhost}"),
    };
    context.inform(&format!("Checking leader replicas of quorum queues matching '{{0}}' in {shown} ..."))?;
    let pattern = Some(context.arguments.at(0)).filter(|pattern| !pattern.is_empty()).unwrap_or(".*");
    check(context, &api(CHECK, &[scope, vec!["pattern", pattern]].concat())?)?;
    context.passed("Node {node} reported all quorum queue as having responsive leader replicas")
}

fn synchronized(context: &Context) -> Result {
    let name = &context.status.name;
    let lags = |part: &QueueRow| {
        part.mirrors.contains(name)
            && !(part.in_sync.contains(name) || part.trailing.contains_key(name) || part.leaving.contains(name))
    };
    let mut queues = Vec::new();
    for queue in context.node.rows("/api/queues")?.into_iter().filter(|queue| queue["type"] == "quorum") {
        let row: QueueRow = serde_json::from_value(queue).map_err(|error| Error::Failed(error.to_string()))?;
        if row.parts().any(lags) {
            let readable = format!("queue '{}' in vhost '{}'", row.name, row.vhost);
            queues.push(
                json!({"name": row.name, "readable_name": readable, "virtual_host": row.vhost, "type": "quorum"}),
            );
        }
    }
    if queues.is_empty() {
        return context.passed("Node {node} reported no queues with promotable replicas");
    }
    Err(failed(context, "some replicas are not in sync", json!({"queues": queues})))
}

fn ping(context: &Context) -> Result {
    context.report("Ping succeeded")
}

fn require_ready(context: &Context) -> Result {
    let name = &context.status.name;
    let reason = context.status.not_serving.as_ref();
    let reason = reason.filter(|_| !context.status.awaits_peers);
    reason.map_or(Ok(()), |reason| Err(Error::Unavailable(format!("Node {name} does not serve clients: {reason}"))))
}

fn serving(context: &Context, passed: &str) -> Result {
    require_ready(context)?;
    let waiting = "Node {node} is running, and will serve clients when more nodes have been started";
    context.passed(if context.status.awaits_peers { waiting } else { passed })
}

fn is_running(context: &Context) -> Result {
    let is_running = context.status.not_serving.is_none();
    let state = if is_running {
        "is fully booted and running"
    } else {
        "is not running or has not fully booted yet (check with is_booting)"
    };
    context.document(&format!("RabbitMQ on node {} {state}", context.status.name), &json!({"result": is_running}))
}

fn is_booting(context: &Context) -> Result {
    let is_booting = context.status.is_starting;
    let state = if is_booting {
        "is booting"
    } else {
        "is fully booted (check with is_running), stopped or has not started booting yet"
    };
    context.document(&format!("RabbitMQ on node {} {state}", context.status.name), &json!({"result": is_booting}))
}

/// An alarm that blocks publishers.
pub(super) struct Alarm<'a> {
    node: &'a str,
    resource: &'a str,
}

impl Alarm<'_> {
    pub(super) fn text(&self) -> String {
        let kind = if self.resource == "disk" { "Free disk space" } else { "Memory" };
        format!("{kind} alarm on node {}", self.node)
    }

    pub(super) fn json(&self) -> Value {
        json!({"type": "resource_limit", "resource": self.resource, "node": self.node})
    }
}

/// The memory and disk alarms of this node, or of all running nodes.
pub(super) fn alarms(context: &Context, is_local: bool) -> Vec<Alarm<'_>> {
    let nodes =
        context.status.nodes.iter().filter(|node| node.alive && (!is_local || node.name == context.status.name));
    let all = nodes.flat_map(|node| node.alarms.iter().map(|resource| Alarm { node: &node.name, resource }));
    all.filter(|alarm| ["memory", "disk"].contains(&alarm.resource)).collect()
}

fn describe(context: &Context, alarms: &[Alarm<'_>], is_local: bool) -> String {
    let name = &context.status.name;
    match (alarms, is_local) {
        ([], true) => format!("Node {name} reported no local alarms"),
        ([], false) => format!("Node {name} reported no alarms, local or clusterwide"),
        _ => alarms.iter().map(Alarm::text).collect::<Vec<_>>().join("\n"),
    }
}

fn check_alarms(context: &Context, is_local: bool) -> Result {
    let alarms = alarms(context, is_local);
    let text = describe(context, &alarms, is_local);
    if alarms.is_empty() {
        context.passed(&text)
    } else {
        Err(context.failed(text, json!({"alarms": alarms.iter().map(Alarm::json).collect::<Vec<_>>()})))
    }
}

fn list_alarms(context: &Context) -> Result {
    let alarms = alarms(context, false);
    let rows: Vec<Value> = alarms.iter().map(Alarm::json).collect();
    let document = json!({"result": "ok", "node": context.status.name, "alarms": rows});
    context.document(&describe(context, &alarms, false), &document)
}

fn connectivity(context: &Context) -> Result {
    let address = context.arguments.option("address").map(str::parse::<IpAddr>).transpose();
    let address = address.map_err(|error| Error::Usage(format!("Invalid value for --address: {error}")))?;
    let using = address.map(|address| format!(" using {address} for node IP address")).unwrap_or_default();
    context.inform(&format!("Testing TCP connections to all active listeners on node {{node}}{using} ..."))?;
    require_ready(context)?;
    let mut ports = std::collections::BTreeSet::new();
    let remote = context.node.remote_address();
    for (_, listener) in &context.status.listeners {
        let own = match listener.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            specific => specific,
        };
        let own = remote.filter(|_| own.is_loopback()).unwrap_or(own);
        let connect = |ip| TcpStream::connect_timeout(&SocketAddr::new(ip, listener.port()), context.timeout);
        // Containers often have IPv6 sockets, but no IPv6 loopback address.
        let is_dual_stack = address.or(remote).is_none() && listener.ip() == Ipv6Addr::UNSPECIFIED;
        let connected = connect(address.unwrap_or(own));
        let connected =
            connected.or_else(|error| if is_dual_stack { connect(Ipv4Addr::LOCALHOST.into()) } else { Err(error) });
        connected
            .map_err(|error| Error::Unavailable(format!("Connection to port {} failed: {error}", listener.port())))?;
        ports.insert(listener.port());
    }
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    context.passed(&format!("Successfully connected to ports {} on node {{node}}", ports.join(", ")))
}

fn certificates(context: &Context) -> Result {
    let within = context.arguments.option("within").unwrap_or("4");
    let unit = context.arguments.option("unit").unwrap_or("weeks").to_lowercase();
    check(context, &api("health/checks/certificate-expiration", &[within, &unit])?)?;
    context.passed(&format!("No certificates are expiring within {within} {unit}."))
}

//! Waiting for nodes, stopping them, and cluster membership.

use std::fs;
use std::time::Duration;

use warren_http_client::model::{NodeStatus, control_paths, resolve_node};

use crate::command::{Command, Needs, command};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::node::api;

pub(super) const COMMANDS: &[Command] = &[
    command("await_startup", "Waits until the node serves clients", await_startup).needs(Needs::Nothing).timeout(300),
    command("wait [<pid_file>] [-P|--pid=<count>]", "Waits for a pid file, then for the start of that process", wait)
        .needs(Needs::Nothing)
        .timeout(10),
    command("await_online_nodes <count>", "Waits until a number of nodes run", await_online_nodes)
        .needs(Needs::Process)
        .timeout(300)
        .banner("Will wait for at least {0} nodes to join the cluster of {node}. Timeout: {timeout} seconds."),
    command("start_app", "Waits until the running node serves clients", await_startup)
        .needs(Needs::Process)
        .timeout(300)
        .banner("Starting node {node} ..."),
    command("stop [<pid_file>] [--idempotent]", "Stops the node, and waits for its process to exit", stop)
        .needs(Needs::Nothing)
        .timeout(120)
        .banner("Stopping and halting node {node} ..."),
    command("shutdown [--wait] [--no-wait]", "Stops the node, and waits for its process to exit", shutdown)
        .needs(Needs::Process)
        .timeout(120),
    command(
        "join_cluster <node> [--disc]",
        "Succeeds if the node is already in a cluster with the other",
        join_cluster,
    )
    .banner("Clustering node {node} with {0}"),
    command("forget_cluster_node <node>", "Permanently removes a stopped node from the cluster", |c| {
        c.node.delete(&api("nodes", &[c.arguments.at(0)])?, &[])
    })
    .banner("Removing node {0} from the cluster"),
];

/// Why the node does not serve clients; `None` if it does.
fn obstacle(context: &Context) -> Result<Option<String>> {
    match context.node.status() {
        Ok(status) => Ok(status.not_serving),
        // The node may not have created its socket yet.
        Err(Error::Unreachable(reason)) => Ok(Some(reason)),
        Err(error) => Err(error),
    }
}

fn not_started(context: &Context, reason: &str) -> Error {
    Error::Timeout(format!("The node did not start within {} seconds: {reason}", context.timeout.as_secs()))
}

fn await_startup(context: &Context) -> Result {
    let mut reason = None;
    context.wait(|| {
        reason = obstacle(context)?;
        Ok(reason.is_none().then_some(()))
    })?;
    reason.map_or(Ok(()), |reason| Err(not_started(context, &reason)))
}

/// A zombie has released its files and ports, and counts as gone.
fn is_alive(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let is_zombie = stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with(['Z', 'X']));
    // The main thread is a zombie as soon as it has exited, while the other threads may still hold the files.
    !is_zombie || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}

fn wait(context: &Context) -> Result {
    let pid: u32 = match (context.arguments.optional(0), context.arguments.number("pid")) {
        (None, Some(pid)) => pid,
        (Some(file), None) => {
            context.inform("Waiting for pid file '{0}' to appear")?;
            let pid = context.wait(|| Ok(fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok())))?;
            pid.ok_or_else(|| not_started(context, &format!("{file} holds no process ID")))?
        }
        _ => return Err(Error::Usage("Expected either a pid file or --pid".to_owned())),
    };
    context.progress(&format!("pid is {pid}"))?;
    context.inform("Waiting for applications 'rabbit_and_plugins' to start on node '{node}'")?;
    // The default timeout is for the pid file only, since a node may take long to read its data.
    let started = std::time::Instant::now();
    while let Some(reason) = obstacle(context)? {
        if !is_alive(pid) {
            return Err(Error::Failed(format!("Process {pid} is not running")));
        }
        if context.arguments.flag("timeout") && started.elapsed() >= context.timeout {
            return Err(not_started(context, &reason));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    context.inform("Applications 'rabbit_and_plugins' are running on node '{node}'")
}

fn await_online_nodes(context: &Context) -> Result {
    let count: usize =
        context.arguments.at(0).parse().map_err(|_| Error::Usage("Expected a number of nodes".to_owned()))?;
    let is_reached =
        |status: NodeStatus| !status.is_starting && status.nodes.iter().filter(|node| node.alive).count() >= count;
    let reached = context.wait(|| Ok(is_reached(context.node.status()?).then_some(())))?;
    let name = &context.status.name;
    reached.ok_or_else(|| Error::Failed(format!("Timed out while waiting. Not enough nodes joined {name}'s cluster.")))
}

/// The pid file is not needed, because the node reports its process ID.
fn stop(context: &Context) -> Result {
    let status = match context.node.status() {
        Err(Error::Unreachable(_)) if context.arguments.flag("idempotent") => {
            return context.report("Node {node} is no longer running");
        }
        status => status?,
    };
    request_stop(context)?;
    await_exit(context, &status)
}

fn shutdown(context: &Context) -> Result {
    let pid = context.status.pid;
    context.inform(&format!("Shutting down RabbitMQ node {{node}} running at PID {pid}"))?;
    request_stop(context)?;
    if context.arguments.flag("no-wait") {
        return Ok(());
    }
    context.progress(&format!("Waiting for PID {pid} to terminate"))?;
    await_exit(context, &context.status)?;
    context.inform(&format!("RabbitMQ node {{node}} running at PID {pid} successfully shut down"))
}

fn request_stop(context: &Context) -> Result {
    match context.node.post(control_paths::STOP, String::new()) {
        // The node has just reported its status. One that stops quickly exits before it has replied.
        Err(Error::Unreachable(_)) => Ok(()),
        result => result,
    }
}

fn await_exit(context: &Context, status: &NodeStatus) -> Result {
    // From another container, only the socket shows whether the node runs. The node removes it last.
    let sees_process =
        status.pid_namespace.is_some() && fs::read_link("/proc/self/ns/pid").ok() == status.pid_namespace;
    let is_running = || if sees_process { is_alive(status.pid) } else { context.node.socket().exists() };
    let exited = context.wait(|| Ok((!is_running()).then_some(())))?;
    exited.ok_or_else(|| {
        Error::Timeout(format!("The node is still stopping after {} seconds", context.timeout.as_secs()))
    })
}

fn join_cluster(context: &Context) -> Result {
    let other = context.arguments.at(0);
    match resolve_node(context.status.nodes.iter().map(|node| node.name.as_str()), other) {
        Some(name) if name == context.status.name => Err(Error::Failed("A node cannot cluster with itself".to_owned())),
        Some(_) => context.report("The node is already a member of this cluster"),
        None => Err(Error::Unavailable(format!(
            "This node is Warren, which joins a cluster only at its first start. List {other} under \
             cluster_formation.classic_config.nodes in rabbitmq.conf (or in cluster.seeds), and start this node with an \
             empty data directory."
        ))),
    }
}

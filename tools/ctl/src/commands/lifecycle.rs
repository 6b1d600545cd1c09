//! Waiting for nodes, stopping and starting them, and cluster membership.

use std::fs;
use std::time::{Duration, Instant};

use warren_http_client::model::{NodeStatus, Operated, Operation, control_paths, resolve_node};

use crate::command::{Command, Needs, command};
use crate::context::{Context, warn};
use crate::error::{Error, Result};
use crate::node::api;

/// How long a node must await its peers before that counts as started. Peers that start with it appear earlier.
const PEER_GRACE: Duration = Duration::from_secs(5);
/// How long `stop_app` waits for the socket of a node that a script has just put in the background.
const SOCKET_GRACE: Duration = Duration::from_secs(10);
/// How long `stop_app` lets a starting node finish, so that a new cluster gets its user and definitions.
const START_GRACE: Duration = Duration::from_secs(30);
const ALREADY_MEMBER: &str = "The node is already a member of this cluster";

pub(super) const COMMANDS: &[Command] = &[
    command("await_startup", "Waits until the node serves clients or awaits its peers", |c| await_start(c, None))
        .needs(Needs::Nothing)
        .timeout(300),
    command("wait [<pid_file>] [-P|--pid=<count>]", "Waits for a pid file, then for the start of that process", wait)
        .needs(Needs::Nothing)
        .timeout(10),
    command("await_online_nodes <count>", "Waits until a number of nodes run", await_online_nodes)
        .needs(Needs::Process)
        .timeout(300)
        .banner("Will wait for at least {0} nodes to join the cluster of {node}. Timeout: {timeout} seconds."),
    command("stop_app", "Stops the broker, and keeps its process running", stop_app)
        .needs(Needs::Nothing)
        .timeout(120)
        .banner("Stopping rabbit application on node {node} ..."),
    command("start_app", "Starts the stopped broker with the current configuration", start_app)
        .needs(Needs::Process)
        .timeout(300)
        .banner("Starting node {node} ..."),
    command("reset", "Removes the stopped node from its cluster, and deletes its data", |c| {
        reset(c, "Resetting node {node} ...", &Operation::Reset)
    })
    .needs(Needs::Process)
    .timeout(120),
    command("force_reset", "Deletes the stopped node's data without asking its cluster", |c| {
        reset(c, "Forcefully resetting node {node} ...", &Operation::ForceReset)
    })
    .needs(Needs::Process)
    .timeout(120),
    command("stop [<pid_file>] [--idempotent]", "Stops the node, and waits for its process to exit", stop)
        .needs(Needs::Nothing)
        .timeout(120)
        .banner("Stopping and halting node {node} ..."),
    command("shutdown [--wait] [--no-wait]", "Stops the node, and waits for its process to exit", shutdown)
        .needs(Needs::Process)
        .timeout(120),
    command("join_cluster <node> [--disc] [--ram]", "Joins the cluster of another node", join_cluster)
        .needs(Needs::Process)
        .timeout(300)
        .banner("Clustering node {node} with {0}"),
    command("forget_cluster_node <node>", "Permanently removes a stopped node from the cluster", forget)
        .banner("Removing node {0} from the cluster"),
];

/// Follows the start of a node.
#[derive(Default)]
struct Start {
    awaits_peers_since: Option<Instant>,
}

impl Start {
    /// Why the node has not started; `None` if it has. A node that needs more nodes for a majority counts as started,
    /// because installers start the next node only afterwards.
    fn obstacle(&mut self, context: &Context) -> Result<Option<String>> {
        let (reason, awaits_peers) = match context.node.status() {
            Ok(status) => (status.not_serving, status.awaits_peers),
            // The node may not have created its socket yet.
            Err(Error::Unreachable(reason)) => (Some(reason), false),
            Err(error) => return Err(error),
        };
        self.awaits_peers_since = awaits_peers.then(|| self.awaits_peers_since.unwrap_or_else(Instant::now));
        if self.awaits_peers_since.is_none_or(|since| since.elapsed() < PEER_GRACE) {
            return Ok(reason);
        }
        let reason = reason.unwrap_or_default();
        warn(&format!("Warning: the node serves clients only after more nodes have been started: {reason}"));
        Ok(None)
    }
}

fn not_started(context: &Context, reason: &str) -> Error {
    Error::Timeout(format!("The node did not start within {} seconds: {reason}", context.timeout.as_secs()))
}

/// Waits for the start of the node, and fails early if the process with the status `before` exits.
fn await_start(context: &Context, before: Option<&NodeStatus>) -> Result {
    let mut start = Start::default();
    let mut reason = None;
    context.wait(|| {
        reason = start.obstacle(context)?;
        before.map_or(Ok(()), require_process)?;
        Ok(reason.is_none().then_some(()))
    })?;
    reason.map_or(Ok(()), |reason| Err(not_started(context, &reason)))
}

/// Whether the node's process ID is valid here. In another container, it is not.
fn sees_process(status: &NodeStatus) -> bool {
    status.pid_namespace.is_some() && fs::read_link("/proc/self/ns/pid").ok() == status.pid_namespace
}

fn require_process(status: &NodeStatus) -> Result {
    match sees_process(status) && !is_alive(status.pid) {
        true => Err(Error::Failed(format!("The process of node {} has exited; its log has the reason", status.name))),
        false => Ok(()),
    }
}

/// A zombie has released its files and ports, and counts as gone.
fn is_alive(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let is_zombie = stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with(['Z', 'X']));
    // The main thread is a zombie as soon as it has exited, while the other threads may still hold the files.
    !is_zombie || fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|threads| threads.count() > 1)
}

fn wait(context: &Context) -> Result {
    let file = context.arguments.optional(0);
    let given = context.arguments.number::<u32>("pid");
    if file.is_some() == given.is_some() {
        return Err(Error::Usage("Expected either a pid file or --pid".to_owned()));
    }
    // A killed node leaves its pid file behind until the next one replaces it, so the file is read again each time.
    let running = || {
        let pid = given.or_else(|| fs::read_to_string(file?).ok()?.trim().parse().ok());
        pid.filter(|pid| is_alive(*pid))
    };
    let mut pid = given.unwrap_or_default();
    if let Some(file) = file {
        context.inform("Waiting for pid file '{0}' to appear")?;
        let found = context.wait(|| Ok(running()))?;
        pid = found.ok_or_else(|| not_started(context, &format!("{file} names no running process")))?;
    }
    context.progress(&format!("pid is {pid}"))?;
    context.inform("Waiting for applications 'rabbit_and_plugins' to start on node '{node}'")?;
    // The default timeout is for the pid file only, since a node may take long to read its data.
    let mut start = Start::default();
    let started = Instant::now();
    while let Some(reason) = start.obstacle(context)? {
        pid = running().ok_or_else(|| Error::Failed(format!("Process {pid} is not running")))?;
        // Another process may have the ID in a stale file. A node opens its socket right after it writes the file.
        let is_stale = || file.is_some() && matches!(context.node.status_if_running(), Ok(None));
        if started.elapsed() >= context.timeout && (context.arguments.flag("timeout") || is_stale()) {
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

/// A removal that has been proposed cannot be withdrawn, so a timeout of the command or of the node leaves it open.
fn forget(context: &Context) -> Result {
    let name = context.arguments.at(0);
    let open = |reason| {
        format!("{reason}\nThe removal of {name} may still take effect. Check with `rabbitmqctl cluster_status`.")
    };
    context.node.delete(&api("nodes", &[name])?, &[]).map_err(|error| match error {
        Error::Timeout(reason) => Error::Timeout(open(reason)),
        Error::Unreachable(reason) => Error::Unreachable(open(reason)),
        Error::Rejected { status: 503, reason } => Error::Unavailable(open(reason)),
        other => other,
    })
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
    // From another container or machine, only the socket or the port shows whether the node runs.
    let is_running = || if sees_process(status) { is_alive(status.pid) } else { context.node.is_present() };
    let exited = context.wait(|| Ok((!is_running()).then_some(())))?;
    exited.ok_or_else(|| {
        Error::Timeout(format!("The node is still stopping after {} seconds", context.timeout.as_secs()))
    })
}

fn operate(context: &Context, operation: &Operation) -> Result<Operated> {
    let body = serde_json::to_string(operation).map_err(|error| Error::Failed(error.to_string()))?;
    context.node.post(control_paths::LIFECYCLE, body)
}

/// Requests an operation that re-executes the node's program, which may happen before the reply is sent.
fn begin(context: &Context, operation: &Operation) -> Result {
    match operate(context, operation) {
        Ok(_) | Err(Error::Unreachable(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

fn stop_app(context: &Context) -> Result {
    let before = settled_status(context)?;
    begin(context, &Operation::StopApp)?;
    let stopped = context.wait(|| {
        require_process(&before)?;
        Ok(context.node.status_if_running()?.filter(|status| status.is_stopped))
    })?;
    let seconds = context.timeout.as_secs();
    stopped.map(drop).ok_or_else(|| Error::Timeout(format!("The node is still stopping after {seconds} seconds")))
}

/// The node's status, once a start that is in progress has finished or is stuck.
fn settled_status(context: &Context) -> Result<NodeStatus> {
    let started = Instant::now();
    loop {
        match context.node.status() {
            Err(Error::Unreachable(_)) if started.elapsed() < SOCKET_GRACE => {}
            Ok(status) if status.is_starting && !status.awaits_peers && started.elapsed() < START_GRACE => {}
            settled => return settled,
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn start_app(context: &Context) -> Result {
    // Earlier releases lack the operation, and never stop their broker.
    if context.status.is_stopped || context.node.status()?.is_stopped {
        begin(context, &Operation::StartApp)?;
    }
    await_start(context, Some(&context.status))
}

fn reset(context: &Context, banner: &str, operation: &Operation) -> Result {
    if !context.status.is_stopped {
        let text = "this command requires the 'rabbit' app to be stopped on the target node. Stop it with \
                    'rabbitmqctl stop_app'.";
        return Err(Error::Usage(text.to_owned()));
    }
    context.inform(banner)?;
    operate(context, operation).map(drop)
}

fn join_cluster(context: &Context) -> Result {
    let other = context.arguments.at(0);
    let status = settled_status(context)?;
    if resolve_node([status.name.as_str()], other).is_some() {
        return Err(Error::Failed(format!("cannot cluster node with itself: {}", status.name)));
    }
    if context.arguments.flag("ram") {
        warn("Warning: --ram has no effect, because every node stores the cluster's metadata on disk");
    }
    let join = || match operate(context, &Operation::Join(other.to_owned()))? {
        Operated::Unchanged => context.report(ALREADY_MEMBER),
        Operated::Done => Ok(()),
    };
    if status.is_stopped {
        return join();
    }
    if resolve_node(status.nodes.iter().map(|node| node.name.as_str()), other).is_some() {
        return context.report(ALREADY_MEMBER);
    }
    // As in RabbitMQ 4.1, a running broker is stopped and started again. Likely refusals come before that.
    operate(context, &Operation::CheckJoin(other.to_owned()))?;
    if !status.is_starting && status.nodes.len() == 1 {
        require_no_messages(context)?;
    }
    stop_app(context)?;
    let joined = join();
    joined.and(start_app(context))
}

/// The node checks its store after it has stopped, but the stop itself would discard transient messages.
fn require_no_messages(context: &Context) -> Result {
    #[derive(serde::Deserialize)]
    struct Counts {
        name: String,
        vhost: String,
        messages: u64,
        #[serde(default)]
        messages_deferred: u64,
    }
    let queues: Vec<Counts> = context.node.get("/api/queues")?;
    match queues.iter().find(|queue| queue.messages + queue.messages_deferred > 0) {
        Some(queue) => Err(Error::Unavailable(format!(
            "joining would delete this node's messages, such as those in queue '{}' in vhost '{}'. Consume or move them \
             first, or delete them with `rabbitmqctl stop_app` and `rabbitmqctl reset`",
            queue.name, queue.vhost
        ))),
        None => Ok(()),
    }
}

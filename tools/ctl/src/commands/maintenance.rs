//! The commands for rolling restarts: replica checks, maintenance mode and rebalancing.

use serde_json::{Value, json};
use warren_http_client::encode;
use warren_http_client::model::{DrainView, MoveRow, QueueRow, SettingChange, control_paths};

use super::clients::queue;
use super::health::check;
use crate::command::{Command, Needs, command};
use crate::context::{Context, text, warn};
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::{Format, Table};

const CRITICAL: &str = "/api/health/checks/node-is-quorum-critical";
const VHOSTS: &str = "/api/health/checks/virtual-hosts";

pub(super) const COMMANDS: &[Command] = &[
    command("check_if_node_is_quorum_critical", "Fails if stopping this node would cause an outage", check_critical)
        .banner("Checking if node {node} is critical for quorum of any queues/streams ..."),
    command("check_if_node_is_mirror_sync_critical", "Same as check_if_node_is_quorum_critical", check_critical)
        .banner("Checking if node {node} is critical for data safety of any classic mirrored queues ..."),
    command("await_online_quorum_plus_one", "Waits until this node can stop without an outage", await_not_critical)
        .timeout(120)
        .banner("Will wait for a quorum + 1 of nodes to be online for all quorum queues and streams for {timeout} seconds..."),
    command("await_online_synchronized_mirror", "Same as await_online_quorum_plus_one", await_not_critical)
        .timeout(120)
        .banner("Will wait for a synchronised mirror be online for all classic mirrored queues for {timeout} seconds..."),
    command("drain", "Moves queue leaders away and rejects clients, until `revive` or a restart", drain)
        .banner("Will put node {node} into maintenance mode. The node will no longer serve any client traffic!"),
    command("revive", "Ends maintenance mode, and resumes suspended listeners", revive).banner(
        "Will put node {node} back into regular operating mode. \
         The node will again serve client traffic and host primary queue replicas.",
    ),
    command(
        "rebalance [<type>] [--vhost-pattern=<pattern>] [--queue-pattern=<pattern>]",
        "Spreads the leaders of all, classic, quorum or stream queues evenly",
        rebalance,
    ),
    command("post_upgrade", "Same as `rebalance all`", rebalance).banner("Executing post upgrade tasks..."),
    command("quorum_status <queue>", "Shows the replicas of a quorum queue", quorum_status)
        .banner("Status of quorum queue {0} on node {node} ..."),
    command("force_boot", "Not needed: nodes can start in any order", |_| {
        warn(
            "Warning: this node is Warren, whose nodes start in any order, so nothing was changed. A cluster serves \
             clients when a majority of its nodes runs. If the majority is permanently lost, use `warren recover`.",
        );
        Ok(())
    })
    .needs(Needs::Nothing),
    command("change_cluster_node_type <type>", "Succeeds for disc, the only type", |c| match c.arguments.at(0) {
        "disc" | "disk" => c.report("Node {node} is already a disc node"),
        "ram" => Err(Error::Failed("This node is Warren, whose nodes all store the metadata on disk".to_owned())),
        _ => Err(Error::Usage("The node type must be either disc or ram".to_owned())),
    })
    .needs(Needs::Process),
    command("restart_vhost", "Succeeds if a virtual host is available; it has no processes to restart", |c| {
        c.vhost()?;
        check(c, VHOSTS)?;
        c.report("Vhost '{vhost}' is already running on node '{node}'")
    })
    .banner("Trying to restart vhost '{vhost}' on node '{node}' ..."),
    command("reconcile_vhosts", "Succeeds if the virtual hosts are available; they exist on all nodes", |c| {
        check(c, VHOSTS)?;
        c.report("All virtual hosts are already running")
    }),
];

fn revive(context: &Context) -> Result {
    context.node.change(&SettingChange::SuspendListeners(false))?;
    context.node.delete(control_paths::MAINTENANCE, &[])
}

fn check_critical(context: &Context) -> Result {
    if context.status.nodes.len() == 1 {
        return context
            .passed("Node {node} seems to be the only one in a single node cluster, the check does not apply");
    }
    check(context, CRITICAL)?;
    context.passed("Node {node} reported no queues/streams with minimum quorum")
}

fn await_not_critical(context: &Context) -> Result {
    if context.status.nodes.len() == 1 {
        return context
            .passed("Target node seems to be the only one in a single node cluster, the command does not apply");
    }
    let passed = context.wait(|| match check(context, CRITICAL) {
        Err(Error::Unavailable(_) | Error::Document(_)) => Ok(None),
        other => other.map(Some),
    })?;
    // The last check supplies the reason.
    passed.map_or_else(|| check(context, CRITICAL), Ok)
}

fn drain(context: &Context) -> Result {
    context.node.put(control_paths::MAINTENANCE, &Value::Null)?;
    let path = api("nodes", &[&context.status.name, "drain"])?;
    let view = context
        .wait(|| Ok(Some(context.node.get::<DrainView>(&path)?).filter(|view| view.moving + view.waiting == 0)))?;
    let view =
        view.ok_or_else(|| Error::Timeout("The node is in maintenance mode, but still leads some queues".to_owned()))?;
    if let Some(first) = view.stuck.first() {
        let count = view.stuck.len();
        warn(&format!("Warning: queues without a replica on another running node stay here: {count}, such as {first}"));
    }
    Ok(())
}

fn rebalance(context: &Context) -> Result {
    let kind = context.arguments.optional(0).unwrap_or("all");
    if !["all", "classic", "quorum", "stream"].contains(&kind) {
        return Err(Error::Unavailable(format!(
            "Type {kind} is not supported. Try one of all, classic, quorum, stream."
        )));
    }
    context.progress(&format!("Re-balancing leaders of {kind} queues..."))?;
    let pattern = |name| encode(context.arguments.option(name).unwrap_or_default());
    let vhosts = pattern("vhost-pattern");
    let queues = pattern("queue-pattern");
    let path = format!("/api/queues/rebalance?type={kind}&vhost_pattern={vhosts}&queue_pattern={queues}");
    let moves: Vec<MoveRow> = context.node.post(&path, String::new())?;
    let moved = context.wait(|| {
        let rows: Vec<QueueRow> = context.node.get("/api/queues")?;
        Ok((!moves.iter().any(|step| step.is_pending(&rows))).then_some(()))
    })?;
    moved.ok_or_else(|| Error::Timeout("Some leaders are still moving".to_owned()))?;
    let nodes = context.node.status()?.nodes;
    let rows: Vec<Value> =
        nodes.iter().map(|node| json!({"Node name": node.name, "Number of queues": node.leads})).collect();
    pretty(context, &Table::of(&["Node name", "Number of queues"], &rows))
}

/// Prints a table whose default format is `pretty_table`.
pub(super) fn pretty(context: &Context, table: &Table) -> Result {
    match context.arguments.option("formatter") {
        Some(_) => context.table(table),
        None => table.render(Format::Pretty, true).map_or(Ok(()), |text| crate::context::print(&text)),
    }
}

/// Warren's queues do not use Raft. An in-sync replica is shown as a voter, and the leader's epoch as the term.
fn quorum_status(context: &Context) -> Result {
    let queue = queue(context)?;
    if queue["type"] != "quorum" {
        return Err(Error::Unavailable(format!("Cannot get quorum status of a {} queue", text(&queue["type"]))));
    }
    let has = |list: &str, node: &Value| queue[list].as_array().is_some_and(|nodes| nodes.contains(node));
    let row = |node: &Value| {
        let state = match (has("online", node), queue["leader"] == *node) {
            (false, _) => "noproc",
            (true, true) => "leader",
            (true, false) => "follower",
        };
        let membership = if has("in_sync", node) { "voter" } else { "promotable" };
        json!({"Node Name": node, "Raft State": state, "Membership": membership, "Term": queue["epoch"]})
    };
    let rows: Vec<Value> = queue["members"].as_array().into_iter().flatten().map(row).collect();
    pretty(context, &Table::of(&["Node Name", "Raft State", "Membership", "Term"], &rows))
}

//! The replicas and leaders of single quorum queues and streams. Each command waits until its change is complete.

use serde_json::{Value, json};
use warren_catalog::Pattern;
use warren_http_client::model::{QueueRow, resolve_node};

use super::clients::queue;
use crate::command::{Command, command};
use crate::context::{Context, text, warn};
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::Table;

const ADD: &str = "add_replica";
const DELETE: &str = "delete_replica";

pub(super) const COMMANDS: &[Command] = &[
    command("add_member <queue> <node> [--membership=<kind>]", "Adds a replica to a quorum queue", |c| {
        change_one(c, "quorum", ADD)
    })
    .banner("Adding a replica for queue {0} on node {1}..."),
    command("delete_member <queue> <node>", "Removes a replica of a quorum queue", |c| change_one(c, "quorum", DELETE))
        .banner("Removing a replica of queue {0} on node {1}..."),
    command("add_replica <stream> <node>", "Adds a replica to a stream", |c| change_one(c, "stream", ADD))
        .banner("Adding a replica for stream {0} on node {1}..."),
    command("delete_replica <stream> <node>", "Removes a replica of a stream", |c| change_one(c, "stream", DELETE))
        .banner("Removing a replica of queue {0} on node {1}..."),
    command(
        "grow <node> <all|even> [--vhost-pattern=<pattern>] [--queue-pattern=<pattern>] [--membership=<kind>] \
         [--errors-only]",
        "Adds a node to the quorum queues, or as rabbitmq-streams to the streams",
        grow,
    ),
    command(
        "shrink <node> [--errors-only]",
        "Removes a node from the quorum queues, or as rabbitmq-streams from the streams",
        shrink,
    ),
    command("restart_stream <stream> [--preferred-leader-node=<node>]", "Elects a stream's leader again", restart)
        .banner("Restarting stream {0}..."),
    command(
        "transfer_leadership <queue> <node>",
        "Moves the leader of a quorum queue, or as rabbitmq-streams of a stream",
        transfer,
    ),
];

/// The cluster's name of a node.
fn member<'a>(context: &'a Context, name: &str) -> Result<&'a str> {
    let names = context.status.nodes.iter().map(|node| node.name.as_str());
    resolve_node(names, name).ok_or_else(|| Error::Usage(format!("Node {name} is not a member of the cluster")))
}

/// Whether a node is not in the cluster, and so has no replica to remove. Scripts also shrink after they forget a node.
fn is_absent(context: &Context, name: &str) -> bool {
    member(context, name).inspect_err(|error| warn(&format!("Warning: {error}, and has no replicas"))).is_err()
}

/// A new replica counts as soon as it is in sync, so both `promotable` and `voter` describe it.
fn check_membership(context: &Context) -> Result {
    match context.arguments.option("membership") {
        None | Some("promotable" | "voter") => Ok(()),
        Some(other) => Err(Error::Usage(format!("Membership {other} is not supported: expected promotable or voter"))),
    }
}

/// The path of the queue in the first argument, which must have this type.
fn queue_of_type(context: &Context, kind: &str) -> Result<String> {
    let queue = queue(context)?;
    match text(&queue["type"]) {
        found if found == kind => path(&queue),
        found => Err(Error::Unavailable(format!("This command does not apply to a {found} queue"))),
    }
}

fn path(queue: &Value) -> Result<String> {
    api("queues", &[text(&queue["vhost"]), text(&queue["name"])])
}

fn act(context: &Context, path: &str, action: &str, node: Option<&str>) -> Result {
    context.node.post(&format!("{path}/actions"), json!({"action": action, "node": node}).to_string())
}

/// Whether the node's replica is in sync after `ADD`, or gone after `DELETE`.
fn is_done(queue: &QueueRow, action: &str, node: &str) -> bool {
    let has = |nodes: &[String]| nodes.iter().any(|name| name == node);
    match action {
        ADD => has(&queue.in_sync) || queue.trailing.contains_key(node),
        _ => queue.leader.as_deref() != Some(node) && !has(&queue.mirrors),
    }
}

fn unfinished(queue: &QueueRow) -> String {
    let reason = if queue.why.is_empty() { String::new() } else { format!(": {}", queue.why) };
    format!("the change is not complete yet, and continues{reason}")
}

fn change_one(context: &Context, kind: &str, action: &str) -> Result {
    check_membership(context)?;
    let path = queue_of_type(context, kind)?;
    if action == DELETE && is_absent(context, context.arguments.at(1)) {
        return Ok(());
    }
    let node = member(context, context.arguments.at(1))?;
    act(context, &path, action, Some(node))?;
    match context.wait(|| Ok(is_done(&context.node.get(&path)?, action, node).then_some(())))? {
        Some(()) => Ok(()),
        None => Err(Error::Timeout(format!("Timed out: {}", unfinished(&context.node.get(&path)?)))),
    }
}

/// The type of the queues that `grow` and `shrink` change, and its name in the banner.
fn kind(context: &Context) -> (&'static str, &'static str) {
    if context.arguments.program == "rabbitmq-streams" { ("stream", "streams") } else { ("quorum", "quorum queues") }
}

fn members(queue: &Value) -> &[Value] {
    queue["members"].as_array().map_or(&[], Vec::as_slice)
}

fn grow(context: &Context) -> Result {
    check_membership(context)?;
    let node = member(context, context.arguments.at(0))?;
    let strategy = context.arguments.at(1);
    if !["all", "even"].contains(&strategy) {
        return Err(Error::Usage(format!("Strategy {strategy} is not supported: expected all or even")));
    }
    let pattern = |name| {
        let source = context.arguments.option(name).unwrap_or_default();
        Pattern::check(source)
            .map(|()| Pattern::new(source))
            .map_err(|error| Error::Usage(format!("--{name}: {error}")))
    };
    let vhosts = pattern("vhost-pattern")?;
    let names = pattern("queue-pattern")?;
    context.inform(&format!("Growing {{1}} {} on {{0}}...", kind(context).1))?;
    change_all(context, ADD, node, |queue| {
        members(queue).iter().all(|member| member != node)
            && (strategy == "all" || members(queue).len().is_multiple_of(2))
            && vhosts.is_match(text(&queue["vhost"]))
            && names.is_match(text(&queue["name"]))
    })
}

fn shrink(context: &Context) -> Result {
    if is_absent(context, context.arguments.at(0)) {
        return Ok(());
    }
    let node = member(context, context.arguments.at(0))?;
    context.inform(&format!("Shrinking {} on {{0}}...", kind(context).1))?;
    change_all(context, DELETE, node, |queue| members(queue).iter().any(|member| member == node))
}

/// Changes the selected queues, and prints a row for each. As in RabbitMQ, a queue's error does not fail the command.
fn change_all(context: &Context, action: &str, node: &str, is_selected: impl Fn(&Value) -> bool) -> Result {
    let mut queues = context.node.rows("/api/queues")?;
    queues.retain(|queue| queue["type"] == kind(context).0 && is_selected(queue));
    let mut refusals = Vec::new();
    for queue in &queues {
        refusals.push(match act(context, &path(queue)?, action, Some(node)) {
            Err(Error::Rejected { reason, .. }) => Some(reason),
            other => other.map(|()| None)?,
        });
    }
    let mut rows = Vec::new();
    context.wait(|| {
        let current: Vec<QueueRow> = context.node.get("/api/queues")?;
        let current: std::collections::BTreeMap<_, _> = current.iter().map(|row| (Some(row.id), row)).collect();
        let mut is_complete = true;
        rows.clear();
        for (queue, refusal) in queues.iter().zip(&refusals) {
            // The queue may have been deleted.
            let Some(row) = current.get(&queue["id"].as_u64()) else { continue };
            let pending = (refusal.is_none() && !is_done(row, action, node)).then(|| unfinished(row));
            is_complete &= pending.is_none();
            let result = refusal.clone().or(pending).map_or_else(|| "ok".to_owned(), |why| format!("error: {why}"));
            let size = row.mirrors.len() + usize::from(row.leader.is_some());
            rows.push(json!({"vhost": row.vhost, "name": row.name, "size": size, "result": result}));
        }
        Ok(is_complete.then_some(()))
    })?;
    rows.retain(|row| row["result"] != "ok" || !context.arguments.flag("errors-only"));
    context.table(&Table::of(&["vhost", "name", "size", "result"], &rows))
}

fn restart(context: &Context) -> Result {
    let path = queue_of_type(context, "stream")?;
    let preferred = context.arguments.option("preferred-leader-node").map(|name| member(context, name)).transpose()?;
    let restart = || {
        let epoch = context.node.get::<QueueRow>(&path)?.epoch;
        act(context, &path, "restart", preferred)?;
        let is_led = |row: &QueueRow| row.epoch > epoch && !super::lists::is_down_state(&row.state);
        let restarted = context.wait(|| Ok(Some(context.node.get::<QueueRow>(&path)?).filter(is_led)))?;
        restarted.ok_or_else(|| Error::Timeout("The stream has no new leader yet".to_owned()))
    };
    let mut stream = restart()?;
    let Some(preferred) = preferred else { return Ok(()) };
    // If the preferred node was the leader, the election may have chosen another.
    if stream.leader.as_deref() != Some(preferred) && stream.in_sync.iter().any(|node| node == preferred) {
        stream = restart()?;
    }
    if stream.leader.as_deref() != Some(preferred) {
        warn(&format!("Warning: {preferred} cannot lead the stream now; {} does", stream.leader.unwrap_or_default()));
    }
    Ok(())
}

fn transfer(context: &Context) -> Result {
    let (kind, _) = kind(context);
    let noun = if kind == "stream" { kind } else { "quorum queue" };
    context.inform(&format!("Transferring leadership of {noun} {{0}} to node {{1}}..."))?;
    let path = queue_of_type(context, kind)?;
    let node = member(context, context.arguments.at(1))?;
    let is_leader = || -> Result<bool> {
        let queue: QueueRow = context.node.get(&path)?;
        let leads = |row: &QueueRow| row.leader.as_deref() == Some(node) && !super::lists::is_down_state(&row.state);
        Ok(if queue.partitions.is_empty() { leads(&queue) } else { queue.partitions.iter().all(|it| leads(&it.row)) })
    };
    // RabbitMQ reports this only for a quorum queue.
    if kind == "quorum" && is_leader()? {
        return Err(Error::Unavailable("The target node is already the leader of this queue".to_owned()));
    }
    act(context, &path, "hand_over", Some(node))?;
    match context.wait(|| Ok(is_leader()?.then_some(())))? {
        Some(()) => context.result(node),
        None => Err(Error::Timeout(format!("Timed out: {node} does not lead the {noun} yet"))),
    }
}

//! Purging, deleting and synchronizing queues, and closing connections.

use std::time::Duration;

use serde_json::{Value, json};
use warren_http_client::model::QueueRow;

use super::lists::connection_name;
use crate::command::{Command, command};
use crate::context::{Context, text};
use crate::error::{Error, Result, found};
use crate::node::api;

pub(super) const COMMANDS: &[Command] = &[
    command("purge_queue <queue>", "Removes a queue's ready messages", |c| {
        found(c.node.delete(&format!("{}/contents", path(c)?), &[]))?.ok_or_else(|| Error::Data(no_queue(c)))
    })
    .banner("Purging queue '{0}' in vhost '{vhost}' ..."),
    command("delete_queue <queue> [-e|--if-empty] [-u|--if-unused]", "Deletes a queue", delete_queue),
    command("sync_queue <queue>", "Synchronizes a queue's mirrors, and waits for them", sync_queue)
        .banner("Synchronising queue '{0}' in vhost '{vhost}' ..."),
    command("cancel_sync_queue <queue>", "Stops synchronizing a queue's mirrors", |c| act(c, "cancel_sync"))
        .banner("Stopping synchronising queue '{0}' in vhost '{vhost}' ..."),
    command("close_connection <pid> <reason>", "Closes a connection, by its pid or name in list_connections", |c| {
        c.node.delete(&api("connections", &[&connection_name(c.arguments.at(0))])?, &[("reason", c.arguments.at(1))])
    })
    .banner("Closing connection {0}, reason: {1}..."),
    command("close_all_user_connections <user> <reason>", "Closes a user's connections on all nodes", |c| {
        c.node.delete(&api("connections/username", &[c.arguments.at(0)])?, &[("reason", c.arguments.at(1))])?;
        c.require_all_nodes()
    })
    .banner("Closing connections of user {0}, reason: {1}..."),
    command(
        "close_all_connections <reason> [--global] [--limit=<count>] [--per-connection-delay=<count>]",
        "Closes this node's connections to one or all virtual hosts; the delay is in milliseconds",
        close_all,
    ),
];

fn path(context: &Context) -> Result<String> {
    api("queues", &[context.arguments.vhost(), context.arguments.at(0)])
}

fn no_queue(context: &Context) -> String {
    format!("No queue '{}' in vhost '{}'", context.arguments.at(0), context.arguments.vhost())
}

/// The queue in the first argument.
pub(super) fn queue(context: &Context) -> Result<Value> {
    found(context.node.get(&path(context)?))?.ok_or_else(|| Error::Data(no_queue(context)))
}

fn delete_queue(context: &Context) -> Result {
    let conditions = [("if-empty", "if queue is empty "), ("if-unused", "if queue is unused ")];
    let conditions: Vec<_> = conditions.into_iter().filter(|(flag, _)| context.arguments.flag(flag)).collect();
    let phrases: Vec<&str> = conditions.iter().map(|(_, phrase)| *phrase).collect();
    context.inform(&format!("Deleting queue '{{0}}' on vhost '{{vhost}}' {}...", phrases.join("and ")))?;
    let queue: QueueRow = found(context.node.get(&path(context)?))?.ok_or_else(|| Error::Usage(no_queue(context)))?;
    let query: Vec<_> = conditions.iter().map(|(flag, _)| (*flag, "true")).collect();
    context.node.delete(&path(context)?, &query)?;
    context.result(&format!("Queue was successfully deleted with {} ready messages", queue.ready))
}

fn act(context: &Context, action: &str) -> Result {
    context.node.post(&format!("{}/actions", path(context)?), json!({"action": action}).to_string())
}

fn sync_queue(context: &Context) -> Result {
    act(context, "sync")?;
    let synchronized =
        context.wait(|| Ok((!context.node.get::<QueueRow>(&path(context)?)?.is_moving()).then_some(())))?;
    synchronized.ok_or_else(|| Error::Timeout("The mirrors are still synchronizing".to_owned()))
}

fn close_all(context: &Context) -> Result {
    let arguments = &context.arguments;
    let is_global = arguments.flag("global");
    context.inform(match is_global {
        true => "Closing all connections to node {node} (across all vhosts), reason: {0}...",
        false => "Closing all connections in vhost {vhost}, reason: {0}...",
    })?;
    let mut rows = context.node.rows("/api/connections?columns=name,node,vhost,type")?;
    rows.retain(|row| row["node"] == context.status.name && row["type"] == "network");
    rows.retain(|row| is_global || row["vhost"] == arguments.vhost());
    rows.truncate(arguments.number("limit").filter(|limit| *limit > 0).unwrap_or(usize::MAX));
    for row in &rows {
        // The client may have disconnected since the list was made.
        found(context.node.delete(&api("connections", &[text(&row["name"])])?, &[("reason", arguments.at(0))]))?;
        std::thread::sleep(Duration::from_millis(arguments.number("per-connection-delay").unwrap_or(0)));
    }
    context.result(&format!("Closed {} connections", rows.len()))
}

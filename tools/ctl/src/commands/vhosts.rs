//! Virtual hosts.

use serde_json::{Value, json};

use super::lists::columns;
use crate::command::{Command, command};
use crate::context::{Context, no_vhost};
use crate::error::{Error, Result, found};
use crate::node::api;
use crate::table::{Cell, Table};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "add_vhost <vhost> [--description=<text>] [--tags=<tags>] [--default-queue-type=<type>]",
        "Creates a virtual host",
        |c| put(c, c.arguments.at(0), &c.find_vhost(c.arguments.at(0))?.unwrap_or_default(), &metadata(c)),
    )
    .banner("Adding vhost \"{0}\" ..."),
    command("delete_vhost <vhost>", "Deletes a virtual host and everything in it", delete)
        .banner("Deleting vhost \"{0}\" ..."),
    command(
        "update_vhost_metadata <vhost> [--description=<text>] [--tags=<tags>] [--default-queue-type=<type>]",
        "Changes a virtual host's description, tags or default queue type",
        |c| update(c, c.arguments.at(0), &metadata(c)),
    )
    .banner("Updating metadata of vhost \"{0}\" ..."),
    command("set_vhost_tags <vhost> [<tag>...]", "Replaces a virtual host's tags", |c| {
        update(c, c.arguments.at(0), &json!({"tags": c.arguments.tail()}))
    })
    .banner("Setting tags for virtual host \"{0}\" to [{1..}] ..."),
    command("enable_vhost_deletion_protection <vhost>", "Protects a virtual host from deletion", |c| {
        update(c, c.arguments.at(0), &json!({"protected_from_deletion": true}))
    })
    .banner("Protecting virtual host \"{0}\" from removal by updating its metadata..."),
    command("disable_vhost_deletion_protection <vhost>", "Allows the deletion of a virtual host", |c| {
        update(c, c.arguments.at(0), &json!({"protected_from_deletion": false}))
    })
    .banner("Removing deletion protection from virtual host \"{0}\" by updating its metadata..."),
    command("trace_on", "Turns the firehose on", |c| trace(c, true, "Trace enabled for vhost {vhost}"))
        .banner("Starting tracing for vhost \"{vhost}\" ..."),
    command("trace_off", "Turns the firehose off", |c| trace(c, false, "Trace disabled for vhost {vhost}"))
        .banner("Stopping tracing for vhost \"{vhost}\" ..."),
    command("list_vhosts [<column>...]", "Lists virtual hosts", list).banner("Listing vhosts ..."),
];

/// The fields that the options set.
fn metadata(context: &Context) -> Value {
    let given = |option: &str| Some((option.replace('-', "_"), Value::from(context.arguments.option(option)?)));
    ["description", "tags", "default-queue-type"].into_iter().filter_map(given).collect()
}

/// The API clears the description and the tags unless a request keeps them. Nodes of earlier releases ignore `keep`, so
/// the request also repeats them.
fn put(context: &Context, name: &str, current: &Value, changes: &Value) -> Result {
    let mut body = changes.clone();
    let kept: Vec<&str> = ["description", "tags"].into_iter().filter(|field| changes.get(field).is_none()).collect();
    for (field, value) in kept.iter().filter_map(|field| Some((field, current.get(field)?))) {
        body[field] = value.clone();
    }
    body["keep"] = kept.into();
    context.node.put(&api("vhosts", &[name])?, &body)
}

fn update(context: &Context, name: &str, changes: &Value) -> Result {
    put(context, name, &context.find_vhost(name)?.ok_or_else(|| no_vhost(name))?, changes)
}

fn trace(context: &Context, is_on: bool, done: &str) -> Result {
    update(context, context.arguments.vhost(), &json!({"tracing": is_on}))?;
    context.report(done)
}

fn delete(context: &Context) -> Result {
    let name = context.arguments.at(0);
    match found(context.node.delete(&api("vhosts", &[name])?, &[])) {
        Err(Error::Rejected { status: 412, reason }) => Err(Error::Data(reason)),
        other => other?.ok_or_else(|| no_vhost(name)),
    }
}

fn list(context: &Context) -> Result {
    let others = "tracing description tags default_queue_type protected_from_deletion cluster_state";
    let cell = |row: &Value, column: &str| match column {
        "cluster_state" => Cell { json: row[column].clone(), ..Cell::field_table(&row[column]) },
        _ => Cell::from(&row[column]),
    };
    let rows = context.node.rows("/api/vhosts?disable_stats=true")?;
    context.table(&Table::with(&columns(context, "name", others)?, &rows, &cell))
}

//! The commands of `rabbitmq-streams`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::clients::queue;
use super::lists::{columns, pid, print};
use super::maintenance::pretty;
use crate::command::{Command, command};
use crate::context::{Context, text};
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::{Cell, Table};

pub(super) const COMMANDS: &[Command] = &[
    command(
        "add_super_stream <name> [--partitions=<count>] [--binding-keys=<keys>] [--max-length-bytes=<integer>] \
         [--max-age=<age>] [--stream-max-segment-size-bytes=<integer>] [--leader-locator=<locator>] \
         [--initial-cluster-size=<count>]",
        "Creates a super stream, by default with three partitions",
        add_super_stream,
    )
    .banner("Adding a super stream..."),
    command("delete_super_stream <name>", "Deletes a super stream with its partitions", |c| {
        c.node.delete(&super_stream(c)?, &[])?;
        c.result(&format!("Super stream {} has been deleted", c.arguments.at(0)))
    })
    .banner("Deleting a super stream..."),
    command("list_stream_connections [<column>...]", "Lists the stream connections of all nodes", |c| {
        let others = "pid node peer_host peer_port host port ssl user vhost auth_mechanism frame_max heartbeat \
            client_properties connected_at connection_state";
        list(c, "connections", "/api/stream/connections", &columns(c, "conn_name", others)?)
    }),
    command("list_stream_publishers [<column>...]", "Lists the stream publishers of a virtual host", |c| {
        let default =
            "connection_pid publisher_id stream reference messages_published messages_confirmed messages_errored";
        list(c, "publishers", &api("stream/publishers", &[c.vhost()?])?, &columns(c, default, "node")?)
    }),
    command("list_stream_consumers [<column>...]", "Lists the stream consumers of a virtual host", |c| {
        let default = "connection_pid subscription_id stream messages_consumed offset offset_lag credits active \
            activity_status properties";
        list(c, "consumers", &api("stream/consumers", &[c.vhost()?])?, &columns(c, default, "node")?)
    }),
    command("list_stream_consumer_groups [<column>...]", "Lists the groups of single active consumers", groups),
    command(
        "list_stream_tracking <stream> [--all] [--offset] [--writer]",
        "Lists a stream's stored offsets and publishing IDs",
        tracking,
    )
    .banner("Listing tracking information for stream {0} ..."),
    command(
        "list_stream_group_consumers --stream=<stream> --reference=<name> [<column>...]",
        "Lists the members of a group of single active consumers",
        group_consumers,
    ),
    command(
        "activate_stream_consumer --stream=<stream> --reference=<name>",
        "Waits until a group of single active consumers has an active member",
        await_active,
    )
    .banner("Activating a consumer in the group ..."),
    command("reset_offset --stream=<stream> --reference=<name>", "Sets a consumer's stored offset to 0", reset_offset)
        .banner("Resetting stored offset ..."),
    command("stream_status <stream> [--tracking]", "Shows the replicas of a stream", status)
        .banner("Status of stream {0} on node {node} ..."),
];

fn super_stream(context: &Context) -> Result<String> {
    api("stream/super-streams", &[context.vhost()?, context.arguments.at(0)])
}

fn add_super_stream(context: &Context) -> Result {
    let given = &context.arguments;
    let numbers = ["max-length-bytes", "stream-max-segment-size-bytes", "initial-cluster-size"].into_iter();
    let numbers = numbers.filter_map(|name| Some((format!("x-{name}"), json!(given.number::<i64>(name)?))));
    let texts = [("max-age", "x-max-age"), ("leader-locator", "x-queue-leader-locator")].into_iter();
    let texts = texts.filter_map(|(option, name)| Some((name.to_owned(), json!(given.option(option)?))));
    let mut body = json!({"arguments": numbers.chain(texts).collect::<BTreeMap<_, _>>()});
    match (given.number::<u64>("partitions"), given.option("binding-keys")) {
        (Some(_), Some(_)) => return Err(Error::Usage("Specify --partitions or --binding-keys, not both.".to_owned())),
        (None, Some(keys)) => body["binding-keys"] = keys.split(',').map(str::trim).collect(),
        (partitions, None) => body["partitions"] = partitions.unwrap_or(3).into(),
    }
    context.node.put(&super_stream(context)?, &body)?;
    context.result(&format!("Super stream {} has been created", given.at(0)))
}

fn list(context: &Context, kind: &str, path: &str, columns: &[&str]) -> Result {
    context.inform(&format!("Listing stream {kind} ..."))?;
    print(context, columns, &context.node.rows(path)?, |row, column| match column {
        "conn_name" => Cell::from(&row["name"]),
        "pid" => pid(&row["name"]),
        "connection_state" => Cell::from(&row["state"]),
        "heartbeat" => Cell::from(&row["timeout"]),
        "connection_pid" => pid(&row["connection_details"]["name"]),
        "node" if row["node"].is_null() => Cell::from(&row["connection_details"]["node"]),
        "stream" => Cell::from(&row["queue"]["name"]),
        _ => Cell::from(&row[column.trim_start_matches("messages_")]),
    })?;
    context.require_all_nodes()
}

/// The virtual host's consumers that belong to a group.
fn members(context: &Context) -> Result<Vec<Value>> {
    let mut consumers = context.node.rows(&api("stream/consumers", &[context.vhost()?])?)?;
    consumers.retain(|row| row["activity_status"] != "up");
    Ok(consumers)
}

/// The values of `--stream` and `--reference`.
fn group_name(context: &Context) -> [&str; 2] {
    ["stream", "reference"].map(|name| context.arguments.option(name).unwrap_or_default())
}

/// The members of the group that the options name.
fn group(context: &Context) -> Result<Vec<Value>> {
    let [stream, reference] = group_name(context);
    let mut members = members(context)?;
    members.retain(|row| row["queue"]["name"] == stream && row["properties"]["name"] == reference);
    if members.is_empty() { Err(Error::Unavailable("The group does not exist".to_owned())) } else { Ok(members) }
}

fn group_consumers(context: &Context) -> Result {
    let columns = columns(context, "subscription_id connection_name state", "")?;
    context.inform("Listing group consumers ...")?;
    print(context, &columns, &group(context)?, |row, column| match column {
        "connection_name" => Cell::from(&row["connection_details"]["name"]),
        "state" => format!("{} (connected)", if row["active"] == true { "active" } else { "waiting" }).into(),
        _ => Cell::from(&row[column]),
    })?;
    context.require_all_nodes()
}

/// The stream's leader holds an election after every change of a group, so there is none to trigger.
fn await_active(context: &Context) -> Result {
    let active = context.wait(|| Ok(group(context)?.into_iter().find(|row| row["active"] == true)))?;
    let reason = "The group has no active consumer: the stream has no leader, or the last one has not stepped down";
    active.map_or_else(|| Err(Error::Timeout(reason.to_owned())), |_| context.result("OK"))
}

fn reset_offset(context: &Context) -> Result {
    let [stream, reference] = group_name(context);
    if stream_resource(context, stream, "tracking")?["offsets"][reference].is_null() {
        return Err(Error::Unavailable("There is no stored offset for this reference, no need to reset".to_owned()));
    }
    // A group's offset is the next one to read, and this protocol's is the last one that was read.
    let body = json!({"topic": stream, "partition": 0, "to": {"offset": 1}});
    let path = api("consumer-groups", &[context.vhost()?, reference, "reset"])?;
    context.node.post::<Value>(&path, body.to_string())?;
    context.inform("Done")
}

fn stream_resource(context: &Context, stream: &str, resource: &str) -> Result<Value> {
    context.node.get(&api("stream", &[context.vhost()?, stream, resource])?)
}

/// Only in-sync replicas are known to have the committed offsets. All consumers read from the leader.
fn status(context: &Context) -> Result {
    let stream = queue(context)?;
    if stream["type"] != "stream" {
        return Err(Error::Unavailable(format!("Cannot get stream status of a {} queue", text(&stream["type"]))));
    }
    if context.arguments.flag("tracking") {
        return tracking(context);
    }
    let offsets = stream_resource(context, context.arguments.at(0), "offsets")?;
    let row = |node: &Value| {
        let is_in_sync = stream["in_sync"].as_array().is_some_and(|nodes| nodes.contains(node));
        let offset = |name: &str| if is_in_sync { offsets[name].clone() } else { json!("") };
        let (role, readers) =
            if stream["leader"] == *node { ("writer", &stream["consumers"]) } else { ("replica", &json!(0)) };
        json!({
            "role": role, "node": node, "epoch": stream["epoch"], "committed_offset": offset("committed_offset"),
            "first_offset": offset("first_offset"), "readers": readers,
        })
    };
    let rows: Vec<Value> = stream["members"].as_array().into_iter().flatten().map(row).collect();
    pretty(context, &Table::of(&["role", "node", "epoch", "committed_offset", "first_offset", "readers"], &rows))
}

fn groups(context: &Context) -> Result {
    let columns = columns(context, "stream reference consumers", "")?;
    context.inform("Listing stream consumer groups ...")?;
    let members = members(context)?;
    let mut groups = BTreeMap::<_, u64>::new();
    for row in &members {
        *groups.entry((text(&row["queue"]["name"]), text(&row["properties"]["name"]))).or_default() += 1;
    }
    let row = |((stream, name), consumers)| json!({"stream": stream, "reference": name, "consumers": consumers});
    let rows: Vec<_> = groups.into_iter().map(row).collect();
    print(context, &columns, &rows, |row, column| Cell::from(&row[column]))?;
    context.require_all_nodes()
}

fn tracking(context: &Context) -> Result {
    let tracking = stream_resource(context, context.arguments.at(0), "tracking")?;
    let mut rows = Vec::new();
    for (kind, other) in [("writer", "offset"), ("offset", "writer")] {
        let is_wanted = context.arguments.flag(kind) || !context.arguments.flag(other);
        let entries = tracking[format!("{kind}s")].as_object().filter(|_| is_wanted).into_iter().flatten();
        rows.extend(entries.map(|(name, value)| json!({"type": kind, "name": name, "tracking_value": value})));
    }
    print(context, &["type", "name", "tracking_value"], &rows, |row, column| Cell::from(&row[column]))
}

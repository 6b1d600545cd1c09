//! The lists whose columns the user chooses. A column that Warren does not measure is empty.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::command::{Command, command};
use crate::context::{Context, text};
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::{Cell, Table};

pub(super) const COMMANDS: &[Command] = &[
    command("list_queues [<column>...] [--online] [--offline] [--local]", "Lists the queues of a virtual host", queues),
    command(
        "list_unresponsive_queues [<column>...] [--local] [--queue-timeout=<count>]",
        "Lists the queues that stay unavailable for some seconds, by default 15",
        unresponsive,
    )
    .banner("Listing unresponsive queues for vhost {vhost} ..."),
    command("list_exchanges [<column>...]", "Lists the exchanges of a virtual host", exchanges),
    command("list_bindings [<column>...]", "Lists the bindings of a virtual host", bindings),
    command("list_connections [<column>...]", "Lists the connections of all nodes", connections),
    command("list_stomp_connections [<column>...]", "Lists the STOMP connections of all nodes", stomp_connections),
    command("list_mqtt_connections [<column>...]", "Lists the MQTT connections of all nodes", |c| {
        mqtt_connections(c, "MQTT")
    }),
    command("list_web_mqtt_connections [<column>...]", "Lists the Web MQTT connections of all nodes", |c| {
        mqtt_connections(c, "Web MQTT")
    }),
    command("list_channels [<column>...]", "Lists the channels of all nodes", channels),
    command("list_consumers [<column>...]", "Lists the consumers of a virtual host", consumers),
];

/// The columns that the arguments name, or else `default`. Both lists are separated by spaces.
pub(super) fn columns<'a>(context: &'a Context, default: &'a str, others: &str) -> Result<Vec<&'a str>> {
    let given = context.arguments.positional.iter().flat_map(|word| word.split(',')).map(str::trim);
    let mut columns = Vec::new();
    for column in given.filter(|column| !column.is_empty()) {
        if !default.split(' ').chain(others.split(' ')).any(|known| known == column) {
            return Err(Error::Usage(format!(
                "Info key {column} is not supported. The columns are: {default} {others}"
            )));
        }
        if !columns.contains(&column) {
            columns.push(column);
        }
    }
    Ok(if columns.is_empty() { default.split(' ').collect() } else { columns })
}

pub(super) fn print(context: &Context, columns: &[&str], rows: &[Value], cell: fn(&Value, &str) -> Cell) -> Result {
    let mut table = Table::with(columns, rows, &|row, column| match column {
        "arguments" | "client_properties" | "effective_policy_definition" => Cell::field_table(&row[column]),
        _ => cell(row, column),
    });
    table.is_streamed = true;
    context.table(&table)
}

/// The objects of a kind in the virtual host.
fn in_vhost(context: &Context, kind: &str) -> Result<Vec<Value>> {
    context.node.rows(&api(kind, &[context.vhost()?])?)
}

fn is_down(queue: &Value) -> bool {
    is_down_state(text(&queue["state"]))
}

pub(super) fn is_down_state(state: &str) -> bool {
    ["down", "unknown"].contains(&state)
}

fn queue_rows(context: &Context) -> Result<Vec<Value>> {
    // With the virtual host in the path, the names `detailed` and `rebalance` would select other routes.
    context.node.rows(&format!("/api/queues?vhost={}", warren_http_client::encode(context.vhost()?)))
}

fn unresponsive(context: &Context) -> Result {
    let columns = columns(context, "name", "durable auto_delete arguments pid")?;
    let started = Instant::now();
    let timeout = context.arguments.number("queue-timeout").unwrap_or(15);
    let mut rows = queue_rows(context)?;
    rows.retain(|row| is_down(row) && (!context.arguments.flag("local") || row["node"] == context.status.name));
    while !rows.is_empty() && started.elapsed().as_secs() < timeout {
        std::thread::sleep(Duration::from_millis(500));
        let down: BTreeSet<_> =
            queue_rows(context)?.iter().filter(|row| is_down(row)).map(|row| row["id"].as_u64()).collect();
        rows.retain(|row| down.contains(&row["id"].as_u64()));
    }
    print(context, &columns, &rows, queue_cell)
}

fn queues(context: &Context) -> Result {
    let others = "durable auto_delete exclusive arguments policy operator_policy effective_policy_definition type state \
        pid leader members online slave_pids mirror_pids synchronised_slave_pids synchronised_mirror_pids consumers \
        exclusive_consumer_tag messages_ready messages_unacknowledged messages_persistent message_bytes \
        message_bytes_ready message_bytes_unacknowledged message_bytes_persistent head_message_timestamp \
        owner_pid exclusive_consumer_pid memory messages_ram messages_ready_ram messages_unacknowledged_ram \
        message_bytes_ram disk_reads disk_writes consumer_utilisation consumer_capacity";
    let columns = columns(context, "name messages", others)?;
    context.inform("Timeout: {timeout}.0 seconds ...\nListing queues for vhost {vhost} ...")?;
    let [online, offline, local] = ["online", "offline", "local"].map(|flag| context.arguments.flag(flag));
    let mut rows = queue_rows(context)?;
    if online || offline || local {
        rows.retain(|row| if is_down(row) { offline } else { online || local && row["node"] == context.status.name });
    }
    print(context, &columns, &rows, queue_cell)?;
    context.require_all_nodes()
}

fn queue_cell(row: &Value, column: &str) -> Cell {
    // Scripts find a replica's node in the text of its Erlang process ID.
    let pid = |node: &Value| Value::from(format!("<{}.0.{}.0>", text(node), row["id"]));
    let pids = |field: &str| row[field].as_array().map_or(Value::Null, |nodes| nodes.iter().map(pid).collect());
    Cell::from(&match column {
        "state" => if is_down(row) { "down" } else { "running" }.into(),
        "pid" => pid(&row["node"]),
        "slave_pids" | "mirror_pids" => pids("slave_nodes"),
        "synchronised_slave_pids" | "synchronised_mirror_pids" => pids("synchronised_slave_nodes"),
        // Zero would claim that the queue is empty.
        _ if is_down(row) && (column.starts_with("message") || column == "consumers") => Value::Null,
        _ => row[column].clone(),
    })
}

fn exchanges(context: &Context) -> Result {
    let columns = columns(context, "name type", "durable auto_delete internal arguments policy")?;
    context.inform("Listing exchanges for vhost {vhost} ...")?;
    print(context, &columns, &in_vhost(context, "exchanges")?, |row, column| Cell::from(&row[column]))
}

fn bindings(context: &Context) -> Result {
    let default = "source_name source_kind destination_name destination_kind routing_key arguments";
    let columns = columns(context, default, "vhost")?;
    context.inform("Listing bindings for vhost {vhost}...")?;
    print(context, &columns, &in_vhost(context, "bindings")?, |row, column| match column {
        "source_kind" => "exchange".to_owned().into(),
        "destination_kind" => Cell::from(&row["destination_type"]),
        _ => Cell::from(&row[column.trim_end_matches("_name")]),
    })
}

/// The value of the column `pid` for a connection or a channel. `close_connection` accepts it.
pub(super) fn pid(name: &Value) -> Cell {
    format!("<{}>", text(name).replace(' ', "_")).into()
}

/// The name of the connection that a value of the column `pid` stands for.
pub(super) fn connection_name(pid: &str) -> String {
    let inner = pid.strip_prefix('<').and_then(|rest| rest.strip_suffix('>'));
    inner.map_or_else(|| pid.to_owned(), |name| name.replace('_', " "))
}

fn connections(context: &Context) -> Result {
    let others = "pid name node vhost host port ssl ssl_protocol ssl_cipher ssl_hash ssl_key_exchange peer_cert_subject \
        peer_cert_issuer peer_cert_validity channels protocol auth_mechanism timeout frame_max channel_max \
        client_properties connected_at recv_oct recv_cnt send_oct send_cnt send_pend container_id";
    let columns = columns(context, "user peer_host peer_port state", others)?;
    context.inform("Listing connections ...")?;
    let mut rows = context.node.rows("/api/connections")?;
    rows.retain(|row| row["type"] == "network");
    print(context, &columns, &rows, |row, column| match column {
        "pid" => pid(&row["name"]),
        "protocol" if row[column] == "AMQP 0-9-1" => Cell { text: "{0,9,1}".to_owned(), json: json!([0, 9, 1]) },
        _ => Cell::from(&row[column]),
    })?;
    context.require_all_nodes()
}

fn stomp_connections(context: &Context) -> Result {
    let others = "name user vhost node connection connection_state version auth_login auth_mechanism peer_addr host port \
        peer_host peer_port protocol connected_at channels channel_max frame_max client_properties ssl ssl_protocol \
        ssl_key_exchange ssl_cipher ssl_hash";
    let columns = columns(context, "session_id conn_name", others)?;
    context.inform("Listing STOMP connections ...")?;
    let mut rows = context.node.rows("/api/connections")?;
    rows.retain(|row| text(&row["protocol"]).contains("STOMP"));
    print(context, &columns, &rows, plugin_cell)?;
    context.require_all_nodes()
}

fn mqtt_connections(context: &Context, protocol: &str) -> Result {
    let others = "pid protocol host port peer_host peer_port ssl ssl_protocol ssl_key_exchange ssl_cipher ssl_hash vhost \
        user node connection_state connected_at auth_mechanism timeout client_properties recv_oct send_oct";
    let columns = columns(context, "client_id conn_name", others)?;
    context.progress(&format!("Listing {protocol} connections ..."))?;
    let mut rows = context.node.rows("/api/connections")?;
    rows.retain(|row| text(&row["protocol"]).starts_with(protocol));
    print(context, &columns, &rows, plugin_cell)?;
    context.require_all_nodes()
}

/// A column of a STOMP or MQTT connection.
fn plugin_cell(row: &Value, column: &str) -> Cell {
    match column {
        "session_id" | "client_id" => Cell::from(&row["client_properties"][column]),
        "conn_name" => Cell::from(&row["name"]),
        "connection" | "pid" => pid(&row["name"]),
        "connection_state" => Cell::from(&row["state"]),
        "version" => text(&row["protocol"]).rsplit(' ').next().unwrap_or_default().to_owned().into(),
        "auth_login" => Cell::from(&row["user"]),
        "peer_addr" => Cell::from(&row["peer_host"]),
        _ => Cell::from(&row[column]),
    }
}

fn channels(context: &Context) -> Result {
    let others = "connection name number vhost transactional confirm messages_uncommitted acks_uncommitted \
        messages_unconfirmed prefetch_count global_prefetch_count";
    let columns = columns(context, "pid user consumer_count messages_unacknowledged", others)?;
    context.inform("Listing channels ...")?;
    print(context, &columns, &context.node.rows("/api/channels")?, |row, column| match column {
        "pid" => pid(&row["name"]),
        "connection" => pid(&row["connection_details"]["name"]),
        _ => Cell::from(&row[column]),
    })?;
    context.require_all_nodes()
}

fn consumers(context: &Context) -> Result {
    let default = "queue_name channel_pid consumer_tag ack_required prefetch_count active arguments";
    let columns = columns(context, default, "activity_status")?;
    context.inform("Listing consumers in vhost {vhost} ...")?;
    print(context, &columns, &in_vhost(context, "consumers")?, |row, column| match column {
        "queue_name" => Cell::from(&row["queue"]["name"]),
        "channel_pid" => pid(&row["channel_details"]["name"]),
        _ => Cell::from(&row[column]),
    })?;
    context.require_all_nodes()
}

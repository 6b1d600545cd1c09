//! Reports about the node and its cluster. Fields that describe the Erlang runtime are empty or zero.

use serde_json::{Map, Value, json};
use warren_http_client::model::{NodeRow, NodeStatus};

use super::health::{Alarm, alarms};
use super::plugins;
use crate::command::{Command, Needs, command};
use crate::context::{Context, text};
use crate::error::{Error, Result};
use crate::node::api;
use crate::table::{Format, Table};

pub(super) const COMMANDS: &[Command] = &[
    command("status [--unit=<unit>]", "Shows the node's status", status)
        .needs(Needs::Ready)
        .banner("Status of node {node} ..."),
    command("cluster_status", "Shows the cluster's nodes", cluster_status).banner("Cluster status of node {node} ..."),
    command("listeners", "Lists the node's listeners", listeners)
        .needs(Needs::Ready)
        .banner("Asking node {node} to report its protocol listeners ..."),
    command("memory_breakdown [--unit=<unit>]", "Shows the node's memory use", memory_breakdown)
        .banner("Reporting memory breakdown on node {node}..."),
    command("version", "Prints the RabbitMQ version that Warren announces", |c| c.result(&version(c)))
        .needs(Needs::Nothing),
    command("server_version", "Prints the RabbitMQ version that the node announces", |c| {
        c.result(&c.status.rabbitmq_version)
    })
    .banner("Asking node {node} for its RabbitMQ version..."),
    command("list_feature_flags [<column>...]", "Lists the feature flags", list_feature_flags)
        .banner("Listing feature flags ..."),
    command(
        "enable_feature_flag <name> [-o|--opt-in] [-e|--experimental]",
        "Succeeds for the listed feature flags, which are always enabled",
        enable_flag,
    ),
];

/// The RabbitMQ version that the node announces, or the default if it does not answer.
pub(super) fn version(context: &Context) -> String {
    let announced = context.node.status().ok().map(|status| status.rabbitmq_version).filter(|text| !text.is_empty());
    announced.unwrap_or_else(|| warren_config::AmqpConfig::default().version)
}

/// Formats sizes in the unit of `--unit`.
fn sizes(context: &Context) -> Result<impl Fn(u64) -> String> {
    let unit = context.arguments.option("unit").unwrap_or("gb").to_lowercase();
    let divisor = match unit.as_str() {
        "bytes" => 1.0,
        "kb" | "kilobytes" => 1e3,
        "mb" | "megabytes" => 1e6,
        "gb" | "gigabytes" => 1e9,
        _ => return Err(Error::Usage(format!("Invalid unit {unit}: expected bytes, kb, mb or gb"))),
    };
    Ok(move |bytes: u64| format!("{} {unit}", (bytes as f64 / divisor * 1e4).round() / 1e4))
}

/// Headings with their lines, as RabbitMQ's reports have them.
fn sections(all: &[(&str, Vec<String>)]) -> String {
    let section = |(heading, lines): &(&str, Vec<String>)| match lines.is_empty() {
        true => format!("{heading}\n\n(none)"),
        false => format!("{heading}\n\n{}", lines.join("\n")),
    };
    all.iter().map(section).collect::<Vec<_>>().join("\n\n")
}

fn listener(node: &str, protocol: &str, interface: &str, port: &Value) -> Value {
    let purpose = match protocol {
        "amqp" => "AMQP 0-9-1",
        "amqp/ssl" => "AMQP 0-9-1 over TLS",
        "stream" => "RabbitMQ stream protocol",
        "stream/ssl" => "RabbitMQ stream protocol over TLS",
        "mqtt" => "MQTT",
        "mqtt/ssl" => "MQTT over TLS",
        "stomp" => "STOMP",
        "stomp/ssl" => "STOMP over TLS",
        "http/web-amqp" => "AMQP 1.0 over WebSockets",
        "https/web-amqp" => "AMQP 1.0 over WebSockets and TLS",
        "http/web-mqtt" => "MQTT over WebSockets",
        "https/web-mqtt" => "MQTT over WebSockets and TLS",
        "http/web-stomp" => "STOMP over WebSockets",
        "https/web-stomp" => "STOMP over WebSockets and TLS",
        "http" => "HTTP API",
        "https" => "HTTP API over TLS (HTTPS)",
        "https/prometheus" => "Prometheus exporter API over TLS (HTTPS)",
        "http/prometheus" => "Prometheus exporter API over HTTP",
        other => other,
    };
    let interface = if interface.contains(':') { format!("[{interface}]") } else { interface.to_owned() };
    json!({"node": node, "protocol": protocol, "interface": interface, "port": port, "purpose": purpose})
}

fn own_listeners(status: &NodeStatus) -> Vec<Value> {
    let all = status.listeners.iter();
    all.map(|(protocol, at)| listener(&status.name, protocol, &at.ip().to_string(), &at.port().into())).collect()
}

/// The text after the label `Interface`.
fn listener_line(row: &Value) -> String {
    let [interface, protocol, purpose] = ["interface", "protocol", "purpose"].map(|field| text(&row[field]));
    format!("{interface}, port: {}, protocol: {protocol}, purpose: {purpose}", row["port"])
}

fn listener_lines(rows: &[Value]) -> Vec<String> {
    rows.iter().map(|row| format!("Interface: {}", listener_line(row))).collect()
}

fn listeners(context: &Context) -> Result {
    let rows = own_listeners(&context.status);
    let document = json!({"result": "ok", "node": context.status.name, "listeners": rows});
    context.document(&listener_lines(&rows).join("\n"), &document)
}

/// Warren measures only the total.
fn memory(status: &NodeStatus) -> Value {
    let used = status.resources.memory_used;
    json!({"other_system": used, "strategy": "rss", "total": {"rss": used, "allocated": used, "erlang": 0}})
}

fn memory_breakdown(context: &Context) -> Result {
    let used = sizes(context)?(context.status.resources.memory_used);
    context.document(&format!("other_system: {used} (100.0%)"), &memory(&context.status))
}

fn status(context: &Context) -> Result {
    let status = &context.status;
    let size = sizes(context)?;
    let NodeStatus { name, pid, uptime, is_under_maintenance, rabbitmq_version, resources, version, .. } = status;
    let plugins_file = context.node.environment.enabled_plugins_file().display().to_string();
    // A health check must not fail because this file has changed since the start.
    let plugins = plugins::running(context).unwrap_or_default();
    let alarms = alarms(context, false);
    let listeners = own_listeners(status);
    let data = status.data.display().to_string();
    let mut runtime = vec![
        format!("OS PID: {pid}"),
        "OS: Linux".to_owned(),
        format!("Uptime (seconds): {uptime}"),
        format!("Is under maintenance?: {is_under_maintenance}"),
        format!("RabbitMQ version: {rabbitmq_version}"),
        "Product name: Warren".to_owned(),
        format!("Product version: {version}"),
        format!("Node name: {name}"),
    ];
    runtime.extend(status.not_serving.iter().map(|reason| format!("Not serving clients: {reason}")));
    let plugin_lines = plugins.iter().map(|name| format!(" * {name}"));
    let report = sections(&[
        ("Runtime", runtime),
        (
            "Plugins",
            [format!("Enabled plugin file: {plugins_file}\nEnabled plugins:\n")]
                .into_iter()
                .chain(plugin_lines)
                .collect(),
        ),
        ("Data directory", vec![format!("Node data directory: {data}")]),
        ("Alarms", alarms.iter().map(Alarm::text).collect()),
        (
            "Memory",
            vec![
                format!("Total memory used: {}", size(resources.memory_used)),
                "Calculation strategy: rss".to_owned(),
                format!("Memory high watermark setting: {0}, computed to: {0}", size(resources.memory_limit)),
            ],
        ),
        ("File Descriptors", vec![format!("Total: {}, limit: {}", status.open_files, status.file_limit)]),
        (
            "Free Disk Space",
            vec![
                format!("Low free disk space watermark: {}", size(resources.disk_free_limit)),
                format!("Free disk space: {}", size(resources.disk_free)),
            ],
        ),
        (
            "Totals",
            vec![
                format!("Connection count: {}", status.connections),
                format!("Queue count: {}", status.queues),
                format!("Virtual host count: {}", status.vhosts),
            ],
        ),
        ("Listeners", listener_lines(&listeners)),
    ]);
    let document = json!({
        "pid": pid, "os": "Linux", "uptime": uptime, "is_under_maintenance": is_under_maintenance,
        "rabbitmq_version": rabbitmq_version, "product_name": "Warren", "product_version": version,
        "enabled_plugin_file": plugins_file, "active_plugins": plugins, "data_directory": data, "raft_data_directory": data,
        "alarms": alarms.iter().map(Alarm::json).collect::<Vec<_>>(), "listeners": listeners, "memory": memory(status),
        "vm_memory_calculation_strategy": "rss", "vm_memory_high_watermark_limit": resources.memory_limit,
        "vm_memory_high_watermark_setting": {"absolute": resources.memory_limit},
        "disk_free": resources.disk_free, "disk_free_limit": resources.disk_free_limit,
        "file_descriptors": {"total_used": status.open_files, "total_limit": status.file_limit},
        "totals": {"connection_count": status.connections, "queue_count": status.queues, "virtual_host_count": status.vhosts},
        "config_files": [], "log_files": [], "tags": [],
        "erlang_version": "", "crypto_lib_version": "", "processes": {"used": 0, "limit": 0}, "run_queue": 0, "net_ticktime": 0,
    });
    context.document(&report, &document)
}

fn cluster_status(context: &Context) -> Result {
    let mut nodes: Vec<&NodeRow> = context.status.nodes.iter().collect();
    nodes.sort_by_key(|node| &node.name);
    let running: Vec<&NodeRow> = nodes.iter().copied().filter(|node| node.alive).collect();
    let names = |nodes: &[&NodeRow]| nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>();
    let overview: Value = context.node.get("/api/overview?columns=listeners")?;
    let listeners = overview["listeners"].as_array().into_iter().flatten();
    let listeners: Vec<Value> = listeners
        .map(|row| listener(text(&row["node"]), text(&row["protocol"]), text(&row["ip_address"]), &row["port"]))
        .collect();
    // Only JSON has the number of cores, for which each node is asked.
    let cores = |node: &NodeRow| {
        let path = api("nodes", &[&node.name]).ok().filter(|_| context.format == Format::Json);
        path.and_then(|path| context.node.get::<Value>(&path).ok()).map_or(Value::Null, |row| row["processors"].clone())
    };
    let maintenance = |node: &NodeRow| if node.drained { "marked for maintenance" } else { "not under maintenance" };
    let flags = context.node.rows("/api/feature-flags")?;
    let alarms = alarms(context, false);
    let version = &context.status.rabbitmq_version;
    let warren = |node: &NodeRow| node.version.clone().unwrap_or_default();
    let lines = |line: &dyn Fn(&NodeRow) -> String| running.iter().map(|node| line(node)).collect();
    let by_node = |value: &dyn Fn(&NodeRow) -> Value| {
        running.iter().map(|node| (node.name.clone(), value(node))).collect::<Map<_, _>>()
    };
    let report = sections(&[
        ("Basics", vec![format!("Cluster name: {}", context.status.cluster)]),
        ("Disk Nodes", names(&nodes)),
        ("Running Nodes", names(&running)),
        ("Versions", lines(&|node| format!("{}: RabbitMQ {version} (Warren {})", node.name, warren(node)))),
        ("Maintenance status", lines(&|node| format!("Node: {}, status: {}", node.name, maintenance(node)))),
        ("Alarms", alarms.iter().map(Alarm::text).collect()),
        ("Network Partitions", Vec::new()),
        (
            "Listeners",
            listeners
                .iter()
                .map(|row| format!("Node: {}, interface: {}", text(&row["node"]), listener_line(row)))
                .collect(),
        ),
        (
            "Feature flags",
            flags
                .iter()
                .map(|flag| format!("Flag: {}, state: {}", text(&flag["name"]), text(&flag["state"])))
                .collect(),
        ),
    ]);
    let document = json!({
        "cluster_name": context.status.cluster, "cluster_tags": [], "disk_nodes": names(&nodes), "ram_nodes": [],
        "running_nodes": names(&running), "partitions": {}, "feature_flags": flags, "cpu_cores": by_node(&cores),
        "alarms": alarms.iter().map(Alarm::json).collect::<Vec<_>>(),
        "maintenance_status": by_node(&|node| maintenance(node).into()),
        "listeners": by_node(&|node| listeners.iter().filter(|row| row["node"] == node.name).cloned().collect()),
        "versions": by_node(&|node| json!({
            "rabbitmq_name": "RabbitMQ", "rabbitmq_version": version, "erlang_version": "", "warren_version": warren(node),
        })),
    });
    context.document(&report, &document)
}

fn list_feature_flags(context: &Context) -> Result {
    let columns = super::lists::columns(context, "name state", "stability provided_by desc doc_url")?;
    context.table(&Table::of(&columns, &context.node.rows("/api/feature-flags")?))
}

fn enable_flag(context: &Context) -> Result {
    let name = context.arguments.at(0);
    context.inform(if name == "all" {
        "Enabling all feature flags ..."
    } else {
        "Enabling feature flag \"{0}\" ..."
    })?;
    context.node.put(&api("feature-flags", &[name, "enable"])?, &json!({})).map_err(|error| match error {
        Error::Rejected { status: 400, .. } => {
            Error::Usage(format!("This feature flag is not supported by node {}", context.status.name))
        }
        other => other,
    })
}

//! Reports for troubleshooting: the node's settings, its catalog and its network.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;

use chrono::DateTime;
use serde_json::{Value, json};

use super::maintenance::pretty;
use crate::command::{Command, Needs, command};
use crate::context::{Context, print, text};
use crate::error::{Error, Result};
use crate::table::{Format, Table};

pub(super) const COMMANDS: &[Command] = &[
    command("environment", "Prints the node's configuration as TOML, without secrets", |c| {
        c.result(c.node.settings()?.configuration.trim_end())
    })
    .needs(Needs::Process)
    .banner("Application environment of node {node} ..."),
    command("os_env", "Lists the node's RABBITMQ_* variables, without secrets", os_env)
        .needs(Needs::Process)
        .banner("Listing RabbitMQ-specific environment variables defined on node {node}..."),
    command("report", "Prints the status, the configuration and all lists", report)
        .banner("Reporting server status of node {node} ..."),
    command("certificates", "Lists the listeners' certificate files with their expiry", certificates)
        .needs(Needs::Ready)
        .banner("Certificates of node {node} ..."),
    command("tls_versions", "Lists the TLS versions that Warren supports", |c| {
        let versions = ["tlsv1.3", "tlsv1.2"];
        c.document(&versions.join("\n"), &json!({"versions": versions}))
    })
    .needs(Needs::Process)
    .banner("Listing all TLS versions supported by the runtime..."),
    command("metadata_store_status", "Shows the role of each node in the catalog's Raft group", catalog)
        .banner("Status of metadata store on node {node} ..."),
    command("coordinator_status", "Same as metadata_store_status: the catalog coordinates streams", catalog)
        .banner("Status of stream coordinator on node {node} ..."),
    command("discover_peers", "Lists the addresses at which the node looks for its cluster", |c| {
        let seeds = c.node.settings()?.seeds;
        c.document(&if seeds.is_empty() { "No peers discovered".to_owned() } else { seeds.join("\n") }, &json!(seeds))
    })
    .needs(Needs::Process)
    .banner("Discovering peers nodes ..."),
    command(
        "resolve_hostname <hostname> [-a|--address-family=<ipv4|ipv6>] [--offline]",
        "Resolves a host name",
        resolve,
    )
    .needs(Needs::Nothing)
    .banner("Resolving hostname {0} ..."),
    command(
        "list_deprecated_features [<column>...] [--used]",
        "Lists the deprecated features that are denied",
        deprecated,
    ),
];

fn os_env(context: &Context) -> Result {
    let variables = context.node.settings()?.variables;
    let lines: Vec<String> = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
    context.document(&lines.join("\n"), &json!({"result": "ok", "node": context.status.name, "variables": variables}))
}

/// Omits the parameters, because the URIs of shovels and upstreams contain passwords.
fn report(context: &Context) -> Result {
    if context.format == Format::Json {
        return Err(Error::Usage("A report has no JSON form: run its commands one by one".to_owned()));
    }
    let run = |names: &str, vhost: &str| {
        names.split(' ').try_for_each(|name| {
            print("")?;
            Context::run(super::find(context.arguments.program, super::NODE, name)?, context.arguments.for_vhost(vhost))
        })
    };
    // A report is most useful when some nodes do not answer, so the lists that need them come last.
    run("status cluster_status environment list_vhosts", "/")?;
    let vhosts = context.node.rows("/api/vhosts?disable_stats=true")?;
    let in_each = |names| vhosts.iter().try_for_each(|vhost| run(names, text(&vhost["name"])));
    in_each("list_exchanges list_bindings list_permissions list_policies")?;
    in_each("list_queues list_consumers")?;
    run("list_connections list_channels", "/")
}

fn certificates(context: &Context) -> Result {
    let rows = context.node.settings()?.certificates.into_iter().map(|row| {
        let time = i64::try_from(row.expires).ok().and_then(|seconds| DateTime::from_timestamp(seconds, 0));
        json!({"protocol": row.protocol, "file": row.file, "expires": time.map(|time| time.to_string())})
    });
    context.table(&Table::of(&["protocol", "file", "expires"], &rows.collect::<Vec<_>>()))
}

fn catalog(context: &Context) -> Result {
    let rows = context.status.nodes.iter().map(|node| {
        let votes = ["leader", "follower"].contains(&node.raft.as_str());
        let state = if node.alive { node.raft.as_str() } else { "noproc" };
        json!({"Node Name": node.name, "Raft State": state, "Membership": if votes { "voter" } else { "non_voter" }})
    });
    pretty(context, &Table::of(&["Node Name", "Raft State", "Membership"], &rows.collect::<Vec<_>>()))
}

/// The node and this command use the same resolver, so `--offline` gives the same result.
fn resolve(context: &Context) -> Result {
    if !context.arguments.flag("offline") && context.node.status_if_running()?.is_some() {
        context.node.require_local("the resolver")?;
    }
    let host = context.arguments.at(0);
    let family = context.arguments.option("address-family").unwrap_or("ipv4");
    let is_ipv4 = match family.to_lowercase().as_str() {
        "ipv4" => true,
        "ipv6" => false,
        _ => return Err(Error::Usage(format!("Unsupported address family {family}: expected ipv4 or ipv6"))),
    };
    let found = (host, 0).to_socket_addrs().map_err(|error| Error::Data(format!("Cannot resolve {host}: {error}")))?;
    let found: BTreeSet<_> = found.filter(|address| address.is_ipv4() == is_ipv4).map(|address| address.ip()).collect();
    if found.is_empty() {
        return Err(Error::Data(format!("Hostname {host} has no {family} address")));
    }
    let addresses: Vec<String> = found.iter().map(ToString::to_string).collect();
    let document = json!({"result": "ok", "hostname": host, "address_family": family, "addresses": addresses});
    context.document(&addresses.join("\n"), &document)
}

fn deprecated(context: &Context) -> Result {
    let columns = super::lists::columns(context, "name deprecation_phase state", "provided_by desc doc_url")?;
    let (banner, path) = match context.arguments.flag("used") {
        true => ("Listing deprecated features in use ...", "/api/deprecated-features/used"),
        false => ("Listing deprecated features ...", "/api/deprecated-features"),
    };
    context.progress(banner)?;
    let rows: Vec<Value> = context.node.rows(path)?;
    context.table(&Table::of(&columns, &rows))
}

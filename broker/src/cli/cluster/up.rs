//! `warren cluster up`: creates missing nodes, starts stopped ones and waits until all are ready. Then it
//! shows how to connect, and stays until it is interrupted, or returns if detached.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use serde_json::json;
use warren_config::Period;
use warren_local_cluster::{ClusterError, Interrupts, Layout, Node, Options, STOP_TIMEOUT, process};
use warren_policy_file::{Nodes, PolicyFileError};
use warren_types::plural;

use super::{CliError, note_removed, output};
use crate::cli::server::parse_setting;

/// What cluster to run.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The cluster's directory; created if it does not exist.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Number of nodes, without removed ones. Missing nodes are added, with the options and protocols of the others. [default: 3, or the existing nodes]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=99))]
    nodes: Option<u16>,
    /// AMQP port of the first node; the other nodes use the following ports. 0 picks free ports. [default: 5672]
    #[arg(long, value_name = "PORT")]
    amqp_port: Option<u16>,
    /// HTTP port of the first node; the other nodes use the following ports. 0 picks free ports. [default: 15672]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
    /// Also listen for Kafka clients (from port 9092), stream clients (5552), STOMP (61613), STOMP over WebSocket
    /// (15684), AMQP 1.0 over WebSocket (15694), MQTT (1883) and MQTT over WebSocket (15704). Ports in use are replaced
    /// by free ones, and so are all of them with `--amqp-port 0`.
    #[arg(long)]
    all_protocols: bool,
    /// A policy file for a new cluster; it is copied to DIR/policy.toml.
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// A configuration option for new nodes, such as cluster.lease=1s; repeatable.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Return once the nodes are ready, and leave them running in the background.
    #[arg(long)]
    detach: bool,
    /// Time to wait for all nodes to become ready.
    #[arg(long, value_name = "TIME", default_value = "60s")]
    timeout: Period,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    // A node only logs an invalid policy file, and would run without the policies. An empty file has none
    // to lose, and scripts pass one for a cluster without policies.
    match args.policy.as_deref().map(warren_policy_file::read) {
        None | Some(Ok(_) | Err(PolicyFileError::Empty(_))) => {}
        Some(Err(error)) => return Err(error.into()),
    }
    let interrupts = Interrupts::watch().map_err(CliError::signals)?;
    let last = match Layout::inspect(&args.data) {
        Err(ClusterError::NoCluster(_)) => 0,
        layout => layout?.last_number(),
    };
    let options = Options {
        nodes: args.nodes.map(usize::from),
        amqp_port: args.amqp_port,
        http_port: args.http_port,
        policy: args.policy.as_deref(),
        settings: &args.set,
        witness: false,
    };
    let mut layout = Layout::open_or_create(&args.data, &options)?;
    layout.unapplied(&options).iter().for_each(|note| output::complain(&format!("warning: {note}")));
    let mut start = || {
        if args.all_protocols {
            layout.enable_all_protocols(args.amqp_port != Some(0))?;
        }
        warren_local_cluster::start(&mut layout, args.timeout, &interrupts)
    };
    let started = match start() {
        Ok(Some(started)) => started,
        failed => {
            layout.discard_unstarted(last);
            failed?;
            return Ok(ExitCode::FAILURE);
        }
    };
    show_addresses(&layout, args.detach)?;
    warn_of_policies(&layout);
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    started
        .supervise(&interrupts, &|name, pid, status| output::complain(&format!("{name} (pid {pid}) exited: {status}")));
    output::say("stopping…")?;
    // Another command may have added or removed nodes in the meantime.
    let layout = Layout::inspect(&layout.directory).unwrap_or(layout);
    let ended = process::stop(&layout.nodes, STOP_TIMEOUT, &|| interrupts.count() > 1)?;
    let clean = ended.iter().all(|(_, end)| *end == process::End::Clean);
    output::say(if clean { "all nodes have stopped" } else { "some nodes did not stop in time and were killed" })?;
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reports the policies of the cluster's file that need more nodes than it has.
fn warn_of_policies(layout: &Layout) {
    let Ok(file) = warren_policy_file::read(&layout.directory.join("policy.toml")) else { return };
    let nodes = Nodes::new(layout.nodes.iter().map(|node| (node.name.as_str(), "")));
    let shortages = file.policies.iter().filter_map(|policy| nodes.shortage(policy));
    shortages.for_each(|shortage| output::complain(&format!("warning: {shortage}")));
}

/// Shows how to connect, how to see the status and how to stop.
fn show_addresses(layout: &Layout, detached: bool) -> Result<(), CliError> {
    let program = program_as_typed()?;
    let directory = layout.directory.display();
    let mut lines = vec![String::new(), format!("{} running, data in {directory}", plural(layout.nodes.len(), "node"))];
    for node in &layout.nodes {
        let uris: Vec<String> = node.uris().into_iter().map(|(_, uri)| uri).collect();
        lines.push(format!("  {}  {}", node.name, uris.join("  ")));
    }
    lines.extend(layout.removed.iter().map(|node| format!("  {}", note_removed(node))));
    let first = layout.nodes.first().map_or_else(String::new, Node::url);
    lines.push(format!("nodes and queues:  {program} status --node {first}"));
    lines.push(format!("                   {program} queues --node {first}"));
    lines.push(format!("processes:         {program} cluster status --data {directory}"));
    lines.push(if detached {
        format!("stop:              {program} cluster down --data {directory}")
    } else {
        "stop:              Ctrl-C (the data is kept for the next start)".to_owned()
    });
    let listeners = |node: &Node| json!({"name": node.name, "listeners": BTreeMap::from_iter(node.uris())});
    let text = lines.join("\n");
    let nodes = layout.nodes.iter().map(listeners).collect::<Vec<_>>();
    output::show(json!({"done": true, "says": [&text], "nodes": nodes}), |_| output::say(&text))
}

/// `warren` if the shell finds this program by that name, else its path.
fn program_as_typed() -> Result<String, CliError> {
    let program = process::program()?;
    let on_path = std::env::var_os("PATH").is_some_and(|path| {
        std::env::split_paths(&path)
            .any(|directory| directory.join("warren").canonicalize().is_ok_and(|p| p == program))
    });
    Ok(if on_path { "warren".to_owned() } else { program.display().to_string() })
}

//! `warren cluster up`: makes missing nodes, starts stopped ones and waits until all serve. Then it
//! shows how to connect, and stays until it is interrupted, or returns if detached.

use std::path::PathBuf;
use std::process::{Child, ExitCode};
use std::time::{Duration, Instant};

use warren_config::{Period, UserConfig};
use warren_replication::plural;

use super::layout::{Layout, Node, Wanted};
use super::process::{self, GLANCE};
use super::{CliError, ClusterError, output};
use crate::cli::server::parse_setting;
use crate::interrupts::Interrupts;

/// How long a killed process may take to release its ports.
const LET_GO: Duration = Duration::from_secs(5);

/// What cluster to run.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The cluster's directory; created if it does not exist.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Number of nodes; missing nodes are added. [default: 3, or the existing nodes]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=99))]
    nodes: Option<u16>,
    /// AMQP port of the first node; the other nodes use the following ports. 0 picks free ports. [default: 5672]
    #[arg(long, value_name = "PORT")]
    amqp_port: Option<u16>,
    /// HTTP port of the first node; the other nodes use the following ports. 0 picks free ports. [default: 15672]
    #[arg(long, value_name = "PORT")]
    http_port: Option<u16>,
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

/// How long nodes may take to stop before they are killed.
const STOP_PATIENCE: Duration = Duration::from_secs(60);

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let interrupts = Interrupts::watch().map_err(CliError::signals)?;
    let layout = Layout::open_or_make(
        &args.data,
        &Wanted {
            nodes: args.nodes.map(usize::from),
            amqp_port: args.amqp_port,
            http_port: args.http_port,
            policy: args.policy.as_deref(),
            settings: &args.set,
            witness: false,
        },
    )?;
    let mut started = Vec::new();
    let outcome = start(&layout, &mut started, args, &interrupts);
    if !matches!(outcome, Ok(true)) {
        process::stop(&layout.nodes, STOP_PATIENCE, &|| interrupts.count() > 1)?;
        return outcome.map(|_| ExitCode::FAILURE);
    }
    greet(&layout, args.detach)?;
    if args.detach {
        return Ok(ExitCode::SUCCESS);
    }
    attend(&mut started, &interrupts);
    output::say("stopping…")?;
    let ended = process::stop(&layout.nodes, STOP_PATIENCE, &|| interrupts.count() > 1)?;
    let clean = ended.iter().all(|(_, end)| *end == process::End::Clean);
    output::say(if clean { "all nodes have stopped" } else { "some nodes did not stop in time and were killed" })?;
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Starts stopped nodes and waits until all serve; false if interrupted.
fn start(
    layout: &Layout,
    started: &mut Vec<(String, Child)>,
    args: &Args,
    interrupts: &Interrupts,
) -> Result<bool, CliError> {
    start_stopped(layout, started)?;
    let agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(Duration::from_secs(2)))
        .build()
        .new_agent();
    let deadline = Instant::now() + args.timeout.get();
    let mut waiting: Vec<&Node> = layout.nodes.iter().collect();
    let mut says = String::new();
    while interrupts.count() == 0 {
        for (name, child) in started.iter_mut() {
            if let (Ok(Some(status)), Some(node)) = (child.try_wait(), layout.nodes.iter().find(|n| n.name == *name)) {
                let (log, tail) = (node.log_file(), process::log_tail(node, 10));
                return Err(ClusterError::Ended { node: name.clone(), how: status.to_string(), log, tail }.into());
            }
        }
        // A node that was just killed seems to run for a moment, so this is checked again.
        start_stopped(layout, started)?;
        waiting.retain(|node| match serves(&agent, node) {
            Ok(()) => false,
            Err(reason) => {
                says = format!("{}: {reason}", node.name);
                true
            }
        });
        if waiting.is_empty() {
            return Ok(true);
        }
        if Instant::now() > deadline {
            return Err(ClusterError::Late { waited: args.timeout, what: says }.into());
        }
        std::thread::sleep(GLANCE);
    }
    Ok(false)
}

/// Starts the nodes that do not run, except those that this command has started before.
fn start_stopped(layout: &Layout, started: &mut Vec<(String, Child)>) -> Result<(), CliError> {
    let is_stopped =
        |node: &&Node| started.iter().all(|(name, _)| *name != node.name) && process::running(node).is_none();
    let stopped: Vec<&Node> = layout.nodes.iter().filter(is_stopped).collect();
    for node in &stopped {
        check_ports(node)?;
    }
    for node in stopped {
        let child = process::start(node)?;
        std::fs::write(node.pid_file(), child.id().to_string()).map_err(CliError::file("write", &node.pid_file()))?;
        started.push((node.name.clone(), child));
    }
    Ok(())
}

/// Reports early, and by name, that another program uses a node's port. A process that was just
/// killed holds its ports for a moment, so this waits a little.
fn check_ports(node: &Node) -> Result<(), ClusterError> {
    let config = &node.config;
    for (address, option) in [
        (config.amqp.listen, "amqp.listen"),
        (config.http.listen, "http.listen"),
        (config.peer.listen, "peer.listen"),
        (config.membership.listen, "membership.listen"),
    ] {
        let deadline = Instant::now() + LET_GO;
        while let Err(error) = std::net::TcpListener::bind(address) {
            if error.kind() != std::io::ErrorKind::AddrInUse || Instant::now() > deadline {
                return Err(ClusterError::Taken { node: node.name.clone(), address, option, error });
            }
            std::thread::sleep(GLANCE);
        }
    }
    Ok(())
}

fn serves(agent: &ureq::Agent, node: &Node) -> Result<(), String> {
    let mut answer = agent.get(format!("{}/health", node.url())).call().map_err(|error| error.to_string())?;
    if answer.status().is_success() {
        return Ok(());
    }
    let text = answer.body_mut().read_to_string().map_err(|error| error.to_string())?;
    Err(serde_json::from_str::<warren_http_client::model::ErrorBody>(&text).map_or(text, |body| body.reason))
}

/// Shows how to connect, how to see the status and how to stop.
fn greet(layout: &Layout, detached: bool) -> Result<(), CliError> {
    let program = program_as_typed()?;
    let folder = layout.folder.display();
    let mut lines = vec![String::new(), format!("{} running, data in {folder}", plural(layout.nodes.len(), "node"))];
    for node in &layout.nodes {
        let users = &node.config.users;
        // Only the password that everybody knows is shown.
        let is_usual = users.default_password == UserConfig::default().default_password;
        let password = if is_usual { format!(":{}", users.default_password.expose()) } else { String::new() };
        let (name, user, amqp) = (&node.name, &users.default_user, node.config.amqp.listen);
        lines.push(format!("  {name}  amqp://{user}{password}@{amqp}  {}", node.url()));
    }
    let first = layout.nodes.first().map_or_else(String::new, Node::url);
    lines.push(format!("nodes and queues:  {program} status --node {first}"));
    lines.push(format!("                   {program} queues --node {first}"));
    lines.push(format!("processes:         {program} cluster status --data {folder}"));
    lines.push(if detached {
        format!("stop:              {program} cluster down --data {folder}")
    } else {
        "stop:              Ctrl-C (the data is kept for the next start)".to_owned()
    });
    output::say(&lines.join("\n"))
}

/// `warren` if the shell finds this program by that name, else its path.
fn program_as_typed() -> Result<String, CliError> {
    let program = process::program()?;
    let on_path = std::env::var_os("PATH").is_some_and(|path| {
        std::env::split_paths(&path).any(|folder| folder.join("warren").canonicalize().is_ok_and(|p| p == program))
    });
    Ok(if on_path { "warren".to_owned() } else { program.display().to_string() })
}

/// Waits until interrupted, and reports nodes that end before.
fn attend(started: &mut Vec<(String, Child)>, interrupts: &Interrupts) {
    while interrupts.count() == 0 {
        started.retain_mut(|(name, child)| match child.try_wait() {
            Ok(Some(status)) => {
                output::complain(&format!("{name} (pid {}) exited: {status}", child.id()));
                false
            }
            _ => true,
        });
        std::thread::sleep(GLANCE);
    }
    // `process::stop` waits for the nodes by their pids. Here, they only have to be removed from
    // the process table.
    for (_, mut child) in started.drain(..) {
        std::thread::spawn(move || child.wait());
    }
}

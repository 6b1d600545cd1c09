//! `warren cluster`: runs a whole cluster on this machine, to try things out, for tests and for
//! drills. Its nodes are ordinary ones: each has its configuration in `DIR/node-i/config.toml`, and
//! `warren server` can run it alone.

mod status;
mod up;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use warren_config::Period;
use warren_local_cluster::{Layout, Node, process};

use super::{CliError, output};

/// What can be asked of a cluster on this machine.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Start a local cluster, creating it first if necessary.
    Up(up::Args),
    /// Show the processes and the status of a local cluster. Exits with status 1 if a node is stopped.
    Status(status::Args),
    /// Stop a local cluster.
    Down(DownArgs),
}

/// Which folder's nodes to stop.
#[derive(Debug, clap::Args)]
struct DownArgs {
    /// The cluster's directory.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Time to wait for a graceful shutdown before killing the nodes.
    #[arg(long, value_name = "TIME", default_value = "60s")]
    timeout: Period,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Up(args) => up::run(args),
        Action::Status(args) => status::run(args),
        Action::Down(args) => down(args),
    }
}

/// Explains why a node is left out.
fn note_removed(node: &Node) -> String {
    format!("{} was removed from the cluster; its files are still in {}", node.name, node.directory.display())
}

fn down(args: &DownArgs) -> Result<ExitCode, CliError> {
    // This is the last chance to learn of removed nodes before the next start. Stopping does not depend on it.
    let layout = Layout::inspect(&args.data).or_else(|_| Layout::open(&args.data))?;
    let stopped = process::stop(&layout.nodes, args.timeout.get(), &|| false)?;
    for node in &layout.nodes {
        let ended = stopped.iter().find(|(name, _)| *name == node.name);
        let text = match ended {
            Some((_, process::End::Clean)) => "stopped",
            Some((_, process::End::Killed)) => "did not stop in time and was killed",
            None => "was not running",
        };
        output::say(&format!("{} {text}", node.name))?;
    }
    let killed = stopped.iter().any(|(_, end)| *end == process::End::Killed);
    Ok(if killed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

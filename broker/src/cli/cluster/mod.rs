//! `warren cluster`: runs a whole cluster on this machine, to try things out, for tests and for
//! drills. Its nodes are ordinary ones: each has its configuration in `DIR/node-i/config.toml`, and
//! `warren server` can run it alone.

pub(super) mod layout;
mod ports;
pub(super) mod process;
mod status;
mod up;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;
use warren_config::{ConfigError, Period, SourceError};
use warren_replication::plural;

use super::{CliError, output};
use layout::Layout;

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

/// Why a cluster on this machine was not started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The folder has no cluster.
    #[error("no cluster in {}: node-1/config.toml is missing", .0.display())]
    NoCluster(PathBuf),
    /// An option contradicts the existing cluster.
    #[error(
        "{folder} holds a cluster whose {found}, which conflicts with {option}. Omit it, or use another directory",
        folder = folder.display()
    )]
    Differs {
        /// The folder.
        folder: PathBuf,
        /// What the cluster is like.
        found: String,
        /// The option.
        option: String,
    },
    /// A node's configuration is wrong.
    #[error("{node}: {error}")]
    Config {
        /// Which node.
        node: String,
        /// What is wrong.
        error: ConfigError,
    },
    /// A node cannot listen on an address.
    #[error("{node} cannot listen on {address} ({option}): {error}")]
    Taken {
        /// Which node.
        node: String,
        /// The address.
        address: std::net::SocketAddr,
        /// The setting with this address.
        option: &'static str,
        /// The system's error.
        error: std::io::Error,
    },
    /// No free port was found.
    #[error("found no free ports on {0}")]
    NoPorts(std::net::IpAddr),
    /// `WARREN_PORT_RANGE` has this invalid value.
    #[error("invalid WARREN_PORT_RANGE `{0}`: expected FIRST-LAST with at least 32 ports, such as 20000-20999")]
    InvalidPortRange(String),
    /// The nodes' ports would go beyond 65535.
    #[error("cannot assign {} starting at {first}: the highest port is 65535", plural(nodes, "port"))]
    PortRange {
        /// The first port.
        first: u16,
        /// How many ports follow it.
        nodes: usize,
    },
    /// A node ended before it served.
    #[error("{node} exited during startup ({how}). The last lines of {log}:\n{tail}", log = log.display())]
    Ended {
        /// Which node.
        node: String,
        /// Its exit status.
        how: String,
        /// Its log.
        log: PathBuf,
        /// The log's last lines.
        tail: String,
    },
    /// The nodes did not serve in time.
    #[error("not all nodes are ready after {waited}: {what}")]
    Late {
        /// How long the command waited.
        waited: Period,
        /// A node that does not serve, and why.
        what: String,
    },
    /// A process could not be sent a signal.
    #[error("cannot {action} process {pid}: {error}")]
    Process {
        /// What the signal was for.
        action: &'static str,
        /// The process.
        pid: i32,
        /// The system's error.
        error: std::io::Error,
    },
    /// A node's configuration file cannot be read.
    #[error(transparent)]
    Source(#[from] SourceError),
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::Up(args) => up::run(args),
        Action::Status(args) => status::run(args),
        Action::Down(args) => down(args),
    }
}

fn down(args: &DownArgs) -> Result<ExitCode, CliError> {
    let layout = Layout::open(&args.data)?;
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

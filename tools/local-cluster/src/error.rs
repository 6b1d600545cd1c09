//! Errors of local clusters.

use std::path::{Path, PathBuf};

use warren_config::{ConfigError, Period};
use warren_types::plural;

/// Why a cluster on this machine was not started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The named node would have to restart to open further listeners.
    #[error("{0} is running without some protocols: stop it with `warren cluster down`, and repeat the command")]
    RunningWithoutProtocols(String),
    /// The directory has no cluster.
    #[error("no cluster in {}: it has no node-N/config.toml", .0.display())]
    NoCluster(PathBuf),
    /// An option contradicts the existing cluster.
    #[error(
        "{directory} holds a cluster whose {found}, which conflicts with {option}. Omit it, or use another directory",
        directory = directory.display()
    )]
    Conflict {
        /// The directory.
        directory: PathBuf,
        /// The existing setting.
        found: String,
        /// The option.
        option: String,
    },
    /// A node's configuration is wrong.
    #[error("{node}: {error}")]
    Config {
        /// Which node.
        node: String,
        /// The cause.
        error: ConfigError,
    },
    /// A node cannot listen on an address.
    #[error("{node} cannot listen on {address} ({option}): {error}")]
    AddressInUse {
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
    Exited {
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
    Timeout {
        /// How long the command waited.
        waited: Period,
        /// A node that does not serve, and why.
        what: String,
    },
    /// A process could not be sent a signal.
    #[error("cannot {action} process {pid}: {error}")]
    Process {
        /// The purpose of the signal, as a verb.
        action: &'static str,
        /// The process.
        pid: i32,
        /// The system's error.
        error: std::io::Error,
    },
    /// An operation on a file or program failed.
    #[error("cannot {action} {}: {error}", path.display())]
    File {
        /// The operation, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: std::io::Error,
    },
    /// The cluster secret could not be generated.
    #[error(transparent)]
    Secret(std::io::Error),
}

impl ClusterError {
    /// For `map_err`: an operation on a file failed.
    pub fn file(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| Self::File { action, path, error }
    }
}

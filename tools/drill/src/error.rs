//! Errors of drills.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use warren_http_client::ClientError;
use warren_load::LoadError;
use warren_local_cluster::ClusterError;

/// Why a drill could not be carried out. Misbehaviour of the cluster is in the report instead.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    /// The load generator failed.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The drill's file is invalid.
    #[error("invalid drill: {0}")]
    Plan(String),
    /// A step needs a node that the queue does not have, such as a second mirror.
    #[error("no node matches the step: {0}")]
    NoMatchingNode(String),
    /// A fault could not be injected or repaired, or the cluster did not answer.
    #[error(transparent)]
    Cluster(#[from] FaultError),
    /// A publisher or the consumer stopped before the end of the drill.
    #[error("a drill client gave up")]
    ClientStopped,
    /// The cluster broke a guarantee, which ended the drill. The chaos drill reports it as its outcome.
    #[error("{0}")]
    Violation(String),
    /// The user interrupted the drill.
    #[error("interrupted")]
    Interrupted,
    /// Something that the drill needs, such as mirrors in sync, took too long.
    #[error("timed out after {} s waiting for {what}", .timeout.as_secs())]
    Timeout {
        /// The condition that the drill waited for.
        what: &'static str,
        /// How long it waited.
        timeout: Duration,
    },
}

impl DrillError {
    /// Whether the user has interrupted the drill.
    pub(crate) const fn is_interrupt(&self) -> bool {
        matches!(self, Self::Interrupted | Self::Cluster(FaultError::Interrupted))
    }
}

/// Why a cluster could not be set up or queried, or a fault could not be injected or repaired.
#[derive(Debug, thiserror::Error)]
pub enum FaultError {
    /// A node's files or process could not be managed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A request to a node failed.
    #[error(transparent)]
    Request(#[from] ClientError),
    /// A request of an AMQP client failed.
    #[error(transparent)]
    Amqp(#[from] warren_amqp_client::ClientError),
    /// A queue could not be declared or deleted.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The drill cannot run on a deployed cluster, or would not be safe there.
    #[error("{0}")]
    Refused(String),
    /// An external program failed.
    #[error("{command}: {reason}")]
    Command {
        /// The command line.
        command: String,
        /// The program's standard error, or why it did not start.
        reason: String,
    },
    /// A file could not be read, parsed or written.
    #[error("{}: {error}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The netfilter queue that delays packets could not be opened.
    #[error(transparent)]
    PacketQueue(io::Error),
    /// libfaketime is not installed.
    #[error("changing a node's clock requires libfaketime, which is not installed")]
    NoFaketime,
    /// A fault was injected, but its effect was not observed.
    #[error("'{fault}' had no effect: {observed}")]
    NoEffect {
        /// The fault.
        fault: String,
        /// The state that was observed instead.
        observed: String,
    },
    /// A command took a node down, but not in the way that its fault names.
    #[error("the command for '{fault}' did not prove that fault: {observed}")]
    WrongFault {
        /// The fault.
        fault: String,
        /// The fate of the node's process.
        observed: &'static str,
    },
    /// An observation failed.
    #[error("cannot {0}: {1}")]
    Observation(&'static str, io::Error),
    /// This data directory lacks the files that the damage applies to.
    #[error("{} has no {}", .0.display(), .1)]
    NothingToDamage(PathBuf, &'static str),
    /// The cluster has no node of this name.
    #[error("there is no node {name} in {}", directory.display())]
    UnknownNode {
        /// The name.
        name: String,
        /// The cluster's directory.
        directory: PathBuf,
    },
    /// A step needs a network of namespaces, but the drill does not ask for one.
    #[error("the nodes have no network namespaces")]
    NoNetwork,
    /// This node's process is not running.
    #[error("{0} is not running")]
    NotRunning(String),
    /// This node did not exit in time.
    #[error("{node} did not exit within {} s", .timeout.as_secs())]
    StopTimeout {
        /// The node.
        node: String,
        /// How long the drill waited.
        timeout: Duration,
    },
    /// This node is frozen, so it cannot respond.
    #[error("{0} is frozen")]
    Frozen(String),
    /// The user interrupted the wait for a change of the cluster.
    #[error("interrupted")]
    Interrupted,
    /// The node has not applied the policy file yet.
    #[error("no policies are in effect")]
    NoPolicies,
    /// A new node did not reach a state in time.
    #[error("not every node {state}: {node}: {cause}")]
    StartTimeout {
        /// The expected state, such as `is ready`.
        state: &'static str,
        /// The node.
        node: String,
        /// The result of the last check.
        cause: Box<FaultError>,
    },
}

impl FaultError {
    /// For `map_err`: an operation on this file failed.
    pub(crate) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| Self::File { path, error }
    }
}

/// Why a drill cannot run on this machine or cluster.
#[derive(Debug, thiserror::Error)]
pub enum Unsupported {
    /// The drill cannot use an existing cluster, because it changes the nodes' environment.
    #[error("the drill needs nodes with their own networks, disks or clocks; omit --data")]
    NeedsOwnNodes,
    /// The drill cannot use an existing cluster, because it does not delete its idle queues.
    #[error("the drill leaves too many queues behind for an existing cluster; omit --data")]
    LeavesQueues,
    /// The drill adds or removes nodes, and expects the default placement.
    #[error("the drill changes the number of nodes; omit --data, --policy and --witness")]
    Resizes,
    /// The drill's operations are implemented for clusters that are reached through their API.
    #[error("the drill runs on a deployed cluster; name one with --node")]
    NeedsDeployment,
    /// The process is not privileged.
    #[error("creating network namespaces and disks requires root")]
    NeedsRoot,
    /// A trial of this operation failed.
    #[error("cannot {0}: {1}")]
    Probe(&'static str, FaultError),
    /// A prerequisite is missing.
    #[error(transparent)]
    Missing(#[from] FaultError),
}

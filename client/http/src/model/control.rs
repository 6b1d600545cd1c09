//! The routes of the control socket, and node names.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
pub use warren_catalog::resolve_node;

use super::{NodeRow, Resources};

/// The paths that only the control socket serves.
pub mod control_paths {
    /// `GET` returns a [`NodeStatus`](super::NodeStatus).
    pub const STATUS: &str = "/control/status";
    /// `POST` begins an orderly shutdown.
    pub const STOP: &str = "/control/stop";
    /// `POST` carries out an [`Operation`](super::Operation), and returns an [`Operated`](super::Operated).
    pub const LIFECYCLE: &str = "/control/lifecycle";
    /// `PUT` drains the node and rejects its clients until `DELETE` or a restart.
    pub const MAINTENANCE: &str = "/control/maintenance";
    /// `GET` returns the [`NodeSettings`](crate::model::NodeSettings), and `POST` applies a
    /// [`SettingChange`](crate::model::SettingChange).
    pub const SETTINGS: &str = "/control/settings";
    /// `GET` with the parameters `vhost`, `queue` and `position`, from 1, returns that ready message without changing
    /// the queue, or `null`. `truncate` limits its payload, in bytes.
    pub const PEEK: &str = "/control/peek";
    /// `GET` streams the node's events for `duration` seconds, or without an end, as one JSON object per line. An
    /// object without the field `event` has the number of `lost` events. Empty lines keep the connection open.
    pub const EVENTS: &str = "/control/events";
}

/// A change of the node's life cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Begins an orderly shutdown of the process.
    Stop,
    /// Begins an orderly shutdown of the broker. The process keeps its control socket and its data directory.
    StopApp,
    /// Begins to start the stopped broker, with the current configuration.
    StartApp,
    /// Removes the stopped node from its cluster, and deletes its data.
    Reset,
    /// Deletes the stopped node's data without asking its cluster.
    ForceReset,
    /// Checks that this node can reach the named one and is trusted by it, without changing anything.
    CheckJoin(String),
    /// Makes the stopped node join the cluster of the named node at its next start.
    Join(String),
}

/// The result of an [`Operation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operated {
    /// It is done, or has begun.
    Done,
    /// The node is in the requested state already.
    Unchanged,
}

/// A node's view of itself. While it reads its data directory, only the fields up to `not_serving` are set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// The node's name.
    pub name: String,
    /// Warren's version.
    pub version: String,
    /// The process ID.
    pub pid: u32,
    /// The namespace in which `pid` is valid, as `/proc/self/ns/pid` names it.
    pub pid_namespace: Option<PathBuf>,
    /// The data directory.
    pub data: PathBuf,
    /// Whether the node has not finished its start.
    pub is_starting: bool,
    /// Whether `rabbitmqctl stop_app` has stopped the broker.
    pub is_stopped: bool,
    /// Why the node does not serve clients, apart from maintenance mode.
    pub not_serving: Option<String>,
    /// Whether the node can serve only after more nodes have been started, which `/health/ready` accepts.
    pub awaits_peers: bool,
    /// Whether the node is in maintenance mode.
    pub is_under_maintenance: bool,
    /// The RabbitMQ version that the node announces.
    pub rabbitmq_version: String,
    /// The cluster's display name.
    pub cluster: String,
    /// Seconds since the start.
    pub uptime: u64,
    /// Memory and disk, with their limits.
    pub resources: Resources,
    /// The number of open files.
    pub open_files: u64,
    /// The limit on open files.
    pub file_limit: u64,
    /// The client connections of this node.
    pub connections: u64,
    /// The number of virtual hosts in the cluster.
    pub vhosts: u64,
    /// The number of queues in the cluster.
    pub queues: u64,
    /// The active listeners, with RabbitMQ's names for their protocols.
    pub listeners: Vec<(String, SocketAddr)>,
    /// All nodes of the cluster.
    pub nodes: Vec<NodeRow>,
}

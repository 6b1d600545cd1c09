//! The settings of a running node, which only its control socket shows and changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The settings in force.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSettings {
    /// The configuration as TOML, with the changes of the log level and the alarms, and without secrets.
    pub configuration: String,
    /// The process's `RABBITMQ_*` variables, without secrets.
    pub variables: BTreeMap<String, String>,
    /// The enabled plugins with their dependencies; `None` if the node does not run as `rabbitmq-server`.
    pub plugins: Option<BTreeSet<String>>,
    /// The absolute path of the log file.
    pub log_file: Option<PathBuf>,
    /// The standard stream that gets the log: `stdout` or `stderr`.
    pub log_stream: Option<String>,
    /// The addresses at which the node looks for its cluster.
    pub seeds: Vec<String>,
    /// The number of nodes that the cluster is configured to have.
    pub expected_nodes: usize,
    /// The certificate files that the listeners have loaded.
    pub certificates: Vec<CertificateRow>,
}

/// A certificate file of a listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRow {
    /// The listener's protocol, as RabbitMQ names it.
    pub protocol: String,
    /// The file with the listener's chain, or with the CAs of its clients.
    pub file: PathBuf,
    /// When it expires, in seconds since 1970.
    pub expires: u64,
}

/// A change of one node, which lasts until the node restarts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingChange {
    /// Enables exactly these plugins, and opens or closes the listeners of their protocols.
    Plugins(BTreeSet<String>),
    /// Closes (`true`) or reopens the ports of all messaging protocols. Existing connections continue.
    SuspendListeners(bool),
    /// Sets `log.level` for all outputs.
    LogLevel(String),
    /// Reopens the log file if another program has moved it.
    ReopenLog,
    /// Sets `alarms.memory-high-watermark`.
    MemoryHighWatermark(Amount),
    /// Sets `alarms.disk-free-limit`.
    DiskFreeLimit(Amount),
    /// Turns the disk alarm on or off.
    DiskMonitoring(bool),
    /// Discards the cached replies of the authentication backends.
    ClearAuthCache,
}

/// The threshold of a resource alarm.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Amount {
    /// A number of bytes.
    Bytes(u64),
    /// A multiple of the node's memory.
    OfMemory(f64),
}

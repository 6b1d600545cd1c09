//! The options that all nodes of a cluster share.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{Period, Secret, address};

/// `[cluster]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ClusterConfig {
    /// The cluster's name; nodes of other clusters are refused.
    pub name: String,
    /// The name that the API and the page show, which is stored at every start; absent = the stored one, or `name`.
    pub display_name: Option<String>,
    /// Membership addresses (`host:port`) of some nodes; the first one forms a new
    /// cluster. Empty = a cluster of this node alone.
    #[serde(deserialize_with = "address::read_peers")]
    pub seeds: Vec<String>,
    /// The family that the node advertises to its peers if its name has both; absent = the resolver's first address.
    pub preferred_family: Option<AddressFamily>,
    /// How many nodes a new cluster waits for before it forms; absent = as many
    /// as there are seeds or founders.
    pub expected_size: Option<usize>,
    /// The names of the nodes without which no new cluster forms.
    pub founders: Vec<String>,
    /// The number of nodes that the health check `reached-target-cluster-size` waits for.
    pub target_size: Option<usize>,
    /// Labels that the API's overview shows.
    pub tags: BTreeMap<String, String>,
    /// The definitions to import: a file as RabbitMQ exports it, or a directory of such files.
    pub definitions: Option<PathBuf>,
    /// When they are imported.
    pub import_definitions: ImportDefinitions,
    /// The file with the secret that authenticates the cluster's nodes to each other; absent = peers are
    /// not authenticated.
    pub secret_file: Option<PathBuf>,
    /// The secret itself, if there is no file.
    pub secret: Option<Secret>,
    /// Whether `secret` may be short enough to guess.
    pub allow_weak_secret: bool,
    /// Whether nodes without the secret are admitted, too: while a running cluster gets one.
    pub admit_without_secret: bool,
    /// How long a node may serve consumers without the catalog's renewal (§6.7).
    pub lease: Period,
    /// The latency of this node's disk and connections that never counts as slow (§6.13).
    pub latency_tolerance: Period,
    /// How long a node that cannot serve keeps the connections of its clients (§6.13).
    pub outage_grace: Period,
    /// The number of catalog changes between two snapshots of the catalog.
    pub snapshot_interval: u64,
    /// Derived settings, which no file or variable sets.
    #[serde(skip)]
    pub joining: Joining,
}

/// How a node takes part in a cluster that `rabbitmqctl join_cluster` builds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Joining {
    /// The name by which the nodes recognize each other in gossip; absent = `cluster.name`.
    pub gossip_name: Option<String>,
    /// Why the node can neither join nor be joined, and the fix.
    pub obstacle: Option<String>,
    /// Whether the obstacle is a weak cookie, which RabbitMQ would accept.
    pub has_weak_cookie: bool,
    /// Whether the peer and membership ports are defaults, which the node may replace with free ones.
    pub picks_ports: bool,
    /// Whether the node must wait for an existing cluster instead of forming one.
    pub joins_only: bool,
    /// The names of the nodes that may still hold this node's former cluster. No cluster forms without them.
    pub former_peers: Vec<String>,
}

/// A version of the Internet Protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AddressFamily {
    /// IPv4.
    Ipv4,
    /// IPv6.
    Ipv6,
}

/// When a node imports [`ClusterConfig::definitions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImportDefinitions {
    /// While the cluster has no user. If the definitions have none either, the default user is created.
    FirstStart,
    /// At every start, as in RabbitMQ. The default user is never created.
    EveryStart,
    /// Like `EveryStart`, unless the cluster has already imported the same files.
    WhenChanged,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            name: "warren".to_owned(),
            display_name: None,
            seeds: Vec::new(),
            preferred_family: None,
            expected_size: None,
            founders: Vec::new(),
            target_size: None,
            tags: BTreeMap::new(),
            definitions: None,
            import_definitions: ImportDefinitions::FirstStart,
            secret_file: None,
            secret: None,
            allow_weak_secret: false,
            admit_without_secret: false,
            lease: Period::millis(600),
            latency_tolerance: Period::millis(40),
            outage_grace: Period::secs(10),
            snapshot_interval: 5_000,
            joining: Joining::default(),
        }
    }
}

impl ClusterConfig {
    /// How many nodes a new cluster consists of when it forms.
    #[must_use]
    pub fn size(&self) -> usize {
        self.expected_size.unwrap_or(self.seeds.len().max(self.founders.len())).max(1)
    }
}

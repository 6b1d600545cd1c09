//! The rules for virtual hosts, queues and exchanges that apply to the whole cluster.

use serde::{Deserialize, Serialize};
use warren_catalog::{DeprecatedFeature, Semantics};

/// `[topology]`. A node stores these options in the cluster at every start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct TopologyConfig {
    /// The minimum number of replicas of each quorum queue; absent = the stored number.
    pub min_quorum_replicas: Option<u32>,
    /// Whether a queue without a leader locator is first led by the node of the declaring client.
    pub client_local_leaders: bool,
    /// Whether a quorum queue may be redeclared as a classic queue.
    pub relaxed_redeclaration: bool,
    /// The maximum number of virtual hosts.
    pub max_vhosts: Option<u64>,
    /// The maximum number of queues in all virtual hosts.
    pub max_queues: Option<u64>,
    /// The maximum number of exchanges in all virtual hosts, including the predeclared ones.
    pub max_exchanges: Option<u64>,
    /// The limits of new virtual hosts. The first entry that matches applies.
    pub vhost_limits: Vec<NewVhostLimits>,
    /// The virtual host in which events are published; absent = `/`.
    pub event_vhost: Option<String>,
    /// The features that clients may not use.
    pub denied_features: Vec<DeprecatedFeature>,
    /// The release of RabbitMQ to follow where they contradict each other; absent = the stored choice.
    pub semantics: Option<Semantics>,
}

/// The limits that some virtual hosts get when they are created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct NewVhostLimits {
    /// A regular expression for their names.
    pub pattern: String,
    /// The maximum number of connections.
    pub max_connections: Option<u64>,
    /// The maximum number of queues.
    pub max_queues: Option<u64>,
}

//! The identity and health of the node and its cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use warren_broker::monitoring::counters::Counters;
use warren_broker::ports::Broker;
use warren_broker::storage::integrity::ScrubStats;
use warren_catalog::State;
use warren_catalog::balance::{Conditions, Weights};
use warren_http_client::model::{NodeRow, Resources};
use warren_memory::{Budget, Purpose, Reservation};
use warren_store::CommitStats;
use warren_types::NodeId;

use crate::BoxFuture;

/// The size at which services end a page of messages, in bytes.
const PAGE_BYTES: usize = 4 << 20;

/// The cluster as this node sees it.
pub trait Cluster: Broker {
    /// The node's name.
    fn name(&self) -> &str;

    /// The cluster's name in the configuration. Users see [`cluster_name`](crate::globals::cluster_name).
    fn configured_name(&self) -> &str;

    /// The RabbitMQ version that the node reports to clients and tools.
    fn rabbitmq_version(&self) -> &str;

    /// Why the node cannot work with its cluster, with advice. `None` while the cause may just be
    /// an election of the catalog leader.
    fn outage(&self) -> Option<String>;

    /// Whether the node is shutting down.
    fn is_stopping(&self) -> bool;

    /// The active listeners: RabbitMQ's name for the protocol, and the address.
    fn listeners(&self) -> Vec<(&'static str, SocketAddr)>;

    /// All nodes of the cluster.
    fn nodes(&self) -> Vec<NodeRow>;

    /// Which nodes are alive, and which cannot take replicas because of an alarm.
    fn conditions(&self) -> Conditions;

    /// The size and traffic of all queues, as their leaders last reported them.
    fn weights(&self) -> BoxFuture<'_, Weights>;

    /// Stops or resumes naming this node to the clients of other nodes.
    fn announce_maintenance(&self, on: bool) -> BoxFuture<'_, ()>;

    /// The node's current counters and gauges.
    fn stats(&self) -> NodeStats;

    /// The node's memory budget.
    fn memory(&self) -> &Budget;

    /// Waits for the memory of a request that reads one page of messages. The holder must not wait for a client.
    fn reserve_page(&self) -> BoxFuture<'_, Reservation> {
        Box::pin(self.memory().pool(Purpose::Services).reserve(PAGE_BYTES))
    }

    /// Waits until this node has applied every catalog change that was committed before the call.
    fn catch_up(&self) -> BoxFuture<'_, ()>;

    /// Checks that the node serves clients.
    ///
    /// # Errors
    /// The node is stopping, or has an outage.
    fn health(&self) -> Result<(), NotServing> {
        if self.is_stopping() {
            return Err(NotServing::Stopping(self.name().to_owned()));
        }
        self.outage().map_or(Ok(()), |reason| Err(NotServing::Outage(reason)))
    }
}

/// Why a node does not serve clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotServing {
    /// The named node is shutting down.
    #[error("{0} is stopping and accepts no clients")]
    Stopping(String),
    /// See [`Cluster::outage`].
    #[error("{0}")]
    Outage(String),
}

/// Counters and gauges of the node at one moment.
#[derive(Clone, Debug, Default)]
pub struct NodeStats {
    /// Open client connections.
    pub connections: u64,
    /// The limit on open client connections.
    pub max_connections: u64,
    /// Microseconds until the node's lease expires; 0 if it has expired.
    pub lease_left: u64,
    /// The time by which leases may be longer than configured, because the cluster is slow or was so recently.
    pub lease_extension: Duration,
    /// Nodes to which a peer link is up.
    pub links_up: u64,
    /// How long the disk takes for a small write and its sync, if it was measured.
    pub sync: Option<Duration>,
    /// How long the node has repeatedly been kept from running in the last seconds.
    pub scheduling_delay: Duration,
    /// How long the process has been kept from running since its start, in pauses that endanger a lease.
    pub paused: Duration,
    /// The limits of the tables of the streams that the node leads.
    pub table_limits: warren_replication::settings::TableLimits,
    /// The round-trip time to each node that answers, by its name.
    pub round_trips: Vec<(String, Duration)>,
    /// Counters of client activity since the node started.
    pub counters: Counters,
    /// The same counters for each protocol, by its label in metrics.
    pub protocols: BTreeMap<&'static str, Counters>,
    /// Open channels.
    pub channels: u64,
    /// Consumers of clients that are connected to this node.
    pub consumers: u64,
    /// Group commits to the disk, and how long they took.
    pub commits: CommitStats,
    /// Memory and free disk space, as measured last, and their limits.
    pub resources: Resources,
    /// The bytes of per-message state that have moved from memory to disk.
    pub spilled: u64,
    /// The bytes of slow clients' output that have moved to disk.
    pub spooled: u64,
    /// The quotas and their use in the whole cluster.
    pub quotas: BTreeMap<warren_catalog::Tenant, warren_membership::QuotaReport>,
    /// The longest recent turn of a shard.
    pub longest_turn: Duration,
    /// Whether the node's policy file is in effect, if it has one.
    pub policy_file: Option<bool>,
    /// The scrubber's statistics, unless it is disabled.
    pub scrub: Option<ScrubStats>,
    /// Time since the process started.
    pub uptime: Duration,
    /// The certificate files that the node's listeners have loaded.
    pub certificates: Vec<CertificateExpiry>,
}

/// When the first of the certificates that a listener has loaded from a file expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// The listener's protocol, as RabbitMQ names it.
    pub protocol: &'static str,
    /// The file with the listener's chain, or with the CAs of its clients.
    pub file: std::path::PathBuf,
    /// The earliest expiry.
    pub time: std::time::SystemTime,
}

/// Returns a node's name, or its ID if the node was deleted from the catalog.
#[must_use]
pub fn node_name(catalog: &State, node: NodeId) -> String {
    catalog.node(node).map_or_else(|| format!("a deleted node ({:016x})", node.0), |node| node.name.clone())
}

//! The configuration of a node's membership, and the timing that the whole crate shares.

use std::net::SocketAddr;
use std::time::Duration;

use warren_trust::Trust;

use crate::gossip::detector::SILENT_INTERVALS;

/// The configuration of one node's membership.
#[derive(Clone, Debug)]
pub struct MembershipConfig {
    /// The node's name, unique in the cluster. It never changes, since the node's id is
    /// [`warren_store::node_id`] of it.
    pub node_name: String,
    /// The cluster's name. Nodes that gossip a different name are ignored.
    pub cluster_name: String,
    /// The cluster's name for clients, which `join_cluster` copies to the joining node.
    pub public_name: String,
    /// Whether the node waits for an existing cluster instead of forming one.
    pub joins_only: bool,
    /// The names of the nodes that may still hold the cluster from which this node was reset. While this node has no
    /// cluster, none forms until all of them run without one.
    pub former_peers: Vec<String>,
    /// Membership addresses (`host:port`) of the nodes to contact first. The node listed first forms the
    /// cluster. A node without seeds forms one alone.
    pub seeds: Vec<String>,
    /// The number of nodes required before the cluster is formed, and before a new node serves clients.
    pub expected_size: usize,
    /// The names of the nodes without which no new cluster forms.
    pub founders: Vec<String>,
    /// The address of gossip (UDP) and the catalog (TCP, same port). Port 0 picks a port that is free for
    /// both.
    pub listen: SocketAddr,
    /// The address at which other nodes reach `listen`, if it differs. Port 0 means the bound port.
    pub advertise: Option<SocketAddr>,
    /// The address at which other nodes reach this node's peer links.
    pub peer_address: SocketAddr,
    /// The node's failure domain, such as a rack or site; empty if unknown.
    pub zone: String,
    /// The address for clients, for display.
    pub amqp_address: String,
    /// The address for operators, for display.
    pub http_address: String,
    /// The listener addresses that other nodes advertise to their clients.
    pub listeners: Vec<crate::Advertised>,
    /// The version of the product that runs on this node.
    pub version: String,
    /// Decides which peers this node accepts.
    pub trust: Trust,
    /// Intervals and timeouts.
    pub timing: Timing,
    /// When this node, as the controller, moves replicas and leaders automatically.
    pub balancing: BalancingSettings,
}

/// When the controller moves replicas automatically. By default it never does.
#[derive(Clone, Copy, Debug, Default)]
pub struct BalancingSettings {
    /// Enables a rebalance after a node has joined.
    pub automatic: Option<AutomaticRebalance>,
    /// How long a node may be down before its replicas are rebuilt elsewhere.
    pub rebuild_after: Option<Duration>,
    /// How long a fault must be over before the leaders that it has displaced return.
    pub return_leaders_after: Option<Duration>,
}

/// The conditions for a rebalance after a node has joined.
#[derive(Clone, Copy, Debug)]
pub struct AutomaticRebalance {
    /// How long the set of live nodes must have been stable.
    pub delay: Duration,
    /// The imbalance that must be exceeded, as a fraction of the mean.
    pub threshold: f64,
}

/// Intervals and timeouts. The defaults suit three nodes in one data centre.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The duration of a node lease (§6.7).
    pub lease: Duration,
    /// The longest interval between two requests of the Raft leader to a voter, unless the cluster is quiet (§6.15). It
    /// must be shorter than `raft_lease`.
    pub heartbeat: Duration,
    /// The Raft lease: how long a node rejects vote requests after its last contact with the leader. It delays the
    /// election after a leader dies, so it is short; `silence` protects a live leader.
    pub raft_lease: Duration,
    /// How long a Raft leader that gossip reports as alive may be silent before another node starts an election. The
    /// leader may just be busy.
    pub silence: Duration,
    /// The interval between two rounds of gossip, unless the cluster is quiet.
    pub gossip: Duration,
    /// The latency of this node's disk and connections that never counts as slow (§6.13).
    pub tolerance: Duration,
    /// How long a process may be silent before its exclusive and transient queues are deleted.
    pub absence_grace: Duration,
    /// How long a proposal is retried before it fails.
    pub propose: Duration,
    /// How long a new node waits for the other `expected_size` nodes to register.
    pub form: Duration,
    /// The number of log entries between two catalog snapshots. The same number of entries is retained for lagging
    /// nodes.
    pub snapshot_entries: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            lease: Duration::from_millis(600),
            heartbeat: Duration::from_millis(75),
            raft_lease: Duration::from_millis(100),
            silence: Duration::from_millis(1_500),
            gossip: Duration::from_millis(100),
            tolerance: Duration::from_millis(40),
            absence_grace: Duration::from_secs(15),
            propose: Duration::from_secs(10),
            form: Duration::from_secs(30),
            snapshot_entries: 5_000,
        }
    }
}

impl Timing {
    /// One full detector interval (§6.1): the longest silence, at the configured gossip interval, after
    /// which a node still counts as alive.
    #[must_use]
    pub fn detector(&self) -> Duration {
        // The last heartbeat may be relayed in one round, and noticed in the next.
        self.gossip * (SILENT_INTERVALS + 2)
    }

    /// The longest interval between two requests for a lease.
    pub(crate) fn renewal(&self) -> Duration {
        self.lease / 3
    }
}

/// The [tick](crate::clock::tick) of membership's periodic tasks, and the interval between the renewals of a default lease.
pub(crate) const TICK: Duration = Duration::from_millis(200);

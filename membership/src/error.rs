//! The error of starting and joining.

use std::net::SocketAddr;

use warren_store::{ClusterId, StoreError};

/// Why a node could not join its cluster. None of these errors goes away without intervention.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// The membership address cannot be bound.
    #[error("cannot listen on {address} for cluster membership: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        error: std::io::Error,
    },
    /// Gossip did not start.
    #[error("gossip did not start: {0:#}")]
    Gossip(anyhow::Error),
    /// The data directory belongs to another cluster.
    #[error("this data directory belongs to cluster {own}, the cluster at {at} is {theirs}")]
    OtherCluster {
        /// The cluster that the data directory belongs to.
        own: ClusterId,
        /// The cluster that the other nodes belong to.
        theirs: ClusterId,
        /// The address of one of them.
        at: SocketAddr,
    },
    /// A new node has found several clusters with the configured name.
    #[error("found several clusters named `{name}` ({found}); cannot decide which one to join")]
    SeveralClusters {
        /// The name.
        name: String,
        /// Their ids.
        found: String,
    },
    /// The cluster does not admit this node.
    #[error("the cluster rejected this node: {0}")]
    Refused(String),
    /// The data directory was older than the state that this node had reported as durable, so it now has the identity
    /// of a new disk (§5.5). The process must restart.
    #[error("the data directory was rolled back: the node restarts as if its disk were new")]
    DiskReset,
    /// The catalog's data or settings are invalid.
    #[error("the catalog cannot start: {0}")]
    Catalog(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Membership has stopped, or has already joined.
    #[error("membership has stopped")]
    Stopped,
}

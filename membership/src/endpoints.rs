//! The addresses at which clients reach each node, for protocols that direct their clients to particular nodes.

use serde::{Deserialize, Serialize};
use warren_replication::types::NodeId;

use crate::core::Core;
use crate::gossip::Gossip;

/// The address that a node advertises for one of its listeners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advertised {
    /// The listener's name, such as `stream` or `stream/ssl`.
    pub listener: String,
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// A listener of a live node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The node. Its ID is a hash of its name, so it survives restarts.
    pub node: NodeId,
    /// The node's failure domain; empty if unknown.
    pub zone: String,
    /// A host name or an IP address, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// The endpoints of the live nodes that accept clients on this listener, ordered by node.
pub(crate) fn of(core: &Core, listener: &str) -> Vec<Endpoint> {
    let roster = core.gossip().map(Gossip::roster).map(|roster| roster.borrow().clone()).unwrap_or_default();
    let (live, state) = (core.liveness.live_list(), core.catalog.state());
    let endpoint = |node: &warren_catalog::Node| {
        let seen =
            roster.get(&node.process).filter(|seen| live.contains(&node.process) && !seen.record.in_maintenance)?;
        let Advertised { host, port, .. } = seen.record.listeners.iter().find(|it| it.listener == listener)?.clone();
        Some(Endpoint { node: node.id(), zone: node.addresses.zone.clone(), host, port })
    };
    state.nodes().filter_map(endpoint).collect()
}

//! The addresses at which clients reach each node, for protocols that direct their clients to particular nodes.

use serde::{Deserialize, Serialize};
use warren_catalog::Node;
use warren_types::NodeId;

use crate::core::Core;
use crate::gossip::Record;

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

/// A listener of a node.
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
///
/// A node that reaches no majority of the catalog's voters cannot tell whether they are down or it is cut off. It also
/// lists the nodes that it has lost contact with, because clients forget the nodes that are not listed.
pub(crate) fn of(core: &Core, listener: &str) -> Vec<Endpoint> {
    let Some(gossip) = core.gossip() else { return Vec::new() };
    let roster = gossip.roster().borrow().clone();
    let live = core.liveness.serving().borrow().clone();
    let present = |node: &Node| roster.get(&node.process).filter(|_| live.contains(&node.process));
    let voters = core.voters();
    let state = core.catalog.state();
    let reached = voters.iter().filter_map(|voter| present(state.node(*voter)?)).count();
    let is_cut_off = reached * 2 <= voters.len();
    let endpoint = |node: &Node| {
        let of_record = |record: &Record| {
            let accepts_clients = !record.in_maintenance && !record.leaving;
            record.listeners.iter().find(|it| accepts_clients && it.listener == listener).cloned()
        };
        let Advertised { host, port, .. } = match present(node) {
            Some(seen) => of_record(&seen.record)?,
            None if is_cut_off => of_record(&gossip.last_record(node.id())?)?,
            None => return None,
        };
        Some(Endpoint { node: node.id(), zone: node.addresses.zone.clone(), host, port })
    };
    state.nodes().filter_map(endpoint).collect()
}

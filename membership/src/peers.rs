//! The addresses of the other nodes' catalogs, and the connections to them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};
use warren_peer::catalog::catalog_client::CatalogClient;
use warren_peer::catalog::{Header, Payload};
use warren_store::ClusterId;
use warren_trust::{TcpTimeouts, Trust, coalescing_dialer};
use warren_types::NodeId;

use crate::delays::MAX_ALLOWANCE;

/// The message size limit. It exceeds any Raft message: one read of the log, or one entry with a full batch.
pub(crate) const MAX_MESSAGE: usize = 64 << 20;

/// The shortest timeout for a connection. A longer lease, which is meant for a slower network, raises it.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The catalog client of one node.
pub(crate) type Client = CatalogClient<Channel>;

/// The node's address is not known yet.
#[derive(Debug, thiserror::Error)]
#[error("the node has no known address yet")]
pub(crate) struct NoAddress;

/// The known addresses. Channels are created when first used, and then shared.
pub(crate) struct Peers {
    me: NodeId,
    trust: Trust,
    connect_timeout: Duration,
    cluster: AtomicU64,
    entries: Mutex<BTreeMap<NodeId, PeerEntry>>,
}

#[derive(Default)]
struct PeerEntry {
    /// From Raft's membership: the address at which the node joined.
    joined: String,
    /// From gossip. It is more recent than `joined`, and takes precedence.
    gossiped: Option<SocketAddr>,
    client: Option<(String, Client)>,
}

impl Peers {
    pub(crate) fn new(me: NodeId, cluster: Option<ClusterId>, trust: Trust, lease: Duration) -> Self {
        let cluster = AtomicU64::new(cluster.map_or(0, |id| id.0));
        Self { me, trust, connect_timeout: CONNECT_TIMEOUT.max(lease), cluster, entries: Mutex::default() }
    }

    /// The cluster that this node belongs to, if any yet.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        match self.cluster.load(Ordering::Acquire) {
            0 => None,
            id => Some(ClusterId(id)),
        }
    }

    /// Sets the cluster that this node belongs to, which must be on disk already.
    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        self.cluster.store(cluster.0, Ordering::Release);
    }

    /// The header of every call.
    pub(crate) fn header(&self, to: NodeId) -> Header {
        Header { cluster: self.cluster.load(Ordering::Acquire), from: self.me.0, to: to.0 }
    }

    /// A request without a body.
    pub(crate) fn request_to(&self, node: NodeId) -> Payload {
        Payload { header: Some(self.header(node)), ..Payload::default() }
    }

    /// Records the address at which a node joined.
    pub(crate) fn set_joined_address(&self, node: NodeId, address: &str) {
        let mut entries = self.entries.lock();
        let entry = entries.entry(node).or_default();
        if entry.joined != address {
            address.clone_into(&mut entry.joined);
        }
    }

    /// Records the address that a node gossips.
    pub(crate) fn set_gossiped_address(&self, node: NodeId, address: SocketAddr) {
        self.entries.lock().entry(node).or_default().gossiped = Some(address);
    }

    /// The current address of a node's catalog service.
    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        let entries = self.entries.lock();
        let entry = entries.get(&node)?;
        match entry.gossiped {
            Some(address) => Some(address.to_string()),
            None if entry.joined.is_empty() => None,
            None => Some(entry.joined.clone()),
        }
    }

    /// A client with a connection of its own, which sends no keep-alives. See [`Self::client`].
    pub(crate) fn separate_client(&self, node: NodeId) -> Option<Client> {
        Some(connect_to(endpoint(&self.address(node)?)?, &self.trust, self.connect_timeout))
    }

    /// The client for a node. Must be called on the membership runtime, since the connection of a new
    /// channel lives there.
    ///
    /// # Errors
    /// If no usable address is known.
    pub(crate) fn client(&self, node: NodeId) -> Result<Client, NoAddress> {
        let address = self.address(node).ok_or(NoAddress)?;
        let mut entries = self.entries.lock();
        let entry = entries.entry(node).or_default();
        match &entry.client {
            Some((at, client)) if *at == address => Ok(client.clone()),
            _ => {
                let client = connect(&address, &self.trust, self.connect_timeout).ok_or(NoAddress)?;
                entry.client = Some((address, client.clone()));
                Ok(client)
            }
        }
    }
}

/// A client for an address. It connects when it is first used.
///
/// The kernel of a paused peer still acknowledges packets. TCP's short timeouts therefore detect a broken network, while
/// those that need the peer's process are long.
pub(crate) fn connect(address: &str, trust: &Trust, timeout: Duration) -> Option<Client> {
    let endpoint = endpoint(address)?
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE + MAX_ALLOWANCE)
        .keep_alive_while_idle(true);
    Some(connect_to(endpoint, trust, timeout))
}

fn endpoint(address: &str) -> Option<Endpoint> {
    Endpoint::from_shared(format!("http://{address}")).ok()
}

fn connect_to(endpoint: Endpoint, trust: &Trust, timeout: Duration) -> Client {
    let timeouts = TcpTimeouts { connect: timeout, unacknowledged: timeout.max(KEEP_ALIVE * 2) };
    let dialer = coalescing_dialer(trust, timeouts);
    let channel = endpoint.connect_timeout(timeout + MAX_ALLOWANCE).connect_with_connector_lazy(dialer);
    CatalogClient::new(channel).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE)
}

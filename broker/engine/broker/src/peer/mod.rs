//! Links to the other nodes. All queue traffic between two nodes shares one stream in each direction.
//!
//! - `outgoing.rs`: dials each peer, and queues the messages for its stream
//! - `incoming.rs`: validates the peers' streams, and dispatches their messages
//! - `frames.rs`: the transport of streams; `grpc.rs`: the transport for nodes of release 0.1.0
//! - `parts.rs`: sends very large messages in parts
//! - `state.rs`: tracks the streams, and when a link is up
//!
//! A link is *up* while a peer's process has accepted this node's stream and the same process has opened its own stream
//! to this node. When one of the two streams ends, the other is closed too. So messages that were sent before a link
//! came up never arrive after it. Shards are notified of every change, in order with the messages.

mod frames;
mod grpc;
mod incoming;
mod outgoing;
mod parts;
mod state;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use warren_memory::{Budget, Purpose};
use warren_peer::direct::DirectMessage;
use warren_peer::subscribers::Notice;
use warren_queue_messages::{QueueMessage, ToEntry};
use warren_store::ClusterId;
use warren_trust::{Stream, Trust};
use warren_types::{NodeId, Process, QueueId};

pub use outgoing::LinkHandle;
pub use state::LinkView;

use state::Peers;

/// The version of the protocol between nodes. Nodes with another version are refused.
const PROTOCOL: u32 = 1;

/// The size limit of one turn on the stream, in bytes. A single queue message may be larger, and is then sent in parts.
const TURN_BYTES: usize = 8 << 20;

/// The largest message that is accepted, in bytes.
const MAX_MESSAGE_BYTES: usize = 256 << 20;

/// The settings of a node's links.
#[derive(Clone, Debug)]
pub struct LinkConfig {
    /// This process.
    pub me: Process,
    /// The cluster's id. Nodes of other clusters are refused.
    pub cluster: ClusterId,
    /// Authenticates the nodes of the cluster.
    pub trust: Trust,
    /// The bytes that may be queued for a stalled peer. Beyond that the link is reset, and the queues retransmit from
    /// their own state when it is up again. A third of it may be in flight to mirrors that catch up.
    pub budget: usize,
    /// The bytes of one peer's messages that may wait in the shards' mailboxes. Beyond that, reading from its stream
    /// pauses. The same limit applies to the deliveries that are queued for a peer, and to the
    /// recent entries that both ends keep.
    pub window: usize,
    /// The node's memory budget.
    pub memory: Budget,
    /// How long a peer may take to accept the connection, and to answer the hello.
    pub handshake: Duration,
    /// The initial and the maximum delay between two attempts to reach a peer.
    pub backoff: (Duration, Duration),
    /// The interval between keep-alives.
    pub keep_alive: Duration,
    /// The link is considered broken if nothing is received for this long.
    pub keep_alive_timeout: Duration,
}

impl LinkConfig {
    /// The default settings, without authentication.
    #[must_use]
    pub fn new(me: Process, cluster: ClusterId) -> Self {
        Self {
            me,
            cluster,
            trust: Trust::everybody(),
            budget: 64 << 20,
            window: 16 << 20,
            memory: Budget::default(),
            handshake: Duration::from_secs(3),
            backoff: (Duration::from_millis(50), Duration::from_secs(1)),
            keep_alive: Duration::from_millis(500),
            keep_alive_timeout: Duration::from_secs(3),
        }
    }

    /// Lowers the limits, so that the buffers for this many peers fit into their share of `memory`.
    #[must_use]
    pub fn within(self, memory: &Budget, peers: usize) -> Self {
        /// The number of buffers per peer that `window` limits.
        const WINDOWS: usize = 4;
        const MIN_WINDOW: usize = 1 << 20;
        let share = memory.pool(Purpose::Peers).limit();
        let window = (share / peers.max(1) / WINDOWS).max(MIN_WINDOW).min(self.window);
        Self { budget: self.budget.min(share), window, memory: memory.clone(), ..self }
    }
}

/// The size of a batch of messages in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Weight {
    total: usize,
    /// The part that goes to clients.
    deliveries: usize,
}

impl Weight {
    fn of(messages: &[(QueueId, QueueMessage)]) -> Self {
        use ToEntry::{Deliver, Fetched, Got, Read};
        let mut weight = Self::default();
        for (_, message) in messages {
            let bytes = warren_peer::messages::weight(message);
            weight.total += bytes;
            if let QueueMessage::ToEntry(_, Deliver { .. } | Read { .. } | Got { .. } | Fetched { .. }) = message {
                weight.deliveries += bytes;
            }
        }
        weight
    }
}

/// Receives the events of links. The calls for one peer are made in order and must not block.
pub trait LinkEvents: Send + Sync + 'static {
    /// A node's name, for messages.
    fn name(&self, node: NodeId) -> String {
        format!("node {node}")
    }

    /// The time by which a peer may exceed the timeouts, because the cluster is slow (§6.14).
    fn allowance(&self) -> Duration {
        Duration::ZERO
    }

    /// The link to this process is up. Messages for it go to `link`.
    fn up(&self, process: Process, link: LinkHandle);

    /// The link is down. Its handle discards further messages.
    fn down(&self, process: Process);

    /// The link is up, but nothing has arrived for two keep-alive intervals; or that has ended.
    fn stalled(&self, _process: Process, _is_stalled: bool) {}

    /// Messages have arrived, in order. `permit` is their share of the peer's window, and must be dropped once they are
    /// processed.
    fn messages(&self, from: Process, messages: Vec<(QueueId, QueueMessage)>, permit: OwnedSemaphorePermit);

    /// Direct replies or presence queries have arrived. Unlike other messages, they may arrive while the link is down.
    fn direct(&self, _from: Process, _messages: Vec<DirectMessage>) {}

    /// Notices about direct MQTT subscribers have arrived. Unless they are [traffic](Notice::is_traffic), the link is up.
    fn notices(&self, _from: Process, _notices: Vec<Notice>) {}
}

/// A shared handle to all links of a node.
#[derive(Clone)]
pub struct Links {
    inner: Arc<Inner>,
}

struct Inner {
    config: LinkConfig,
    peers: Peers,
    stop: CancellationToken,
}

impl Links {
    /// Creates links that report to `events`. They neither dial nor accept connections yet.
    #[must_use]
    pub fn new(config: LinkConfig, events: Arc<dyn LinkEvents>) -> Self {
        let peers = Peers::new(events);
        Self { inner: Arc::new(Inner { config, peers, stop: CancellationToken::new() }) }
    }

    /// Serves the port for other nodes: their links, and these further gRPC services.
    ///
    /// # Errors
    /// If the server fails.
    pub fn serve(
        self,
        listener: TcpListener,
        others: Routes,
    ) -> Pin<Box<dyn Future<Output = Result<(), tonic::transport::Error>> + Send>> {
        // The box keeps the code in this crate, which is optimized: see docs/internals/decisions/0001-build-profiles.md.
        Box::pin(self.accept_all(listener, others))
    }

    async fn accept_all(self, listener: TcpListener, others: Routes) -> Result<(), tonic::transport::Error> {
        let links = self.inner;
        let mut connections = warren_trust::connections(listener, links.config.trust.clone());
        let (to_grpc, calls) = mpsc::channel(1);
        let dispatch = async |links: Arc<Inner>, mut stream: Stream, to_grpc: mpsc::Sender<io::Result<Stream>>| {
            match timeout(links.config.handshake, stream.peek()).await {
                Ok(Some(first)) if first == frames::PREFACE[0] => frames::serve(links, stream).await,
                // This fails only if the gRPC server has stopped.
                Ok(Some(_)) => drop(to_grpc.send(Ok(stream)).await),
                _ => {}
            }
        };
        let accepting = async {
            while let Some(Ok(stream)) = connections.next().await {
                warren_tasks::spawn("peer-receiver", dispatch(links.clone(), stream, to_grpc.clone()));
            }
        };
        let server = grpc::server(&links.config).add_routes(others.add_service(grpc::service(links.clone())));
        tokio::select! {
            served = server.serve_with_incoming(ReceiverStream::new(calls)) => served,
            () = accepting => Ok(()),
        }
    }

    /// Keeps a stream to each node in the list and follows its changes, until [`Links::stop`].
    pub fn dial(&self, peers: watch::Receiver<Vec<(NodeId, SocketAddr)>>) {
        warren_tasks::spawn("peers", outgoing::dial_all(self.inner.clone(), peers));
    }

    /// The state of all links, by node.
    #[must_use]
    pub fn view(&self) -> Vec<LinkView> {
        self.inner.peers.view()
    }

    /// Closes all links and prevents new ones.
    pub fn stop(&self) {
        self.inner.stop.cancel();
    }
}

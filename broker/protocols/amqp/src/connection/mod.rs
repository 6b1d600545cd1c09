//! A client connection from its first octet to its last. Each connection is one task, which owns
//! its socket, its channels, and everything that waits to be written or answered. Nothing in it is
//! locked.
//!
//! - `handshake.rs` opens a connection, up to its virtual host; `greeting.rs` has what the broker
//!   says about itself; `registry.rs` limits how much clients may open
//! - `session` runs the turns of an open connection: read, process, submit, write
//! - `events.rs` reports who connects and disconnects; `firehose.rs` copies a traced vhost's
//!   messages
//! - `source.rs` reads from the client, `outbox.rs` writes to it; `context.rs` has what the
//!   channels share, `fault.rs` errors with RabbitMQ's texts
//!
//! [`warren_broker::ports`] defines what a connection needs from the node.
//!
//! A connection's memory is bounded. [`Settings::publish_budget`] limits publishes that are not
//! answered yet, [`Settings::deferred_budget`] commands that wait for an earlier one, and
//! [`Settings::outbox_budget`] and the delivery windows what waits to be written. Beyond any of
//! them the socket is not read. A single read may exceed them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, info_span};
use warren_amqp::FrameReader;
use warren_replication::types::BRINGS_ORIGINS;

mod closing;
pub mod context;
mod events;
pub mod fault;
mod firehose;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod fuzzing;
pub(crate) mod greeting;
mod handshake;
mod leaving;
pub mod outbox;
mod quiet;
pub mod registry;
mod session;
pub mod source;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod testing;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;

use greeting::EarlyLinks;
pub use handshake::Caller;
use warren_broker::authorization::Principal;
use warren_broker::ports::Broker;
use warren_broker::tally::Tallies;

use handshake::Peer;
use registry::Registry;
use source::Source;

/// What all connections of a node have in common.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The broker that clients are told to expect, in the server properties.
    pub product: String,
    /// Its version.
    pub version: String,
    /// The cluster's name, for server-properties.
    pub cluster_name: String,
    /// The most channels per connection.
    pub channel_max: u16,
    /// Largest frame in octets, overhead included.
    pub frame_max: u32,
    /// Heartbeat interval suggested, in seconds; 0 = none.
    pub heartbeat: u16,
    /// The time allowed from the first octet to an open virtual host.
    pub handshake_timeout: Duration,
    /// The most open connections.
    pub max_connections: usize,
    /// The most sockets beyond those, for clients in the handshake. The last ones to come are told
    /// that there is no room.
    pub max_handshakes: usize,
    /// Largest message body in octets.
    pub max_message_size: u64,
    /// Nothing is read while more octets of publishes than this are unanswered.
    pub publish_budget: usize,
    /// The same limit in messages.
    pub publish_budget_messages: usize,
    /// Nothing is read while more octets than this wait to be written.
    pub outbox_budget: usize,
    /// Nothing is read while deferred commands take more octets than this.
    pub deferred_budget: usize,
    /// The most octets of publishes in one transaction.
    pub transaction_budget: usize,
    /// How long a client may keep a delivery without an answer; zero means forever.
    pub consumer_timeout: Duration,
    /// How long a command waits for a queue that has no leader.
    pub queue_timeout: Duration,
    /// How long closing may take, including the client's answer and commands in progress.
    pub close_timeout: Duration,
    /// Users that may connect only from this machine.
    pub loopback_users: Vec<String>,
    /// Whether connections begin with a PROXY header.
    pub proxy_protocol: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            product: "RabbitMQ".to_owned(),
            version: "3.13.7".to_owned(),
            cluster_name: "warren".to_owned(),
            channel_max: 2047,
            frame_max: 131_072,
            heartbeat: 60,
            handshake_timeout: Duration::from_secs(10),
            max_connections: 65_536,
            max_handshakes: 1024,
            max_message_size: 128 << 20,
            publish_budget: 16 << 20,
            publish_budget_messages: 100_000,
            outbox_budget: 4 << 20,
            deferred_budget: 1 << 20,
            transaction_budget: 256 << 20,
            consumer_timeout: Duration::from_secs(30 * 60),
            queue_timeout: Duration::from_secs(30),
            close_timeout: Duration::from_secs(10),
            loopback_users: vec!["guest".to_owned()],
            proxy_protocol: false,
        }
    }
}

impl Settings {
    /// The most client sockets at the same time.
    #[must_use]
    pub fn max_sockets(&self) -> usize {
        self.max_connections.saturating_add(self.max_handshakes)
    }
}

/// The AMQP server of a node.
pub struct AmqpServer {
    /// The node that it belongs to.
    pub broker: Arc<dyn Broker>,
    /// Limits and names.
    pub settings: Settings,
    /// Connections whose vhost is open.
    pub registry: Arc<Registry>,
    /// Counts of what clients have done.
    pub tallies: Arc<Tallies>,
    early_links: EarlyLinks,
    /// The last number given to a connection, and to a consumer, get or request. They are unique in
    /// this process, so that late answers never reach the wrong one.
    connections: AtomicU64,
    numbers: AtomicU64,
    /// Open client sockets, including those in the handshake.
    sockets: Arc<AtomicUsize>,
}

impl AmqpServer {
    /// Creates the server of this node.
    #[must_use]
    pub fn new(broker: Arc<dyn Broker>, settings: Settings) -> Self {
        Self {
            tallies: broker.tallies(),
            broker,
            settings,
            registry: Arc::default(),
            early_links: EarlyLinks::default(),
            connections: AtomicU64::new(0),
            numbers: AtomicU64::new(0),
            sockets: Arc::default(),
        }
    }

    /// A number that no consumer, get or request of this process has had.
    pub fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Counts a socket as open until the result is dropped.
    pub fn open_socket(&self) -> impl Drop + Send + use<> {
        self.sockets.fetch_add(1, Ordering::Relaxed);
        Counted(Arc::clone(&self.sockets))
    }

    /// How many client sockets are open, including those in the handshake.
    #[must_use]
    pub fn open_sockets(&self) -> usize {
        self.sockets.load(Ordering::Relaxed)
    }

    /// How many connections there have been since the start.
    #[must_use]
    pub fn accepted_connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Serves one client until either side closes, or until `stop`.
    pub async fn serve<R, W>(self: Arc<Self>, reader: R, writer: W, caller: Caller, stop: CancellationToken)
    where
        R: Source,
        W: AsyncWrite + Unpin + Send,
    {
        let number = self.next_connection();
        let span = info_span!("connection", number, peer = %caller.address.ip());
        self.run(reader, writer, Peer::Client(caller), number, stop).instrument(span).await;
    }

    /// Serves one of the node's own links, which needs no login, until either side closes, or until
    /// `stop`. The link has the rights of `owner`, for whom the caller vouches. With `origins`, its
    /// publishes say which message of another site they copy.
    pub async fn serve_link(
        self: Arc<Self>,
        stream: UnixStream,
        owner: Principal,
        origins: bool,
        stop: CancellationToken,
    ) {
        let number = self.next_connection() | if origins { BRINGS_ORIGINS } else { 0 };
        let (reader, writer) = stream.into_split();
        self.run(reader, writer, Peer::Link(owner), number, stop).instrument(info_span!("link", number)).await;
    }

    fn next_connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed) + 1
    }

    async fn run<R, W>(self: Arc<Self>, reader: R, writer: W, peer: Peer, number: u64, stop: CancellationToken)
    where
        R: Source,
        W: AsyncWrite + Unpin + Send,
    {
        let server = Arc::clone(&self);
        let mut wire = Wire { reader, writer, frames: FrameReader::new(server.settings.frame_max) };
        // What is boxed takes no room in the task for as long as the connection lives.
        let handshake = Box::pin(handshake::handshake(&server, &mut wire, number, peer));
        let opened = tokio::select! {
            opened = tokio::time::timeout(server.settings.handshake_timeout, handshake) => opened,
            () = stop.cancelled() => return,
        };
        match opened {
            Ok(Ok(opened)) => Box::new(session::Session::new(server, wire, number, opened, stop)).run().await,
            Ok(Err(refused)) => handshake::refuse(&server, &mut wire, refused).await,
            Err(_) => debug!("handshake timed out"),
        }
    }
}

/// A connection's two ends, and the frames that are read from it.
struct Wire<R, W> {
    reader: R,
    writer: W,
    frames: FrameReader,
}

/// Decrements the counter when it is dropped.
struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

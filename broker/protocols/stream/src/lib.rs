//! The server of RabbitMQ's stream protocol. Any node serves any stream, because the client layer forwards appends and
//! fetches to the stream's leader and repeats them after a failover.
//!
//! - `handshake.rs`: from the first frame to `Open`; `session`: an open connection
//! - `staging.rs`: turns published entries into stored messages; `chunks.rs`: turns stored messages into chunks

mod chunks;
mod fault;
mod handshake;
mod session;
mod staging;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
mod wire;

use std::sync::Arc;

use warren_client_layer::driver::{self, Driver};
use warren_client_layer::handshake::Handshake;
use warren_client_layer::listener::{ConnectionFuture, Handler};
use warren_client_layer::report::Protocol;
use warren_client_layer::{Advertisement, Registry};
use warren_config::Secret;

const PROTOCOL: Protocol = Protocol { name: "stream", event_name: "stream", metrics_label: "stream" };

/// The name under which nodes advertise their listener without TLS.
pub const LISTENER: &str = "stream";
/// The name under which nodes advertise their listener with TLS.
pub const TLS_LISTENER: &str = "stream/ssl";

/// The settings of one listener.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The product that is announced to clients.
    pub product: String,
    /// That product's version. Clients enable features by it.
    pub version: String,
    /// The maximum size of a client's frame, in bytes.
    pub frame_max: u32,
    /// The heartbeat timeout that is proposed, in seconds; 0 means none.
    pub heartbeat: u16,
    /// The SASL mechanisms that may be offered.
    pub mechanisms: Vec<&'static str>,
    /// The user and password that ANONYMOUS stands for.
    pub anonymous: (String, Secret),
    /// The address that clients are directed to.
    pub advertised: Advertisement,
}

/// The handler of one listener.
#[derive(Debug)]
pub struct StreamServer {
    settings: Settings,
}

impl StreamServer {
    /// Creates the handler and adds the protocol to the node's registry.
    #[must_use]
    pub fn handler(registry: &Registry, settings: Settings) -> Arc<dyn Handler> {
        registry.add_protocol(&PROTOCOL);
        Arc::new(Self { settings })
    }
}

impl Handler for StreamServer {
    fn name(&self) -> &'static str {
        "stream"
    }

    fn serve(self: Arc<Self>, driver: Driver, handshake: Handshake) -> ConnectionFuture {
        driver::serve(handshake::open(self, driver, handshake))
    }
}

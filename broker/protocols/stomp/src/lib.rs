//! STOMP 1.0 to 1.2 with RabbitMQ's destinations and headers, on the channels of the client layer.
//!
//! A connection translates each frame into a few steps, such as declare, bind and consume, and runs them in order on one
//! channel. It takes no further frame while a step waits. Receipts follow in the order of their frames, each after the
//! confirms of all earlier publishes. Errors keep that order too, and no delivery overtakes the receipt of the frame that
//! has caused it.

mod fault;
mod handshake;
mod headers;
mod heartbeats;
mod receipts;
mod session;
mod subscriptions;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
mod wire;

use std::sync::Arc;

use warren_client_layer::Registry;
use warren_client_layer::driver::{self, Driver};
use warren_client_layer::handshake::Handshake;
use warren_client_layer::listener::{ConnectionFuture, Handler};
use warren_client_layer::report::Protocol;
use warren_config::StompConfig;
use warren_stomp::Version;

use session::Session;
use wire::Wire;

/// The WebSocket subprotocols, in order of preference.
pub const SUBPROTOCOLS: &[&str] = &["v12.stomp", "v11.stomp", "v10.stomp"];

/// How clients reach a handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// TCP, with or without TLS.
    Tcp,
    /// WebSocket, with or without TLS.
    WebSocket,
}

impl Transport {
    /// RabbitMQ's name for a listener.
    #[must_use]
    pub fn listener(self, has_tls: bool) -> &'static str {
        match (self, has_tls) {
            (Self::Tcp, false) => "stomp",
            (Self::Tcp, true) => "stomp/ssl",
            (Self::WebSocket, false) => "http/web-stomp",
            (Self::WebSocket, true) => "https/web-stomp",
        }
    }

    fn protocol(self, version: Version) -> &'static Protocol {
        macro_rules! protocol {
            ($name:literal, $version:literal) => {
                &Protocol {
                    name: concat!($name, " ", $version),
                    event_name: concat!("{'", $name, "',\"", $version, "\"}"),
                    metrics_label: "stomp",
                }
            };
        }
        match (self, version) {
            (Self::Tcp, Version::V1_0) => protocol!("STOMP", "1.0"),
            (Self::Tcp, Version::V1_1) => protocol!("STOMP", "1.1"),
            (Self::Tcp, Version::V1_2) => protocol!("STOMP", "1.2"),
            (Self::WebSocket, Version::V1_0) => protocol!("Web STOMP", "1.0"),
            (Self::WebSocket, Version::V1_1) => protocol!("Web STOMP", "1.1"),
            (Self::WebSocket, Version::V1_2) => protocol!("Web STOMP", "1.2"),
        }
    }
}

/// The handler of the listeners of one transport.
#[derive(Debug)]
pub struct StompServer {
    config: StompConfig,
    /// The value of the `server` header.
    product: String,
    transport: Transport,
}

impl StompServer {
    /// Creates the handler and adds the protocol to the node's registry. `product` has the form `NAME/VERSION`.
    #[must_use]
    pub fn handler(
        registry: &Registry,
        config: StompConfig,
        product: String,
        transport: Transport,
    ) -> Arc<dyn Handler> {
        registry.add_protocol(transport.protocol(Version::default()));
        Arc::new(Self { config, product, transport })
    }

    /// Performs the handshake. Returns `None` after a client was rejected or has disconnected.
    async fn open(self: Arc<Self>, mut driver: Driver, handshake: Handshake) -> Option<(Driver, Box<Session>)> {
        let mut wire = Wire::new(self.transport);
        match handshake.with_timeout(handshake::negotiate(&self, &mut driver, &mut wire, &handshake)).await? {
            Ok(opened) => Some((driver, Box::new(Session::new(self, wire, opened?)))),
            Err(fault) => {
                fault.write(&mut wire.out);
                driver.close(&mut wire, handshake.clients().settings().close_timeout).await;
                None
            }
        }
    }
}

impl Handler for StompServer {
    fn name(&self) -> &'static str {
        "STOMP"
    }

    fn serve(self: Arc<Self>, driver: Driver, handshake: Handshake) -> ConnectionFuture {
        driver::serve(self.open(driver, handshake))
    }
}

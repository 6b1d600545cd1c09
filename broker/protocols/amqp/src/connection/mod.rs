//! An AMQP connection from its first byte to its last, in one task.

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod fuzzing;
mod handshake;
mod sasl;
mod server_properties;
mod session;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod testing;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;
mod wire;

use std::sync::Arc;

use warren_amqp::FrameReader;
use warren_client_layer::Registry;
use warren_client_layer::driver::{self, Driver};
use warren_client_layer::handshake::Handshake;
use warren_client_layer::listener::{ConnectionFuture, Handler};
use warren_client_layer::report::{Protocol, Tuning};
use warren_config::Secret;

use crate::output::Output;
use server_properties::EarlyLinks;
use session::Session;
use wire::Wire;

const PROTOCOL: Protocol = Protocol { name: "AMQP 0-9-1", event_name: "{0,9,1}", metrics_label: "amqp091" };

/// The settings that are specific to AMQP 0-9-1.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The product in the server properties, which names the broker that clients should expect.
    pub product: String,
    /// That product's version.
    pub version: String,
    /// The limits and the heartbeat that are proposed in `connection.tune`.
    pub tuning: Tuning,
    /// The names of the SASL mechanisms to offer, in order of preference.
    pub mechanisms: Vec<&'static str>,
    /// The user and password that ANONYMOUS stands for.
    pub anonymous: (String, Secret),
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            product: "RabbitMQ".to_owned(),
            version: "3.13.7".to_owned(),
            tuning: Tuning { channel_max: 2047, frame_max: 131_072, heartbeat: 60 },
            mechanisms: vec!["EXTERNAL", "PLAIN", "AMQPLAIN"],
            anonymous: ("guest".to_owned(), "guest".into()),
        }
    }
}

/// The handler for a node's AMQP listeners and for its own links.
#[derive(Debug)]
pub struct AmqpServer {
    settings: Settings,
    early_links: EarlyLinks,
}

impl AmqpServer {
    /// Creates the handler and adds the protocol to the node's registry.
    #[must_use]
    pub fn handler(registry: &Registry, settings: Settings) -> Arc<dyn Handler> {
        registry.add_protocol(&PROTOCOL);
        Arc::new(Self { settings, early_links: EarlyLinks::default() })
    }

    /// Performs the handshake. Returns `None` after a client was rejected or has disconnected.
    async fn open(self: Arc<Self>, mut driver: Driver, handshake: Handshake) -> Option<(Driver, Box<Session>)> {
        let mut wire = Wire { frames: FrameReader::new(self.settings.tuning.frame_max), out: Output::default() };
        match handshake.with_timeout(handshake::negotiate(&self, &mut driver, &mut wire, &handshake)).await? {
            Ok((connection, capabilities)) => Some((driver, Box::new(Session::new(wire, connection, capabilities)))),
            Err(failure) => {
                handshake::reject(driver, &mut wire, failure, handshake.clients().settings().close_timeout).await;
                None
            }
        }
    }
}

impl Handler for AmqpServer {
    fn name(&self) -> &'static str {
        "AMQP"
    }

    fn serve(self: Arc<Self>, driver: Driver, handshake: Handshake) -> ConnectionFuture {
        driver::serve(self.open(driver, handshake))
    }
}

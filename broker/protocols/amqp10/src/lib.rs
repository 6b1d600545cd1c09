//! AMQP 1.0 as RabbitMQ 4 serves it. This crate holds the protocol's state machines and maps them to the client layer,
//! [`warren_client_layer`]. The codec is [`warren_amqp10`].
//!
//! A connection is one task with its sessions. A session owns the windows and the delivery IDs that its links share.
//! Each link has its own [`Channel`](warren_client_layer::channel::Channel), so it waits and fails independently.

mod activemq;
mod address;
mod connection;
mod fault;
mod jms;
mod link;
mod management;
mod session;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
mod transactions;

use std::sync::Arc;

use warren_amqp10::{AMQP_HEADER, SASL_HEADER};
use warren_client_layer::Registry;
use warren_client_layer::driver::{self, Driver};
use warren_client_layer::handshake::Handshake;
use warren_client_layer::listener::{ConnectionFuture, Handler};
use warren_client_layer::report::{Protocol, Tuning};
use warren_config::Secret;

const PROTOCOL: Protocol = Protocol { name: "AMQP 1-0", event_name: "{1,0}", metrics_label: "amqp10" };
const WEB_PROTOCOL: Protocol = Protocol { name: "Web AMQP 1-0", event_name: "{'Web AMQP',{1,0}}", ..PROTOCOL };

/// The WebSocket subprotocols: the standard's, and that of its drafts.
pub const SUBPROTOCOLS: &[&str] = &["amqp", "AMQPWSB10"];

/// The settings of AMQP 1.0.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The product in the properties of `open`, which names the broker that clients should expect.
    pub product: String,
    /// The maximum number of sessions and of links per connection, the maximum frame size, and the idle timeout.
    pub tuning: Tuning,
    /// The names of the SASL mechanisms to offer, in order of preference.
    pub mechanisms: Vec<&'static str>,
    /// The user and password that ANONYMOUS stands for.
    pub anonymous: (String, Secret),
    /// The virtual host of clients that name none.
    pub default_vhost: String,
}

/// The handler for AMQP 1.0.
pub struct Amqp10Server {
    settings: Settings,
    protocol: &'static Protocol,
    fallback: Option<Arc<dyn Handler>>,
}

impl Amqp10Server {
    /// Creates the handler of the AMQP listeners, and adds the protocol to the node's registry. Clients that begin with
    /// another protocol header are passed to `fallback`.
    #[must_use]
    pub fn handler(registry: &Registry, settings: Settings, fallback: Arc<dyn Handler>) -> Arc<dyn Handler> {
        registry.add_protocol(&PROTOCOL);
        Arc::new(Self { settings, protocol: &PROTOCOL, fallback: Some(fallback) })
    }

    /// Creates the handler of a WebSocket listener, which serves only AMQP 1.0.
    #[must_use]
    pub fn websocket_handler(registry: &Registry, settings: Settings) -> Arc<dyn Handler> {
        registry.add_protocol(&WEB_PROTOCOL);
        Arc::new(Self { settings, protocol: &WEB_PROTOCOL, fallback: None })
    }

    /// Selects the protocol. Returns `None` if the client has disconnected or sent nothing.
    async fn select(self: Arc<Self>, driver: Driver, handshake: Handshake) -> Option<ConnectionFuture> {
        let (driver, is_own) = handshake.with_timeout(driver.begins_with(&[&SASL_HEADER, &AMQP_HEADER])).await?.ok()?;
        Some(match &self.fallback {
            Some(fallback) if !is_own => Arc::clone(fallback).serve(driver, handshake),
            _ => driver::serve(connection::open(self, driver, handshake)),
        })
    }
}

impl Handler for Amqp10Server {
    fn name(&self) -> &'static str {
        self.fallback.as_ref().map_or("AMQP 1.0", |fallback| fallback.name())
    }

    fn serve(self: Arc<Self>, driver: Driver, handshake: Handshake) -> ConnectionFuture {
        // Boxed separately, so that its state is freed once the protocol is known.
        let selecting = Box::pin(self.select(driver, handshake));
        Box::pin(async move {
            let selected = selecting.await;
            if let Some(connection) = selected {
                connection.await;
            }
        })
    }
}

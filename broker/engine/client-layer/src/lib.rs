//! The client layer that all protocols share. A protocol crate adds its codec and its own state machine.
//!
//! The node creates one [`Clients`] and hands it to every protocol. A connection then passes through these types:
//!
//! 1. A [`listener::Listener`] accepts the socket, reads the PROXY protocol header, terminates TLS and WebSocket, and
//!    calls the protocol's [`listener::Handler`] with a [`driver::Driver`], which does all further socket I/O.
//! 2. A [`handshake::Handshake`] authenticates the client, applies the limits, and adds it to the [`Registry`].
//! 3. A [`connection::Connection`] waits for everything except the socket: queues, the catalog, alarms, token expiry
//!    and operators. It also decides when the protocol must stop reading.
//! 4. Each [`channel::Channel`] publishes, consumes and settles. Channels do no I/O. They collect requests to queues in
//!    the connection's [`context::Context`], and pass results to the protocol's [`channel::Sink`].
//!
//! A protocol without connections, such as HTTP, drives the same channel through [`request::RequestChannel`]. One that
//! addresses streams by offset uses [`streams::Streams`] instead of channels.
//!
//! Clients name exchanges and queues, and every name is resolved by [`warren_broker::operations`], which checks the
//! user's permissions. Only the node's own services may address a queue by its ID.

mod advertised;
pub mod channel;
mod clients;
mod confirms;
pub mod connection;
pub mod context;
pub mod driver;
mod error;
mod events;
pub mod handshake;
pub mod intake;
pub mod listener;
mod mailbox;
pub mod net;
pub mod quota;
mod registry;
pub mod report;
pub mod request;
pub mod sasl;
mod settings;
pub mod streams;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;
pub mod tls;
mod wake;
pub mod websocket;

pub use advertised::Advertisement;
pub use clients::{Clients, Outage};
pub use error::{ChannelError, LimitError, MAX_SUBSCRIPTION_RESTARTS};
pub use events::node_name;
pub use registry::Registry;
pub use settings::Settings;

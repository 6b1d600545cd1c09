//! Everything that reads or writes the protocol-specific parts of a [`Message`](warren_message::Message).
//!
//! Each format has a module with two directions. For publishing, it implements [`Incoming`], through which the broker
//! authorizes and routes a message. For delivery, it converts a message of any other format. A message is converted only
//! if its publisher and its consumer use different protocols.
//!
//! The broker reads and changes the headers of all formats through [`view`].

pub mod amqp091;
pub mod amqp10;
pub mod batch;
mod codec;
mod headers;
mod incoming;
pub mod intercept;
pub mod kafka;
mod keys;
pub mod mqtt;
mod original;
pub mod select;
pub mod stomp;
pub mod stored;
pub mod stream;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod validity;
pub mod view;

pub use codec::CODEC;
pub use incoming::{Incoming, Metadata};
pub use original::Original;

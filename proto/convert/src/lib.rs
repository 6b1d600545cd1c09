//! Everything that reads or writes the protocol-specific parts of a [`Message`](warren_message::Message).
//!
//! Each format has a module with two directions: it derives the envelope from a message that its protocol
//! published, and it converts a message of any other format for delivery. A message is converted only if its
//! publisher and its consumer use different protocols.

pub mod amqp091;
pub mod amqp10;
pub mod batch;
mod codec;
mod headers;
pub mod kafka;
mod keys;
pub mod mqtt;
mod original;
pub mod select;
pub mod stomp;
pub mod stored;
mod stream;

pub use codec::CODEC;
pub use original::Original;

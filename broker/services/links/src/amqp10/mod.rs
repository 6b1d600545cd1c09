//! The ends of shovels that speak AMQP 1.0.

mod address;
mod ends;
mod message;
mod stream;

pub(super) use address::{source, target};
pub(super) use ends::{Amqp10Target, Consumer};
pub(super) use message::{Additions, to_091};
pub(super) use stream::{may_be_stream, refuses_offset};

/// The value of `src-protocol` and `dest-protocol`.
pub(super) const PROTOCOL: &str = "amqp10";

//! A Kafka client on the broker's own codec, used by migration and the chaos drill. It sends single requests, and leaves
//! retries to its caller.
//!
//! A [`Connection`] logs in to one broker at an [`Address`]. [`Brokers`] keeps connections to a whole cluster, and
//! [`committed`] reads a fetch response as a `read_committed` consumer does.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address;
mod brokers;
mod connection;
mod error;
mod records;
mod request;
mod scram;

pub use address::{Address, AddressError, Mechanism};
pub use brokers::Brokers;
pub use connection::{Connection, Options};
pub use error::{Cause, Error};
pub use records::{Committed, committed};
pub use request::Request;

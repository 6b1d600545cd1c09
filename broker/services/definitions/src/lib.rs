//! Definitions: everything in a broker except its messages, in RabbitMQ's JSON format.
//!
//! [`export()`] and [`Import`] handle whole files, including those of RabbitMQ 3 and 4. The public modules
//! read and write single objects, which have the same format in the HTTP API.

pub mod arguments;
mod error;
mod export;
pub mod fields;
mod import;
pub mod limits;
mod location;
mod native;
mod notes;
pub mod parameters;
pub mod permissions;
pub mod policies;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;
pub mod users;
pub mod vhosts;
mod warnings;

pub use error::{ImportError, InputError};
pub use export::export;
pub use import::{Import, load, refresh};
pub use native::attach_native_policies;
pub use warnings::attach_warnings;

//! Runs a cluster of ordinary nodes on this machine, for `warren cluster`, drills and tests.
//!
//! [`Layout`] creates and finds the nodes' directories, [`start`] starts all nodes and waits until
//! they are ready, and [`process`] controls single nodes.

mod error;
mod interrupts;
mod layout;
mod members;
mod ports;
pub mod process;
mod protocols;
mod startup;
mod template;

pub use error::ClusterError;
pub use interrupts::Interrupts;
pub use layout::{Layout, Node, Options, set_option};
pub use startup::{STOP_TIMEOUT, Started, start};

//! The view of the running node that services and the HTTP API share. The node implements the traits.

mod cluster;
pub mod globals;
mod peers;
mod queues;
#[cfg(feature = "testing")]
pub mod testing;

use std::pin::Pin;

pub use cluster::{CertificateExpiry, Cluster, NodeStats, NotServing, node_name};
pub use peers::PeerError;
pub use queues::Queues;

/// The result of an asynchronous method of a trait object.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

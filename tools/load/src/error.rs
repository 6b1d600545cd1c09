//! Errors of the load generator.

use warren_amqp_client::ClientError;
use warren_types::plural;

/// Why a client of the load generator failed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Its connection failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The list of brokers is empty.
    #[error("the load generator failed: no URI to connect to")]
    NoUri,
    /// A mover received no message or confirm in time.
    #[error("the load generator failed: timed out after {}", plural(moved, "message"))]
    Stalled {
        /// Messages moved until then.
        moved: u64,
    },
    /// A task panicked or was cancelled.
    #[error("the load generator failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

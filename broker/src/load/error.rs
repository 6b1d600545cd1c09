//! Errors of the load generator.

use warren_amqp_client::ClientError;

/// Why a client of the load generator failed.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Its connection failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A task of the load generator itself failed.
    #[error("the load generator failed: {0}")]
    Task(String),
}

//! Failures of a coordinator.

use warren_amqp_client::ClientError;

/// Why a run of a coordinator failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CoordinatorError {
    /// The connection to the broker failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The queue was deleted, or its node is gone.
    #[error("the consumer was cancelled: the queue was deleted or its node is down")]
    Cancelled,
}

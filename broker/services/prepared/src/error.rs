//! Failures of a coordinator.

use warren_amqp_client::ClientError;

/// Why a run of a coordinator failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The connection to the broker.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The queue was deleted, or its node is gone.
    #[error("the consumer was cancelled: the queue was deleted or its node is down")]
    Cancelled,
}

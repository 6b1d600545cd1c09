//! Why an operation on MQTT's state failed.

use warren_broker::operations::OperationError;
use warren_broker::ports::ProposalError;
use warren_client_layer::streams::StreamError;

/// The error of an operation on MQTT's state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The user lacks a permission.
    #[error("{0}")]
    NotAuthorized(String),
    /// A session or a retained message exceeds a limit.
    #[error("{0}")]
    Limit(String),
    /// The session, subscription or retained message does not exist.
    #[error("no {0}")]
    NotFound(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The state stream or the catalog did not answer. A change may or may not have taken effect.
    #[error("MQTT's state is unavailable: {0}")]
    Unavailable(String),
}

impl StateError {
    pub(crate) fn unavailable(cause: impl std::fmt::Display) -> Self {
        Self::Unavailable(cause.to_string())
    }
}

impl From<StreamError> for StateError {
    fn from(error: StreamError) -> Self {
        Self::unavailable(error)
    }
}

impl From<ProposalError> for StateError {
    fn from(error: ProposalError) -> Self {
        Self::unavailable(error)
    }
}

impl From<OperationError> for StateError {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::AccessRefused(text) => Self::NotAuthorized(text),
            OperationError::BackendUnavailable(text) => Self::Unavailable(text),
            other => Self::Invalid(other.to_string()),
        }
    }
}

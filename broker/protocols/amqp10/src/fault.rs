//! Errors that end a link, a session or a connection.

use std::fmt::Display;

use warren_amqp10::transport::Error;
use warren_amqp10::{DecodeError, FrameError, condition};
use warren_broker::operations::OperationError;
use warren_catalog::Refusal;
use warren_client_layer::ChannelError;

/// The maximum length of a description in bytes, so that an error fits into the smallest frame.
const MAX_DESCRIPTION: usize = 400;

/// The endpoint that an error closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Link,
    Session,
    Connection,
}

/// An error and the endpoint that it closes.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) scope: Scope,
    pub(crate) error: Box<Error>,
}

impl Fault {
    #[cold]
    pub(crate) fn link(condition: &str, description: impl Display) -> Self {
        let mut description = description.to_string();
        description.truncate(description.floor_char_boundary(MAX_DESCRIPTION));
        Self { scope: Scope::Link, error: Box::new(Error::new(condition, description)) }
    }

    pub(crate) fn session(condition: &str, description: impl Display) -> Self {
        Self::link(condition, description).closing(Scope::Session)
    }

    pub(crate) fn connection(condition: &str, description: impl Display) -> Self {
        Self::link(condition, description).closing(Scope::Connection)
    }

    /// A temporary failure that concerns the whole connection. Clients reconnect after it, but do not attach a link again.
    fn unavailable(description: impl Display) -> Self {
        Self::connection(condition::CONNECTION_FORCED, description)
    }

    pub(crate) fn closing(self, scope: Scope) -> Self {
        Self { scope, ..self }
    }
}

impl From<FrameError> for Fault {
    fn from(error: FrameError) -> Self {
        let is_framing = !matches!(error, FrameError::Body(_));
        Self::connection(if is_framing { condition::FRAMING_ERROR } else { condition::DECODE_ERROR }, error)
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Self::link(condition::DECODE_ERROR, error)
    }
}

impl From<OperationError> for Fault {
    fn from(error: OperationError) -> Self {
        let condition = match &error {
            OperationError::Refused(Refusal::NotFound(_)) => condition::NOT_FOUND,
            OperationError::Refused(Refusal::Locked(_)) | OperationError::Locked(_) => condition::RESOURCE_LOCKED,
            OperationError::Refused(Refusal::QueueLimit { .. } | Refusal::Limit(_)) => {
                condition::RESOURCE_LIMIT_EXCEEDED
            }
            OperationError::Refused(Refusal::Reserved(_) | Refusal::DefaultExchange | Refusal::SystemExchange(_))
            | OperationError::AccessRefused(_) => condition::UNAUTHORIZED_ACCESS,
            OperationError::Refused(_) | OperationError::PreconditionFailed(_) => condition::PRECONDITION_FAILED,
            OperationError::NotSupported(_) => condition::NOT_IMPLEMENTED,
            OperationError::BackendUnavailable(_) => return Self::unavailable(error),
            OperationError::Denied(_) => condition::INTERNAL_ERROR,
            OperationError::Unreadable => condition::DECODE_ERROR,
        };
        Self::link(condition, error)
    }
}

impl From<ChannelError> for Fault {
    fn from(error: ChannelError) -> Self {
        match error {
            ChannelError::Operation(error) => error.into(),
            ChannelError::CatalogUnavailable(_) => Self::unavailable(error),
            // Without this word, the recovery of RabbitMQ's Java client abandons the consumer.
            ChannelError::QueueTimeout => Self::link(condition::INTERNAL_ERROR, format_args!("{error} (noproc)")),
            ChannelError::QueueDeleted(_) => Self::link(condition::NOT_FOUND, error),
            ChannelError::ExclusiveUse(_) => Self::link(condition::RESOURCE_LOCKED, error),
            _ => Self::link(condition::PRECONDITION_FAILED, error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unavailable_catalog_makes_the_client_reconnect() {
        let fault = Fault::from(ChannelError::CatalogUnavailable("no majority".to_owned()));
        assert_eq!(fault.scope, Scope::Connection);
        assert_eq!(fault.error.condition.0, condition::CONNECTION_FORCED);
    }
}

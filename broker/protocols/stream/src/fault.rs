//! Maps errors to response codes, and to reasons for ending a connection.

use warren_broker::operations::{OperationError, TopicError};
use warren_broker::ports::ProposalError;
use warren_catalog::Refusal;
use warren_client_layer::driver::Lost;
use warren_client_layer::streams::StreamError;
use warren_stream::{Code, DecodeError, FrameTooLarge};

/// Why a connection ends.
#[derive(Debug)]
pub(crate) enum End {
    Lost(Lost),
    /// The last response in the output says why: it confirms the client's `Close`, or rejects its login.
    Answered,
    /// The node ends the connection for this reason, without `Close`: clients reconnect only if the socket just closes.
    Forced(String),
    /// The server sends `Close` with this code and reason.
    Fault(Code, String),
}

impl End {
    pub(crate) fn unexpected() -> Self {
        Self::Fault(Code::UnknownFrame, "the command is not allowed in this state of the connection".to_owned())
    }
}

impl From<Lost> for End {
    fn from(lost: Lost) -> Self {
        Self::Lost(lost)
    }
}

impl From<FrameTooLarge> for End {
    fn from(error: FrameTooLarge) -> Self {
        Self::Fault(Code::FrameTooLarge, error.to_string())
    }
}

impl From<DecodeError> for End {
    fn from(error: DecodeError) -> Self {
        Self::Fault(Code::UnknownFrame, format!("malformed frame: {error}"))
    }
}

pub(crate) fn of_stream(error: &StreamError) -> Code {
    match error {
        StreamError::NotFound(_) | StreamError::NotAStream(_) => Code::StreamDoesNotExist,
        StreamError::AccessRefused(_) => Code::AccessRefused,
        StreamError::Unavailable | StreamError::Unsupported => Code::StreamNotAvailable,
        _ => Code::PreconditionFailed,
    }
}

pub(crate) fn of_topic(error: &TopicError) -> Code {
    match error {
        TopicError::NotFound(_) => Code::StreamDoesNotExist,
        TopicError::Exists(_) => Code::StreamAlreadyExists,
        TopicError::Operation(OperationError::AccessRefused(_)) => Code::AccessRefused,
        _ => Code::PreconditionFailed,
    }
}

pub(crate) fn of_proposal(error: &ProposalError) -> Code {
    match error {
        ProposalError::Refused(Refusal::NotFound(_)) => Code::StreamDoesNotExist,
        ProposalError::Refused(_) => Code::PreconditionFailed,
        ProposalError::Unavailable(_) => Code::InternalError,
    }
}

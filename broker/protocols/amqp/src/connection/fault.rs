//! Errors between client and broker, with RabbitMQ's codes and texts.

use std::fmt::Display;

use warren_amqp::{FrameError, MethodId, ReplyCode};
use warren_broker::operations::OperationError;
use warren_catalog::Refusal;

/// An error that closes a channel. It closes the connection instead if its code demands that, or if
/// it did not happen on a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The AMQP reply code.
    pub code: ReplyCode,
    /// `NAME - explanation`.
    pub text: String,
    /// The method that caused the error; {0,0} if there is none.
    pub method: MethodId,
}

impl Fault {
    /// An error with a text in RabbitMQ's usual form.
    #[must_use]
    pub fn new(code: ReplyCode, explanation: impl Display) -> Self {
        Self { code, text: format!("{} - {explanation}", code.name()), method: MethodId::default() }
    }

    /// Sets the method that caused the error, unless it is already set.
    #[must_use]
    pub fn in_method(mut self, method: MethodId) -> Self {
        if self.method == MethodId::default() {
            self.method = method;
        }
        self
    }

    /// 404.
    #[must_use]
    pub fn not_found(explanation: impl Display) -> Self {
        Self::new(ReplyCode::NotFound, explanation)
    }

    /// 403.
    #[must_use]
    pub fn access_refused(explanation: impl Display) -> Self {
        Self::new(ReplyCode::AccessRefused, explanation)
    }

    /// 405.
    #[must_use]
    pub fn resource_locked(explanation: impl Display) -> Self {
        Self::new(ReplyCode::ResourceLocked, explanation)
    }

    /// 406.
    #[must_use]
    pub fn precondition_failed(explanation: impl Display) -> Self {
        Self::new(ReplyCode::PreconditionFailed, explanation)
    }

    /// 501.
    #[must_use]
    pub fn frame_error(explanation: impl Display) -> Self {
        Self::new(ReplyCode::FrameError, explanation)
    }

    /// 503.
    #[must_use]
    pub fn command_invalid(explanation: impl Display) -> Self {
        Self::new(ReplyCode::CommandInvalid, explanation)
    }

    /// 504.
    #[must_use]
    pub fn channel_error(explanation: impl Display) -> Self {
        Self::new(ReplyCode::ChannelError, explanation)
    }

    /// 505.
    #[must_use]
    pub fn unexpected_frame(explanation: impl Display) -> Self {
        Self::new(ReplyCode::UnexpectedFrame, explanation)
    }

    /// 530.
    #[must_use]
    pub fn not_allowed(explanation: impl Display) -> Self {
        Self::new(ReplyCode::NotAllowed, explanation)
    }

    /// 540.
    #[must_use]
    pub fn not_implemented(explanation: impl Display) -> Self {
        Self::new(ReplyCode::NotImplemented, explanation)
    }

    /// 541 with the text of a crashed RabbitMQ connection, which is what RabbitMQ answers to
    /// unreadable content properties.
    #[must_use]
    pub fn crash() -> Self {
        let code = ReplyCode::InternalError;
        Self { code, text: code.name().to_owned(), method: MethodId::default() }
    }

    /// 541.
    #[must_use]
    pub fn internal_error(explanation: impl Display) -> Self {
        Self::new(ReplyCode::InternalError, explanation)
    }
}

impl From<Refusal> for Fault {
    fn from(refusal: Refusal) -> Self {
        let code = ReplyCode::from_code(refusal.code().0).unwrap_or(ReplyCode::InternalError);
        Self::new(code, refusal)
    }
}

impl From<OperationError> for Fault {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Refused(refusal) => refusal.into(),
            OperationError::AccessRefused(text) => Self::access_refused(text),
            OperationError::PreconditionFailed(text) => Self::precondition_failed(text),
            OperationError::NotSupported(text) => Self::not_implemented(text),
            OperationError::Unreadable => Self::crash(),
        }
    }
}

impl From<FrameError> for Fault {
    fn from(error: FrameError) -> Self {
        Self::new(error.reply_code(), error).in_method(error.method())
    }
}

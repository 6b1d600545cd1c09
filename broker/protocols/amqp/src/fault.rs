//! Errors that close a channel or connection, with RabbitMQ's codes and texts.

use std::fmt::Display;

use warren_amqp::{FrameError, MethodId, ReplyCode, ShortStr, channel, connection};
use warren_broker::operations::OperationError;
use warren_catalog::Refusal;
use warren_client_layer::handshake::OpenError;
use warren_client_layer::{ChannelError, LimitError};

/// An error that closes a channel. It closes the connection instead if its code demands that, or if
/// it did not happen on a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The AMQP reply code.
    pub(crate) code: ReplyCode,
    /// `NAME - explanation`.
    pub(crate) text: String,
    /// The method that caused the error; {0,0} if there is none.
    pub(crate) method: MethodId,
}

impl Fault {
    /// An error with a text in RabbitMQ's usual form.
    pub(crate) fn new(code: ReplyCode, explanation: impl Display) -> Self {
        Self { code, text: format!("{} - {explanation}", code.name()), method: MethodId::default() }
    }

    /// Sets the method that caused the error, unless it is already set.
    pub(crate) fn in_method(mut self, method: MethodId) -> Self {
        if self.method == MethodId::default() {
            self.method = method;
        }
        self
    }

    /// 404.
    pub(crate) fn not_found(explanation: impl Display) -> Self {
        Self::new(ReplyCode::NotFound, explanation)
    }

    /// 403.
    pub(crate) fn access_refused(explanation: impl Display) -> Self {
        Self::new(ReplyCode::AccessRefused, explanation)
    }

    /// 406.
    pub(crate) fn precondition_failed(explanation: impl Display) -> Self {
        Self::new(ReplyCode::PreconditionFailed, explanation)
    }

    /// 503.
    pub(crate) fn command_invalid(explanation: impl Display) -> Self {
        Self::new(ReplyCode::CommandInvalid, explanation)
    }

    /// 504.
    pub(crate) fn channel_error(explanation: impl Display) -> Self {
        Self::new(ReplyCode::ChannelError, explanation)
    }

    /// 505.
    pub(crate) fn unexpected_frame(explanation: impl Display) -> Self {
        Self::new(ReplyCode::UnexpectedFrame, explanation)
    }

    /// 530.
    pub(crate) fn not_allowed(explanation: impl Display) -> Self {
        Self::new(ReplyCode::NotAllowed, explanation)
    }

    /// 540.
    pub(crate) fn not_implemented(explanation: impl Display) -> Self {
        Self::new(ReplyCode::NotImplemented, explanation)
    }

    /// 541 with the text of a crashed RabbitMQ connection, which is what RabbitMQ answers to
    /// unreadable content properties.
    pub(crate) fn crash() -> Self {
        let code = ReplyCode::InternalError;
        Self { code, text: code.name().to_owned(), method: MethodId::default() }
    }

    /// 541.
    pub(crate) fn internal_error(explanation: impl Display) -> Self {
        Self::new(ReplyCode::InternalError, explanation)
    }

    /// The method that reports this error for a connection.
    pub(crate) fn connection_close(&self) -> connection::Close {
        connection::Close {
            reply_code: self.code.code(),
            reply_text: ShortStr::truncated(&self.text),
            class_id: self.method.class,
            method_id: self.method.method,
        }
    }

    /// The method that reports this error for a channel.
    pub(crate) fn channel_close(&self) -> channel::Close {
        let connection::Close { reply_code, reply_text, class_id, method_id } = self.connection_close();
        channel::Close { reply_code, reply_text, class_id, method_id }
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
            // Clients recover a closed connection, but not a closed channel.
            OperationError::BackendUnavailable(text) => Self::internal_error(text),
            OperationError::PreconditionFailed(text) => Self::precondition_failed(text),
            OperationError::Locked(text) => Self::new(ReplyCode::ResourceLocked, text),
            OperationError::NotSupported(text) => Self::not_implemented(text),
            OperationError::Denied(feature) => Self::internal_error(feature.denial()),
            OperationError::Unreadable => Self::crash(),
        }
    }
}

impl From<ChannelError> for Fault {
    fn from(error: ChannelError) -> Self {
        match error {
            ChannelError::Operation(error) => error.into(),
            ChannelError::CatalogUnavailable(_) => Self::internal_error(error),
            ChannelError::QueueTimeout | ChannelError::QueueDeleted(_) => Self::not_found(error),
            ChannelError::ExclusiveUse(_) => Self::access_refused(error),
            ChannelError::DuplicateConsumerTag(_) => Self::not_allowed(error),
            ChannelError::NotEmpty(_)
            | ChannelError::UnknownDeliveryTag(_)
            | ChannelError::ConsumerTimeout { .. }
            | ChannelError::DuplicateReplyConsumer
            | ChannelError::AcknowledgingReplyConsumer
            | ChannelError::AlreadyTransactional
            | ChannelError::AlreadyConfirming
            | ChannelError::NotTransactional
            | ChannelError::TransactionTooLarge(_)
            | ChannelError::TransactionsExceedMemory(_)
            | ChannelError::RetainsTooMuch(_)
            | ChannelError::PartialCommit => Self::precondition_failed(error),
        }
    }
}

impl From<LimitError> for Fault {
    fn from(error: LimitError) -> Self {
        Self::not_allowed(error)
    }
}

impl From<OpenError> for Fault {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::UnknownVhost(_) | OpenError::Limit(_) | OpenError::AccessRefused(_) => Self::not_allowed(error),
            OpenError::BackendUnavailable(_) => Self::internal_error(error),
            OpenError::Redirected(_) => Self::new(ReplyCode::ConnectionForced, error),
        }
    }
}

impl From<FrameError> for Fault {
    fn from(error: FrameError) -> Self {
        Self::new(error.reply_code(), error).in_method(error.method())
    }
}

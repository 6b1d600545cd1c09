//! Errors in input, and the reply codes for them.

use thiserror::Error;

use crate::generated::ReplyCode;
use crate::method::MethodId;
use crate::wire::WireError;

/// Input that is not a frame, or a frame whose payload cannot be read. The connection has to be
/// closed with [`FrameError::reply_code`], as nothing after this can be understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("channel {channel}: {kind}")]
pub struct FrameError {
    /// The channel that the frame is for, if that was read.
    pub channel: u16,
    /// The cause.
    #[source]
    pub kind: ErrorKind,
}

/// Why a frame cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ErrorKind {
    /// An unknown frame type: the input is probably not AMQP, or the frame boundaries were lost.
    #[error("unknown frame type {0}")]
    UnknownType(u8),
    /// The frame is longer than agreed. None of it was buffered.
    #[error("frame of {size} bytes exceeds the negotiated maximum of {max}")]
    TooLarge {
        /// Payload and the eight bytes around it.
        size: u64,
        /// The agreed limit, with the same eight bytes.
        max: u32,
    },
    /// The frame does not end with the byte 206.
    #[error("invalid frame end marker {0:#04x}")]
    End(u8),
    /// A heartbeat frame with a payload.
    #[error("heartbeat frame with a payload")]
    Heartbeat,
    /// No method has these numbers.
    #[error("unknown method {0}")]
    UnknownMethod(MethodId),
    /// A method's arguments cannot be read.
    #[error("cannot decode method {method}: {error}")]
    Payload {
        /// The method.
        method: MethodId,
        /// The cause.
        error: WireError,
    },
    /// A content header cannot be read.
    #[error("cannot decode content header: {0}")]
    Header(WireError),
}

impl FrameError {
    /// The code to close the connection with.
    pub fn reply_code(&self) -> ReplyCode {
        self.kind.reply_code()
    }

    /// The offending method, for `connection.close`; {0,0} if there is none.
    pub fn method(&self) -> MethodId {
        match self.kind {
            ErrorKind::UnknownMethod(method) | ErrorKind::Payload { method, .. } => method,
            _ => MethodId::default(),
        }
    }
}

impl ErrorKind {
    /// The code to close the connection with.
    pub fn reply_code(&self) -> ReplyCode {
        match self {
            ErrorKind::UnknownMethod(_) => ReplyCode::CommandInvalid,
            // These values fit into their frame, but have no meaning.
            ErrorKind::Payload { error: WireError::FieldType(_) | WireError::TooDeep, .. }
            | ErrorKind::Header(WireError::FieldType(_) | WireError::TooDeep) => ReplyCode::SyntaxError,
            _ => ReplyCode::FrameError,
        }
    }
}

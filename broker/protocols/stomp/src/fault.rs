//! `ERROR` frames, with RabbitMQ's values for the `message` header, and its bodies where clients compare them.

use std::fmt::{self, Display};

use warren_broker::operations::OperationError;
use warren_client_layer::{ChannelError, LimitError};
use warren_convert::stomp::HeaderError;
use warren_stomp::{Command, DestinationError, FrameError, Output};

/// The contents of an `ERROR` frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    message: String,
    detail: String,
    /// The header `cause`, for an explanation that RabbitMQ's body lacks.
    cause: Option<String>,
    /// The receipt of the frame that failed.
    receipt: Option<Vec<u8>>,
    /// Whether the connection is closed. As in RabbitMQ, it survives a frame that is rejected before it has any effect.
    pub(crate) is_fatal: bool,
}

impl Fault {
    /// An error that rejects one frame.
    pub(crate) fn new(message: &str, detail: impl Display) -> Self {
        Self { message: message.to_owned(), detail: detail.to_string(), cause: None, receipt: None, is_fatal: false }
    }

    /// An error that closes the connection.
    pub(crate) fn fatal(message: &str, detail: impl Display) -> Self {
        Self { is_fatal: true, ..Self::new(message, detail) }
    }

    /// An error that closes the connection, with one of RabbitMQ's error names, such as `NOT_FOUND`.
    pub(crate) fn of_code(code: &str, detail: impl Display) -> Self {
        Self::fatal(&code.to_ascii_lowercase(), format_args!("{code} - {detail}"))
    }

    /// The rejection of a destination.
    pub(crate) fn of_destination(destination: &[u8], error: DestinationError) -> Self {
        let text = String::from_utf8_lossy(destination);
        let message = match error {
            DestinationError::Invalid(_) => "Invalid destination",
            DestinationError::Unknown | DestinationError::Ambiguous => "Unknown destination",
        };
        let split = |kind| Some((kind, text.strip_prefix('/')?.strip_prefix(kind)?));
        let known = ["queue", "topic", "exchange"].into_iter().find_map(split);
        let detail = match known.filter(|_| error != DestinationError::Unknown) {
            Some((kind, rest)) => format!("'{rest}' is not a valid {kind} destination\n"),
            None => format!("'{text}' is not a valid destination\n"),
        };
        Self::new(message, detail).with_cause(error)
    }

    pub(crate) fn with_cause(self, cause: impl Display) -> Self {
        Self { cause: Some(cause.to_string()), ..self }
    }

    /// Names the receipt of the frame that failed, unless one is named already.
    pub(crate) fn with_receipt(mut self, receipt: Option<&[u8]>) -> Self {
        self.receipt = self.receipt.or(receipt.map(<[u8]>::to_vec));
        self
    }

    pub(crate) fn write(&self, out: &mut Output) {
        self.write_with(out, self.receipt.as_deref().map(|receipt| ("receipt-id", receipt)));
    }

    /// Writes the frame with one further header.
    pub(crate) fn write_with(&self, out: &mut Output, header: Option<(&str, &[u8])>) {
        let usual = [("message", &*self.message), ("content-type", "text/plain"), ("version", "1.0,1.1,1.2")];
        let texts = usual.into_iter().chain(self.cause.as_deref().map(|cause| ("cause", cause)));
        let headers: Vec<_> = texts.map(|(name, value)| (name, value.as_bytes())).chain(header).collect();
        out.frame(Command::Error, &headers, self.detail.as_bytes());
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.message, self.detail.trim_end())?;
        self.cause.iter().try_for_each(|cause| write!(f, " ({cause})"))
    }
}

impl From<FrameError> for Fault {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::HeadTooLarge | FrameError::TooManyHeaders | FrameError::BodyTooLarge(_) => {
                Self::fatal("Frame too large", error)
            }
            _ => Self::fatal("Malformed frame", error),
        }
    }
}

impl From<HeaderError> for Fault {
    fn from(error: HeaderError) -> Self {
        Self::new("Invalid header", error)
    }
}

impl From<LimitError> for Fault {
    fn from(error: LimitError) -> Self {
        Self::of_code("NOT_ALLOWED", error)
    }
}

impl From<ChannelError> for Fault {
    fn from(error: ChannelError) -> Self {
        let code = match &error {
            ChannelError::Operation(OperationError::Refused(refusal)) => refusal.code().1,
            ChannelError::Operation(OperationError::AccessRefused(_)) | ChannelError::ExclusiveUse(_) => {
                "ACCESS_REFUSED"
            }
            ChannelError::Operation(OperationError::NotSupported(_)) => "NOT_IMPLEMENTED",
            ChannelError::Operation(OperationError::Denied(_) | OperationError::BackendUnavailable(_))
            | ChannelError::CatalogUnavailable(_) => "INTERNAL_ERROR",
            ChannelError::QueueTimeout | ChannelError::QueueDeleted(_) => "NOT_FOUND",
            _ => "PRECONDITION_FAILED",
        };
        Self::of_code(code, error)
    }
}

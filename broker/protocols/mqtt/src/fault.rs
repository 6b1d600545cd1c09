//! Errors, as the reason codes of MQTT 5.

use std::fmt::{self, Display};

use warren_broker::operations::OperationError;
use warren_catalog::Refusal;
use warren_client_layer::connection::CloseReason;
use warren_client_layer::handshake::OpenError;
use warren_client_layer::{ChannelError, LimitError};
use warren_mqtt::{DecodeError, Properties, Property, Reason, topic};
use warren_mqtt_state::{Eviction, StateError};

/// Why a packet is rejected or a connection is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) reason: Reason,
    text: Box<str>,
}

impl Fault {
    #[cold]
    pub(crate) fn new(reason: Reason, text: impl Display) -> Self {
        Self { reason, text: text.to_string().into() }
    }

    pub(crate) fn protocol(text: impl Display) -> Self {
        Self::new(Reason::PROTOCOL_ERROR, text)
    }

    /// The cluster has not answered, so the outcome is unknown. The client should reconnect and repeat its request.
    pub(crate) fn unavailable(text: impl Display) -> Self {
        Self::new(Reason::SERVER_BUSY, text)
    }

    pub(crate) fn is_unavailable(&self) -> bool {
        self.reason == Reason::SERVER_BUSY
    }

    /// The properties of a `CONNACK` or `DISCONNECT`. The text may quote names with characters that the client rejects.
    pub(crate) fn properties(&self) -> Properties {
        let text = self.text.replace(|character| !topic::is_portable_char(character), "\u{fffd}");
        [Property::ReasonString(&text)].into_iter().collect()
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.reason, self.text)
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Self::new(error.reason(), error)
    }
}

impl From<OperationError> for Fault {
    fn from(error: OperationError) -> Self {
        let reason = match error {
            OperationError::BackendUnavailable(_) => return Self::unavailable(error),
            OperationError::AccessRefused(_) => Reason::NOT_AUTHORIZED,
            OperationError::Refused(Refusal::QueueLimit { .. } | Refusal::Limit(_)) => Reason::QUOTA_EXCEEDED,
            _ => Reason::IMPLEMENTATION_SPECIFIC_ERROR,
        };
        Self::new(reason, error)
    }
}

impl From<ChannelError> for Fault {
    fn from(error: ChannelError) -> Self {
        match error {
            ChannelError::Operation(error) => error.into(),
            ChannelError::CatalogUnavailable(_) | ChannelError::QueueTimeout => Self::unavailable(error),
            _ => Self::new(Reason::IMPLEMENTATION_SPECIFIC_ERROR, error),
        }
    }
}

impl From<LimitError> for Fault {
    fn from(error: LimitError) -> Self {
        Self::new(Reason::QUOTA_EXCEEDED, error)
    }
}

impl From<OpenError> for Fault {
    fn from(error: OpenError) -> Self {
        let reason = match error {
            OpenError::UnknownVhost(_) | OpenError::AccessRefused(_) => Reason::NOT_AUTHORIZED,
            OpenError::Limit(_) => Reason::QUOTA_EXCEEDED,
            OpenError::BackendUnavailable(_) => return Self::unavailable(error),
            OpenError::Redirected(_) => Reason::USE_ANOTHER_SERVER,
        };
        Self::new(reason, error)
    }
}

impl From<CloseReason> for Fault {
    fn from(close: CloseReason) -> Self {
        let reason = match close {
            CloseReason::Forced(_) | CloseReason::Redirected(_) => Reason::ADMINISTRATIVE_ACTION,
            CloseReason::TokenExpired => Reason::MAXIMUM_CONNECT_TIME,
            CloseReason::Shutdown => Reason::SERVER_SHUTTING_DOWN,
        };
        Self::new(reason, close)
    }
}

impl From<StateError> for Fault {
    fn from(error: StateError) -> Self {
        match error {
            StateError::NotAuthorized(_) => Self::new(Reason::NOT_AUTHORIZED, error),
            StateError::Limit(_) => Self::new(Reason::QUOTA_EXCEEDED, error),
            _ => Self::unavailable(error),
        }
    }
}

impl From<Eviction> for Fault {
    fn from(eviction: Eviction) -> Self {
        match eviction {
            Eviction::TakenOver => Self::new(Reason::SESSION_TAKEN_OVER, "another connection uses this client ID"),
            Eviction::Deleted => Self::new(Reason::ADMINISTRATIVE_ACTION, "the session was deleted"),
            Eviction::LeaseLost => Self::unavailable("this node has lost contact with its cluster"),
        }
    }
}

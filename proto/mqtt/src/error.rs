//! The errors of decoding.

use crate::Reason;

/// An invalid packet. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {packet} packet: {problem}")]
pub struct DecodeError {
    /// The name of the packet's type.
    pub packet: &'static str,
    /// The defect.
    pub problem: Problem,
}

/// The defect of an invalid packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The packet cannot be parsed.
    #[error("{0}")]
    Malformed(&'static str),
    /// The packet can be parsed, but the protocol forbids it.
    #[error("{0}")]
    Protocol(&'static str),
    /// The packet exceeds the reader's limit.
    #[error("its {size} bytes exceed the maximum of {max}")]
    TooLarge {
        /// The size of the whole packet, in bytes.
        size: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// `CONNECT` has this unknown protocol level.
    #[error("protocol level {0} is not supported")]
    UnsupportedVersion(u8),
    /// `PUBLISH` has the topic alias 0.
    #[error("the topic alias is 0")]
    TopicAliasZero,
    /// The property with this identifier is repeated or has a forbidden value.
    #[error("property {0:#04x} {1}")]
    Property(u8, &'static str),
}

impl DecodeError {
    /// The reason code for `CONNACK` or `DISCONNECT`.
    #[must_use]
    pub fn reason(&self) -> Reason {
        match self.problem {
            Problem::Malformed(_) => Reason::MALFORMED_PACKET,
            Problem::Protocol(_) | Problem::Property(..) => Reason::PROTOCOL_ERROR,
            Problem::TooLarge { .. } => Reason::PACKET_TOO_LARGE,
            Problem::UnsupportedVersion(_) => Reason::UNSUPPORTED_PROTOCOL_VERSION,
            Problem::TopicAliasZero => Reason::TOPIC_ALIAS_INVALID,
        }
    }
}

/// Fails with `problem` unless `condition` holds.
#[inline]
pub(crate) fn ensure(condition: bool, problem: Problem) -> Result<(), Problem> {
    if condition { Ok(()) } else { Err(problem) }
}

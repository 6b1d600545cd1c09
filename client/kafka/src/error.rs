//! Why a request failed, and whether to repeat it.

use std::io;

use warren_kafka::{DecodeError, ErrorCode};

/// The errors that end after an election, a restart, or the propagation of metadata.
const TRANSIENT: [ErrorCode; 18] = [
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::CONCURRENT_TRANSACTIONS,
    ErrorCode::KAFKA_STORAGE_ERROR,
    ErrorCode::FENCED_LEADER_EPOCH,
    ErrorCode::UNKNOWN_LEADER_EPOCH,
    ErrorCode::UNSTABLE_OFFSET_COMMIT,
    ErrorCode::UNKNOWN_TOPIC_ID,
    // Only Kafka sends these: REPLICA_NOT_AVAILABLE, NETWORK_EXCEPTION, OFFSET_NOT_AVAILABLE and INCONSISTENT_TOPIC_ID.
    ErrorCode(9),
    ErrorCode(13),
    ErrorCode(78),
    ErrorCode(103),
];

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[error("{broker}: {cause}")]
pub struct Error {
    /// The broker's `host:port`.
    pub broker: String,
    /// The reason.
    pub cause: Cause,
}

/// The reason of an [`Error`].
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The network or TLS has failed, or the broker has closed the connection.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The broker did not complete this step in time.
    #[error("{0} timed out")]
    Timeout(&'static str),
    /// The response cannot be decoded.
    #[error("malformed response: {0}")]
    Malformed(#[from] DecodeError),
    /// The broker has no version of this API in common with the client.
    #[error("the broker supports no suitable version of {0}")]
    Unsupported(&'static str),
    /// The broker has refused the credentials, or has failed to prove that it knows them.
    #[error("the login failed: {0}")]
    Login(String),
    /// The response has an error code.
    #[error("{api} failed with error code {}{}", code.0, explanation(*code, message.as_deref()))]
    Rejected {
        /// The name of the API.
        api: &'static str,
        /// The first error in the response.
        code: ErrorCode,
        /// The broker's description of it.
        message: Option<String>,
    },
}

fn explanation(code: ErrorCode, message: Option<&str>) -> String {
    let known = match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => Some("the user lacks a permission for the topic"),
        ErrorCode::GROUP_AUTHORIZATION_FAILED => Some("the user lacks a permission for the group"),
        ErrorCode::UNKNOWN_MEMBER_ID => Some("the group has other members"),
        ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER => Some("the leader is changing"),
        ErrorCode::UNSTABLE_OFFSET_COMMIT => Some("a transaction is open"),
        _ => None,
    };
    message.filter(|message| !message.is_empty()).or(known).map(|text| format!(": {text}")).unwrap_or_default()
}

impl Error {
    /// The error code of the response, if there was one.
    #[must_use]
    pub fn code(&self) -> Option<ErrorCode> {
        if let Cause::Rejected { code, .. } = self.cause { Some(code) } else { None }
    }

    /// Whether the request may succeed later or on another broker.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self.cause, Cause::Io(_) | Cause::Timeout(_)) || self.code().is_some_and(|it| TRANSIENT.contains(&it))
    }
}

//! The errors that close a connection, and those that a response reports.

use warren_broker::operations::{OperationError, TopicError};
use warren_broker::ports::ProposalError;
use warren_catalog::Refusal;
use warren_client_layer::connection::CloseReason;
use warren_client_layer::driver::Lost;
use warren_client_layer::streams::StreamError;
use warren_kafka::batch::BatchError;
use warren_kafka::compression::DecompressError;
use warren_kafka::frame::TooLarge;
use warren_kafka::{DecodeError, ErrorCode};

/// Why the node closes a connection. The protocol has no way to tell the client, so the reason is logged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error(transparent)]
    Lost(#[from] Lost),
    /// The client layer has logged the reason.
    #[error("the login was rejected")]
    Rejected,
    #[error("{0} (kafka.max-request-size, or 64 KiB before the login)")]
    TooLarge(#[from] TooLarge),
    #[error("malformed request: {0}")]
    Malformed(#[from] DecodeError),
    #[error("API {key} with version {version} is not supported")]
    Unsupported { key: i16, version: i16 },
    #[error(
        "version {version} of {api} is too old: like Kafka 4, Warren needs version {min} or later. Upgrade the client, \
         or set the Kafka version that it assumes to 2.1.0 or later (kafka_version in Telegraf, Config.Version in Sarama)"
    )]
    TooOld { api: &'static str, version: i16, min: i16 },
    #[error("{0}")]
    Login(String),
    #[error("a produce request with acks=0 failed with error {}: {}", .0.code.0, .0.message)]
    Unacknowledged(Failure),
    /// No error code for this is retried in all APIs, and a listing would silently lack the unchecked names.
    #[error("the authentication backend is unavailable")]
    BackendUnavailable,
    #[error("the producer has not sent the offsets that it announced, and may be waiting for a former coordinator")]
    OffsetsOverdue,
    #[error(transparent)]
    Closed(#[from] CloseReason),
}

/// The error of one topic, partition or resource in a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) code: ErrorCode,
    pub(crate) message: String,
    /// The records that a batch was rejected for: their indexes in ascending order, each with its reason.
    pub(crate) records: Vec<(i32, String)>,
}

impl Failure {
    pub(crate) fn new(code: ErrorCode, message: impl ToString) -> Self {
        Self { code, message: message.to_string(), records: Vec::new() }
    }

    /// The `error_code` and `error_message` of a result.
    pub(crate) fn fields<T>(result: &Result<T, Self>) -> (ErrorCode, Option<String>) {
        result.as_ref().err().map_or((ErrorCode::NONE, None), |failure| (failure.code, Some(failure.message.clone())))
    }
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        let code = match error {
            StreamError::NotFound(_) | StreamError::NotAStream(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            StreamError::AccessRefused(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            StreamError::TooLarge(_) => ErrorCode::MESSAGE_TOO_LARGE,
            StreamError::Fenced => ErrorCode::INVALID_PRODUCER_EPOCH,
            StreamError::OutOfOrder => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
            StreamError::NoTransaction => ErrorCode::INVALID_TXN_STATE,
            StreamError::Conflict => ErrorCode::CONCURRENT_TRANSACTIONS,
            StreamError::OutOfRange(_) => ErrorCode::OFFSET_OUT_OF_RANGE,
            StreamError::LimitReached => ErrorCode::POLICY_VIOLATION,
            // The Java consumer does not expect `LEADER_NOT_AVAILABLE` in a fetch.
            StreamError::Unsupported => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            // Clients treat this code as an unknown outcome.
            StreamError::Unavailable => ErrorCode::REQUEST_TIMED_OUT,
        };
        Self::new(code, error)
    }
}

impl From<BatchError> for Failure {
    fn from(error: BatchError) -> Self {
        let code = match error {
            BatchError::Corrupt(_) => ErrorCode::CORRUPT_MESSAGE,
            BatchError::Decompress(DecompressError::TooLarge(_)) => ErrorCode::MESSAGE_TOO_LARGE,
            BatchError::Invalid(_) | BatchError::Decompress(_) => ErrorCode::INVALID_RECORD,
        };
        Self::new(code, error)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::NotFound(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            Refusal::InUse(_) | Refusal::Inequivalent(_) => ErrorCode::TOPIC_ALREADY_EXISTS,
            Refusal::Reserved(_) => ErrorCode::INVALID_TOPIC_EXCEPTION,
            Refusal::Argument(_) => ErrorCode::INVALID_CONFIG,
            Refusal::QueueLimit { .. } | Refusal::Limit(_) | Refusal::Policy(_) => ErrorCode::POLICY_VIOLATION,
            Refusal::Node(_) => ErrorCode::INVALID_REPLICA_ASSIGNMENT,
            Refusal::NoReplica(_) => ErrorCode::INVALID_REPLICATION_FACTOR,
            _ => ErrorCode::INVALID_REQUEST,
        };
        Self::new(code, refusal)
    }
}

impl From<OperationError> for Failure {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Refused(refusal) => refusal.into(),
            OperationError::AccessRefused(_) => Self::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, error),
            OperationError::BackendUnavailable(_) => Self::new(ErrorCode::REQUEST_TIMED_OUT, error),
            _ => Self::new(ErrorCode::INVALID_REQUEST, error),
        }
    }
}

impl From<TopicError> for Failure {
    fn from(error: TopicError) -> Self {
        let code = match error {
            TopicError::Operation(error) => return error.into(),
            TopicError::NotFound(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            TopicError::Exists(_) => ErrorCode::TOPIC_ALREADY_EXISTS,
            TopicError::InvalidName(_) => ErrorCode::INVALID_TOPIC_EXCEPTION,
            TopicError::InvalidPartitions { .. } => ErrorCode::INVALID_PARTITIONS,
        };
        Self::new(code, error)
    }
}

impl From<ProposalError> for Failure {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::Refused(refusal) => refusal.into(),
            ProposalError::Unavailable(_) => Self::new(ErrorCode::REQUEST_TIMED_OUT, error),
        }
    }
}

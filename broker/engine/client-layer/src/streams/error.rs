//! Why an operation on a stream failed.

use warren_catalog::Resource;
use warren_queue_messages::Bounds;

/// The error of an operation on a stream. Unlike a channel, the stream remains usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The stream does not exist, or was deleted during the operation.
    #[error("no {0}")]
    NotFound(Resource),
    /// The queue with this name has another type.
    #[error("{0} is not a stream")]
    NotAStream(Resource),
    /// The user lacks a permission.
    #[error("{0}")]
    AccessRefused(String),
    /// A message, an append or a producer's name exceeds its limit.
    #[error("{0}")]
    TooLarge(String),
    /// The producer has a higher epoch, or the transaction has ended.
    #[error("the producer is fenced")]
    Fenced,
    /// The sequence number is neither the producer's next one nor a recent one.
    #[error("the producer's sequence number is out of order")]
    OutOfOrder,
    /// A transactional message has no open transaction.
    #[error("the producer has no open transaction in this stream")]
    NoTransaction,
    /// The position is not the expected one, or the producer has another open transaction.
    #[error("the request conflicts with the state of the stream")]
    Conflict,
    /// The offset is outside these bounds.
    #[error("the offset is outside the range from {} to {}", .0.first.0, .0.end.0)]
    OutOfRange(Bounds),
    /// A position's name or metadata is too long, or the stream has too many positions or transactions.
    #[error("a limit on the stream's positions or transactions is reached")]
    LimitReached,
    /// A node runs an earlier release, or the stream belongs to a standby site.
    #[error("the stream does not support this until all nodes are upgraded and its site is active")]
    Unsupported,
    /// The stream did not answer in time. The operation may or may not have taken effect.
    #[error("the stream is unavailable, and the outcome is unknown")]
    Unavailable,
}

//! The errors that protocols map to their own codes. The messages are RabbitMQ's.

use std::time::Duration;

use warren_broker::operations::OperationError;
use warren_broker::ports::ProposalError;
use warren_catalog::{Refusal, Resource};

/// Why an operation on a channel failed. The protocol must close the channel afterwards.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChannelError {
    /// The user lacks a permission, or the request is invalid or conflicts with the catalog.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// The cluster did not answer a change of the catalog, which may or may not have been applied.
    #[error("{0}")]
    CatalogUnavailable(String),
    /// The queue did not answer in time.
    #[error("the queue has no leader: its nodes are down or inaccessible")]
    QueueTimeout,
    /// The queue was deleted before it answered.
    #[error("{}", Refusal::NotFound(.0.clone()))]
    QueueDeleted(Resource),
    /// A queue that was to be deleted only if empty has messages.
    #[error("{0} not empty")]
    NotEmpty(Resource),
    /// An exclusive consumer conflicts with another consumer.
    #[error("{0} in exclusive use")]
    ExclusiveUse(Resource),
    /// Another consumer of the channel has this tag.
    #[error("attempt to reuse consumer tag '{0}'")]
    DuplicateConsumerTag(String),
    /// The client does not hold a delivery with this tag.
    #[error("unknown delivery tag {0}")]
    UnknownDeliveryTag(u64),
    /// The client left a delivery unacknowledged for too long.
    #[error(
        "delivery acknowledgement on channel {channel} timed out. Timeout value used: {} ms. This timeout value can be \
         configured, see consumers doc guide to learn more",
        timeout.as_millis()
    )]
    ConsumerTimeout {
        /// The channel's number.
        channel: u16,
        /// The timeout that was exceeded.
        timeout: Duration,
    },
    /// The channel already consumes direct replies.
    #[error("reply consumer already set")]
    DuplicateReplyConsumer,
    /// A consumer of direct replies asked for manual acknowledgements.
    #[error("reply consumer cannot acknowledge")]
    AcknowledgingReplyConsumer,
    /// Confirms were requested on a transactional channel.
    #[error("cannot switch from tx to confirm mode")]
    AlreadyTransactional,
    /// Transactions were requested on a channel with confirms.
    #[error("cannot switch from confirm to tx mode")]
    AlreadyConfirming,
    /// A commit or rollback was requested without a transaction.
    #[error("channel is not transactional")]
    NotTransactional,
    /// The transaction exceeds this budget.
    #[error("transaction is larger than {0} bytes")]
    TransactionTooLarge(usize),
    /// The open transactions of all clients exceed this limit.
    #[error("the open transactions on this node exceed its memory budget of {0} bytes: retry, or commit more often")]
    TransactionsExceedMemory(usize),
    /// The connection exceeds this budget.
    #[error("the connection's incomplete messages, open transactions and consumers take more than {0} bytes")]
    RetainsTooMuch(usize),
    /// A queue rejected a publish of the transaction. The other publishes took effect.
    #[error("partial tx completion")]
    PartialCommit,
}

impl ChannelError {
    /// Whether the operation's queue does not exist, or was deleted before it answered.
    #[must_use]
    pub const fn is_missing_queue(&self) -> bool {
        matches!(
            self,
            Self::QueueDeleted(_) | Self::Operation(OperationError::Refused(Refusal::NotFound(Resource::Queue { .. })))
        )
    }
}

impl From<Refusal> for ChannelError {
    fn from(refusal: Refusal) -> Self {
        Self::Operation(refusal.into())
    }
}

impl From<ProposalError> for ChannelError {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::Refused(refusal) => refusal.into(),
            ProposalError::Unavailable(reason) => Self::CatalogUnavailable(reason),
        }
    }
}

/// How often a subscription begins again whose queue was deleted between its declaration and the consumer's start. A
/// short-lived subscriber on a node closer to the queue can win that race several times in a row.
pub const MAX_SUBSCRIPTION_RESTARTS: u8 = 32;

/// A limit that prevents a client from opening another connection or channel.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum LimitError {
    #[error("connection refused: node connection limit ({limit}) is reached")]
    NodeConnections { limit: usize },
    #[error("access to vhost '{vhost}' refused for user '{user}': connection limit ({limit}) is reached")]
    VhostConnections { vhost: String, user: String, limit: u64 },
    #[error("connection refused for user '{user}': user connection limit ({limit}) is reached")]
    UserConnections { user: String, limit: u64 },
    #[error("number of channels opened on this node has reached the maximum allowed limit of ({limit})")]
    NodeChannels { limit: u64 },
    #[error("number of channels opened for user '{user}' has reached the maximum allowed user limit of ({limit})")]
    UserChannels { user: String, limit: u64 },
}

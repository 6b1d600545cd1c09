//! Why a run of a link failed.

use warren_amqp_client::ClientError;

/// Why a run of a link failed.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// One of the link's connections failed.
    #[error("{end}: {error}")]
    Client {
        /// `source` or `target`.
        end: &'static str,
        /// What went wrong.
        error: ClientError,
    },
    /// The source cancelled the consumer: its queue was deleted or has moved.
    #[error("source: the consumer was cancelled: the queue was deleted or its node is down")]
    Cancelled,
    /// The target queue no longer exists.
    #[error("target: queue '{0}' no longer exists")]
    Unroutable(String),
    /// The message is larger than a link accepts.
    #[error("source: a message of {0} bytes is too large")]
    TooLarge(u64),
    /// Another cluster answers where the site was expected.
    #[error("source: the remote cluster is named '{said}', expected '{expected}'")]
    Stranger {
        /// The site's name in the policy.
        expected: String,
        /// The name that the cluster there reports.
        said: String,
    },
    /// The far end is not Warren, so queues cannot be shared with it.
    #[error("source: '{0}' is not Warren: only Warren clusters can share queues")]
    NoWarren(String),
    /// The credentials for the site cannot be read.
    #[error("source: the credentials for site '{site}' cannot be read: {what}")]
    Credentials {
        /// The site's name.
        site: String,
        /// What is wrong.
        what: String,
    },
    /// An earlier consumer still holds messages that come before the available ones.
    #[error("source: earlier messages have not been requeued yet")]
    OutOfOrder,
    /// The stream has messages but delivers none, so its end is unknown.
    #[error("source: cannot determine the stream's last offset")]
    NoEnd,
    /// The link's owner lacks a permission that the link needs.
    #[error("the link's owner is not permitted: {0}")]
    NotPermitted(String),
    /// The plan has no URI for this end.
    #[error("{0}: no URI")]
    NoUri(&'static str),
}

impl LinkError {
    pub(super) const fn source(error: ClientError) -> Self {
        Self::Client { end: "source", error }
    }

    pub(super) const fn target(error: ClientError) -> Self {
        Self::Client { end: "target", error }
    }

    /// Whether the target failed rather than the source.
    pub(super) fn is_of_target(&self) -> bool {
        matches!(self, Self::Client { end: "target", .. } | Self::Unroutable(_))
    }

    /// Whether a broker refused a request, and would refuse it again.
    pub(super) const fn is_refusal(&self) -> bool {
        matches!(self, Self::NoEnd | Self::Client { error: ClientError::Closed { code: 400..=499 | 530, .. }, .. })
    }
}

//! The operations of users, independent of their protocol. Each operation is checked against the user's permissions and
//! the catalog. If it changes the catalog, the result is a command to propose.
//!
//! - `access.rs`: a principal in one virtual host, which every operation needs
//! - `topology.rs`: declaring, deleting, binding; `topics.rs`: streams and super streams
//! - `replicas.rs`: assigning and moving the replicas of topics, and electing their leaders
//! - `publish.rs`: the authorization and routing of messages; `routes.rs`: the route cache
//! - `alarm.rs`: the effect of resource alarms on publishes
//! - `consume.rs`: the validation of consumers; `selectors.rs`: the selectors of consumers and queues
//! - `mqtt.rs`: the permissions of MQTT topics and filters

mod access;
pub mod alarm;
mod consume;
mod mqtt;
mod publish;
mod replicas;
mod routes;
mod selectors;
mod topics;
mod topology;

use warren_catalog::{DeprecatedFeature, Refusal};

pub use access::{Access, Visitor};
pub use consume::{Consuming, Granted};
pub use publish::{Destinations, PublishRouter, PublishSource, Published};
pub use replicas::{Election, PLACEMENT_TAG};
pub use routes::RouteCache;
pub use selectors::{SELECTOR, queue_selector};
pub use topics::{MAX_TOPIC_PARTITIONS, NewPartition, Partition, Topic, TopicError};
pub use topology::{Change, Operations, Present, exchange_name, queue_name};

/// Why an operation is refused, with RabbitMQ's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The current catalog does not allow it.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The user has no permission.
    #[error("{0}")]
    AccessRefused(String),
    /// The backend that decides on the permission is unavailable. The client should try again later.
    #[error("{0}")]
    BackendUnavailable(String),
    /// The request is invalid, or does not fit the queue that it names.
    #[error("{0}")]
    PreconditionFailed(String),
    /// Only the queue's single active consumer may take its messages.
    #[error("{0}")]
    Locked(String),
    /// Queues of this kind do not support it.
    #[error("{0}")]
    NotSupported(String),
    /// The configuration denies the feature.
    #[error("{}", .0.denial())]
    Denied(DeprecatedFeature),
    /// A message's properties cannot be decoded.
    #[error("the properties cannot be read")]
    Unreadable,
}

impl OperationError {
    /// Checks the size in bytes of a message's body (`message`) or of its `properties`.
    ///
    /// # Errors
    /// [`OperationError::PreconditionFailed`], with RabbitMQ's text.
    #[inline]
    pub fn check_size(part: &str, size: u64, max_size: u64) -> Result<(), Self> {
        if size <= max_size {
            return Ok(());
        }
        Err(Self::PreconditionFailed(format!("{part} size {size} is larger than configured max size {max_size}")))
    }

    /// Whether the operation names an object that does not exist.
    #[must_use]
    pub const fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused(Refusal::NotFound(_)))
    }
}

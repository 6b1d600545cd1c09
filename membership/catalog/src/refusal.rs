//! The reasons for refusing a command, with RabbitMQ's reply codes and texts.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::parameters::ParameterKey;

/// The queue or exchange that a refusal is about. Printed like RabbitMQ's `rs/1` does.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Resource {
    /// A queue.
    Queue {
        /// The vhost.
        vhost: String,
        /// Its name.
        name: String,
    },
    /// An exchange.
    Exchange {
        /// The vhost.
        vhost: String,
        /// Its name.
        name: String,
    },
}

impl Resource {
    /// A queue.
    #[must_use]
    pub fn queue(vhost: &str, name: &str) -> Self {
        Self::Queue { vhost: vhost.to_owned(), name: name.to_owned() }
    }

    /// An exchange.
    #[must_use]
    pub fn exchange(vhost: &str, name: &str) -> Self {
        Self::Exchange { vhost: vhost.to_owned(), name: name.to_owned() }
    }

    /// `queue` or `exchange`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Queue { .. } => "queue",
            Self::Exchange { .. } => "exchange",
        }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Queue { name, .. } | Self::Exchange { name, .. } => name,
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Queue { vhost, name } => write!(f, "queue '{name}' in vhost '{vhost}'"),
            Self::Exchange { vhost, name } => write!(f, "exchange '{name}' in vhost '{vhost}'"),
        }
    }
}

/// A difference between a declare and the existing queue or exchange.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error, Serialize, Deserialize)]
#[error("inequivalent arg '{argument}' for {resource}: received {received} but current is {current}")]
pub struct Inequivalence {
    /// The queue or exchange.
    pub resource: Resource,
    /// The property or argument that differs.
    pub argument: String,
    /// The value that the client sent.
    pub received: String,
    /// The existing value.
    pub current: String,
}

/// The reason why a command was refused. The command changed nothing, except that a
/// [`Refusal::Stale`] may have raised a queue's version (§4.3). Its text is RabbitMQ's without the
/// name of the reply code.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// There is no such queue or exchange.
    #[error("no {0}")]
    NotFound(Resource),
    /// It exists with other properties.
    #[error("{0}")]
    Inequivalent(Box<Inequivalence>),
    /// Another connection owns the exclusive queue.
    #[error(
        "cannot obtain exclusive access to locked {0}. It could be originally declared on another connection or the exclusive property value does not match that of the original declaration."
    )]
    Locked(Resource),
    /// Clients may not use names that begin with `amq.`.
    #[error("{} name '{}' contains reserved prefix 'amq.*'", .0.kind(), .0.name())]
    Reserved(Resource),
    /// Clients may not change the default exchange.
    #[error("operation not permitted on the default exchange")]
    DefaultExchange,
    /// The `amq.*` exchanges cannot be deleted.
    #[error("deletion of system {0} not allowed")]
    SystemExchange(Resource),
    /// The command specified `if-unused`, but the exchange is in use.
    #[error("{0} in use")]
    InUse(Resource),
    /// An argument is wrong or not supported; the text names it.
    #[error("{0}")]
    Argument(String),
    /// There is no exchange type of this name.
    #[error("unknown exchange type '{0}'")]
    UnknownExchangeType(String),
    /// The vhost has reached its limit of queues.
    #[error("cannot declare queue '{queue}': queue limit in vhost '{vhost}' ({limit}) is reached")]
    QueueLimit {
        /// The vhost.
        vhost: String,
        /// The queue that would have been created.
        queue: String,
        /// The limit.
        limit: u64,
    },
    /// No live node can hold a replica of the queue.
    #[error("none of the nodes that the policy lists for {0} is running")]
    NoReplica(Resource),
    /// There is no such vhost.
    #[error("vhost {0} not found")]
    UnknownVhost(String),
    /// There is no such user.
    #[error("user '{0}' not found")]
    UnknownUser(String),
    /// There is no such runtime parameter.
    #[error("no parameter '{}' of component '{}' in vhost '{}'", .0.name, .0.component, .0.vhost)]
    UnknownParameter(Box<ParameterKey>),
    /// A compare-and-set failed: the queue has changed since, or the requested change is not valid.
    /// The proposer looks at the current state and decides again.
    #[error("{0}")]
    Stale(String),
    /// A node cannot be registered or forgotten, for the given reason.
    #[error("{0}")]
    Node(String),
    /// Another process has registered this or a later boot of the same disk before (§5.5).
    #[error("{0}")]
    OldDisk(String),
    /// The set of policies is not newer than the one in force, or a request does not fit the
    /// policies.
    #[error("{0}")]
    Policy(String),
    /// The vhost has reached its limit of exchanges or bindings. Since version 9.
    #[error("{0}")]
    Limit(String),
}

impl Refusal {
    /// The reason in [`Self::Node`] if the catalog does not list the node. A resigning node compares it, so the text is
    /// part of the wire format. Earlier releases could not decode a separate variant.
    pub const NO_SUCH_NODE: &str = "no such node";

    /// The AMQP 0-9-1 reply code and its name.
    #[must_use]
    pub const fn code(&self) -> (u16, &'static str) {
        match self {
            Self::NotFound(_) | Self::UnknownParameter(_) => (404, "NOT_FOUND"),
            Self::Locked(_) => (405, "RESOURCE_LOCKED"),
            Self::Reserved(_) | Self::DefaultExchange | Self::SystemExchange(_) => (403, "ACCESS_REFUSED"),
            Self::Inequivalent(_)
            | Self::InUse(_)
            | Self::Argument(_)
            | Self::Stale(_)
            | Self::Node(_)
            | Self::OldDisk(_)
            | Self::NoReplica(_)
            | Self::QueueLimit { .. }
            | Self::Limit(_)
            | Self::Policy(_) => (406, "PRECONDITION_FAILED"),
            Self::UnknownExchangeType(_) => (503, "COMMAND_INVALID"),
            Self::UnknownVhost(_) | Self::UnknownUser(_) => (530, "NOT_ALLOWED"),
        }
    }

    /// The complete reply text, such as `NOT_FOUND - no queue 'x' in vhost '/'`.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{} - {self}", self.code().1)
    }
}

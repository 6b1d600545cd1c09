//! The results of an accepted command: its outcome for the proposer, and its changes for observers.

use serde::{Deserialize, Serialize};
use warren_types::{Boot, Incarnation, NodeId, QueueId};

use super::topology::Destination;
use super::value::Arguments;

/// The outcome of a command that was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// Done, or there was nothing to do.
    Done,
    /// The declared queue.
    Queue {
        /// The queue.
        queue: QueueId,
        /// Whether this command created it.
        created: bool,
    },
    /// The result of an election.
    Elected {
        /// How many queues got a leader.
        led: u32,
        /// How many queues are without a leader.
        down: u32,
    },
    /// How many handovers were planned, or how many replicas a [`Synchronize`](crate::Command::Synchronize) applies to.
    Planned(u32),
}

/// One change that a command made. Observers receive the changes in order, and use them to look up the new state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// A vhost was created.
    Vhost(String),
    /// A vhost was deleted. The deletions of its queues and exchanges are reported first.
    VhostDeleted(String),
    /// An exchange was created.
    Exchange {
        /// The vhost.
        vhost: String,
        /// Its name.
        name: String,
    },
    /// An exchange was deleted. The removal of its bindings is reported first.
    ExchangeDeleted {
        /// The vhost.
        vhost: String,
        /// Its name.
        name: String,
    },
    /// A binding was added.
    Bound(BindingChange),
    /// A binding was removed.
    Unbound(BindingChange),
    /// A queue was created.
    QueueDeclared(QueueId),
    /// A queue's assignment, plan or policy changed. Also reported after `QueueDeclared`.
    Queue(QueueId),
    /// A queue was deleted. The removal of its bindings is reported first.
    QueueDeleted {
        /// The queue.
        queue: QueueId,
        /// The vhost that it was in.
        vhost: String,
        /// Its name.
        name: String,
    },
    /// A node registered with this incarnation and boot.
    Node(NodeId, Incarnation, Boot),
    /// A node was forgotten.
    NodeForgotten(NodeId),
    /// A node was drained, is about to stop, or is no longer drained.
    Drained(NodeId),
    /// The policies were replaced.
    Policies,
    /// A group has another primary, or a group was created or deleted.
    Primaries,
    /// A runtime parameter was set or cleared.
    Parameters,
    /// Users, permissions or limits changed.
    Users,
    /// The impairments of the nodes were replaced.
    Impairments,
    /// The extension of the leases has changed.
    LeaseExtension,
}

/// A binding that was added or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindingChange {
    /// The vhost.
    pub vhost: String,
    /// The source exchange.
    pub exchange: String,
    /// The queue or exchange that it leads to.
    pub destination: Destination,
    /// The binding key.
    pub routing_key: String,
    /// The arguments that it was declared with.
    pub arguments: Arguments,
}

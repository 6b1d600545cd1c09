//! The traits through which components use their node: the catalog, the cluster's queues, and the other services that
//! client connections need. Tests implement them with an in-memory broker.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::RwLockReadGuard;
use tokio::sync::watch;
use warren_auth::Backends;
use warren_catalog::{Command, Outcome, Refusal, State};
use warren_convert::Metadata;
use warren_membership::Usage;
pub use warren_membership::{Endpoint, Quorum};
use warren_oauth::Tokens;
use warren_shard::step::Local;
use warren_store::DiskSpace;
use warren_types::{Moment, Process, QueueId};

use crate::auth::passwords::Passwords;
use crate::delivery::direct::Direct;
use crate::delivery::mqtt::{Audience, Subscribers};
use crate::monitoring::counters::ExchangeStats;
use crate::monitoring::events;
use crate::monitoring::incidents::Incidents;

/// Events for the channels of one connection, in order; one item per turn of a shard. The queue has
/// no bound of its own, but the channels limit what can arrive: publishes by their budget,
/// deliveries by the consumers' windows, and other requests to one per channel.
pub type Events = crate::delivery::events::Sender;

/// The pending answer to a proposed command.
pub type Proposal = Pin<Box<dyn Future<Output = Result<Outcome, ProposalError>> + Send>>;

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposalError {
    /// The catalog refused it.
    #[error("{0}")]
    Refused(Refusal),
    /// There was no answer, so the command may or may not have been applied.
    #[error("the cluster could not agree: {0}")]
    Unavailable(String),
}

/// A node's data directory.
#[derive(Clone, Debug, Default)]
pub struct Storage {
    /// The absolute path.
    pub directory: PathBuf,
    /// The space on its disk, if that can be measured.
    pub space: Option<DiskSpace>,
    /// The sizes of the requested logs in bytes.
    pub logs: BTreeMap<QueueId, u64>,
}

/// Read and write access to the catalog.
pub trait CatalogAccess: Send + Sync + 'static {
    /// The catalog as this node has applied it. Keep the guard only briefly: it is a read lock.
    fn catalog(&self) -> RwLockReadGuard<'_, State>;

    /// Proposes a command to the cluster on behalf of a user, or of [`events::BROKER`] if no user
    /// asked for it. The answer comes when all serving nodes have applied the command.
    fn propose(&self, by: &str, command: Command) -> Proposal;

    /// The processes that seem alive, including this one.
    fn live(&self) -> Vec<Process>;
}

/// The queues of the cluster, as a publisher or consumer on this node reaches them.
pub trait QueueAccess: CatalogAccess {
    /// Passes requests to queues, in order for each queue.
    fn submit(&self, batch: Vec<(QueueId, Local)>);

    /// Sends the events of this connection to `to` from now on.
    fn register(&self, connection: u64, to: Events);

    /// Stops sending events to this connection.
    fn unregister(&self, connection: u64);
}

/// The node that a client's connection belongs to.
pub trait Broker: QueueAccess {
    /// The current process of this node.
    fn process(&self) -> Process;

    /// A number that differs between clusters, even if they have the same name.
    fn cluster_number(&self) -> u64;

    /// How many connections and channels clients have on the other nodes, according to gossip. Only
    /// vhosts and users with a limit are counted.
    fn usage_elsewhere(&self) -> Usage;

    /// The advertised addresses of the live nodes that have this listener, including this node, ordered by node. While
    /// this node reaches no majority, the nodes that it has lost contact with are included.
    fn endpoints(&self, _listener: &str) -> Vec<Endpoint> {
        Vec::new()
    }

    /// Tries to make the catalog and the shards of this node reflect all changes that the cluster has committed so far.
    /// Returns whether they do. It writes nothing, and requires catalog version 9.
    fn try_catch_up(&self) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(std::future::ready(false))
    }

    /// The catalog's Raft group; `None` while this node knows no leader.
    fn quorum(&self) -> Option<Quorum> {
        None
    }

    /// Measures this node's data directory, and its replicas of these queues.
    fn storage(&self, _queues: Vec<QueueId>) -> Pin<Box<dyn Future<Output = Storage> + Send + '_>> {
        Box::pin(std::future::ready(Storage::default()))
    }

    /// Notifies of every change of the catalog.
    fn catalog_changes(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    /// The end of this node's last lease, if it has none now. It may then lack acknowledged changes of the catalog.
    fn expired_lease(&self) -> Option<Moment> {
        None
    }

    /// The time to add to timeouts while this node or its cluster is slow (§6.14).
    fn allowance(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// Completes when this node holds a lease.
    fn next_lease(&self) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }

    /// The routing table of all virtual hosts. Each connection asks for it once.
    fn routing(&self) -> Arc<dyn Routing>;

    /// Counts what this node's clients publish to exchanges.
    fn exchange_stats(&self) -> Arc<ExchangeStats>;

    /// The password checker.
    fn passwords(&self) -> &Passwords;

    /// The checker of access tokens, if clients may log in with them.
    fn tokens(&self) -> Option<&Tokens> {
        None
    }

    /// The authentication backends, if `auth.backends` lists any.
    fn backends(&self) -> Option<&Arc<Backends>> {
        None
    }

    /// Delivers direct replies.
    fn direct(&self) -> &Direct;

    /// Publishes events about what happens on this node.
    fn events(&self) -> &events::Events;

    /// The record of this node's integrity incidents.
    fn incidents(&self) -> &Incidents;

    /// The reason why an alarm blocks publishers on all nodes, if one does.
    fn blocked(&self) -> watch::Receiver<Option<Arc<str>>>;
}

/// The routing table, compiled from the applied catalog.
pub trait Routing: Send + Sync {
    /// A number that changes whenever a route may have changed, as soon as the change is visible.
    fn generation(&self) -> u64;

    /// Whether copies of the vhost's messages go to `amq.rabbitmq.trace`.
    fn is_traced(&self, vhost: &str) -> bool;

    /// Whether this exchange routes by more than routing keys. If so, every message must be routed individually.
    fn reads_properties(&self, vhost: &str, exchange: &str) -> bool;

    /// The destinations of a message; `None` if the exchange does not exist.
    fn route_message(&self, vhost: &str, exchange: &str, message: Addressed<'_>) -> Option<Route>;

    /// Like [`Routing::route_message`], for a caller that is only interested in queues.
    fn route(&self, vhost: &str, exchange: &str, keys: &[&str], metadata: Option<&Metadata>) -> Option<Vec<QueueId>> {
        Some(self.route_message(vhost, exchange, Addressed { keys, topic: None, metadata })?.queues)
    }

    /// The direct MQTT subscribers.
    fn subscribers(&self) -> &Arc<Subscribers>;
}

/// The parts of a message by which it is routed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Addressed<'a> {
    /// The message's routing key, followed by those in its `CC` and `BCC` headers.
    pub keys: &'a [&'a str],
    /// The original topic of an MQTT message. Without it, MQTT subscriptions match the translation of the first key.
    pub topic: Option<&'a str>,
    /// Needed if [`Routing::reads_properties`] is true.
    pub metadata: Option<&'a Metadata>,
}

/// The destinations of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The queues, sorted and without duplicates.
    pub queues: Vec<QueueId>,
    /// The direct MQTT subscribers; see [`crate::delivery::mqtt::Outbox`].
    pub audience: Audience,
}

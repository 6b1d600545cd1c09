//! The state of a logged-in connection, as the handlers of its requests see it.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;
use warren_broker::authorization::Tag;
use warren_broker::operations::{Access, Operations, Partition, Topic};
use warren_broker::ports::{Broker, Endpoint};
use warren_catalog::{Command, Outcome, Owner, State, Verb};
use warren_client_layer::Advertisement;
use warren_client_layer::context::Context;
use warren_client_layer::report::ConnectionInfo;
use warren_client_layer::streams::{Stream, Streams};
use warren_coordinator::CommitQueue;
use warren_kafka::{ErrorCode, Uuid};
use warren_types::NodeId;

use crate::Server;
use crate::coordinator::transactions::Enlisted;
use crate::coordinator::watchdog::Watchdog;
use crate::error::Failure;
use crate::fetch::FetchSessions;
use crate::topic_cache::{Lookup, TopicCache};

/// A logged-in connection.
pub(crate) struct Session {
    pub(crate) server: Arc<Server>,
    pub(crate) advertised: Arc<Advertisement>,
    pub(crate) info: ConnectionInfo,
    pub(crate) access: Access,
    /// Whether the client was logged in for its silence, and has yet to show that it does not use SASL.
    pub(crate) is_login_presumed: AtomicBool,
    pub(crate) streams: Streams,
    pub(crate) enlisted: Mutex<Enlisted>,
    pub(crate) commits: CommitQueue,
    pub(crate) watchdog: Watchdog,
    pub(crate) fetches: FetchSessions,
    pub(crate) topics: Mutex<TopicCache>,
    owner: Owner,
}

/// The context of one request.
pub(crate) struct Call {
    pub(crate) session: Arc<Session>,
    pub(crate) version: i16,
    pub(crate) client_id: String,
    /// When the request was read. It may have waited behind others since.
    pub(crate) arrival: Instant,
}

/// A node's broker ID. It has 30 bits, because the Java client uses the IDs above for its connections to coordinators.
pub(crate) fn broker_id(node: NodeId) -> i32 {
    (node.0 % 1_000_000_000) as i32
}

impl Session {
    pub(crate) fn new(server: Arc<Server>, advertised: Arc<Advertisement>, context: &mut Context) -> Self {
        let info = context.info().clone();
        let access = context.access().clone();
        Self {
            topics: Mutex::new(TopicCache::new(server.clients.broker())),
            server,
            advertised,
            info,
            access,
            is_login_presumed: AtomicBool::new(false),
            streams: context.streams(),
            enlisted: Mutex::default(),
            commits: CommitQueue::default(),
            watchdog: Watchdog::default(),
            fetches: FetchSessions::default(),
            owner: context.owner(),
        }
    }

    pub(crate) fn broker(&self) -> &dyn Broker {
        self.server.clients.broker()
    }

    /// Whether this node's catalog has all acknowledged changes. Otherwise a topic that it lacks may exist.
    pub(crate) fn has_lease(&self) -> bool {
        self.broker().expired_lease().is_none()
    }

    /// The live nodes that have the kind of listener that this client uses, ordered by node.
    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.advertised.endpoints_for(&self.info, self.broker())
    }

    /// Reads the catalog. Permission checks need [`Self::operate`].
    pub(crate) fn look_up<T>(&self, operation: impl FnOnce(Operations<'_>) -> T) -> T {
        operation(self.operations(&self.broker().catalog()))
    }

    /// The user's operations on a catalog that the caller has locked.
    pub(crate) fn operations<'a>(&'a self, catalog: &'a State) -> Operations<'a> {
        Operations { catalog, access: &self.access, owner: self.owner }
    }

    /// Runs an operation as the connection's user. It is repeated if an authorization backend has to be asked. Like the
    /// other lookups, it yields regularly, because the client chooses their number.
    pub(crate) async fn operate<T>(&self, operation: impl Fn(Operations<'_>) -> T) -> T {
        consume_budget().await;
        self.access.principal().resolve(|| self.look_up(&operation)).await
    }

    /// Checks that the user has a tag, which requests about users and nodes need as they do in the HTTP API.
    pub(crate) fn require(&self, tag: Tag) -> Result<(), Failure> {
        if self.access.principal().has(&self.broker().catalog(), tag) {
            return Ok(());
        }
        let message = format_args!("user '{}' lacks the tag '{}'", self.access.user, tag.granted_by()[0]);
        Err(Failure::new(ErrorCode::CLUSTER_AUTHORIZATION_FAILED, message))
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<Outcome, Failure> {
        Ok(self.broker().propose(&self.access.user, command).await?)
    }

    /// The UUID for a [`Topic::id`].
    pub(crate) fn uuid(&self, id: u64) -> Uuid {
        Uuid((u128::from(self.broker().cluster_number()) << 64 | u128::from(id)).to_be_bytes())
    }

    /// The inverse of [`Self::uuid`]; `None` for a UUID of another cluster.
    pub(crate) fn id_of(&self, uuid: Uuid) -> Option<u64> {
        Some(u128::from_be_bytes(uuid.0) as u64).filter(|id| self.uuid(*id) == uuid)
    }

    /// Finds a topic without checking permissions.
    pub(crate) async fn topic(&self, name: &str) -> Result<Topic, Failure> {
        consume_budget().await;
        self.look_up(|ops| ops.topic(name)).ok_or_else(|| unknown_topic(name))
    }

    /// Finds a topic by its UUID without checking permissions.
    pub(crate) async fn topic_by_id(&self, uuid: Uuid) -> Result<Topic, Failure> {
        consume_budget().await;
        let topic = self.id_of(uuid).and_then(|id| self.look_up(|ops| ops.topic_by_id(id)));
        topic.ok_or_else(|| Failure::new(ErrorCode::UNKNOWN_TOPIC_ID, "no topic has this ID"))
    }

    /// Finds a topic in a request whose later versions have a UUID instead of the name.
    pub(crate) async fn topic_by_name_or_id(&self, name: &str, uuid: Uuid) -> Result<Topic, Failure> {
        if uuid == Uuid::default() { self.topic(name).await } else { self.topic_by_id(uuid).await }
    }

    /// Like [`Self::topic_by_name_or_id`], for the requests that a client repeats constantly.
    pub(crate) async fn cached_topic(&self, name: &str, uuid: Uuid) -> Lookup {
        consume_budget().await;
        let key = (name.to_owned(), uuid);
        let cached = self.topics.lock().get(&key);
        if let Some(lookup) = cached {
            return lookup;
        }
        let lookup = Arc::new(self.topic_by_name_or_id(name, uuid).await);
        self.topics.lock().insert(key, &lookup);
        lookup
    }

    /// Opens one partition of the result of a lookup, if the user has this permission for it.
    pub(crate) async fn open(&self, topic: &Result<Topic, Failure>, index: i32, verb: Verb) -> Result<Stream, Failure> {
        consume_budget().await;
        Ok(self.streams.open(&partition_of(topic, index)?.stream, verb).await?)
    }
}

/// One partition of the result of a lookup.
pub(crate) fn partition_of(topic: &Result<Topic, Failure>, index: i32) -> Result<&Partition, Failure> {
    let topic = topic.as_ref().map_err(Failure::clone)?;
    let number = usize::try_from(index).ok().filter(|number| *number < topic.partition_count());
    number.and_then(|number| topic.partition(number)).ok_or_else(|| {
        let message = match number {
            Some(_) => format!("partition {index} of topic '{}' is missing: restore or declare its stream", topic.name),
            None => format!("topic '{}' has no partition {index}", topic.name),
        };
        Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message)
    })
}

/// Checks that the user may see a topic, which any permission for it allows.
pub(crate) fn check_visible(ops: Operations<'_>, topic: &Topic) -> Result<(), Failure> {
    let check = |verb| ops.check_topic(topic, verb);
    Ok(check(Verb::Read).or_else(|_| check(Verb::Write)).or_else(|_| check(Verb::Configure))?)
}

pub(crate) fn unknown_topic(name: &str) -> Failure {
    Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format_args!("no topic '{name}'"))
}

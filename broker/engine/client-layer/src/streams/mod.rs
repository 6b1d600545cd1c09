//! Operations on streams for protocols that address a log by offsets, such as Kafka's and RabbitMQ's stream protocol.
//!
//! Unlike a channel, [`Streams`] needs no turns. An operation is sent when it is called, in the order of the calls, and
//! returns a future that owns everything it needs. Any number of operations may be under way. They are forwarded to the
//! stream's leader, and repeated to the next one after a failover.

mod append;
mod error;
mod index;
mod named;
mod port;
mod read;
mod subscriber;
mod unpack;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use warren_broker::monitoring::counters::{Counters, SharedCounters};
use warren_broker::operations::alarm;
use warren_broker::operations::{Access, OperationError};
pub use warren_catalog::Verb;
use warren_catalog::{Capability, Resource};
pub use warren_queue_messages::{
    Bounds, Expected, Fetch, Fetched, Import, Isolation, ProducerInfo, Start, Stored, StreamFilter, TransactionId,
};
pub use warren_replication::positions::{Author, Role, StoredPosition};
pub use warren_types::{Offset, QueueId};

use crate::clients::Clients;
use crate::context::Context;
use crate::quota::Account;
use crate::report::Protocol;
pub use error::StreamError;
pub use index::{Indexed, PositionIndex};
use port::Port;
pub use read::Reader;
pub use subscriber::Subscriber;
pub use unpack::{Selection, Unpacker};

/// One client's access to the streams of a virtual host. Clones share the publish budget.
#[derive(Clone)]
pub struct Streams(Arc<Shared>);

struct Shared {
    clients: Arc<Clients>,
    vhost: String,
    /// `None` for the node itself.
    access: Option<RwLock<Access>>,
    counters: Arc<SharedCounters>,
    account: Mutex<Account>,
    port: Port,
}

/// A stream that was opened by name. It never refers to a later stream of the same name. Every operation checks the
/// user's current permission.
#[derive(Clone)]
pub struct Stream(Arc<Opened>);

struct Opened {
    streams: Streams,
    id: QueueId,
    name: String,
    resource: Resource,
    verb: Verb,
    /// A backend's last answer for `verb`. It lets a request complete whose answer has expired since it was authorized.
    was_permitted: AtomicBool,
    is_asking: AtomicBool,
}

impl Context {
    /// The streams as this connection's user may access them.
    pub fn streams(&mut self) -> Streams {
        let create = || Streams::for_user(Arc::clone(&self.clients), self.info.protocol, self.access.clone());
        self.streams.get_or_insert_with(create).clone()
    }
}

impl Streams {
    /// Access for a user without a connection, such as that of an HTTP request.
    #[must_use]
    pub fn for_user(clients: Arc<Clients>, protocol: &'static Protocol, access: Access) -> Self {
        Self::new(clients, protocol, access.vhost.clone(), Some(access))
    }

    /// Access for the node's own services. No permissions are checked, and no messages are counted.
    #[must_use]
    pub fn for_node(clients: Arc<Clients>, protocol: &'static Protocol, vhost: &str) -> Self {
        Self::new(clients, protocol, vhost.to_owned(), None)
    }

    fn new(clients: Arc<Clients>, protocol: &'static Protocol, vhost: String, access: Option<Access>) -> Self {
        let counters = clients.registry.counters_of(protocol);
        let port = Port::open(Arc::clone(&clients));
        Self(Arc::new(Shared {
            clients,
            vhost,
            access: access.map(RwLock::new),
            counters,
            account: Mutex::default(),
            port,
        }))
    }

    /// Applies renewed credentials.
    pub(crate) fn renew(&self, renewed: &Access) {
        self.0.access.iter().for_each(|access| access.write().clone_from(renewed));
    }

    /// Opens a stream for which the user has this permission. Appending needs `Write`, fetches and positions need
    /// `Read`, and truncating needs `Configure`.
    ///
    /// # Errors
    /// The user lacks the permission, or the stream does not exist.
    pub async fn open(&self, name: &str, verb: Verb) -> Result<Stream, StreamError> {
        let resource = Resource::queue(&self.0.vhost, name);
        self.authorize(verb, &resource).await?;
        let id = self.0.clients.broker.catalog().queue_named(&self.0.vhost, name).map(|(id, _)| id);
        self.opened(id.map_err(|_| StreamError::NotFound(resource))?, verb)
    }

    /// Opens a stream of any virtual host, or a hidden one. Only the node itself may do this.
    ///
    /// # Errors
    /// These are a user's streams, or the stream does not exist.
    pub fn open_by_id(&self, id: QueueId) -> Result<Stream, StreamError> {
        match self.0.access {
            None => self.opened(id, Verb::Configure),
            Some(_) => Err(StreamError::AccessRefused("users open streams by name".to_owned())),
        }
    }

    fn opened(&self, id: QueueId, verb: Verb) -> Result<Stream, StreamError> {
        let catalog = self.0.clients.broker.catalog();
        let missing = || StreamError::NotFound(Resource::queue(&self.0.vhost, &id.to_string()));
        let queue = catalog.queue(id).ok_or_else(missing)?;
        let name = queue.name.clone();
        let resource = Resource::queue(&self.0.vhost, &queue.name);
        if !queue.is_stream() && self.0.access.is_some() {
            return Err(StreamError::NotAStream(resource));
        }
        if !catalog.supports(Capability::StreamState) {
            return Err(StreamError::Unsupported);
        }
        let streams = self.clone();
        let was_permitted = true.into();
        let is_asking = false.into();
        Ok(Stream(Arc::new(Opened { streams, id, name, resource, verb, was_permitted, is_asking })))
    }

    /// Checks a permission. The flag in the error says that an LDAP or HTTP backend has yet to be asked.
    fn check(&self, verb: Verb, resource: &Resource) -> Result<(), (StreamError, bool)> {
        let Some(access) = &self.0.access else { return Ok(()) };
        let access = access.read();
        let check = || {
            let checked = access.check(&self.0.clients.broker.catalog(), verb, resource);
            checked.map_err(|error| match error {
                OperationError::BackendUnavailable(_) => (StreamError::Unavailable, access.is_undecided()),
                refusal => (StreamError::AccessRefused(refusal.to_string()), access.is_undecided()),
            })
        };
        match check() {
            // Another task may have taken the open question meanwhile, which looks like a denial.
            Err((_, false)) if access.decisions().is_some() => check(),
            checked => checked,
        }
    }

    /// Discards a backend's answers that are due for a recheck, which an idle connection has no turn for. Returns whether
    /// a backend decides the user's permissions.
    fn expire_answers(&self) -> bool {
        self.0.access.as_ref().is_some_and(|access| access.read().decisions().map(|it| it.expire()).is_some())
    }

    async fn authorize(&self, verb: Verb, resource: &Resource) -> Result<(), StreamError> {
        self.expire_answers();
        // Another task may take the open question before this one does, so one round is not always enough.
        for _ in 0..4 {
            let Err((_, true)) = self.check(verb, resource) else { break };
            let resolved = self.0.access.as_ref().and_then(|access| Some(access.read().decisions()?.resolve()));
            if let Some(resolved) = resolved {
                resolved.await;
            }
        }
        self.check(verb, resource).map_err(|(error, _)| error)
    }

    /// Whether the client may append more: its publish budget is not exhausted, and no alarm is in effect. Appending
    /// never waits, so a protocol must stop reading publishes while this is false.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.0.port.has_room() && alarm::check(self.0.clients.broker()).is_ok()
    }

    /// Waits until [`Self::has_room`] is true. Cancel safe.
    pub async fn ready(&self) {
        while !self.has_room() {
            self.0.port.until(Port::has_room).await;
            if self.0.clients.broker.blocked().wait_for(Option::is_none).await.is_err() {
                // The node is stopping.
                return;
            }
        }
    }

    /// The size of the appends that wait for their streams, in bytes.
    pub(crate) fn unconfirmed_bytes(&self) -> usize {
        self.0.port.unconfirmed_bytes()
    }

    /// Accounts for the appends of a connection that is closing.
    pub(crate) fn charge_until_confirmed(&self) {
        let bytes = self.unconfirmed_bytes();
        if bytes == 0 {
            return;
        }
        let reservation = self.0.clients.input.publishes.charge(bytes);
        let streams = self.clone();
        tokio::spawn(warren_tasks::inherited(async move {
            streams.0.port.until(|port| port.unconfirmed_bytes() == 0).await;
            drop(reservation);
        }));
    }

    /// How long a quota will hold the next publish back. The connection enforces that; see
    /// [`Connection::mark_publisher`](crate::connection::Connection::mark_publisher).
    #[must_use]
    pub fn throttle_time(&self) -> Duration {
        self.account().exceeded(true).map_or(Duration::ZERO, |exceeded| exceeded.retry_after())
    }

    /// The node's own services have no quota.
    fn account(&self) -> MutexGuard<'_, Account> {
        let mut account = self.0.account.lock();
        if let Some(access) = &self.0.access {
            account.refresh(self.0.clients.registry.quotas(), &access.read());
        }
        account
    }

    fn count(&self, mut counters: Counters) {
        if self.0.access.is_some() {
            self.0.counters.take(&mut counters);
        }
    }
}

impl Stream {
    /// The stream's ID.
    #[must_use]
    pub fn id(&self) -> QueueId {
        self.0.id
    }

    /// The stream's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Whether an operator has paused the stream's deliveries. A protocol then passes no fetched message to a consumer.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        let catalog = self.0.streams.0.clients.broker.catalog();
        catalog.queue(self.0.id).is_some_and(|stream| catalog.pause(stream).is_some())
    }

    /// Records an incident: a reader has left out the message or batch at this offset, because it is unreadable.
    pub fn report_skipped(&self, offset: Offset, reader: &str, cause: impl std::fmt::Display) {
        self.0.streams.0.clients.broker.incidents().skipped(self.0.id, offset, reader, cause);
    }

    fn port(&self) -> &Port {
        &self.0.streams.0.port
    }

    fn not_found(&self) -> StreamError {
        StreamError::NotFound(self.0.resource.clone())
    }

    /// Whether an LDAP or HTTP backend must be asked before the next request. Operations do not wait for that, so a
    /// protocol that keeps a stream open must then await [`Self::authorize`].
    #[must_use]
    pub fn needs_authorization(&self) -> bool {
        self.0.streams.expire_answers() && matches!(self.decide(self.0.verb), Err((_, true)))
    }

    /// Checks the permission that the stream was opened with, and asks a backend if necessary.
    ///
    /// # Errors
    /// The user no longer has the permission.
    pub async fn authorize(&self) -> Result<(), StreamError> {
        self.authorize_for(self.0.verb).await
    }

    async fn authorize_for(&self, verb: Verb) -> Result<(), StreamError> {
        let result = self.0.streams.authorize(verb, &self.0.resource).await;
        self.remember(verb, result.is_ok());
        result
    }

    fn decide(&self, verb: Verb) -> Result<(), (StreamError, bool)> {
        let result = self.0.streams.check(verb, &self.0.resource);
        if !matches!(result, Err((_, true))) {
            self.remember(verb, result.is_ok());
        }
        result
    }

    fn remember(&self, verb: Verb, is_permitted: bool) {
        if verb == self.0.verb {
            self.0.was_permitted.store(is_permitted, SeqCst);
        }
    }

    /// Checks a permission without waiting, so that operations stay in order.
    fn check(&self, verb: Verb) -> Result<(), StreamError> {
        let refusal = match self.decide(verb) {
            Ok(()) => return Ok(()),
            Err((refusal, false)) => return Err(refusal),
            Err((refusal, true)) => refusal,
        };
        if !self.0.is_asking.swap(true, SeqCst) {
            let stream = self.clone();
            tokio::spawn(warren_tasks::inherited(async move {
                // The answer is remembered.
                let _ = stream.authorize_for(verb).await;
                stream.0.is_asking.store(false, SeqCst);
            }));
        }
        match self.0.was_permitted.load(SeqCst) {
            _ if verb != self.0.verb => Err(StreamError::Unavailable),
            true => Ok(()),
            false => Err(refusal),
        }
    }
}

//! The state that the channels of one connection share.
//!
//! Channels only add to this state. [`Context::flush`] passes it on once per turn, so a message costs no lock and
//! touches no shared counter.

mod fanouts;
mod firehose;
mod lease;
mod lock;
mod retained;
mod topology;
mod written;

use std::sync::{Arc, OnceLock};
use std::task::Poll;

use tokio::task::JoinSet;
use tokio::time::Instant;
use warren_broker::auth::refused::ErrorLimiter;
use warren_broker::delivery::direct::{Address, Inbox};
use warren_broker::delivery::events;
use warren_broker::delivery::mqtt::{Outbox, Pause};
use warren_broker::monitoring::counters::{Counters, SharedCounters};
use warren_broker::operations::{Access, OperationError, Operations, RouteCache};
use warren_broker::ports::{Broker, ProposalError};
use warren_broker::shard::batch::Batch;
use warren_broker::storage::spool::Spool;
use warren_broker::transfer::history;
use warren_catalog::{Command, Outcome, Owner};
use warren_memory::Purpose;
use warren_message::Message;
use warren_queue_messages::ConsumerKey;
use warren_shard::step::{Local, ToChannel};
use warren_types::{Process, QueueId, Session, SessionKind};

use crate::channel::Stamp;
use crate::clients::Clients;
use crate::confirms::Unconfirmed;
use crate::events::ConnectionEvents;
use crate::quota::{Account, Allowance};
use crate::registry::Registration;
use crate::report::ConnectionInfo;
use crate::settings::Settings;
use crate::streams::Streams;
use fanouts::Fanouts;
pub(crate) use fanouts::{COPY_SIZE, Fanout};
use firehose::Firehose;
use lease::Lapse;
pub(crate) use lease::no_lease;
pub use retained::{Retained, Uncommitted};
pub use topology::Topology;
use written::WrittenDeliveries;

/// How soon permissions are checked again while an LDAP or HTTP backend is being asked.
const BACKEND_POLL: std::time::Duration = std::time::Duration::from_millis(100);

/// A message from a queue to a channel. Protocols pass it on without inspecting it.
pub type QueueEvent = ToChannel;

/// The events from one turn of a shard, each with the number of its channel.
pub type QueueEvents = Vec<(u16, QueueEvent)>;

/// A connection as its channels see it.
pub struct Context {
    pub(crate) clients: Arc<Clients>,
    pub(crate) info: Arc<ConnectionInfo>,
    pub(crate) access: Access,
    /// `None` for a request, which is not listed as a connection and does not count against connection limits.
    pub(crate) registration: Option<Registration>,
    process: Process,
    /// The counts since the last flush.
    pub(crate) counters: Counters,
    protocol_counters: Arc<SharedCounters>,
    /// The requests to queues since the last flush.
    pub(crate) batch: Batch,
    /// Unbounded, because a shard must not wait for one connection. The contents are limited at their sources:
    /// deliveries by each consumer's window, which reopens only when the socket has taken them, confirms by the publish
    /// budget, and answers by one per request. Demand reports have no such limit, so the connection must keep receiving
    /// even while its socket is blocked. It is created for the first request to a queue.
    pub(crate) queue_events: Option<events::Receiver>,
    pub(crate) routes: RouteCache,
    /// The direct replies that this connection has published since the last flush.
    pub(crate) replies: Vec<(Address, Message)>,
    /// The direct replies for this connection's requesters. Created for the first requester.
    pub(crate) inbox: Option<Inbox>,
    /// The messages for direct MQTT subscribers since the last flush.
    pub(crate) outbox: Outbox,
    /// Set while direct subscribers lag behind this connection's publishes. Nothing is read meanwhile.
    pub(crate) pause: Option<Pause>,
    pub(crate) proposals: JoinSet<ProposalResult>,
    last_proposal: u64,
    pub(crate) unconfirmed: Unconfirmed,
    pub(crate) account: Account,
    /// The sums of all [`Retained`] parts.
    retained: OnceLock<Arc<retained::Totals>>,
    /// Created for the first publish to several queues.
    fanouts: Option<Box<Fanouts>>,
    /// Whether the connection is paused until [`Self::poll_fanouts`] is ready.
    pub(crate) has_delayed_fanout: bool,
    pub(crate) written: WrittenDeliveries,
    /// Whether the connection has needed the spool while that was exhausted. The driver then ends the connection.
    pub(crate) has_overflowed: bool,
    /// The channels that have confirms to send at the end of the turn.
    pub(crate) confirming: Vec<u16>,
    /// Whether the connection has exclusive queues or is declaring one.
    pub(crate) owns_queues: bool,
    /// Whether the connection is closing, so that its exclusive queues are about to be deleted.
    pub(crate) is_closing: bool,
    /// Whether the node has closed the connection because of an outage.
    pub(crate) is_closed_by_outage: bool,
    /// When the last barrier times out.
    pub(crate) barrier_deadline: Option<Instant>,
    /// When to check a consumer timeout that is too short for the regular ticks.
    pub(crate) next_timeout_check: Option<Instant>,
    /// The first sequence number of the next channel. It exceeds those of all closed channels, so that late confirms
    /// for an earlier channel with the same number do not match.
    pub(crate) first_sequence: u64,
    /// The number of sessions that were started.
    sessions: u32,
    pub(crate) session_kind: SessionKind,
    /// The time of this turn's deliveries, so that the clock is read once for all.
    stamp: Option<Stamp>,
    /// Set while the virtual host is traced.
    firehose: Option<Box<Firehose>>,
    /// Set while the node has no lease.
    lapse: Option<Box<Lapse>>,
    /// Created on first use.
    pub(crate) streams: Option<Streams>,
    /// Created on first use.
    log_limiter: Option<Arc<ErrorLimiter>>,
}

/// The catalog's answer to a change that a channel proposed.
#[derive(Debug)]
pub struct ProposalResult {
    /// The channel's number.
    pub channel: u16,
    pub(crate) proposal: u64,
    pub(crate) result: Result<Outcome, ProposalError>,
}

/// An answer to something that a channel has requested.
pub(crate) enum Answer {
    Queues(QueueEvents),
    Proposal(ProposalResult),
}

impl Context {
    pub(crate) fn new(
        clients: Arc<Clients>,
        info: Arc<ConnectionInfo>,
        access: Access,
        registration: Option<Registration>,
    ) -> Self {
        let broker = clients.broker();
        let mut context = Self {
            process: broker.process(),
            counters: Counters::default(),
            protocol_counters: clients.registry.counters_of(info.protocol),
            batch: Batch::default(),
            queue_events: None,
            routes: RouteCache::new(broker.routing(), broker.exchange_stats()),
            replies: Vec::new(),
            stamp: None,
            inbox: None,
            outbox: Outbox::default(),
            pause: None,
            proposals: JoinSet::new(),
            last_proposal: 0,
            unconfirmed: Unconfirmed::default(),
            account: Account::default(),
            retained: OnceLock::new(),
            fanouts: None,
            has_delayed_fanout: false,
            written: WrittenDeliveries::default(),
            has_overflowed: false,
            confirming: Vec::new(),
            owns_queues: false,
            is_closing: false,
            is_closed_by_outage: false,
            barrier_deadline: None,
            next_timeout_check: None,
            first_sequence: 1,
            sessions: 0,
            session_kind: SessionKind::Client,
            firehose: None,
            lapse: None,
            streams: None,
            log_limiter: None,
            clients,
            info,
            access,
            registration,
        };
        context.update_tracing();
        context.refresh_account();
        context
    }

    /// The node that the client is connected to.
    #[must_use]
    #[inline]
    pub fn broker(&self) -> &dyn Broker {
        &*self.clients.broker
    }

    /// The node's limits and timeouts.
    #[must_use]
    #[inline]
    pub fn settings(&self) -> &Settings {
        &self.clients.settings
    }

    /// The spool, for messages that have to wait for the client. The connection ends if the spool is exhausted.
    pub fn claim_spool(&mut self) -> &Spool {
        let spool = &self.clients.settings.spool;
        self.has_overflowed |= spool.is_exhausted();
        spool
    }

    /// The connection's identity.
    #[must_use]
    #[inline]
    pub fn info(&self) -> &ConnectionInfo {
        &self.info
    }

    /// The connection's user and virtual host.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Whether to log an error that leaves the connection open. A client can repeat such an error at any rate.
    pub fn may_log(&mut self) -> bool {
        self.log_limiter().admit()
    }

    /// The limit behind [`Self::may_log`], for work that does not borrow the connection.
    pub fn log_limiter(&mut self) -> &Arc<ErrorLimiter> {
        self.log_limiter.get_or_insert_default()
    }

    /// Sets the value of `{client_id}` in topic permissions. Call it before the first operation.
    pub fn set_client_id(&mut self, client_id: &str) {
        self.access.set_client_id(client_id);
    }

    /// This connection as the owner of exclusive queues.
    #[must_use]
    pub fn owner(&self) -> Owner {
        Owner { process: self.process, connection: self.info.id }
    }

    /// Checks an operation against the catalog as this connection's user.
    ///
    /// # Errors
    /// The operation's error.
    pub fn operate<T>(
        &self,
        operation: impl FnOnce(Operations<'_>) -> Result<T, OperationError>,
    ) -> Result<T, OperationError> {
        let catalog = self.broker().catalog();
        let result = operation(Operations { catalog: &catalog, access: &self.access, owner: self.owner() });
        if result.as_ref().is_err_and(OperationError::is_not_found) {
            self.repeat_with_lease();
        }
        result
    }

    /// Repeats a check of permissions if they may have changed since `checked_at`, and returns the refusal if they are
    /// revoked. A backend that has not answered yet, or is unavailable, has revoked nothing.
    pub fn revocation(
        &mut self,
        checked_at: &mut u64,
        check: impl FnOnce(Operations<'_>) -> Result<(), OperationError>,
    ) -> Option<OperationError> {
        if *checked_at == self.routes.renewals() {
            return None;
        }
        let is_refusal =
            |error: &_| matches!(error, OperationError::AccessRefused(_) | OperationError::BackendUnavailable(_));
        let refusal = self.operate(check).err().filter(is_refusal);
        if let Some(decisions) = self.access.decisions().filter(|it| refusal.is_some() && it.has_open_questions()) {
            decisions.poll();
            self.check_timeouts_within(BACKEND_POLL);
            return None;
        }
        // A link is stopped by its supervisor.
        let refusal = refusal.filter(|_| self.access.principal().explanation().is_none() && !self.access.is_link());
        if refusal.is_none() {
            *checked_at = self.routes.renewals();
        }
        refusal
    }

    /// Proposes the command that `operation` returns for the catalog and the live processes, without a channel. The
    /// operation is repeated if an LDAP or HTTP backend had to be asked first. The outer error is the operation's.
    pub fn change_catalog<E, F>(
        &self,
        operation: F,
    ) -> impl Future<Output = Result<Result<Outcome, ProposalError>, E>> + use<E, F>
    where
        F: Fn(Operations<'_>, &[Process]) -> Result<Command, E>,
    {
        let broker = Arc::clone(&self.clients.broker);
        let access = self.access.clone();
        let owner = self.owner();
        async move {
            let live = broker.live();
            let check = || operation(Operations { catalog: &broker.catalog(), access: &access, owner }, &live);
            let command = access.principal().resolve(check).await?;
            Ok(broker.propose(&access.user, command).await)
        }
    }

    /// Takes the number of a channel that has confirms due. At the end of a turn, the protocol calls
    /// [`send_confirms`](crate::channel::Channel::send_confirms) on each such channel that is still open.
    #[inline]
    pub fn next_confirming_channel(&mut self) -> Option<u16> {
        self.confirming.pop()
    }

    /// Whether the due confirms must be sent before this event is handled, because it may deliver their messages. A queue
    /// confirms a message before it delivers it, so this never delays a delivery.
    #[inline]
    #[must_use]
    pub fn must_confirm_before(&self, event: &QueueEvent) -> bool {
        !self.confirming.is_empty()
            && !matches!(event, ToChannel::Confirmed(..) | ToChannel::Refused(..) | ToChannel::Missed(..))
    }

    /// The time of this turn.
    #[inline]
    pub(crate) fn stamp(&mut self) -> Stamp {
        *self.stamp.get_or_insert_with(Stamp::now)
    }

    /// Publishes the counters, and sends the collected requests to the queues and the other messages to their recipients.
    pub(crate) fn flush(&mut self) {
        self.protocol_counters.take(&mut self.counters);
        self.routes.flush_counters();
        self.stamp = None;
        if self.fanouts.is_some() {
            self.flush_fanouts();
        }
        if !self.batch.is_empty() && !self.holds_requests() {
            let requests = self.batch.take();
            self.submit(requests);
        }
        if !self.replies.is_empty() {
            self.clients.broker.direct().send(std::mem::take(&mut self.replies));
        }
        if !self.outbox.is_empty() {
            self.pause = self.routes.subscribers().publish(std::mem::take(&mut self.outbox)).or(self.pause.take());
        }
    }

    #[inline]
    fn submit(&mut self, requests: Vec<(QueueId, Local)>) {
        if self.queue_events.is_none() {
            let (sender, receiver) = events::channel(Some(self.settings().memory.pool(Purpose::Deliveries)));
            self.clients.broker.register(self.info.id, sender);
            self.queue_events = Some(receiver);
        }
        self.clients.broker.submit(requests);
    }

    /// Applies changes of routes, permissions, quotas and tracing. Called at the start of each turn.
    pub fn refresh(&mut self) {
        self.refresh_lease();
        self.refresh_account();
        if self.routes.refresh() {
            self.update_tracing();
        }
        if self.access.decisions().is_some_and(|decisions| decisions.expire()) {
            self.routes.renew();
        }
    }

    pub(crate) fn refresh_account(&mut self) {
        self.account.refresh(self.clients.registry.quotas(), &self.access);
    }

    /// The limit for the credit of publishers, if the connection has a quota.
    #[must_use]
    #[inline]
    pub fn allowance(&self) -> Option<Allowance> {
        self.account.allowance()
    }

    /// Whether operations may have to be repeated; see [`must_repeat`](crate::channel::Channel::must_repeat).
    #[must_use]
    #[inline]
    pub fn may_repeat(&self) -> bool {
        self.has_remote_permissions() || !self.has_lease()
    }

    /// Whether an LDAP or HTTP backend decides the user's permissions.
    #[must_use]
    #[inline]
    pub fn has_remote_permissions(&self) -> bool {
        self.access.decisions().is_some()
    }

    /// Waits for the next answer from a queue or the catalog. Returns `None` if the node is stopping. Cancel safe.
    pub(crate) async fn next_answer(&mut self) -> Option<Answer> {
        if self.has_delayed_fanout {
            // Confirms must be handled meanwhile, because they make the room.
            let events = std::future::poll_fn(|cx| match self.poll_fanouts(cx) {
                Poll::Ready(()) => Poll::Ready(Some(Default::default())),
                Poll::Pending => std::pin::pin!(next_queue_events(&mut self.queue_events)).poll(cx),
            });
            return events.await.map(|events| Answer::Queues(self.channel_events(events)));
        }
        tokio::select! {
            Some(events) = next_queue_events(&mut self.queue_events) => Some(Answer::Queues(self.channel_events(events))),
            Some(Ok(result)) = self.proposals.join_next(), if !self.proposals.is_empty() => Some(Answer::Proposal(result)),
            else => None,
        }
    }

    /// The publisher of events, unless this is a request.
    pub(crate) fn events(&self) -> Option<ConnectionEvents<'_>> {
        self.registration.as_ref().map(|_| ConnectionEvents { broker: self.broker(), info: &self.info })
    }

    pub(crate) fn queue_exists(&self, queue: QueueId) -> bool {
        self.broker().catalog().queue(queue).is_some()
    }

    /// Starts the session in which queues deduplicate a channel's publishes (REPLICATION.md §4.8).
    pub(crate) fn start_session(&mut self, channel: u16) -> Session {
        self.sessions += 1;
        Session { kind: self.session_kind, ..Session::new(self.process, self.info.id, channel, self.sessions - 1) }
    }

    /// The key under which queues know a consumer or a get.
    #[inline]
    pub(crate) fn consumer_key(&self, channel: u16, number: u64) -> ConsumerKey {
        ConsumerKey { process: self.process, connection: self.info.id, channel, number }
    }

    /// Proposes a command to the cluster. Returns the number of the [`ProposalResult`] that follows.
    pub(crate) fn propose(&mut self, channel: u16, command: Command) -> u64 {
        let result = history::propose(&self.clients.broker, &self.access.user, command);
        self.spawn_proposal(channel, result)
    }

    /// Delivers the output of a future as a [`ProposalResult`], and returns its number.
    pub(crate) fn spawn_proposal(
        &mut self,
        channel: u16,
        result: impl Future<Output = Result<Outcome, ProposalError>> + Send + 'static,
    ) -> u64 {
        self.last_proposal += 1;
        let proposal = self.last_proposal;
        self.proposals
            .spawn(warren_tasks::inherited(async move { ProposalResult { channel, proposal, result: result.await } }));
        proposal
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        self.is_closing = true;
        self.stop_tracing();
        self.flush();
        if self.queue_events.is_some() {
            self.clients.broker.unregister(self.info.id);
        }
    }
}

/// Waits for the next events; `None` if the node is stopping. Cancel safe.
async fn next_queue_events(receiver: &mut Option<events::Receiver>) -> Option<QueueEvents> {
    match receiver {
        Some(receiver) => receiver.recv().await,
        None => std::future::pending().await,
    }
}

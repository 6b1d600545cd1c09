//! An open connection. Each connection is one task that owns its socket and its channels, so nothing is locked.
//!
//! The [driver](crate::driver) runs the task in turns. It waits for the socket and for the [`Event`]s of this module, and
//! ends each turn with one batch of requests to the shards.
//!
//! A connection's memory is bounded: [`Connection::may_read`] is false while too many publishes are unconfirmed or too
//! much output is unwritten, and the delivery windows limit what queues send. A single read may exceed the budgets.
//! The [intake](crate::intake) bounds the input of all connections together.

mod alarm;
mod closing;
mod idle;
mod sources;
mod throttle;
mod token;

use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use warren_broker::delivery::direct::Reply as DirectReply;

use crate::channel::Channel;
use crate::context::{Context, ProposalResult, QueueEvents};
use crate::intake::{Intake, Stalled};
use crate::mailbox;
use crate::report::{ChannelReport, ConnectionReport, SessionReport, StreamReport};
use crate::wake::{DeadlineTimer, WakeFilter};
pub use alarm::AlarmNotice;
use alarm::{Alarm, Publishes};
pub use closing::ClosingConnection;
use idle::IdleDetector;
use token::Renewal;
pub use token::RenewalError;

/// The longest interval between the ticks of a connection without heartbeats.
const MAX_TICK: Duration = Duration::from_secs(30);
/// The shortest such interval, so that a short consumer timeout does not keep idle connections busy.
const MIN_TICK: Duration = Duration::from_millis(250);

/// A connection to a virtual host.
pub struct Connection {
    /// The argument for the methods of this connection's channels.
    pub context: Context,
    pub(crate) intake: Intake,
    requests: mailbox::Receiver,
    alarm: Alarm,
    token_expiry: Option<Instant>,
    renewal: Option<Renewal>,
    ticks: Interval,
    idle: IdleDetector,
    /// A child token, so that connections share no lock.
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Guards `requests`, `alarm`, `ticks`, `idle` and `stop`.
    background: WakeFilter,
    /// The timer for the earliest deadline.
    timer: DeadlineTimer,
    /// The group of sources that was polled last.
    last_group: u8,
    /// Bytes read, bytes written, and bytes that wait to be written.
    received: u64,
    sent: u64,
    pending: usize,
    /// The part of `pending` that has left the protocol's buffer.
    pub(crate) spooled: usize,
}

/// An event that the protocol has to handle.
#[derive(Debug)]
pub enum Event {
    /// Pass each event to its channel's `on_event`. Drop the events of channels that no longer exist.
    Queues(QueueEvents),
    /// Pass the result to its channel's `on_proposal`.
    Proposal(ProposalResult),
    /// Pass the reply to its channel's [`Channel::on_direct_reply`].
    DirectReply(DirectReply),
    /// An alarm was raised or cleared, or reading may resume. Send the [`Connection::take_alarm_notice`], and process buffered input.
    Alarm,
    /// An alarm or a quota blocks the connection, and the driver has to check whether its client has disconnected.
    Probe,
    /// The token from [`Connection::renew_token`] was verified. Process buffered input if it was accepted.
    TokenRenewed(Result<(), RenewalError>),
    /// Half of the heartbeat timeout has passed. Proceed as for [`Event::CheckTimeouts`]. A connection without heartbeats
    /// also receives ticks.
    Tick,
    /// Call [`Channel::check_timeouts`] on every channel.
    CheckTimeouts,
    /// Call [`Channel::poll_barrier`] on every open channel, and check whether the closing channels are closed.
    BarrierTimeout,
    /// The connection has become idle. Release empty buffers.
    Idle,
    /// Call [`Connection::send_report`].
    Report(ReportRequest),
    /// Close the connection.
    Close(CloseReason),
}

/// Why the node closes a connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// An operator closed it, or it may no longer use the virtual host on this node.
    #[error("{0}")]
    Forced(String),
    /// The same for a link from another cluster. Notify the link before waiting for queues: a partitioned node gets no
    /// answers from them, and the link can use another node meanwhile.
    #[error("{0}")]
    Redirected(String),
    /// The client did not renew its access token in time.
    #[error("the access token has expired")]
    TokenExpired,
    /// The node is stopping.
    #[error("broker forced connection closure with reason 'shutdown'")]
    Shutdown,
}

/// An operator's request for the state of the connection.
#[derive(Debug)]
pub struct ReportRequest(oneshot::Sender<ConnectionReport>);

impl ReportRequest {
    fn answer(self, report: ConnectionReport) {
        // The requester may have timed out.
        let _ = self.0.send(report);
    }
}

impl Connection {
    pub(crate) fn new(mut context: Context, requests: mailbox::Receiver, stop: &CancellationToken) -> Self {
        let heartbeat = Duration::from_secs(context.info.tuning.heartbeat.into());
        let tick = match (heartbeat / 2, context.settings().consumer_timeout / 4) {
            (Duration::ZERO, Duration::ZERO) => MAX_TICK,
            (Duration::ZERO, for_timeouts) => for_timeouts.clamp(MIN_TICK, MAX_TICK),
            (for_heartbeats, _) => for_heartbeats,
        };
        let mut ticks = tokio::time::interval_at(Instant::now() + tick, tick);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        context.counters.connections += 1;
        if let Some(events) = context.events() {
            events.connection_created();
        }
        Self {
            intake: Intake::default(),
            requests,
            alarm: Alarm::new(context.broker().blocked()),
            token_expiry: context.access.token().map(token::expiry),
            renewal: None,
            ticks,
            idle: IdleDetector::default(),
            stop: Box::pin(stop.child_token().cancelled_owned()),
            background: WakeFilter::default(),
            timer: DeadlineTimer::default(),
            last_group: 0,
            received: 0,
            sent: 0,
            pending: 0,
            spooled: 0,
            context,
        }
    }

    /// Takes further queue events for the current turn, unless the output exhausts its budget.
    pub(crate) fn more_queue_events(&mut self) -> Option<QueueEvents> {
        let events = self.has_room().then(|| self.context.queue_events.as_mut()?.try_recv())??;
        Some(self.context.channel_events(events))
    }

    /// Takes a further direct reply for the current turn, unless the output exhausts its budget.
    pub(crate) fn more_direct_replies(&mut self) -> Option<DirectReply> {
        self.has_room().then(|| self.context.inbox.as_mut()?.next_now())?
    }

    fn has_room(&self) -> bool {
        self.pending < self.context.settings().output_budget
    }

    pub(crate) fn tick_period(&self) -> Duration {
        self.ticks.period()
    }

    /// Whether the budgets, alarms and quotas allow reading from the socket.
    #[must_use]
    pub fn may_read(&self) -> bool {
        let unconfirmed = self.context.unconfirmed;
        let settings = self.context.settings();
        !self.is_paused()
            && self.context.pause.is_none()
            && unconfirmed.bytes < settings.publish_budget
            && unconfirmed.messages < settings.publish_budget_messages
            && self.has_room()
    }

    /// Whether the driver does not read because the node's memory for publishes is scarce.
    #[must_use]
    pub fn waits_for_memory(&self) -> bool {
        self.intake.is_waiting()
    }

    /// See [`Intake::poll_check`]. A client can also stall by not reading its output, or by exhausting a storage quota.
    #[inline]
    pub(crate) fn poll_intake(&mut self, cx: &mut std::task::Context<'_>, may_read: bool) -> Poll<Result<(), Stalled>> {
        let throttle = &self.alarm.throttle;
        let depends_on_client = may_read || !self.has_room() || throttle.is_waiting() && !throttle.will_end();
        self.intake.poll_check(cx, &self.context.clients.input, depends_on_client)
    }

    /// Whether the protocol must also stop processing the input that it has buffered, because of an alarm, a quota, a
    /// token renewal, or a publish that waits for the memory to reach many queues.
    #[must_use]
    #[inline]
    pub fn is_paused(&self) -> bool {
        self.renewal.is_some() || self.alarm.blocks() || self.context.has_delayed_fanout
    }

    /// Whether an alarm or a quota stops publishers. A protocol that can stop them itself uses this instead of
    /// [`Connection::mark_publisher`], so that the connection's consumers continue.
    #[must_use]
    pub fn stops_publishers(&mut self) -> bool {
        if !self.context.account.is_unlimited() {
            self.alarm.throttle.check(&self.context.account, || true);
        }
        self.alarm.is_active()
    }

    /// Causes [`Event::Probe`] also while a rate holds the client back. Its protocol resends a request that times out on a
    /// new connection.
    pub fn expect_retries(&mut self) {
        self.alarm.retries = true;
    }

    /// Marks the client as a publisher, which alarms and quotas block. Call it when a publish begins to arrive.
    #[inline]
    pub fn mark_publisher(&mut self) {
        self.mark_publish(|_| false);
    }

    /// Like [`Self::mark_publisher`], but a memory alarm does not block the client as long as `frees_memory` has been true
    /// for all of its publishes. Such a publish also passes the quota for stored bytes. See [`Channel::frees_memory`].
    #[inline]
    pub fn mark_publish(&mut self, frees_memory: impl Fn(&Context) -> bool) {
        if self.alarm.publishes != Publishes::Any {
            self.alarm.publishes = if frees_memory(&self.context) { Publishes::FreeingMemory } else { Publishes::Any };
        }
        if !self.context.account.is_unlimited() {
            self.alarm.throttle.check(&self.context.account, || !frees_memory(&self.context));
            self.context.account.has_waited = false;
        }
    }

    /// Whether [`Self::mark_publish`] would have no effect, because the client is a known publisher without a quota.
    #[must_use]
    #[inline]
    pub fn is_unmetered_publisher(&self) -> bool {
        self.alarm.publishes == Publishes::Any && self.context.account.is_unlimited()
    }

    /// Takes the notification about an alarm or a quota that the client is due, if any. Call it at the end of each turn.
    pub fn take_alarm_notice(&mut self) -> Option<AlarmNotice> {
        self.alarm.take_notice()
    }

    /// Begins a turn that has read this many bytes.
    pub(crate) fn on_read(&mut self, bytes: usize) {
        self.received += bytes as u64;
        self.alarm.refresh();
        self.context.refresh();
    }

    /// Records that the socket has accepted this many bytes of the output.
    pub(crate) fn on_written(&mut self, bytes: usize) {
        self.sent += bytes as u64;
        self.context.written.report(self.sent, &mut self.context.batch);
    }

    /// The number of bytes that the socket has accepted.
    pub(crate) fn bytes_sent(&self) -> u64 {
        self.sent
    }

    /// The unwritten bytes that the driver has moved from the protocol's buffer to the spool. A protocol that limits its
    /// output must count them too.
    #[must_use]
    #[inline]
    pub fn spooled(&self) -> usize {
        self.spooled
    }

    /// Reopens the delivery windows after a turn whose deliveries produced no output. The output must be empty.
    pub fn skip_deliveries(&mut self) {
        self.context.written.end_turn(self.sent..self.sent);
        self.on_written(0);
    }

    /// Records that this many bytes of output wait to be written.
    pub(crate) fn set_pending(&mut self, pending: usize) {
        self.pending = pending;
    }

    /// Ends a turn, after which `pending` bytes of output wait to be written.
    pub(crate) fn end_turn(&mut self, pending: usize) {
        self.pending = pending;
        self.context.written.end_turn(self.sent + self.spooled as u64..self.sent + pending as u64);
        self.context.flush();
    }

    /// Answers a request for the state of the connection and its open channels.
    pub fn send_report<'a>(&self, request: ReportRequest, channels: impl Iterator<Item = &'a Channel>) {
        request.answer(self.report(channels));
    }

    /// Answers a request for the state of a connection that has publishers and subscriptions instead of channels.
    pub fn send_stream_report(&self, request: ReportRequest, streams: StreamReport) {
        request.answer(ConnectionReport { streams: Some(streams), ..self.report(std::iter::empty()) });
    }

    /// Answers a request for the state of an AMQP 1.0 connection, which has a channel for each link.
    pub fn send_session_report<'a>(
        &self,
        request: ReportRequest,
        channels: impl Iterator<Item = &'a Channel>,
        sessions: Vec<SessionReport>,
    ) {
        request.answer(ConnectionReport { sessions: Some(sessions), ..self.report(channels) });
    }

    fn report<'a>(&self, channels: impl Iterator<Item = &'a Channel>) -> ConnectionReport {
        let mut channels: Vec<ChannelReport> = channels.map(|channel| channel.report(&self.context)).collect();
        channels.sort_by_key(|channel| channel.number);
        let is_paced = self.waits_for_memory() || self.context.has_delayed_fanout;
        ConnectionReport {
            info: Arc::clone(&self.context.info),
            state: if is_paced && !self.alarm.blocks() { "flow" } else { self.alarm.state() },
            received: self.received,
            sent: self.sent,
            pending: self.pending as u64,
            channels,
            streams: None,
            sessions: None,
        }
    }
}

//! The state machine of a connection.

mod dispatch;
mod end;
mod handshake;
mod order;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_amqp10::{Frame, FrameReader, FrameWriter, condition};
use warren_client_layer::connection::{CloseReason, Connection, Event};
use warren_client_layer::driver::{Buffers, Driver, HeartbeatIntervals, Input, Lost, StateMachine};
use warren_client_layer::handshake::Handshake;

use crate::Amqp10Server;
use crate::fault::Fault;
use crate::link::{Input as LinkInput, Link};
use crate::session::Session;
use crate::transactions::Transactions;
use end::End;
use handshake::Opened;
pub(crate) use order::Delays;
use order::Order;

/// No delivery is added to an output buffer of this size. Otherwise one flow could load the spooled messages of all links.
const MAX_BUFFERED: usize = 8 << 20;

/// The output of a connection, and the other state that its links share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) frames: FrameWriter,
    /// A buffer for the first sections of a delivery.
    pub(crate) head: BytesMut,
    /// Whether a delivery of this turn waits for its session's window.
    pub(crate) has_new_backlog: bool,
    /// Whether the output buffer was full at the end of the previous turn.
    was_full: bool,
    /// The session and the handle of the link that has each channel.
    pub(crate) links: FxHashMap<u16, (u16, u32)>,
    /// The number of links on which the client publishes.
    pub(crate) publishers: usize,
    /// Whether publishers get no credit because of an alarm.
    pub(crate) has_alarm: bool,
    /// The client's container ID, which is the client ID in JMS.
    pub(crate) container_id: Bytes,
    pub(crate) transactions: Transactions,
    pub(crate) order: Order,
    /// Set when a management request has deleted a queue, until the publishers have checked their targets.
    pub(crate) has_deleted_queue: bool,
    /// An access token that the client has sent and that has yet to be verified.
    pub(crate) token: Option<Bytes>,
}

impl Shared {
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.frames.len() >= MAX_BUFFERED
    }
}

/// A connection's input and output.
pub(crate) struct Wire {
    frames: FrameReader,
    out: Shared,
}

impl Buffers for Wire {
    fn input(&mut self) -> &mut BytesMut {
        self.frames.buffer()
    }

    fn unread(&mut self) -> &mut BytesMut {
        self.frames.unread()
    }

    fn shrink_output(&mut self) {
        self.out.frames.shrink();
        self.out.head = BytesMut::new();
    }

    fn output(&mut self) -> &mut impl Buf {
        &mut self.out.frames
    }
}

/// An open connection.
pub(crate) struct Client {
    wire: Wire,
    connection: Connection,
    /// The sessions by their channel number, which is the same in both directions.
    sessions: FxHashMap<u16, Session>,
    /// The next frame, if it waits for [earlier commands](order).
    delayed: Option<Box<Frame>>,
    /// See [`Opened::keepalive`].
    keepalive: Duration,
}

/// Performs the handshake. Returns `None` after a client was rejected or has disconnected.
pub(crate) async fn open(
    server: Arc<Amqp10Server>,
    mut driver: Driver,
    handshake: Handshake,
) -> Option<(Driver, Box<Client>)> {
    let settings = &server.settings;
    let mut wire = Wire { frames: FrameReader::new(settings.tuning.frame_max), out: Shared::default() };
    let negotiated = handshake.with_timeout(handshake::negotiate(&server, &mut driver, &mut wire, &handshake)).await?;
    let Ok(Opened { mut connection, keepalive, open }) = negotiated else {
        driver.close(&mut wire, handshake.clients().settings().close_timeout).await;
        return None;
    };
    // The handshake's timeout must not cancel this, because only closing the connection releases the lock.
    let locked = crate::jms::lock_client_id(&mut connection.context, &open).await;
    handshake::answer(settings, &mut wire, &handshake, locked.is_ok());
    let client = Box::new(Client { wire, connection, sessions: FxHashMap::default(), delayed: None, keepalive });
    let Err(fault) = locked else { return Some((driver, client)) };
    client.close(driver, fault.into()).await;
    None
}

impl StateMachine for Client {
    type Buffers = Wire;
    type Work = Infallible;
    type End = End;

    fn sources(&mut self) -> (&mut Connection, &mut Wire, impl Future<Output = Infallible> + Send) {
        (&mut self.connection, &mut self.wire, std::future::pending())
    }

    fn may_read(&self) -> bool {
        self.delayed.is_none() && self.connection.may_read()
    }

    fn deadline(&self) -> Option<Instant> {
        let frame = self.delayed.as_ref().filter(|_| !self.connection.is_paused())?;
        Some(self.wire.out.order.delay(&frame.body).unwrap_or_else(Instant::now))
    }

    fn heartbeats(&self) -> HeartbeatIntervals {
        let receive = Duration::from_secs(self.connection.context.info().tuning.heartbeat.into());
        HeartbeatIntervals { send: self.keepalive, receive }
    }

    fn on_input(&mut self, input: Input<Infallible>) -> Result<(), End> {
        match input {
            Input::Read(_) => self.on_frames()?,
            Input::Event(event) => self.on_event(event)?,
            Input::Heartbeat => self.wire.out.frames.heartbeat(),
            Input::Lost(Lost::MissedHeartbeats) => {
                return Err(Fault::connection(condition::RESOURCE_LIMIT_EXCEEDED, "idle timeout expired").into());
            }
            Input::Lost(lost) => return Err(End::Lost(lost)),
            Input::Written | Input::Deadline => {}
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<(), End> {
        if std::mem::take(&mut self.wire.out.has_deleted_queue) {
            self.with_each_link(|| LinkInput::QueueDeleted)?;
        }
        if self.delayed.as_ref().is_some_and(|frame| self.wire.out.order.delay(&frame.body).is_none()) {
            self.on_frames()?;
        }
        self.send_confirms()?;
        if self.wire.out.was_full && !self.wire.out.is_full() {
            for session in self.sessions.values_mut() {
                session.resume(&mut self.connection.context, &mut self.wire.out)?;
            }
        }
        self.wire.out.was_full = self.wire.out.is_full();
        if std::mem::take(&mut self.wire.out.has_new_backlog) {
            let spool = self.connection.context.claim_spool();
            self.sessions.values_mut().for_each(|session| session.spool_backlog(spool));
            self.wire.out.head = BytesMut::new();
        }
        Ok(self.renew_token()?)
    }

    fn finish(self: Box<Self>, driver: Driver, end: End) -> impl Future<Output = ()> + Send {
        self.close(driver, end)
    }
}

impl Client {
    fn on_event(&mut self, event: Event) -> Result<(), End> {
        match event {
            Event::Queues(events) => self.on_queue_events(events)?,
            Event::Proposal(result) => self.with_link(result.channel, LinkInput::Proposal(result))?,
            Event::DirectReply(reply) => self.with_link(reply.channel, LinkInput::DirectReply(reply))?,
            // An alarm withdraws credit instead of blocking the connection, so there is nothing to probe.
            Event::Alarm | Event::Probe => self.on_frames()?,
            Event::TokenRenewed(Ok(())) => {
                self.with_each_link(|| LinkInput::CheckTimeouts)?;
                self.on_frames()?;
            }
            Event::TokenRenewed(Err(_)) => {
                return Err(
                    Fault::connection(condition::UNAUTHORIZED_ACCESS, "the new access token was refused").into()
                );
            }
            Event::Tick | Event::CheckTimeouts => self.with_each_link(|| LinkInput::CheckTimeouts)?,
            Event::BarrierTimeout => self.with_each_link(|| LinkInput::PollBarrier)?,
            Event::Idle => {
                self.wire.frames.shrink();
                self.wire.out.frames.shrink();
                self.wire.out.head = BytesMut::new();
            }
            Event::Report(request) => {
                let channels = self.sessions.values().flat_map(Session::links).map(Link::channel);
                self.connection.send_session_report(
                    request,
                    channels,
                    self.sessions.values().map(Session::report).collect(),
                );
            }
            // Applications recognize RabbitMQ's texts.
            Event::Close(CloseReason::TokenExpired) => {
                return Err(Fault::connection(condition::UNAUTHORIZED_ACCESS, "credential expired").into());
            }
            Event::Close(reason) => {
                let text = format!("Connection forced: {reason}");
                return Err(Fault::connection(condition::CONNECTION_FORCED, text).into());
            }
        }
        Ok(())
    }

    fn update_alarm(&mut self) -> Result<(), Fault> {
        let has_alarm = self.connection.stops_publishers();
        if std::mem::replace(&mut self.wire.out.has_alarm, has_alarm) != has_alarm {
            self.with_each_link(|| LinkInput::Confirm)?;
        }
        Ok(())
    }

    /// Passwords do not expire, so as in RabbitMQ a new one is not verified. The links are authorized again.
    #[inline]
    fn renew_token(&mut self) -> Result<(), Fault> {
        if self.wire.out.token.take().is_some_and(|token| !self.connection.renew_token(token)) {
            self.with_each_link(|| LinkInput::CheckTimeouts)?;
        }
        Ok(())
    }
}

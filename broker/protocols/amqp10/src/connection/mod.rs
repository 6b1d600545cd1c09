//! Runs a connection in turns. A turn processes one read or a batch of events, and ends with one batch of requests to
//! the shards and one vectored write to the client.

mod dispatch;
mod end;
mod handshake;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rustc_hash::FxHashMap;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use warren_amqp10::{FrameReader, FrameWriter, condition};
use warren_client_layer::connection::{CloseReason, Connection, Event, Heartbeat};
use warren_client_layer::handshake::Handshake;
use warren_client_layer::net::Socket;

use crate::Amqp10Server;
use crate::fault::Fault;
use crate::link::{Input as LinkInput, Link};
use crate::session::Session;
use crate::transactions::Transactions;
use end::End;
use handshake::Opened;

/// The output of a connection, and the other state that its links share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) frames: FrameWriter,
    /// A buffer for the first sections of a delivery.
    pub(crate) head: BytesMut,
    /// The session and the handle of the link that has each channel.
    pub(crate) links: FxHashMap<u16, (u16, u32)>,
    /// The number of links on which the client publishes.
    pub(crate) publishers: usize,
    /// Whether publishers get no credit because of an alarm.
    pub(crate) has_alarm: bool,
    /// The client's container ID, which is the client ID in JMS.
    pub(crate) container_id: Bytes,
    pub(crate) transactions: Transactions,
    /// An access token that the client has sent and that has yet to be verified.
    pub(crate) token: Option<Bytes>,
}

/// A socket with its input and output.
struct Wire {
    socket: Socket,
    frames: FrameReader,
    out: Shared,
}

/// An open connection.
struct Client {
    wire: Wire,
    connection: Connection,
    /// The sessions by their channel number, which is the same in both directions.
    sessions: FxHashMap<u16, Session>,
    /// Detects a silent client; `None` if the node has no idle timeout.
    heartbeat: Option<Heartbeat>,
    /// When the client needs a frame; `None` if it has no idle timeout.
    keepalive: Option<Interval>,
}

/// The input that starts a turn.
enum Input {
    Read(io::Result<usize>),
    Written(io::Result<usize>),
    Event(Event),
    Keepalive,
}

/// Serves a connection from its protocol header until it is closed.
pub(crate) async fn serve(server: Arc<Amqp10Server>, socket: Socket, handshake: Handshake) {
    // The first and last steps are boxed so that the task of an open connection does not reserve memory for them.
    let opened = Box::pin(Client::open(server, socket, handshake)).await;
    if let Some(mut client) = opened {
        let Err(end) = client.run_turns().await;
        Box::pin(client.finish(end)).await;
    }
}

impl Client {
    async fn open(server: Arc<Amqp10Server>, socket: Socket, handshake: Handshake) -> Option<Box<Self>> {
        let settings = &server.settings;
        let mut wire = Wire { socket, frames: FrameReader::new(settings.tuning.frame_max), out: Shared::default() };
        let negotiated = handshake.with_timeout(handshake::negotiate(&server, &mut wire, &handshake)).await?;
        let Ok(Opened { mut connection, keepalive, open }) = negotiated else {
            wire.shut_down(handshake.clients().settings().close_timeout).await;
            return None;
        };
        // The handshake's timeout must not cancel this, because only closing the connection releases the lock.
        let locked = crate::jms::lock_client_id(&mut connection.context, &open).await;
        handshake::answer(settings, &mut wire, &handshake, locked.is_ok());
        let keepalive = keepalive.map(|period| {
            let mut interval = tokio::time::interval_at(Instant::now() + period, period);
            interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
            interval
        });
        let heartbeat = (settings.tuning.heartbeat > 0).then(Heartbeat::default);
        let client = Box::new(Self { wire, connection, sessions: FxHashMap::default(), heartbeat, keepalive });
        let Err(fault) = locked else { return Some(client) };
        drop(handshake);
        client.finish(fault.into()).await;
        None
    }

    async fn run_turns(&mut self) -> Result<Infallible, End> {
        // The client may have sent frames together with `open`.
        self.on_frames()?;
        loop {
            self.end_turn()?;
            match self.next_input().await {
                Input::Read(Ok(0)) => return Err(End::Lost("client unexpectedly closed TCP connection".to_owned())),
                Input::Read(Ok(bytes)) => {
                    self.connection.on_read(bytes);
                    self.heartbeat.iter_mut().for_each(Heartbeat::on_read);
                    self.on_frames()?;
                }
                Input::Written(Ok(0)) => return Err(End::Lost(io::ErrorKind::WriteZero.to_string())),
                Input::Written(Ok(bytes)) => self.connection.on_written(bytes),
                Input::Read(Err(error)) | Input::Written(Err(error)) => return Err(End::Lost(error.to_string())),
                Input::Event(event) => self.on_event(event)?,
                Input::Keepalive if self.wire.out.frames.is_empty() => self.wire.out.frames.heartbeat(),
                Input::Keepalive => {}
            }
        }
    }

    async fn next_input(&mut self) -> Input {
        let Self { wire: Wire { socket, frames, out }, connection, keepalive, .. } = self;
        let (may_read, out) = (connection.may_read(), &mut out.frames);
        // The socket usually accepts a turn's output immediately, which saves polling the other sources.
        if !out.is_empty() {
            tokio::select! {
                biased;
                written = socket.writer.write_buf(out) => return Input::Written(written),
                () = std::future::ready(()) => {}
            }
        }
        let has_output = !out.is_empty();
        tokio::select! {
            read = socket.reader.read_buf(frames.buffer()), if may_read => Input::Read(read),
            event = connection.next_event() => Input::Event(event),
            written = socket.writer.write_buf(out), if has_output => Input::Written(written),
            Some(_) = async { Some(keepalive.as_mut()?.tick().await) } => Input::Keepalive,
        }
    }

    fn on_event(&mut self, event: Event) -> Result<(), End> {
        match event {
            Event::Queues(events) => self.on_queue_events(events)?,
            Event::Proposal(result) => self.with_link(result.channel, LinkInput::Proposal(result))?,
            Event::DirectReply(reply) => self.on_direct_replies(reply)?,
            // An alarm withdraws credit instead of blocking the connection, so there is nothing to probe.
            Event::Alarm | Event::Probe => self.update_alarm()?,
            Event::TokenRenewed(Ok(())) => {
                self.with_each_link(|| LinkInput::Reauthorize)?;
                self.on_frames()?;
            }
            Event::TokenRenewed(Err(_)) => {
                return Err(
                    Fault::connection(condition::UNAUTHORIZED_ACCESS, "the new access token was refused").into()
                );
            }
            Event::Tick => {
                self.with_each_link(|| LinkInput::CheckTimeouts)?;
                if self.heartbeat.as_mut().is_some_and(|heartbeat| heartbeat.has_expired(self.connection.may_read())) {
                    return Err(Fault::connection(condition::RESOURCE_LIMIT_EXCEEDED, "idle timeout expired").into());
                }
            }
            Event::CheckTimeouts => self.with_each_link(|| LinkInput::CheckTimeouts)?,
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
            Event::Close(reason @ CloseReason::TokenExpired) => {
                return Err(Fault::connection(condition::UNAUTHORIZED_ACCESS, reason).into());
            }
            Event::Close(reason) => return Err(Fault::connection(condition::CONNECTION_FORCED, reason).into()),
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

    fn end_turn(&mut self) -> Result<(), Fault> {
        self.send_confirms()?;
        self.renew_token();
        self.connection.end_turn(self.wire.out.frames.len());
        Ok(())
    }

    /// Passwords do not expire, so as in RabbitMQ their renewal succeeds without effect.
    #[inline]
    fn renew_token(&mut self) {
        if let Some(token) = self.wire.out.token.take() {
            self.connection.renew_token(token);
        }
    }
}

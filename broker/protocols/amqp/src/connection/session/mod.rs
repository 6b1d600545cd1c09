//! The state machine of an open connection.

mod channels;
mod end;

use std::convert::Infallible;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use tracing::debug;
use warren_amqp::{Arguments, Frame, Method, Payload, ReplyCode, ShortStr, connection};
use warren_client_layer::connection::{AlarmNotice, CloseReason, Connection, Event};
use warren_client_layer::driver::{Driver, HeartbeatIntervals, Input, StateMachine};

use super::Wire;
use super::handshake::Capabilities;
use crate::fault::Fault;
use channels::Slot;
use end::End;

/// The socket is not read while deferred commands retain this many bytes.
const DEFERRED_BUDGET: usize = 1 << 20;

/// An open connection.
pub(super) struct Session {
    wire: Wire,
    connection: Connection,
    channels: FxHashMap<u16, Slot>,
    /// The memory that the deferred commands of all channels retain, in bytes.
    deferred_bytes: usize,
    /// Whether the client accepts `connection.blocked`.
    notifies_blocked: bool,
    /// Set once the client has sent `connection.close`: how long to wait for its earlier commands.
    close_deadline: Option<Instant>,
}

impl StateMachine for Session {
    type Buffers = Wire;
    type Work = Infallible;
    type End = End;

    fn sources(&mut self) -> (&mut Connection, &mut Wire, impl Future<Output = Infallible> + Send) {
        (&mut self.connection, &mut self.wire, std::future::pending())
    }

    fn may_read(&self) -> bool {
        self.close_deadline.is_none() && self.deferred_bytes < DEFERRED_BUDGET && self.connection.may_read()
    }

    fn heartbeats(&self) -> HeartbeatIntervals {
        HeartbeatIntervals::symmetric(self.connection.context.info().tuning.heartbeat)
    }

    fn deadline(&self) -> Option<Instant> {
        self.close_deadline
    }

    fn deferred_bytes(&self) -> usize {
        self.deferred_bytes
    }

    fn on_input(&mut self, input: Input<Infallible>) -> Result<(), End> {
        match input {
            Input::Read(_) => self.on_frames()?,
            Input::Event(event) => self.on_event(event)?,
            Input::Heartbeat => self.wire.out.frames.heartbeat(),
            Input::Lost(lost) => return Err(End::Lost(lost)),
            Input::Written | Input::Deadline => {}
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<(), End> {
        self.send_confirms();
        self.send_alarm_notice();
        if self.may_close() { Err(End::ByClient) } else { Ok(()) }
    }

    fn finish(self: Box<Self>, driver: Driver, end: End) -> impl Future<Output = ()> + Send {
        self.close(driver, end)
    }
}

impl Session {
    pub(super) fn new(mut wire: Wire, connection: Connection, capabilities: Capabilities) -> Self {
        wire.out.frame_max = connection.context.info().tuning.frame_max;
        wire.out.notifies_cancel = capabilities.consumer_cancel_notify;
        Self {
            wire,
            connection,
            channels: FxHashMap::default(),
            deferred_bytes: 0,
            notifies_blocked: capabilities.connection_blocked,
            close_deadline: None,
        }
    }

    fn on_event(&mut self, event: Event) -> Result<(), End> {
        match event {
            Event::Queues(events) => self.on_queue_events(events)?,
            Event::Proposal(result) => self.on_proposal(result)?,
            Event::DirectReply(reply) => self.on_direct_reply(reply),
            Event::Alarm => {
                self.send_alarm_notice();
                self.on_frames()?;
            }
            Event::Probe => {}
            Event::TokenRenewed(Ok(())) => {
                self.on_secret_updated()?;
                self.on_frames()?;
            }
            Event::TokenRenewed(Err(_)) => {
                let fault = Fault::not_allowed("New secret was refused by one of the backends");
                return Err(fault.in_method(connection::UpdateSecret::ID).into());
            }
            Event::Tick | Event::CheckTimeouts => self.check_timeouts()?,
            Event::BarrierTimeout => self.poll_barriers()?,
            Event::Idle => {
                self.wire.frames.rest();
                self.wire.out.shrink();
            }
            Event::Report(request) => {
                let channels = self.channels.values().filter_map(Slot::as_open);
                self.connection.send_report(request, channels.map(|channel| &channel.inner));
            }
            // A client that is closing the connection itself receives its `connection.close-ok`.
            Event::Close(CloseReason::Forced(_) | CloseReason::Redirected(_)) if self.close_deadline.is_some() => {}
            Event::Close(reason) => {
                let end = if matches!(reason, CloseReason::Redirected(_)) { End::Redirected } else { End::Fault };
                return Err(end(Fault::new(ReplyCode::ConnectionForced, reason)));
            }
        }
        Ok(())
    }

    /// Whether the client has sent `connection.close` and its earlier commands have completed.
    fn may_close(&self) -> bool {
        self.close_deadline
            .is_some_and(|deadline| Instant::now() >= deadline || !self.channels.values().any(Slot::is_waiting))
    }

    /// Processes the buffered frames. As in RabbitMQ, an alarm blocks the connection at its first content header.
    fn on_frames(&mut self) -> Result<(), Fault> {
        while self.close_deadline.is_none() && !self.connection.is_paused() {
            // Any other client may have to be blocked between the header and the body.
            if self.connection.is_unmetered_publisher()
                && let Some((channel, publish)) = self.wire.frames.next_publish()
            {
                self.on_publish(channel, publish)?;
                continue;
            }
            let Some(Frame { channel, payload }) = self.wire.frames.next_frame()? else { break };
            if channel == 0 {
                self.on_connection_frame(payload)?;
                continue;
            }
            if let Payload::Header(header) = &payload {
                let open = || self.channels.get(&channel).and_then(Slot::as_open);
                self.connection.mark_publish(|ctx| open().is_some_and(|it| it.frees_memory(ctx, &header.properties)));
            }
            self.on_channel_frame(channel, payload)?;
        }
        Ok(())
    }

    fn on_connection_frame(&mut self, payload: Payload) -> Result<(), Fault> {
        match payload {
            Payload::Heartbeat => {}
            Payload::Method(Method::ConnectionClose(close)) => {
                debug!(code = close.reply_code, text = %close.reply_text, "the client is closing the connection");
                self.close_deadline = Some(Instant::now() + self.connection.context.settings().close_timeout);
            }
            Payload::Method(Method::ConnectionUpdateSecret(update)) => {
                // Passwords do not expire, so as in RabbitMQ a new one is not verified.
                if !self.connection.renew_token(update.new_secret) {
                    self.on_secret_updated()?;
                }
            }
            Payload::Method(method) => {
                return Err(
                    Fault::channel_error("unexpected method in connection state running").in_method(method.id())
                );
            }
            Payload::Header(_) | Payload::Body(_) => return Err(Fault::unexpected_frame("content on channel 0")),
        }
        Ok(())
    }

    /// Confirms the update, and closes the channels whose consumers have lost their permission.
    fn on_secret_updated(&mut self) -> Result<(), Fault> {
        self.wire.out.send(0, &connection::UpdateSecretOk);
        self.check_timeouts()
    }

    fn send_alarm_notice(&mut self) {
        match self.connection.take_alarm_notice().filter(|_| self.notifies_blocked) {
            Some(AlarmNotice::Blocked(reason)) => {
                self.wire.out.send(0, &connection::Blocked { reason: ShortStr::truncated(&reason) });
            }
            Some(AlarmNotice::Unblocked) => self.wire.out.send(0, &connection::Unblocked),
            None => {}
        }
    }
}

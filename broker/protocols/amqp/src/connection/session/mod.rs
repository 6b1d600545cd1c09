//! Runs an open connection in turns. A turn processes one read or a batch of events, and ends with one batch of requests
//! to the shards and one vectored write to the client.

mod channels;
mod end;

use std::convert::Infallible;
use std::io;

use rustc_hash::FxHashMap;
use tokio::io::AsyncReadExt;
use tokio::time::Instant;
use tracing::debug;
use warren_amqp::{Arguments, Frame, Method, OutBuffer, Payload, ReplyCode, ShortStr, connection};
use warren_client_layer::connection::{
    AlarmNotice, CloseReason, Connection, Event, Heartbeat, LEFT_WHILE_BLOCKED, sleep_until,
};

use super::Wire;
use super::handshake::Capabilities;
use crate::fault::Fault;
use crate::output::Output;
use channels::Slot;
use end::End;

/// The socket is not read while deferred commands retain this many bytes.
const DEFERRED_BUDGET: usize = 1 << 20;

/// An open connection.
pub(super) struct Session {
    wire: Wire,
    out: Output,
    connection: Connection,
    channels: FxHashMap<u16, Slot>,
    /// The memory that the deferred commands of all channels retain, in bytes.
    deferred_bytes: usize,
    /// `None` if heartbeats are disabled.
    heartbeat: Option<Heartbeat>,
    /// Whether the client accepts `connection.blocked`.
    notifies_blocked: bool,
    /// Set once the client has sent `connection.close`: how long to wait for its earlier commands.
    close_deadline: Option<Instant>,
}

/// The input that starts a turn.
enum Input {
    Read(io::Result<usize>),
    Written(io::Result<usize>),
    Event(Event),
    CloseDeadline,
}

impl Session {
    pub(super) fn new(wire: Wire, connection: Connection, capabilities: Capabilities) -> Self {
        let tuning = connection.context.info().tuning;
        let notifies_cancel = capabilities.consumer_cancel_notify;
        Self {
            wire,
            out: Output { frames: OutBuffer::new(), frame_max: tuning.frame_max, notifies_cancel },
            connection,
            channels: FxHashMap::default(),
            deferred_bytes: 0,
            heartbeat: (tuning.heartbeat > 0).then(Heartbeat::default),
            notifies_blocked: capabilities.connection_blocked,
            close_deadline: None,
        }
    }

    pub(super) async fn run(mut self: Box<Self>) {
        let Err(end) = self.run_turns().await;
        // Boxed so that the task of an open connection does not reserve memory for closing it.
        Box::pin(self.finish(end)).await;
    }

    async fn run_turns(&mut self) -> Result<Infallible, End> {
        self.out.send(0, &connection::OpenOk::default());
        // The client may have sent frames together with `connection.open`.
        self.on_frames()?;
        loop {
            self.end_turn();
            if self.may_close() {
                return Err(End::ByClient);
            }
            match self.next_input().await {
                Input::Read(Ok(0)) => return Err(End::Lost("client unexpectedly closed TCP connection".to_owned())),
                Input::Read(Ok(bytes)) => {
                    self.connection.on_read(bytes);
                    self.heartbeat.iter_mut().for_each(Heartbeat::on_read);
                    self.on_frames()?;
                }
                Input::Written(Ok(bytes)) => self.connection.on_written(bytes),
                Input::Read(Err(error)) | Input::Written(Err(error)) => return Err(End::Lost(error.to_string())),
                Input::Event(event) => self.on_event(event)?,
                Input::CloseDeadline => {}
            }
        }
    }

    async fn next_input(&mut self) -> Input {
        let may_read = self.may_read();
        let Self { wire: Wire { socket, frames }, out, connection, close_deadline, .. } = self;
        // The socket usually accepts a turn's output immediately, which saves polling the other sources.
        if !out.frames.is_empty() {
            tokio::select! {
                biased;
                written = out.write(&mut socket.writer) => return Input::Written(written),
                () = std::future::ready(()) => {}
            }
        }
        tokio::select! {
            read = socket.reader.read_buf(frames.buffer()), if may_read => Input::Read(read),
            event = connection.next_event() => Input::Event(event),
            written = out.write(&mut socket.writer), if !out.frames.is_empty() => Input::Written(written),
            () = sleep_until(*close_deadline) => Input::CloseDeadline,
        }
    }

    fn on_event(&mut self, event: Event) -> Result<(), End> {
        match event {
            Event::Queues(events) => self.on_queue_events(events)?,
            Event::Proposal(result) => self.on_proposal(result)?,
            Event::DirectReply(reply) => self.on_direct_replies(reply),
            Event::Alarm => {
                self.send_alarm_notice();
                self.on_frames()?;
            }
            Event::Probe if self.wire.socket.reader.is_disconnected() => {
                return Err(End::Lost(LEFT_WHILE_BLOCKED.to_owned()));
            }
            Event::Probe => {}
            Event::TokenRenewed(Ok(())) => {
                self.out.send(0, &connection::UpdateSecretOk);
                self.on_frames()?;
            }
            Event::TokenRenewed(Err(_)) => {
                let fault = Fault::not_allowed("New secret was refused by one of the backends");
                return Err(fault.in_method(connection::UpdateSecret::ID).into());
            }
            Event::Tick => {
                self.check_timeouts()?;
                self.check_heartbeat()?;
            }
            Event::CheckTimeouts => self.check_timeouts()?,
            Event::BarrierTimeout => self.poll_barriers()?,
            Event::Idle => {
                self.wire.frames.rest();
                self.out.shrink();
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

    fn may_read(&self) -> bool {
        self.close_deadline.is_none() && self.deferred_bytes < DEFERRED_BUDGET && self.connection.may_read()
    }

    /// Whether the client has sent `connection.close` and its earlier commands have completed.
    fn may_close(&self) -> bool {
        self.close_deadline
            .is_some_and(|deadline| Instant::now() >= deadline || !self.channels.values().any(Slot::is_waiting))
    }

    fn end_turn(&mut self) {
        let ctx = &mut self.connection.context;
        while let Some(number) = ctx.next_confirming_channel() {
            if let Some(Slot::Open(channel)) = self.channels.get_mut(&number) {
                channel.send_confirms(ctx, &mut self.out);
            }
        }
        self.send_alarm_notice();
        self.connection.end_turn(self.out.frames.len());
    }

    /// Processes the buffered frames. As in RabbitMQ, an alarm blocks the connection at its first content header.
    fn on_frames(&mut self) -> Result<(), Fault> {
        while self.close_deadline.is_none() && !self.connection.is_paused() {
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
                // Passwords do not expire, so as in RabbitMQ their update succeeds without effect.
                if !self.connection.renew_token(update.new_secret) {
                    self.out.send(0, &connection::UpdateSecretOk);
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

    fn send_alarm_notice(&mut self) {
        match self.connection.take_alarm_notice().filter(|_| self.notifies_blocked) {
            Some(AlarmNotice::Blocked(reason)) => {
                self.out.send(0, &connection::Blocked { reason: ShortStr::truncated(&reason) });
            }
            Some(AlarmNotice::Unblocked) => self.out.send(0, &connection::Unblocked),
            None => {}
        }
    }

    fn check_heartbeat(&mut self) -> Result<(), End> {
        let is_reading = self.may_read();
        let Some(heartbeat) = &mut self.heartbeat else { return Ok(()) };
        if heartbeat.is_due(self.connection.bytes_sent()) && self.out.frames.is_empty() {
            self.out.frames.heartbeat();
        }
        if heartbeat.has_expired(is_reading) {
            return Err(End::Lost("missed heartbeats from client".to_owned()));
        }
        Ok(())
    }
}

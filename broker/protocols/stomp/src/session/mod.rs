//! Runs an open connection in turns. A turn processes one read or a batch of events, and ends with one batch of requests
//! to the shards and one write to the client.

mod commands;
mod send;
mod sink;
mod steps;
mod transactions;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use tokio::io::AsyncReadExt;
use tokio::time::Instant;
use tracing::{info, warn};
use warren_amqp::ReplyCode;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::Channel;
use warren_client_layer::connection::{Connection, Event, LEFT_WHILE_BLOCKED};
use warren_client_layer::context::{Context, QueueEvents};
use warren_stomp::{Command, Frame};

use crate::StompServer;
use crate::fault::Fault;
use crate::handshake::Opened;
use crate::heartbeats::{Direction, Heartbeats};
use crate::receipts::Receipts;
use crate::subscriptions::Subscriptions;
use crate::wire::{self, Wire};
use send::Targets;
use sink::{Encoder, State};
use steps::Step;
use transactions::Transactions;

/// The channel of all subscriptions, and of the publishes outside transactions.
pub(crate) const MAIN_CHANNEL: u16 = 1;
/// The channel that commits transactions, because a channel with confirms cannot.
const COMMIT_CHANNEL: u16 = 2;
/// The socket is not read while receipts retain this many bytes.
const RECEIPT_BUDGET: usize = 4 << 20;
/// The maximum number of event batches in one turn.
const MAX_BATCHES_PER_TURN: usize = 64;

/// An open connection.
pub(crate) struct Session {
    wire: Wire,
    connection: Connection,
    main: Channel,
    /// Opened for the first commit that publishes.
    committer: Option<Box<Channel>>,
    state: State,
    /// The frame whose steps are running.
    current: Option<Frame>,
    targets: Targets,
    transactions: Transactions,
    heartbeats: Heartbeats,
    /// Set once `DISCONNECT` was processed, with its receipt.
    disconnect: Option<Option<Vec<u8>>>,
}

/// The input that starts a turn.
enum Input {
    Read(io::Result<usize>),
    Written(io::Result<usize>),
    Event(Event),
    Heartbeat(Direction),
}

/// Why a connection ends.
enum End {
    /// The socket is closed, or the client has missed its heartbeats.
    Lost(String),
    /// The client sent `DISCONNECT`.
    ByClient,
    Fault(Fault),
}

impl From<Fault> for End {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl Session {
    pub(crate) fn new(server: Arc<StompServer>, wire: Wire, opened: Opened) -> Self {
        let Opened { connection, channel, session, intervals, first } = opened;
        let state = State {
            server,
            subscriptions: Subscriptions::new(session, wire.out.version),
            receipts: Receipts::default(),
            steps: VecDeque::new(),
            declared: String::new(),
        };
        Self {
            wire,
            connection,
            main: channel,
            committer: None,
            state,
            current: first,
            targets: Targets::default(),
            transactions: Transactions::default(),
            heartbeats: Heartbeats::new(intervals),
            disconnect: None,
        }
    }

    pub(crate) async fn run(mut self: Box<Self>) {
        let (Ok(end) | Err(end)) = self.run_turns().await;
        // Boxed so that the task of an open connection does not reserve memory for closing it.
        Box::pin(self.finish(end)).await;
    }

    async fn run_turns(&mut self) -> Result<End, End> {
        self.main.enable_confirms().map_err(Fault::from)?;
        self.state.steps.extend(self.current.is_some().then_some(Step::Translate));
        loop {
            let result = self.advance();
            // Receipts that are due precede an error.
            self.end_turn()?;
            result?;
            if self.disconnect.is_some() && self.state.receipts.is_settled() {
                return Ok(End::ByClient);
            }
            match self.next_input().await {
                Input::Read(Ok(0)) if self.disconnect.is_some() => {
                    // Without the confirms, there is no receipt to give.
                    self.disconnect = Some(None);
                    return Ok(End::ByClient);
                }
                Input::Read(Ok(0)) => return Err(End::Lost("client unexpectedly closed the connection".to_owned())),
                Input::Read(Ok(bytes)) => {
                    self.connection.on_read(bytes);
                    self.heartbeats.traffic.on_read();
                    if self.disconnect.is_some() {
                        self.wire.frames = warren_stomp::FrameReader::new(0);
                    }
                }
                Input::Written(Ok(bytes)) => self.connection.on_written(bytes),
                Input::Read(Err(error)) | Input::Written(Err(error)) => return Err(End::Lost(error.to_string())),
                Input::Event(Event::Probe) if self.wire.socket.reader.is_disconnected() => {
                    return Err(End::Lost(LEFT_WHILE_BLOCKED.to_owned()));
                }
                Input::Event(event) => self.on_event(event)?,
                Input::Heartbeat(direction) => self.on_heartbeat(&direction)?,
            }
        }
    }

    async fn next_input(&mut self) -> Input {
        let may_read = self.may_read();
        let Self { wire: Wire { socket, frames, out }, connection, heartbeats, .. } = self;
        // The socket usually accepts a turn's output immediately, which saves polling the other sources.
        if !out.is_empty() {
            tokio::select! {
                biased;
                written = wire::write(&mut socket.writer, out) => return Input::Written(written),
                () = std::future::ready(()) => {}
            }
        }
        tokio::select! {
            read = socket.reader.read_buf(frames.buffer()), if may_read => Input::Read(read),
            event = connection.next_event() => Input::Event(event),
            written = wire::write(&mut socket.writer, out), if !out.is_empty() => Input::Written(written),
            direction = heartbeats.tick() => Input::Heartbeat(direction),
        }
    }

    /// Whether the current operation of a channel waits for a queue or the catalog.
    fn is_waiting(&self) -> bool {
        self.main.is_waiting() || self.committer.as_ref().is_some_and(|channel| channel.is_waiting())
    }

    fn may_read(&self) -> bool {
        !self.is_waiting() && self.state.receipts.size() < RECEIPT_BUDGET && self.connection.may_read()
    }

    /// Runs steps, and translates further frames, until a step waits or the buffer is exhausted.
    fn advance(&mut self) -> Result<(), Fault> {
        self.targets.begin_turn();
        while !self.is_waiting() && !self.connection.is_paused() {
            if let Some(step) = self.state.steps.pop_front() {
                self.run_step(step).or_else(|fault| self.reject(fault))?;
                continue;
            }
            self.current = if self.disconnect.is_none() { self.wire.frames.next_frame()? } else { None };
            if self.current.is_none() {
                break;
            }
            self.translate().or_else(|fault| self.reject(fault))?;
        }
        Ok(())
    }

    /// Reports the failure of the current frame. Returns the fault if it closes the connection.
    #[cold]
    fn reject(&mut self, fault: Fault) -> Result<(), Fault> {
        let fault = fault.with_receipt(self.current.as_ref().and_then(|frame| frame.header("receipt")));
        // A transaction must not commit without one of its frames.
        if fault.is_fatal || self.current.as_ref().is_some_and(|frame| self.transactions.includes(frame)) {
            return Err(fault);
        }
        fault.write(&mut self.wire.out);
        Ok(())
    }

    fn end_turn(&mut self) -> Result<(), Fault> {
        while let Some(number) = self.connection.context.next_confirming_channel() {
            self.with_channel(number, |channel, ctx, sink| {
                channel.send_confirms(ctx, sink);
                Ok(())
            })?;
        }
        self.state.receipts.write_due(&mut self.wire.out)?;
        self.connection.end_turn(self.wire.out.len());
        Ok(())
    }

    /// Calls the channel with this number, if it is open.
    #[inline]
    fn with_channel(
        &mut self,
        number: u16,
        call: impl FnOnce(&mut Channel, &mut Context, &mut Encoder<'_>) -> Result<(), ChannelError>,
    ) -> Result<(), Fault> {
        let channel = if number == MAIN_CHANNEL { Some(&mut self.main) } else { self.committer.as_deref_mut() };
        let Some(channel) = channel else { return Ok(()) };
        let mut sink = Encoder { out: &mut self.wire.out, state: &mut self.state };
        call(channel, &mut self.connection.context, &mut sink).or_else(|error| self.reject(error.into()))
    }

    fn with_each_channel(
        &mut self,
        call: impl Fn(&mut Channel, &mut Context, &mut Encoder<'_>) -> Result<(), ChannelError>,
    ) -> Result<(), Fault> {
        [MAIN_CHANNEL, COMMIT_CHANNEL].into_iter().try_for_each(|number| self.with_channel(number, &call))
    }

    fn on_event(&mut self, event: Event) -> Result<(), Fault> {
        match event {
            Event::Queues(first) => {
                self.dispatch(first)?;
                for _ in 1..MAX_BATCHES_PER_TURN {
                    let Some(events) = self.connection.more_queue_events(self.wire.out.len()) else { break };
                    self.dispatch(events)?;
                }
            }
            Event::Proposal(result) => {
                self.with_channel(result.channel, |channel, ctx, sink| channel.on_proposal(ctx, sink, result))?;
            }
            Event::DirectReply(reply) => {
                self.main.on_direct_reply(&mut Encoder { out: &mut self.wire.out, state: &mut self.state }, reply);
            }
            // STOMP has no frame that announces an alarm or renews a token.
            Event::Alarm | Event::TokenRenewed(_) => {}
            Event::Probe => {}
            Event::Tick | Event::CheckTimeouts => {
                self.with_each_channel(|channel, ctx, _| channel.check_timeouts(ctx, Instant::now()))?;
            }
            Event::BarrierTimeout => self.with_each_channel(|channel, ctx, sink| channel.poll_barrier(ctx, sink))?,
            Event::Idle => {
                self.wire.frames.shrink();
                self.wire.out.shrink();
                self.targets.shrink();
                self.state.receipts.shrink();
                self.state.subscriptions.shrink();
                self.state.steps.shrink_to_fit();
            }
            Event::Report(request) => {
                self.connection.send_report(request, std::iter::once(&self.main).chain(self.committer.as_deref()));
            }
            Event::Close(reason) => return Err(Fault::of_code(ReplyCode::ConnectionForced, reason)),
        }
        Ok(())
    }

    fn dispatch(&mut self, events: QueueEvents) -> Result<(), Fault> {
        events.into_iter().try_for_each(|(number, event)| {
            self.with_channel(number, |channel, ctx, sink| channel.on_event(ctx, sink, event))
        })
    }

    fn on_heartbeat(&mut self, direction: &Direction) -> Result<(), End> {
        let (is_reading, traffic) = (self.may_read(), &mut self.heartbeats.traffic);
        match direction {
            Direction::Send if traffic.is_due(self.connection.bytes_sent()) && self.wire.out.is_empty() => {
                self.wire.out.heartbeat();
            }
            Direction::Receive if traffic.has_expired(is_reading) => {
                return Err(End::Lost("missed heartbeats from client".to_owned()));
            }
            _ => {}
        }
        Ok(())
    }

    /// Requeues the connection's messages and deletes its exclusive queues before the client is notified.
    async fn finish(self, end: End) {
        let Self { mut wire, connection, main, committer, disconnect, .. } = self;
        let timeout = connection.context.settings().close_timeout;
        let channels = std::iter::once(main).chain(committer.map(|channel| *channel)).collect();
        let mut connection = connection.close(channels, Vec::new());
        connection.wait_for_queues().await;
        match end {
            End::Lost(why) => return warn!(why, "connection lost"),
            End::ByClient => {
                info!("closed");
                if let Some(receipt) = disconnect.flatten() {
                    wire.out.frame(Command::Receipt, &[("receipt-id", &receipt)], b"");
                }
            }
            End::Fault(fault) => {
                warn!(text = fault.to_string(), "connection error");
                fault.write(&mut wire.out);
            }
        }
        connection.wait_for_cleanup().await;
        wire.shut_down(timeout).await;
    }
}

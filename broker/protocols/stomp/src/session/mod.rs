//! The state machine of an open connection.

mod commands;
mod destinations;
mod send;
mod sink;
mod steps;
mod transactions;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use tokio::time::Instant;
use tracing::{info, warn};
use warren_client_layer::ChannelError;
use warren_client_layer::channel::Channel;
use warren_client_layer::connection::{Connection, Event};
use warren_client_layer::context::Context;
use warren_client_layer::driver::{Driver, HeartbeatIntervals, Input, Lost, StateMachine};
use warren_stomp::{Command, Frame};

use crate::StompServer;
use crate::fault::Fault;
use crate::handshake::Opened;
use crate::heartbeats::Intervals;
use crate::receipts::Receipts;
use crate::subscriptions::Subscriptions;
use crate::wire::Wire;
use destinations::Declarations;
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
    /// How often that frame has started again.
    restarts: u8,
    targets: Targets,
    declarations: Declarations,
    transactions: Transactions,
    intervals: Intervals,
    /// Set once `DISCONNECT` was processed, with its receipt.
    disconnect: Option<Option<Vec<u8>>>,
}

/// Why a connection ends.
pub(crate) enum End {
    Lost(Lost),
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
            steps: VecDeque::from_iter(first.is_some().then_some(Step::Translate)),
            declared: String::new(),
            attach_receipt: None,
            is_committing: false,
        };
        Self {
            wire,
            connection,
            main: channel,
            committer: None,
            state,
            current: first,
            restarts: 0,
            targets: Targets::default(),
            declarations: Declarations::default(),
            transactions: Transactions::default(),
            intervals,
            disconnect: None,
        }
    }

    /// Whether the current operation of a channel waits for a queue or the catalog.
    fn is_waiting(&self) -> bool {
        self.main.is_waiting() || self.committer.as_ref().is_some_and(|channel| channel.is_waiting())
    }

    /// Whether the next step or frame waits for receipts. No frame is taken while a delivery waits for one, because further
    /// receipts could hold the delivery back forever.
    #[inline]
    fn awaits_receipts(&self) -> bool {
        match self.state.steps.front() {
            Some(Step::AwaitConfirms) => !self.state.receipts.is_settled(),
            Some(_) => false,
            None => self.state.holds_deliveries() && self.main.has_undelivered(),
        }
    }

    /// Runs steps, and translates further frames, until a step waits or the buffer is exhausted.
    fn run_steps(&mut self) -> Result<(), Fault> {
        self.targets.begin_turn();
        while !self.is_waiting() {
            if self.awaits_receipts() {
                self.send_receipts()?;
                if self.awaits_receipts() {
                    break;
                }
            }
            if self.connection.is_paused() && !self.state.steps.front().is_some_and(Step::ignores_alarms) {
                break;
            }
            if let Some(step) = self.state.steps.pop_front() {
                self.run_step(step)?;
                continue;
            }
            self.current = None;
            self.restarts = 0;
            let translated = match self.disconnect.is_none().then(|| self.wire.frames.next_frame()) {
                None | Some(Ok(None)) => break,
                Some(Ok(frame)) => {
                    self.current = frame;
                    self.translate()
                }
                Some(Err(error)) => Err(error.into()),
            };
            translated.unwrap_or_else(|fault| self.reject(fault));
        }
        Ok(())
    }

    /// Adds the receipt of the current frame to a fault.
    fn with_receipt(&self, fault: Fault) -> Fault {
        fault.with_receipt(self.current.as_ref().and_then(|frame| frame.header("receipt")))
    }

    /// Reports the failure of the current frame, after the receipts of the earlier ones. A client that missed those would
    /// send their messages again.
    #[cold]
    fn reject(&mut self, fault: Fault) {
        let mut fault = self.with_receipt(fault);
        // A transaction must not commit without one of its frames.
        fault.is_fatal |= self.current.as_ref().is_some_and(|frame| self.transactions.includes(frame));
        self.state.steps.push_front(Step::Fail(Box::new(fault)));
        self.state.steps.push_front(Step::AwaitConfirms);
    }

    /// Writes the receipts that are due, and then the deliveries that have waited for them.
    fn send_receipts(&mut self) -> Result<(), Fault> {
        while let Some(number) = self.connection.context.next_confirming_channel() {
            self.with_channel(number, |channel, ctx, sink| {
                channel.send_confirms(ctx, sink);
                Ok(())
            })?;
        }
        self.state.receipts.write_due(&mut self.wire.out)?;
        if !self.state.holds_deliveries() && self.main.has_undelivered() {
            let mut sink = Encoder { out: &mut self.wire.out, state: &mut self.state };
            self.main.resume(&mut self.connection.context, &mut sink);
        }
        Ok(())
    }

    /// Calls the channel with this number, if it is open.
    ///
    /// # Errors
    /// The channel has failed for another reason than the step that it was waiting for.
    #[inline]
    fn with_channel(
        &mut self,
        number: u16,
        call: impl FnOnce(&mut Channel, &mut Context, &mut Encoder<'_>) -> Result<(), ChannelError>,
    ) -> Result<(), Fault> {
        let channel = if number == MAIN_CHANNEL { Some(&mut self.main) } else { self.committer.as_deref_mut() };
        let Some(channel) = channel else { return Ok(()) };
        let was_waiting = channel.is_waiting();
        let mut sink = Encoder { out: &mut self.wire.out, state: &mut self.state };
        let Err(error) = call(channel, &mut self.connection.context, &mut sink) else { return Ok(()) };
        if !was_waiting || channel.is_waiting() {
            return Err(self.with_receipt(error.into()));
        }
        self.on_step_failed(error);
        Ok(())
    }

    fn with_each_channel(
        &mut self,
        call: impl Fn(&mut Channel, &mut Context, &mut Encoder<'_>) -> Result<(), ChannelError>,
    ) -> Result<(), Fault> {
        [MAIN_CHANNEL, COMMIT_CHANNEL].into_iter().try_for_each(|number| self.with_channel(number, &call))
    }

    fn on_event(&mut self, event: Event) -> Result<(), Fault> {
        match event {
            Event::Queues(events) => {
                for (number, event) in events {
                    self.with_channel(number, |channel, ctx, sink| channel.on_event(ctx, sink, event))?;
                }
            }
            Event::Proposal(result) => {
                self.with_channel(result.channel, |channel, ctx, sink| channel.on_proposal(ctx, sink, result))?;
            }
            Event::DirectReply(reply) => {
                self.main.on_direct_reply(&mut Encoder { out: &mut self.wire.out, state: &mut self.state }, reply);
            }
            // STOMP has no frame that announces an alarm or renews a token.
            Event::Alarm | Event::Probe | Event::TokenRenewed(_) => {}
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
            Event::Close(reason) => return Err(Fault::of_code("CONNECTION_FORCED", reason)),
        }
        Ok(())
    }
}

impl StateMachine for Session {
    type Buffers = Wire;
    type Work = Infallible;
    type End = End;

    fn sources(&mut self) -> (&mut Connection, &mut Wire, impl Future<Output = Infallible> + Send) {
        (&mut self.connection, &mut self.wire, std::future::pending())
    }

    fn may_read(&self) -> bool {
        !self.is_waiting()
            && !self.awaits_receipts()
            && self.state.receipts.size() < RECEIPT_BUDGET
            && self.connection.may_read()
    }

    fn heartbeats(&self) -> HeartbeatIntervals {
        self.intervals.into()
    }

    fn deferred_bytes(&self) -> usize {
        self.current.as_ref().map_or(0, Frame::size)
    }

    fn on_input(&mut self, input: Input<Infallible>) -> Result<(), End> {
        match input {
            Input::Read(_) if self.disconnect.is_some() => self.wire.frames = warren_stomp::FrameReader::new(0),
            Input::Event(event) => self.on_event(event).or_else(|fault| self.send_receipts().and(Err(fault)))?,
            Input::Heartbeat => self.wire.out.heartbeat(),
            Input::Lost(Lost::Closed) if self.disconnect.is_some() => {
                // Without the confirms, there is no receipt to give.
                self.disconnect = Some(None);
                return Err(End::ByClient);
            }
            Input::Lost(lost) => return Err(End::Lost(lost)),
            Input::Read(_) | Input::Written | Input::Deadline => {}
        }
        Ok(())
    }

    fn advance(&mut self) -> Result<(), End> {
        let result = self.run_steps();
        // Receipts that are due precede an error.
        self.send_receipts()?;
        result?;
        if self.disconnect.is_some() && self.state.receipts.is_settled() { Err(End::ByClient) } else { Ok(()) }
    }

    /// Requeues the connection's messages and deletes its exclusive queues before the client is notified.
    async fn finish(self: Box<Self>, driver: Driver, end: End) {
        let Self { mut wire, connection, main, committer, disconnect, .. } = *self;
        let timeout = connection.context.settings().close_timeout;
        let channels = std::iter::once(main).chain(committer.map(|channel| *channel)).collect();
        let mut connection = connection.close(channels, Vec::new());
        connection.wait_for_queues().await;
        match end {
            End::Lost(why) => return warn!(why = why.to_string(), "connection lost"),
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
        driver.close(&mut wire, timeout).await;
    }
}

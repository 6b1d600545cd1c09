//! Opens and closes a connection's channels, and dispatches their frames and events.

use tokio::time::Instant;
use tracing::info;
use warren_amqp::{Method, Payload, WholePublish, channel};
use warren_broker::delivery::direct::Reply as DirectReply;
use warren_client_layer::channel::ClosingChannel;
use warren_client_layer::context::{Context, ProposalResult, QueueEvents};

use super::Session;
use crate::channel::Channel;
use crate::fault::Fault;
use crate::output::Output;

/// The state of a channel number that is in use.
pub(super) enum Slot {
    Open(Box<Channel>),
    /// The channel waits for its queues. The client has not been notified yet.
    Closing(Box<Closing>),
    /// The broker has sent `channel.close`.
    AwaitingCloseOk,
}

pub(super) struct Closing {
    pub(super) channel: ClosingChannel,
    /// The error, if the broker closes the channel.
    fault: Option<Fault>,
    /// Whether the client has sent `channel.close`.
    is_requested: bool,
}

impl Slot {
    pub(super) fn as_open(&self) -> Option<&Channel> {
        if let Self::Open(channel) = self { Some(channel) } else { None }
    }

    /// Whether the channel waits for a queue or the catalog.
    pub(super) fn is_waiting(&self) -> bool {
        match self {
            Self::Open(channel) => channel.inner.is_waiting(),
            Self::Closing(_) => true,
            Self::AwaitingCloseOk => false,
        }
    }
}

/// Calls a channel, and applies the change in its deferred commands to the connection's total.
fn accounted<T>(total: &mut usize, channel: &mut Channel, call: impl FnOnce(&mut Channel) -> T) -> T {
    *total -= channel.deferred_bytes();
    let result = call(channel);
    *total += channel.deferred_bytes();
    result
}

impl Session {
    /// Frames that the client sent before it learned of a channel's close are discarded.
    pub(super) fn on_channel_frame(&mut self, number: u16, payload: Payload) -> Result<(), Fault> {
        match (self.channels.get_mut(&number), payload) {
            (Some(Slot::Open(channel)), payload) => {
                let ctx = &mut self.connection.context;
                let out = &mut self.wire.out;
                let result =
                    accounted(&mut self.deferred_bytes, channel, |channel| channel.on_frame(ctx, out, payload));
                if result.is_err() || channel.is_closed() {
                    return self.close_channel(number, result.err());
                }
            }
            (Some(Slot::Closing(closing)), Payload::Method(Method::ChannelClose(_))) => closing.is_requested = true,
            (Some(Slot::Closing(closing)), Payload::Method(method @ Method::ChannelOpen(_)))
                if closing.fault.is_none() =>
            {
                return Err(Fault::channel_error("second 'channel.open' seen").in_method(method.id()));
            }
            (Some(Slot::AwaitingCloseOk), Payload::Method(Method::ChannelCloseOk(_))) => {
                drop(self.channels.remove(&number))
            }
            (Some(Slot::AwaitingCloseOk), Payload::Method(Method::ChannelClose(_))) => {
                self.wire.out.send(number, &channel::CloseOk)
            }
            (Some(_), _) => {}
            (None, payload) => self.open_channel(number, payload)?,
        }
        Ok(())
    }

    /// Has the same effect as [`Self::on_channel_frame`] for each frame of the publish.
    pub(super) fn on_publish(&mut self, number: u16, publish: WholePublish) -> Result<(), Fault> {
        let ctx = &mut self.connection.context;
        match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) if channel.is_ready_for(ctx, &publish) => channel
                .publish(ctx, &mut self.wire.out, publish)
                .or_else(|fault| self.close_channel(number, Some(fault))),
            _ => publish.into_payloads().into_iter().try_for_each(|payload| self.on_channel_frame(number, payload)),
        }
    }

    fn open_channel(&mut self, number: u16, payload: Payload) -> Result<(), Fault> {
        match payload {
            Payload::Method(Method::ChannelOpen(_)) => {}
            Payload::Method(method) => {
                return Err(Fault::channel_error("expected 'channel.open'").in_method(method.id()));
            }
            Payload::Heartbeat => return Err(Fault::unexpected_frame("heartbeat frame on a channel")),
            _ => return Err(Fault::unexpected_frame("expected method frame, got non method frame instead")),
        }
        let ctx = &mut self.connection.context;
        let count = self.channels.len();
        let max = ctx.info().tuning.channel_max;
        if count >= usize::from(max) {
            return Err(Fault::not_allowed(format_args!(
                "number of channels opened ({count}) has reached the negotiated channel_max ({max})"
            )));
        }
        self.channels.insert(number, Slot::Open(Box::new(Channel::open(ctx, &mut self.wire.out, number)?)));
        self.wire.out.send(number, &channel::OpenOk::default());
        Ok(())
    }

    pub(super) fn on_queue_events(&mut self, events: QueueEvents) -> Result<(), Fault> {
        events.into_iter().try_for_each(|(number, event)| {
            if self.connection.context.must_confirm_before(&event) {
                self.send_confirms();
            }
            self.with_channel(number, event, Channel::on_event, |channel, ctx, event| channel.on_event(ctx, &event))
        })
    }

    pub(super) fn send_confirms(&mut self) {
        let ctx = &mut self.connection.context;
        while let Some(number) = ctx.next_confirming_channel() {
            if let Some(Slot::Open(channel)) = self.channels.get_mut(&number) {
                channel.send_confirms(ctx, &mut self.wire.out);
            }
        }
    }

    pub(super) fn on_proposal(&mut self, result: ProposalResult) -> Result<(), Fault> {
        self.with_channel(result.channel, result, Channel::on_proposal, |channel, ctx, result| {
            channel.on_proposal(ctx, &result)
        })
    }

    pub(super) fn on_direct_reply(&mut self, reply: DirectReply) {
        if let Some(Slot::Open(channel)) = self.channels.get_mut(&reply.channel) {
            channel.on_direct_reply(&mut self.wire.out, reply);
        }
    }

    pub(super) fn check_timeouts(&mut self) -> Result<(), Fault> {
        let now = Instant::now();
        self.with_each_channel(|channel, ctx, out| channel.check_timeouts(ctx, out, now))
    }

    pub(super) fn poll_barriers(&mut self) -> Result<(), Fault> {
        self.with_each_channel(Channel::poll_barrier)
    }

    fn with_each_channel(
        &mut self,
        call: impl Fn(&mut Channel, &mut Context, &mut Output) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let numbers: Vec<u16> = self.channels.keys().copied().collect();
        numbers.into_iter().try_for_each(|number| {
            self.with_channel(number, (), |channel, ctx, out, ()| call(channel, ctx, out), |_, _, ()| {})
        })
    }

    /// Passes an input to an open or a closing channel, and advances the channel's close. Input for any other number is
    /// dropped.
    fn with_channel<T>(
        &mut self,
        number: u16,
        input: T,
        if_open: impl FnOnce(&mut Channel, &mut Context, &mut Output, T) -> Result<(), Fault>,
        if_closing: impl FnOnce(&mut ClosingChannel, &mut Context, T),
    ) -> Result<(), Fault> {
        let ctx = &mut self.connection.context;
        let out = &mut self.wire.out;
        match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => {
                let result = accounted(&mut self.deferred_bytes, channel, |channel| if_open(channel, ctx, out, input));
                if result.is_err() || channel.is_closed() {
                    return self.close_channel(number, result.err());
                }
            }
            Some(Slot::Closing(closing)) => {
                if_closing(&mut closing.channel, ctx, input);
                self.finish_closing(number);
            }
            Some(Slot::AwaitingCloseOk) | None => {}
        }
        Ok(())
    }

    /// Closes a channel at its client's request or because of a fault. Returns a fault that closes the connection.
    fn close_channel(&mut self, number: u16, fault: Option<Fault>) -> Result<(), Fault> {
        match &fault {
            Some(fault) if fault.code.is_hard() => return Err(fault.clone()),
            Some(fault) if self.connection.context.may_log() => {
                info!(channel = number, text = fault.text, "channel error");
            }
            _ => {}
        }
        let Some(Slot::Open(mut channel)) = self.channels.remove(&number) else { return Ok(()) };
        let ctx = &mut self.connection.context;
        // A fault discards the deferred commands, but the client still awaits the reply to its close.
        let is_requested = channel.is_close_requested();
        if fault.is_none() {
            channel.send_confirms(ctx, &mut self.wire.out);
        }
        self.deferred_bytes -= channel.deferred_bytes();
        let closing = Closing { channel: channel.inner.close(ctx), fault, is_requested };
        self.channels.insert(number, Slot::Closing(Box::new(closing)));
        self.finish_closing(number);
        Ok(())
    }

    /// Notifies the client if the channel's queues have processed its close.
    fn finish_closing(&mut self, number: u16) {
        let Some(Slot::Closing(closing)) = self.channels.get(&number) else { return };
        if !closing.channel.is_closed() {
            return;
        }
        if let Some(fault) = &closing.fault {
            self.wire.out.send(number, &fault.channel_close());
        }
        if closing.is_requested {
            self.wire.out.send(number, &channel::CloseOk);
        }
        if closing.fault.is_some() {
            self.channels.insert(number, Slot::AwaitingCloseOk);
        } else {
            self.channels.remove(&number);
        }
    }
}

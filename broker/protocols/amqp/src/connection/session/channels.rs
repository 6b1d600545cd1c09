//! A connection's channels: opens them, passes them their frames and events, and ends them.

use std::sync::Arc;

use tokio::io::AsyncWrite;
use tracing::info;
use warren_amqp::{Method, Payload, channel};
use warren_broker::direct::{Inbox, Reply};
use warren_shard::step::ToChannel;

use super::{Session, Slot};
use crate::channel::Channel;
use crate::connection::context::Context;
use crate::connection::fault::Fault;
use crate::connection::leaving::Leaving;
use crate::connection::source::Source;
use crate::connection::{closing, firehose};

/// The most batches of events to process in one turn.
const EVENTS_A_TURN: usize = 64;

impl<R: Source, W: AsyncWrite + Unpin + Send> Session<R, W> {
    pub(super) fn on_channel_frame(&mut self, number: u16, payload: Payload) -> Result<(), Fault> {
        match self.channels.get_mut(&number) {
            Some(Slot::Open(channel)) => {
                let result = channel.on_frame(&mut self.ctx, payload);
                self.after_channel(number, result)
            }
            Some(Slot::Leaving(channel)) => match payload {
                Payload::Method(Method::ChannelClose(_)) => {
                    channel.is_asked = true;
                    Ok(())
                }
                Payload::Method(method @ Method::ChannelOpen(_)) if channel.fault.is_none() => {
                    Err(Fault::channel_error("second 'channel.open' seen").in_method(method.id()))
                }
                // The client sent it before it learned that the channel is closed.
                _ => Ok(()),
            },
            Some(Slot::Closing) => {
                match payload {
                    Payload::Method(Method::ChannelCloseOk(_)) => drop(self.channels.remove(&number)),
                    Payload::Method(Method::ChannelClose(_)) => {
                        self.ctx.reply(number, false, &channel::CloseOk);
                    }
                    // The client sent it before it learned that the channel is closed.
                    _ => {}
                }
                Ok(())
            }
            None => self.open_channel(number, payload),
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
        let (count, max) = (self.channels.len(), self.channel_max);
        if count >= usize::from(max) {
            return Err(Fault::not_allowed(format_args!(
                "number of channels opened ({count}) has reached the negotiated channel_max ({max})"
            )));
        }
        let server = Arc::clone(&self.ctx.server);
        self.ctx.slot.open_channel(&*server.broker)?;
        let channel = Channel::open(&mut self.ctx, number);
        self.channels.insert(number, Slot::Open(Box::new(channel)));
        self.ctx.tell_channel_opened(&self.who, number);
        self.ctx.reply(number, false, &channel::OpenOk::default());
        Ok(())
    }

    pub(super) fn on_events(&mut self, events: Vec<(u16, ToChannel)>) -> Result<(), Fault> {
        self.refresh();
        self.tell_channels(events)?;
        for _ in 1..EVENTS_A_TURN {
            if self.ctx.out.len() >= self.ctx.server.settings.outbox_budget {
                break;
            }
            let Ok(events) = self.events.try_recv() else { break };
            self.tell_channels(events)?;
        }
        Ok(())
    }

    pub(super) fn on_replies(&mut self, first: Reply) -> Result<(), Fault> {
        let mut next = Some(first);
        while let Some(Reply { channel, consumer, message }) = next {
            self.on_channel(channel, |channel, ctx| {
                channel.on_reply(ctx, consumer, message);
                Ok(())
            })?;
            let is_full = self.ctx.out.len() >= self.ctx.server.settings.outbox_budget;
            next = self.ctx.inbox.as_mut().filter(|_| !is_full).and_then(Inbox::next_now);
        }
        Ok(())
    }

    fn tell_channels(&mut self, events: Vec<(u16, ToChannel)>) -> Result<(), Fault> {
        for (number, event) in events {
            if number == firehose::CHANNEL {
                self.ctx.on_copies_answered(&event);
            } else if let Some(Slot::Leaving(channel)) = self.channels.get_mut(&number) {
                channel.on_event(&mut self.ctx, &event);
                self.after_leaving(number);
            } else {
                self.on_channel(number, |channel, ctx| channel.on_event(ctx, event))?;
            }
        }
        Ok(())
    }

    /// Calls a channel if it is open. Events for a closed channel are dropped.
    pub(super) fn on_channel(
        &mut self,
        number: u16,
        act: impl FnOnce(&mut Channel, &mut Context) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let Some(Slot::Open(channel)) = self.channels.get_mut(&number) else { return Ok(()) };
        let result = act(channel, &mut self.ctx);
        self.after_channel(number, result)
    }

    /// Closes a channel after an error, or if its client asked for it.
    fn after_channel(&mut self, number: u16, result: Result<(), Fault>) -> Result<(), Fault> {
        match result {
            Ok(()) => {
                let is_closed = matches!(self.channels.get(&number), Some(Slot::Open(channel)) if channel.is_closed());
                if is_closed {
                    self.end_channel(number, None);
                }
                Ok(())
            }
            Err(fault) if fault.code.is_hard() => Err(fault),
            Err(fault) => {
                info!(channel = number, text = fault.text, "channel error");
                self.end_channel(number, Some(fault));
                Ok(())
            }
        }
    }

    /// Ends a channel, either for its client or because of an error.
    fn end_channel(&mut self, number: u16, fault: Option<Fault>) {
        let Some(Slot::Open(mut channel)) = self.channels.remove(&number) else { return };
        if fault.is_none() {
            channel.send_confirms(&mut self.ctx);
        }
        let leaving = Leaving::new(&mut self.ctx, number, *channel, fault);
        self.channels.insert(number, Slot::Leaving(Box::new(leaving)));
        self.after_leaving(number);
    }

    /// Continues everything that still waits for queues, because the time is over.
    pub(super) fn on_late_barriers(&mut self) -> Result<(), Fault> {
        self.ctx.barriers_until = None;
        let numbers: Vec<u16> = self.channels.keys().copied().collect();
        for number in numbers {
            self.on_channel(number, Channel::on_late_barrier)?;
            self.after_leaving(number);
        }
        Ok(())
    }

    /// Tells the client that a channel has ended, once its queues have processed that.
    pub(super) fn after_leaving(&mut self, number: u16) {
        let is_over = matches!(self.channels.get(&number), Some(Slot::Leaving(channel)) if channel.is_over());
        if !is_over {
            return;
        }
        if let Some(Slot::Leaving(channel)) = self.channels.remove(&number) {
            if let Some(fault) = &channel.fault {
                self.channels.insert(number, Slot::Closing);
                self.ctx.reply(number, false, &closing::close_channel(fault));
            }
            if channel.is_asked {
                self.ctx.reply(number, false, &channel::CloseOk);
            }
        }
    }
}

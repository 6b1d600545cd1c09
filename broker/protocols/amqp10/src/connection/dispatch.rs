//! Passes frames to sessions, and the events of channels to links.

use tracing::debug;
use warren_amqp10::transport::Begin;
use warren_amqp10::{Body, Frame, condition};
use warren_client_layer::context::QueueEvents;

use super::{Client, End};
use crate::fault::Fault;
use crate::link::Input;
use crate::session::Session;

impl Client {
    /// Processes the buffered frames.
    pub(super) fn on_frames(&mut self) -> Result<(), End> {
        self.update_alarm()?;
        while !self.connection.is_paused() {
            let next = match self.delayed.take() {
                Some(frame) => Some(*frame),
                None => self.wire.frames.next_frame().map_err(Fault::from)?,
            };
            let Some(Frame { channel, body }) = next else { break };
            if self.wire.out.order.delay(&body).is_some() {
                self.delayed = Some(Box::new(Frame { channel, body }));
                break;
            }
            match body {
                Body::Heartbeat => {}
                Body::Begin(begin) => self.begin(channel, &begin)?,
                Body::Close(close) => {
                    debug!(error = close.error.map(|error| error.to_string()), "the client is closing the connection");
                    self.send_confirms()?;
                    self.with_each_link(|| Input::ClosedByClient)?;
                    return Err(End::ByClient);
                }
                body => self.on_session_frame(channel, body)?,
            }
            self.renew_token()?;
        }
        // These frames may have exhausted a quota.
        Ok(self.update_alarm()?)
    }

    fn begin(&mut self, channel: u16, begin: &Begin) -> Result<(), Fault> {
        let max = self.connection.context.info().tuning.channel_max;
        let refuse = |text: String| Err(Fault::connection(condition::FRAMING_ERROR, text));
        if channel >= max {
            return refuse(format!(
                "channel number ({channel}) exceeds maximum channel number ({})",
                max.saturating_sub(1)
            ));
        }
        if begin.remote_channel.is_some() || self.sessions.contains_key(&channel) {
            return refuse(format!("unexpected begin on channel {channel}"));
        }
        self.sessions.insert(channel, Session::begin(&mut self.wire.out, channel, begin, u32::from(max) - 1));
        Ok(())
    }

    #[inline]
    fn on_session_frame(&mut self, channel: u16, body: Body) -> Result<(), Fault> {
        let Some(session) = self.sessions.get_mut(&channel) else {
            return Err(Fault::connection(condition::ILLEGAL_STATE, format_args!("no session on channel {channel}")));
        };
        session.on_frame(&mut self.connection.context, &mut self.wire.out, body)?;
        if session.has_ended() {
            self.sessions.remove(&channel);
        }
        Ok(())
    }

    /// Passes each run of events for the same channel to its link.
    pub(super) fn on_queue_events(&mut self, events: QueueEvents) -> Result<(), Fault> {
        let mut events = events.into_iter().peekable();
        while let Some(&(number, ref first)) = events.peek() {
            // A link either publishes or consumes, so no run has both confirms and deliveries.
            if self.connection.context.must_confirm_before(first) {
                self.send_confirms()?;
            }
            let mut run = std::iter::from_fn(|| events.next_if(|(other, _)| *other == number).map(|(_, event)| event));
            // A link that fails leaves the rest of its run, which its closing channel still needs.
            self.with_link(number, Input::Events(&mut run))?;
            if !self.wire.out.links.contains_key(&number) {
                run.for_each(drop);
            }
        }
        Ok(())
    }

    /// Sends the due outcomes of publishes, with one disposition for each range of deliveries in a session.
    pub(super) fn send_confirms(&mut self) -> Result<(), Fault> {
        let mut confirming = Vec::new();
        while let Some(number) =
            self.connection.context.next_confirming_channel().or_else(|| self.wire.out.transactions.woken.pop())
        {
            confirming.extend(self.wire.out.links.get(&number).map(|(channel, _)| *channel));
            self.with_link(number, Input::Confirm)?;
        }
        for channel in confirming {
            self.sessions.get_mut(&channel).into_iter().for_each(|session| session.flush(&mut self.wire.out));
        }
        Ok(())
    }

    pub(super) fn with_each_link(&mut self, input: impl Fn() -> Input<'static>) -> Result<(), Fault> {
        let numbers: Vec<u16> = self.wire.out.links.keys().copied().collect();
        numbers.into_iter().try_for_each(|number| self.with_link(number, input()))?;
        self.sessions.values_mut().for_each(|session| session.flush(&mut self.wire.out));
        Ok(())
    }

    /// Passes an input to the link that has this channel, if there is one.
    pub(super) fn with_link(&mut self, number: u16, input: Input<'_>) -> Result<(), Fault> {
        let Some(&(channel, handle)) = self.wire.out.links.get(&number) else { return Ok(()) };
        let Some(session) = self.sessions.get_mut(&channel) else { return Ok(()) };
        session.on_input(&mut self.connection.context, &mut self.wire.out, handle, input)?;
        if session.has_ended() {
            self.sessions.remove(&channel);
        }
        Ok(())
    }
}

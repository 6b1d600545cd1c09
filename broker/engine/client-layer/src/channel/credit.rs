//! Credit-based flow control for a channel with one consumer. Unlike a prefetch, credit is not renewed by
//! acknowledgements.
//!
//! The channel enforces the credit, and the queue's leader only approximates it: deliveries that were in flight when
//! the credit was lowered are parked, and so is the surplus from the partitions of a queue, which each get all of it.

use warren_shard::step::Local;

use super::barrier::Barrier;
use super::{Channel, Disposition, Pending, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// The credit of a stream's leader. A stream loses nothing by being read ahead, which its delivery window limits, and
/// its leader cannot count the messages in batches.
const READ_AHEAD: u32 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct Credit {
    /// How many more messages the client may receive.
    pub(super) remaining: u32,
    /// The credit that the queue was given and has not used, as far as the channel has seen.
    pub(super) at_queue: u32,
    drain: Option<Drain>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Drain {
    /// The queue may have more messages.
    Requested,
    /// The queue has sent all that it has.
    Answered,
}

impl Channel {
    /// Makes the channel's consumer wait for [`Channel::grant`]. Call it before [`Channel::consume`], which must be
    /// called only once. Requires storage format 3.
    pub fn enable_credit(&mut self) {
        self.credit = Some(Credit::default());
    }

    /// Replaces the consumer's credit, in messages. With `drain`, credit that cannot be used now is given up, and
    /// [`Sink::drained`] follows the last delivery. There is no reply.
    pub fn grant(&mut self, ctx: &mut Context, sink: &mut impl Sink, messages: u32, drain: bool) {
        let Some(credit) = &mut self.credit else { return };
        credit.remaining = messages;
        credit.drain = drain.then_some(Drain::Requested);
        self.resume(ctx, sink);
        self.send_credit(ctx);
    }

    /// Continues to deliver after [`Sink::is_ready`] has returned false.
    pub fn resume(&mut self, ctx: &mut Context, sink: &mut impl Sink) {
        self.release_parked(ctx, sink);
        self.finish_drain(sink);
    }

    /// Withdraws the consumer's credit, and replies [`Reply::Done`](super::Reply::Done) when no delivery is in flight.
    ///
    /// # Errors
    /// As [`Channel::poll_barrier`].
    pub fn pause(&mut self, ctx: &mut Context, sink: &mut impl Sink) -> Result<(), ChannelError> {
        self.grant(ctx, sink, 0, false);
        let queues: Vec<_> = self.consumers.values().map(|consumer| consumer.queue).collect();
        self.pending = Some(Pending::Settle(Barrier::of(ctx, self.number, queues)));
        self.poll_barrier(ctx, sink)
    }

    /// Withdraws the consumer's credit, and releases the messages that the client has not settled or not received. The
    /// channel must be closed afterwards. There is no reply.
    ///
    /// # Errors
    /// As [`Channel::settle`].
    pub fn release_all(&mut self, ctx: &mut Context, sink: &mut impl Sink) -> Result<(), ChannelError> {
        self.grant(ctx, sink, 0, false);
        let is_acquired = |queue| !self.streams.is_stream(queue) && !self.consumers.values().any(|it| it.is_browser);
        self.parked.retain(|parked| {
            if is_acquired(parked.queue) {
                ctx.batch.release(parked.queue, parked.offset);
            }
            false
        });
        self.settle(ctx, sink, 0, true, Disposition::Release)
    }

    fn send_credit(&mut self, ctx: &mut Context) {
        let (Some(credit), Some((number, consumer))) = (&mut self.credit, self.consumers.iter().next()) else { return };
        let (wanted, unused) = match self.streams.is_stream(consumer.queue) {
            true => (READ_AHEAD, 0),
            false => (credit.remaining.saturating_sub(self.parked.len() as u32), credit.at_queue),
        };
        credit.at_queue = wanted;
        let key = ctx.consumer_key(self.number, *number);
        let drain = credit.drain.is_some();
        ctx.batch.push(consumer.queue, Local::Flow { consumer: key, credit: wanted, unused, drain });
    }

    /// The queue has given up the consumer's credit.
    pub(super) fn on_drained(&mut self, ctx: &mut Context, consumer: u64) {
        let Some(credit) = self.credit.as_mut().filter(|_| self.consumers.contains_key(&consumer)) else { return };
        credit.at_queue = 0;
        match credit.drain {
            Some(_) => credit.drain = Some(Drain::Answered),
            // The client has granted new credit meanwhile.
            None if credit.remaining > 0 => self.send_credit(ctx),
            None => {}
        }
    }

    #[inline]
    pub(super) fn finish_drain(&mut self, sink: &mut impl Sink) {
        let Some(Credit { remaining, drain: drain @ Some(_), .. }) = &mut self.credit else { return };
        let is_empty = *drain == Some(Drain::Answered) && self.parked.is_empty() && !self.streams.has_backlog();
        if *remaining == 0 || is_empty {
            *remaining = 0;
            *drain = None;
            sink.drained();
        }
    }
}

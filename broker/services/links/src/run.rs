//! A run moves messages between two connections without a task, lock or channel in between. The
//! messages that it holds are limited by the prefetch, if the source expects acknowledgements,
//! and always by [`WINDOW`] and [`BYTES`]. With `on-confirm`, a message is acknowledged to the
//! source only after the target has confirmed it, so no failure of either end, of the network or
//! of this node loses one. Messages that were confirmed but not yet acknowledged at a failure
//! arrive twice. Messages that the target refuses are held and retried (`retry.rs`).

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tracing::warn;
use warren_amqp::Properties;
use warren_amqp_client::Turn;
use warren_convert::stored;
use warren_convert::view::origin;

use super::ends::{Delivery, Source, Target, open_target};
use super::error::LinkError;
use super::flow::Flow;
use super::headers::Marks;
use super::link::{Ended, Link};
use super::plan::{AckMode, Extent, Kind, To};
use super::position::Position;
use super::sites;
use super::state::{Binding, Condition};

/// The maximum number of messages that a run holds without having acknowledged them, whatever the prefetch.
pub(super) const WINDOW: usize = 10_000;
/// A run takes no more messages once those that it holds have this many bytes.
const BYTES: u64 = 8 << 20;
/// How often a run does its periodic work.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// The same for a run that ends when its source is empty, so that it notices soon.
const TICK_TO_END: Duration = Duration::from_millis(50);
/// A source counts as empty only after this many looks in a row that found it empty: while no
/// message is ready, deliveries may still be on their way.
const QUIET: u32 = 2;
/// The same for reserved messages, whose number the source does not report.
const QUIET_RESERVED: u32 = 12;
/// Every how many looks a run asks for the length of the source's queue.
const ASK_EVERY: u32 = 8;
/// Why a link is blocked when its target is full.
const REFUSES: &str = "the destination rejects messages; its queue may be full";
/// How long a stopped link waits for the answers to its last messages.
pub(super) const DRAIN: Duration = Duration::from_secs(3);

/// One run between two connections.
pub(super) struct Run<'a> {
    link: &'a Link<'a>,
    source: Box<dyn Source>,
    target: Box<dyn Target>,
    marks: Marks,
    flow: Flow,
    /// Messages that are still to be taken, if their number is limited.
    left: Option<u64>,
    /// The offset at which a link that copies a stream is done.
    last: Option<u64>,
    /// The tag of the last message that was handed to the target's socket.
    last_tag: u64,
    /// The position after that message, if it is from a stream.
    written: Option<Position>,
    /// Looks in a row that found no message left at the source or here.
    quiet: u32,
    /// Whether anything was taken since the last look.
    took: bool,
    /// Whether the first message must be the first one left in its queue.
    in_order: bool,
    /// Whether the last look found only rejected messages, which the source has to deliver again.
    is_settled: bool,
    /// Which of the target's URIs is connected.
    target_attempt: usize,
}

impl<'a> Run<'a> {
    /// Starts to consume, unless the link waits for demand. `last` is the offset at which the copy of a stream is done.
    pub(super) fn start(
        link: &'a Link<'a>,
        (mut source, target): (Box<dyn Source>, Box<dyn Target>),
        last: Option<u64>,
        in_order: bool,
        target_attempt: usize,
    ) -> Self {
        let left = match link.plan.extent {
            Extent::Forever | Extent::UntilEmpty | Extent::Reserved => None,
            Extent::ToEnd => match last {
                Some(last) if source.begin().is_none_or(|begin| begin <= last) => None,
                // The stream is empty, or copied up to its end.
                _ => Some(0),
            },
            Extent::QueueLength => source.ready(),
            Extent::Messages(messages) => Some(messages.saturating_sub(link.state.total())),
        };
        if link.demand.is_none() && left != Some(0) {
            source.consume(left);
        }
        Self {
            link,
            marks: link.plan.confined_marks().of_source(&source.server_properties()),
            source,
            target,
            flow: Flow::new(),
            left,
            last,
            last_tag: 0,
            written: None,
            quiet: 0,
            took: false,
            in_order,
            is_settled: false,
            target_attempt,
        }
    }

    pub(super) async fn complete(mut self) -> Result<Ended, LinkError> {
        loop {
            match self.forward().await {
                Ok(Some(is_stopped)) => return self.finish(is_stopped).await,
                Ok(None) => return Ok(Ended::Stopped),
                Err(error) => self.isolate(error).await?,
            }
        }
    }

    /// Connects to the target again if one message may have caused the error, and otherwise returns the error. The source
    /// stays connected, so that the message can wait here.
    async fn isolate(&mut self, error: LinkError) -> Result<(), LinkError> {
        let Link { plan, connector, state, stop, .. } = *self.link;
        let is_lasting = plan.reconnect.is_some() && !plan.extent.is_finite() && !stop.is_cancelled();
        let names_exchange = matches!(plan.target.to, To::Exchange { name: None, .. });
        if !is_lasting || self.flow.unanswered() == 0 || !error.may_concern_one_message(names_exchange) {
            return Err(error);
        }
        self.settle();
        let parked = self.flow.parked();
        self.flow.isolate(Instant::now());
        if self.flow.parked() > parked {
            warn!(link = %plan.key, %error, "the destination rejects a message; it stays at the source");
            if self.flow.parked() * 2 >= plan.source.prefetch.into() {
                self.source.renew();
            }
        }
        state.note_error(error.to_string());
        self.target = open_target(plan, connector, self.target_attempt).await?;
        Ok(())
    }

    /// Moves messages until none is in flight any more, and returns whether the link was stopped. `None` if it was stopped
    /// and the target does not answer.
    async fn forward(&mut self) -> Result<Option<bool>, LinkError> {
        let ends = self.link.plan.extent == Extent::UntilEmpty;
        let mut ticks = interval(if ends { TICK_TO_END } else { TICK });
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tick = 0;
        let mut drained_by: Option<Instant> = None;
        loop {
            let draining = drained_by.is_some();
            // Without acknowledgements no message can be returned, so all must be published.
            let returns = self.link.plan.ack != AckMode::NoAck;
            self.take_answers()?;
            self.settle();
            if draining && returns {
                self.give_back()?;
            } else {
                self.take_deliveries()?;
                self.publish()?;
            }
            let is_over = match draining {
                true => self.flow.unanswered() == 0 && (returns || self.flow.is_empty()),
                false => self.flow.is_empty() && self.is_done(),
            };
            if is_over && self.target.is_flushed() {
                return Ok(Some(draining));
            }
            if drained_by.is_some_and(|by| Instant::now() >= by) {
                return Ok(None);
            }
            let stop = self.link.stop;
            let only_writes = draining || !self.has_room();
            let wake = if self.target.has_room() { self.flow.wake() } else { None };
            tokio::select! {
                biased;
                () = stop.cancelled(), if !draining => {
                    drained_by = Some(Instant::now() + DRAIN);
                    self.source.pause();
                }
                turned = turn(&mut *self.source, &mut *self.target, only_writes) => turned?,
                _ = ticks.tick() => {
                    tick += 1;
                    self.look_around(tick).await?;
                }
                () = until(wake) => {}
                () = until(drained_by) => {}
            }
        }
    }

    /// Whether everything that was to be moved has arrived.
    fn is_done(&self) -> bool {
        match self.link.plan.extent {
            Extent::UntilEmpty => self.quiet >= QUIET,
            Extent::Reserved => self.quiet >= QUIET_RESERVED,
            _ => self.left == Some(0),
        }
    }

    async fn finish(self, stopped: bool) -> Result<Ended, LinkError> {
        // An orderly close makes sure that the acknowledgements take effect.
        self.source.close().await.map_err(LinkError::source)?;
        // The messages have arrived, so it does not matter how this connection ends.
        let _ = self.target.close().await;
        Ok(if stopped { Ended::Stopped } else { Ended::Done })
    }

    /// Whether more is to be taken from the source.
    fn has_room(&self) -> bool {
        self.left != Some(0) && !self.flow.needs_redelivery() && self.flow.len() < WINDOW && self.flow.bytes() < BYTES
    }

    fn take_deliveries(&mut self) -> Result<(), LinkError> {
        let mut bytes = 0;
        while self.has_room() {
            let Some(delivery) = self.source.next()? else { break };
            if std::mem::take(&mut self.in_order) && is_not_first(&delivery) {
                return Err(LinkError::OutOfOrder);
            }
            match (&mut self.left, self.link.plan.extent) {
                (Some(left), _) => *left -= 1,
                (None, Extent::ToEnd) if delivery.offset >= self.last => self.left = Some(0),
                _ => {}
            }
            self.took = true;
            if self.link.plan.ack == AckMode::NoAck {
                self.source.acknowledge(delivery.tag, false);
            }
            let tag = delivery.tag;
            match self.target.prepare(delivery, &self.marks) {
                Some(delivery) => {
                    bytes += delivery.body.len() as u64;
                    self.flow.take(delivery);
                }
                // The message is not to be passed on any further.
                None if self.link.plan.ack != AckMode::NoAck => self.source.acknowledge(tag, false),
                None => {}
            }
        }
        if bytes > 0 {
            self.link.state.took(bytes);
        }
        Ok(())
    }

    fn publish(&mut self) -> Result<(), LinkError> {
        if self.link.plan.ack == AckMode::OnConfirm {
            let now = Instant::now();
            while self.target.has_room() {
                let Some(delivery) = self.flow.next(now) else { break };
                self.target.publish(delivery)?;
            }
            return Ok(());
        }
        while self.target.has_room() {
            let Some(delivery) = self.flow.next_unanswered() else { break };
            (self.last_tag, self.written) = (delivery.tag, delivery.position());
            self.target.publish(&delivery)?;
            self.link.state.moved(1);
        }
        Ok(())
    }

    fn take_answers(&mut self) -> Result<(), LinkError> {
        while let Some(answer) = self.target.next()? {
            self.flow.answered(answer.sequences, answer.taken);
        }
        Ok(())
    }

    /// Returns the messages that are not on their way to the target, so that others can have
    /// them.
    fn give_back(&mut self) -> Result<(), LinkError> {
        while let Some(delivery) = self.source.next()? {
            self.source.refuse(delivery.tag);
        }
        self.release();
        Ok(())
    }

    fn release(&mut self) {
        // A message that was published may have arrived here, whatever the target answered. It
        // stays reserved for this site, which recognises it if it comes again (§4.9).
        let unpublished = self.link.plan.key.kind == Kind::SiteQueue;
        for tag in self.flow.release(unpublished) {
            self.source.refuse(tag);
        }
    }

    /// Acknowledges to the source what can be acknowledged.
    fn settle(&mut self) {
        if let Some(position) = self.written.take_if(|_| self.target.is_flushed()) {
            self.link.state.reached(position);
        }
        match self.link.plan.ack {
            AckMode::OnConfirm => {
                let settled = self.flow.settle(Instant::now());
                for tag in settled.singly {
                    self.source.acknowledge(tag, false);
                }
                if let Some(through) = settled.through {
                    self.source.acknowledge(through, true);
                }
                if let Some(next) = settled.next {
                    self.link.state.reached(next);
                }
                self.link.state.moved(settled.taken);
                self.link.state.refused(settled.refused);
            }
            AckMode::OnPublish if self.last_tag > 0 && self.target.is_flushed() => {
                self.source.acknowledge(std::mem::take(&mut self.last_tag), true);
            }
            AckMode::OnPublish | AckMode::NoAck => {}
        }
    }

    async fn look_around(&mut self, tick: u32) -> Result<(), LinkError> {
        if !self.has_room() {
            self.source.connection().socket().pass_over_silence();
        }
        self.source.connection().keep_alive().map_err(LinkError::source)?;
        self.target.connection().keep_alive().map_err(LinkError::target)?;
        // Nothing may be in flight, and the acknowledgements get until the next look to leave, or messages would arrive twice.
        let is_settled = self.flow.needs_redelivery() && self.flow.len() == self.flow.parked();
        if std::mem::replace(&mut self.is_settled, is_settled) && is_settled {
            return Err(LinkError::Redelivery);
        }
        if self.link.plan.extent == Extent::UntilEmpty {
            let empty = self.source.ready() == Some(0) && self.flow.is_empty() && !std::mem::take(&mut self.took);
            self.quiet = if empty { self.quiet + 1 } else { 0 };
            self.source.ask_length();
        } else if self.link.plan.extent == Extent::Reserved {
            self.quiet = if self.flow.is_empty() && !std::mem::take(&mut self.took) { self.quiet + 1 } else { 0 };
        } else if tick.is_multiple_of(ASK_EVERY) {
            self.source.ask_length();
        }
        if let Some(demand) = self.link.demand {
            let all = sites::is_drained(&self.source.server_properties());
            if demand.wanted(all).await {
                self.source.consume(self.left);
            } else {
                self.source.pause();
                self.release();
            }
        }
        let state = self.link.state;
        // The length of a stream includes the messages that a shovel has copied.
        let is_counted = self.link.bookmark.is_none() || self.source.begin().is_none();
        let moves = state.measure(self.flow.len() as u64, self.source.ready().filter(|_| is_counted));
        state.is(match (self.target.blocked(!moves && !self.flow.is_empty()), state.binding()) {
            (Some(reason), _) => Condition::Blocked(reason),
            (_, Binding::Pending) => Condition::Starting,
            (_, Binding::Failed) => Condition::Waiting,
            (_, Binding::Partial(reason)) => Condition::Blocked(reason.to_owned()),
            _ if self.flow.is_refused() && !moves => Condition::Blocked(REFUSES.to_owned()),
            _ if self.flow.parked() > 0 && !moves => {
                Condition::Blocked(format!("the destination rejects {} of the messages", self.flow.parked()))
            }
            _ if !self.source.is_consuming() && self.flow.is_empty() => Condition::Idle,
            _ => Condition::Running,
        });
        Ok(())
    }
}

/// Whether the queue that this message came from has earlier ones left. Only other sites tell
/// that.
fn is_not_first(delivery: &Delivery) -> bool {
    let origin = if delivery.is_stored {
        stored::unwrap(&delivery.properties, &delivery.body).and_then(|mut it| it.envelope.take_sender()?.origin)
    } else {
        Properties::parse(&delivery.properties).ok().and_then(|parsed| origin::read(&parsed.headers()?))
    };
    origin.is_some_and(|origin| origin.floor < origin.sequence)
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Waits until either end makes progress.
async fn turn(source: &mut dyn Source, target: &mut dyn Target, only_writes: bool) -> Result<(), LinkError> {
    let mut turns = (Turn::new(only_writes), Turn::new(false));
    poll_fn(|cx| {
        // Polls both each time, so that neither end waits for the other.
        let polled = (
            source.connection().poll_turn(&mut turns.0, cx).map_err(LinkError::source),
            target.connection().poll_turn(&mut turns.1, cx).map_err(LinkError::target),
        );
        match polled {
            (Poll::Ready(Err(error)), _) | (_, Poll::Ready(Err(error))) => Poll::Ready(Err(error)),
            (Poll::Pending, Poll::Pending) => Poll::Pending,
            _ => Poll::Ready(Ok(())),
        }
    })
    .await
}

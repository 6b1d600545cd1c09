//! A run moves messages between two connections without a task, lock or channel in between. The
//! messages that it holds are limited by the prefetch, if the source expects acknowledgements,
//! and always by [`WINDOW`] and [`WINDOW_BYTES`]. With `on-confirm`, a message is acknowledged to the
//! source only after the target has confirmed it, so no failure of either end, of the network or
//! of this node loses one. Messages that were confirmed but not yet acknowledged at a failure
//! arrive twice. Messages that the target refuses are held and retried (`retry.rs`).
//! All runs of a node also share a limit on their memory (`budget.rs`).

mod budget;

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tracing::warn;
use warren_amqp::Properties;
use warren_amqp_client::Turn;
use warren_convert::stored;
use warren_convert::view::origin;

use self::budget::RunMemory;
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
const WINDOW_BYTES: u64 = 8 << 20;
/// How often a run does its periodic work.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// The tick of a run that ends when its source is empty.
const FAST_TICK: Duration = Duration::from_millis(50);
/// A source counts as empty only after this many consecutive idle ticks, because deliveries may still be in flight.
const IDLE_TICKS: u32 = 2;
/// Replaces [`IDLE_TICKS`] for reserved messages, whose number the source does not report.
const IDLE_TICKS_RESERVED: u32 = 12;
/// The number of ticks between requests for the source queue's length.
const LENGTH_POLL_TICKS: u32 = 8;
/// Why a link is blocked when its target is full.
const TARGET_FULL: &str = "the destination rejects messages; its queue may be full";
/// How long a stopped link waits for the answers to its last messages.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// One run between two connections.
pub(super) struct Run<'a> {
    link: &'a Link<'a>,
    source: Box<dyn Source>,
    target: Box<dyn Target>,
    marks: Marks,
    flow: Flow,
    memory: RunMemory,
    /// Messages that are still to be taken, if their number is limited.
    remaining: Option<u64>,
    /// The offset at which a link that copies a stream is done.
    last: Option<u64>,
    /// The tag of the last message that was handed to the target's socket.
    last_tag: u64,
    /// The position after that message, if it is from a stream.
    written: Option<Position>,
    /// Consecutive ticks at which the source and the run had no messages.
    idle_ticks: u32,
    /// Whether a message was received since the last tick.
    has_received: bool,
    /// Whether the first message must be the first one left in its queue.
    in_order: bool,
    /// Whether the last tick found only rejected messages, which the source has to redeliver.
    is_settled: bool,
    /// Which of the target's URIs is connected.
    target_attempt: usize,
}

impl<'a> Run<'a> {
    /// Starts to consume, unless the link waits for demand. `last` is the offset at which the copy of a stream is done.
    pub(super) fn start(
        link: &'a Link<'a>,
        (mut source, mut target): (Box<dyn Source>, Box<dyn Target>),
        last: Option<u64>,
        in_order: bool,
        target_attempt: usize,
    ) -> Self {
        let remaining = match link.plan.extent {
            Extent::Forever | Extent::UntilEmpty | Extent::Reserved => None,
            Extent::ToEnd => match last {
                Some(last) if source.begin().is_none_or(|begin| begin <= last) => None,
                // The stream is empty, or copied up to its end.
                _ => Some(0),
            },
            Extent::QueueLength => source.ready(),
            Extent::Messages(messages) => Some(messages.saturating_sub(link.state.total())),
        };
        if link.demand.is_none() && remaining != Some(0) {
            source.consume(remaining);
        }
        Self {
            link,
            marks: link.plan.confined_marks().of_source(&source.server_properties()),
            memory: RunMemory::new(&link.connector.memory, target.connection().socket().uri()),
            source,
            target,
            flow: Flow::new(),
            remaining,
            last,
            last_tag: 0,
            written: None,
            idle_ticks: 0,
            has_received: false,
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
        self.memory.reloading = None;
        self.withdraw_requests();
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
        let mut ticks = interval(if ends { FAST_TICK } else { TICK });
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tick = 0;
        let mut drained_by: Option<Instant> = None;
        loop {
            let draining = drained_by.is_some();
            // Without acknowledgements no message can be returned, so all must be published.
            let returns = self.link.plan.ack != AckMode::NoAck;
            warren_tasks::delays::point("link-acknowledgement").await;
            self.take_answers()?;
            self.settle();
            if draining && returns {
                self.requeue()?;
            } else {
                self.take_deliveries()?;
                self.publish()?;
            }
            self.reload(!(draining && returns)).await?;
            let is_over = match draining {
                true => self.flow.unanswered() == 0 && (returns || self.is_empty()),
                false => self.is_empty() && self.is_done(),
            };
            if is_over && self.target.is_flushed() {
                return Ok(Some(draining));
            }
            if drained_by.is_some_and(|by| Instant::now() >= by) {
                return Ok(None);
            }
            self.spool_if_stalled().await;
            let stop = self.link.stop;
            let source_turn = self.source_turn(!draining && self.has_room());
            let wake = if self.can_publish() { self.flow.wake() } else { None };
            tokio::select! {
                biased;
                () = stop.cancelled(), if !draining => {
                    drained_by = Some(Instant::now() + DRAIN_TIMEOUT);
                    self.source.pause();
                }
                () = self.memory.granted() => {}
                turned = turn(&mut *self.source, &mut *self.target, source_turn) => turned?,
                _ = ticks.tick() => {
                    tick += 1;
                    self.on_tick(tick).await?;
                }
                () = until(wake) => {}
                () = until(drained_by) => {}
            }
        }
    }

    /// Whether the transfer is complete.
    fn is_done(&self) -> bool {
        match self.link.plan.extent {
            Extent::UntilEmpty => self.idle_ticks >= IDLE_TICKS,
            Extent::Reserved => self.idle_ticks >= IDLE_TICKS_RESERVED,
            _ => self.remaining == Some(0),
        }
    }

    async fn finish(self, stopped: bool) -> Result<Ended, LinkError> {
        drop(self.memory);
        // An orderly close makes sure that the acknowledgements take effect.
        self.source.close().await.map_err(LinkError::source)?;
        // The messages have arrived, so it does not matter how this connection ends.
        let _ = self.target.close().await;
        Ok(if stopped { Ended::Stopped } else { Ended::Done })
    }

    /// Whether the run can accept more deliveries.
    fn has_room(&self) -> bool {
        self.remaining != Some(0)
            && !self.flow.needs_redelivery()
            && self.flow.len() < WINDOW
            && self.flow.bytes() < WINDOW_BYTES
    }

    fn take_deliveries(&mut self) -> Result<(), LinkError> {
        let mut bytes = 0;
        while self.has_room() {
            let Some(delivery) = self.source.next()? else { break };
            if std::mem::take(&mut self.in_order) && is_not_first(&delivery) {
                return Err(LinkError::OutOfOrder);
            }
            match (&mut self.remaining, self.link.plan.extent) {
                (Some(remaining), _) => *remaining -= 1,
                (None, Extent::ToEnd) if delivery.offset >= self.last => self.remaining = Some(0),
                _ => {}
            }
            self.has_received = true;
            self.memory.is_admitted = false;
            if self.link.plan.ack == AckMode::NoAck {
                self.source.acknowledge(delivery.tag, false);
            }
            let tag = delivery.tag;
            match self.target.prepare(delivery, &self.marks) {
                Some(delivery) => {
                    bytes += delivery.body.len() as u64;
                    self.flow.take(delivery);
                }
                // The message is dropped instead of forwarded.
                None if self.link.plan.ack != AckMode::NoAck => self.source.acknowledge(tag, false),
                None => {}
            }
        }
        if bytes > 0 {
            self.link.state.add_bytes(bytes);
        }
        Ok(())
    }

    /// Publishes until the target is full, or the next message is spooled.
    fn publish(&mut self) -> Result<(), LinkError> {
        let now = Instant::now();
        while self.can_publish() {
            if self.link.plan.ack == AckMode::OnConfirm {
                match self.flow.next(now) {
                    Some(delivery) if delivery.spooled.is_some() => self.memory.reloading = Some(delivery.clone()),
                    Some(delivery) => {
                        self.memory.last_published = delivery.size() as usize;
                        self.target.publish(delivery)?;
                    }
                    None => break,
                }
            } else {
                match self.flow.next_unanswered() {
                    Some(delivery) if delivery.spooled.is_some() => self.memory.reloading = Some(delivery),
                    Some(delivery) => self.send(&delivery)?,
                    None => break,
                }
            }
        }
        Ok(())
    }

    fn can_publish(&self) -> bool {
        self.target.has_room() && self.memory.reloading.is_none()
    }

    /// Whether the run has no messages.
    fn is_empty(&self) -> bool {
        self.flow.is_empty() && self.memory.reloading.is_none()
    }

    fn send(&mut self, delivery: &Delivery) -> Result<(), LinkError> {
        self.memory.last_published = delivery.size() as usize;
        self.target.publish(delivery)?;
        if self.link.plan.ack != AckMode::OnConfirm {
            self.last_tag = delivery.tag;
            self.written = delivery.position();
            self.link.state.moved(1);
        }
        Ok(())
    }

    fn take_answers(&mut self) -> Result<(), LinkError> {
        loop {
            let answer = self.target.next();
            // Returns may precede an error.
            self.count_unroutable();
            let Some(answer) = answer? else { return Ok(()) };
            self.flow.answered(answer.sequences, answer.taken);
        }
    }

    fn count_unroutable(&mut self) {
        let messages = self.target.take_unroutable();
        // A shovel that deletes itself takes its counters with it, so the first drop is also logged.
        if messages > 0 && self.link.state.add_unroutable(messages) == 0 {
            warn!(link = %self.link.plan.key, "the destination drops messages, because it routes them to no queue");
        }
    }

    /// Requeues the messages that are not in flight, so that other consumers can receive them.
    fn requeue(&mut self) -> Result<(), LinkError> {
        while let Some(delivery) = self.source.next()? {
            self.source.requeue(delivery.tag);
        }
        self.release();
        Ok(())
    }

    fn release(&mut self) {
        // A message that was published may have arrived here, whatever the target answered. It
        // stays reserved for this site, which recognises it if it comes again (§4.9).
        let unpublished = self.link.plan.key.kind == Kind::SiteQueue;
        for tag in self.flow.release(unpublished) {
            self.source.requeue(tag);
        }
    }

    /// Sends the pending acknowledgements to the source.
    fn settle(&mut self) {
        if let Some(position) = self.written.take_if(|_| self.target.is_flushed()) {
            self.link.state.reached(position);
        }
        match self.link.plan.ack {
            AckMode::OnConfirm => {
                let settled = self.flow.settle(Instant::now());
                for tag in settled.individually {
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

    async fn on_tick(&mut self, tick: u32) -> Result<(), LinkError> {
        self.watch_for_stall();
        self.has_received |= self.memory.is_receiving();
        if !self.has_room() || self.memory.is_waiting() {
            self.source.connection().socket().reset_heartbeat_timeout();
        }
        self.source.connection().keep_alive().map_err(LinkError::source)?;
        self.target.connection().keep_alive().map_err(LinkError::target)?;
        // To avoid duplicates, reconnect only with nothing in flight, and allow one tick to flush the acknowledgements.
        let is_settled = self.flow.needs_redelivery() && self.flow.len() == self.flow.parked();
        if std::mem::replace(&mut self.is_settled, is_settled) && is_settled {
            return Err(LinkError::Redelivery);
        }
        if self.link.plan.extent == Extent::UntilEmpty {
            let empty =
                self.source.ready() == Some(0) && self.flow.is_empty() && !std::mem::take(&mut self.has_received);
            self.idle_ticks = if empty { self.idle_ticks + 1 } else { 0 };
            self.source.request_length();
        } else if self.link.plan.extent == Extent::Reserved {
            self.idle_ticks =
                if self.flow.is_empty() && !std::mem::take(&mut self.has_received) { self.idle_ticks + 1 } else { 0 };
        } else if tick.is_multiple_of(LENGTH_POLL_TICKS) {
            self.source.request_length();
        }
        if let Some(demand) = self.link.demand {
            let all = sites::is_drained(&self.source.server_properties());
            if demand.wanted(all).await {
                self.source.consume(self.remaining);
            } else {
                self.source.pause();
                self.release();
            }
        }
        let state = self.link.state;
        // The length of a stream includes the messages that a shovel has copied.
        let is_counted = self.link.bookmark.is_none() || self.source.begin().is_none();
        let has_progress = state.measure(self.flow.len() as u64, self.source.ready().filter(|_| is_counted));
        state.set_condition(match (self.target.blocked(!has_progress && !self.flow.is_empty()), state.binding()) {
            (Some(reason), _) => Condition::Blocked(reason),
            (_, Binding::Pending) => Condition::Starting,
            (_, Binding::Failed) => Condition::Waiting,
            (_, Binding::Partial(reason)) => Condition::Blocked(reason.to_owned()),
            _ if self.flow.is_refused() && !has_progress => Condition::Blocked(TARGET_FULL.to_owned()),
            _ if self.flow.parked() > 0 && !has_progress => {
                Condition::Blocked(format!("the destination rejects {} of the messages", self.flow.parked()))
            }
            _ if !self.source.is_consuming() && self.flow.is_empty() => Condition::Idle,
            _ => Condition::Running,
        });
        Ok(())
    }
}

/// Whether earlier messages remain in this message's queue. Only other sites report that.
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
async fn turn(source: &mut dyn Source, target: &mut dyn Target, source_turn: Turn) -> Result<(), LinkError> {
    let mut turns = (source_turn, Turn::new(false));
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

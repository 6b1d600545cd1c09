//! Starts and cancels consumers.

use std::time::Duration;

use super::links::LinkOptions;
use rand::distr::{Alphanumeric, SampleString};
use warren_broker::catalog::arguments::from_wire;
use warren_broker::delivery::{consumer_timeout, direct};
use warren_broker::operations::{Consuming, Granted};
use warren_convert::stored;
use warren_convert::view::origin;
use warren_fields::{FieldTable, ShortStr};
use warren_message::RemoteQueue;
use warren_queue_messages::{ConsumerSpec, Flow, Standing};
use warren_shard::step::Local;
use warren_types::QueueId;

use super::barrier::Barrier;
use super::{Channel, Pending, Reply, Sink};
use crate::context::{Context, Retained};
use crate::error::ChannelError;
use crate::report::ConsumerReport;

/// A request to start a consumer.
#[derive(Clone, Debug, Default)]
pub struct Consume {
    /// The queue's name.
    pub queue: String,
    /// The consumer's tag, which must be unique on the channel. The node generates a tag if this is empty.
    pub tag: ShortStr,
    /// Whether a message counts as acknowledged once it is written to the socket.
    pub no_ack: bool,
    /// Whether this must be the queue's only consumer.
    pub exclusive: bool,
    /// The consumer's arguments, with RabbitMQ's names.
    pub arguments: FieldTable,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) tag: ShortStr,
    pub(super) queue: QueueId,
    pub(super) queue_name: String,
    pub(super) no_ack: bool,
    pub(super) is_browser: bool,
    pub(super) prefetch: u32,
    /// The queue's identity among sites, if the consumer asked for the origins of its messages.
    pub(super) link: Option<LinkOptions>,
    /// The renewal of the connection's routes at which the permission was last checked.
    pub(super) authorized_at: u64,
    /// The deliveries with the redelivered flag.
    pub(super) redelivered: u64,
    _retained: Retained,
    exclusive: bool,
    arguments: FieldTable,
}

impl Consumer {
    /// Counts the consumer's removal and publishes the event.
    pub(super) fn on_removed(&self, ctx: &mut Context, channel: u16) {
        ctx.counters.consumers_closed += 1;
        if let Some(events) = ctx.events() {
            events.consumer_deleted(channel, &self.queue_name, self.tag.as_str());
        }
    }

    pub(super) fn report(&self, number: u64, timeout: Duration) -> ConsumerReport {
        ConsumerReport {
            number,
            tag: self.tag.as_str().to_owned(),
            queue: self.queue,
            acks: !self.no_ack,
            exclusive: self.exclusive,
            prefetch: self.prefetch,
            timeout,
            arguments: self.arguments.clone(),
            redelivered: self.redelivered,
            holdings: None,
        }
    }
}

/// The approximate memory of a consumer here and on its leader, in bytes. Both also keep its arguments.
const CONSUMER_SIZE: usize = 2048;

/// A cancel in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cancellation {
    consumer: u64,
    /// Whether the cancel was sent to the queue.
    is_sent: bool,
}

/// The prefix followed by 22 random letters and digits.
#[must_use]
pub fn unique_name(prefix: &str) -> String {
    format!("{prefix}-{}", Alphanumeric.sample_string(&mut rand::rng(), 22))
}

impl Channel {
    /// The number of consumers.
    #[must_use]
    pub fn consumer_count(&self) -> usize {
        self.consumer_tags.len()
    }

    /// Starts a consumer, and replies [`Reply::Consuming`] before its first delivery.
    ///
    /// # Errors
    /// The tag is in use, the arguments are invalid, or the queue does not exist or may not be read.
    pub fn consume(&mut self, ctx: &mut Context, sink: &mut impl Sink, consume: Consume) -> Result<(), ChannelError> {
        if self.consumer_tags.contains_key(consume.tag.as_bytes()) {
            return Err(ChannelError::DuplicateConsumerTag(consume.tag.to_string()));
        }
        // The tag and the arguments are copied, because slices would keep the read buffer alive.
        let tag =
            if consume.tag.is_empty() { ShortStr::truncated(&unique_name("amq.ctag")) } else { consume.tag.detached() };
        if consume.queue == direct::QUEUE {
            return self.start_requester(ctx, sink, tag, consume.no_ack);
        }
        self.attach(ctx, Consume { tag, arguments: consume.arguments.detached(), ..consume })
    }

    fn attach(&mut self, ctx: &mut Context, consume: Consume) -> Result<(), ChannelError> {
        let Consume { queue: queue_name, tag, no_ack, exclusive, arguments } = consume;
        let parsed = from_wire(&arguments);
        let prefetch = self.prefetch;
        let shares_prefetch = self.channel_prefetch != 0;
        let consuming = Consuming { queue: &queue_name, arguments: &parsed, no_ack, prefetch, shares_prefetch };
        let Granted { queue, priority, reading, is_browser, selector, site, cancel_on_failover } =
            ctx.operate(|operations| operations.consume(consuming))?;
        // A stream serves its readers without a lease.
        if reading.is_none() {
            ctx.await_current_names()?;
        }
        let mut retained = Retained::default();
        retained.set(ctx, CONSUMER_SIZE + 2 * arguments.as_bytes().len())?;
        let wants = |argument| arguments.get(argument).is_some_and(|value| value.as_bool() == Some(true));
        let link = (wants(origin::HEADER) || site.is_some()).then(|| LinkOptions {
            queue: RemoteQueue::new(ctx.broker().cluster_number(), &ctx.access.vhost, &queue_name, queue.0),
            is_stored: wants(stored::HEADER) && ctx.access.visitor.is_some(),
        });
        self.marks_origins |= link.is_some();
        let number = ctx.clients.next_request_id();
        if let Some(reading) = reading.as_ref().filter(|_| !is_browser) {
            self.streams.add(number, queue, reading, prefetch, selector.clone(), |queue| ctx.queue_exists(queue));
        }
        let spec = ConsumerSpec {
            key: ctx.consumer_key(self.number, number),
            tag: tag.clone().into_bytes(),
            prefetch,
            no_ack,
            exclusive,
            priority,
            reading,
            site,
            standing: Standing::default(),
            share: if is_browser { None } else { self.first_share(ctx, number, no_ack) },
            selector,
            flow: self.credit.as_ref().map(|_| Flow::default()),
        };
        self.queues.insert(queue, true, |queue| ctx.queue_exists(queue));
        self.consumer_tags.insert(tag.clone(), number);
        let authorized_at = ctx.routes.renewals();
        self.consumers.insert(
            number,
            Consumer {
                tag,
                queue,
                queue_name,
                no_ack,
                is_browser,
                prefetch,
                link,
                authorized_at,
                redelivered: 0,
                _retained: retained,
                exclusive,
                arguments,
            },
        );
        if !no_ack {
            self.start_timing(ctx, queue, Some((number, consumer_timeout::of_arguments(&parsed))));
        }
        self.count(ctx, |counters| counters.consumers += 1);
        self.pending = Some(Pending::Attach { consumer: number });
        ctx.batch.push(queue, Local::Consume { spec: Box::new(spec), cancel_on_failover });
        Ok(())
    }

    /// Handles a queue's answer to a new consumer, or to one that has moved to the queue's next leader.
    pub(super) fn on_attached(
        &mut self,
        ctx: &mut Context,
        sink: &mut impl Sink,
        number: u64,
        attached: bool,
    ) -> Result<(), ChannelError> {
        let is_new = self.take_request(number).is_some();
        match (is_new, attached) {
            (true, true) => {
                let Some(consumer) = self.consumers.get(&number) else { return Ok(()) };
                sink.reply(Reply::Consuming(&consumer.tag));
                let timeout = self.consumer_timeout(ctx, consumer.queue, Some(number));
                if let Some(events) = ctx.events() {
                    events.consumer_created(self.number, &consumer.queue_name, || consumer.report(number, timeout));
                }
            }
            (true, false) => {
                let name = self.remove_consumer(ctx, number).map(|consumer| consumer.queue_name).unwrap_or_default();
                return Err(ChannelError::ExclusiveUse(ctx.access.queue(&name)));
            }
            (false, true) => {}
            (false, false) => self.on_cancelled(ctx, sink, number),
        }
        Ok(())
    }

    /// Removes a consumer that the client did not cancel, and notifies the client.
    pub(super) fn on_cancelled(&mut self, ctx: &mut Context, sink: &mut impl Sink, number: u64) {
        let Some(consumer) = self.remove_consumer(ctx, number) else { return };
        self.parked.retain(|parked| parked.consumer != number);
        sink.consumer_cancelled(consumer.tag);
    }

    /// Cancels a consumer, and replies [`Reply::Done`] after its last delivery. An unknown tag is not an error. The
    /// client can still settle the consumer's messages.
    pub fn cancel(&mut self, ctx: &mut Context, sink: &mut impl Sink, tag: &ShortStr) {
        self.cancel_requester(ctx, Some(tag));
        let number = self.consumer_tags.get(tag.as_bytes()).copied();
        let Some((consumer, queue)) = number.and_then(|number| Some((number, self.consumers.get(&number)?.queue)))
        else {
            return sink.reply(Reply::Done);
        };
        // Unconfirmed publishes of this channel may still be delivered to the consumer.
        let barrier = Barrier::of(ctx, self.number, (self.confirms.waiting() > 0).then_some(queue));
        let cancellation = Cancellation { consumer, is_sent: false };
        if barrier.is_done() {
            self.continue_cancel(ctx, sink, cancellation);
        } else {
            self.pending = Some(Pending::Cancel { cancellation, barrier });
        }
    }

    /// Detaches a consumer from its queue. Deliveries in flight reach the client before the reply.
    pub(super) fn continue_cancel(&mut self, ctx: &mut Context, sink: &mut impl Sink, cancellation: Cancellation) {
        let Cancellation { consumer, is_sent } = cancellation;
        let queue = self.consumers.get(&consumer).map(|consumer| consumer.queue);
        let has_requeued = self.requeue_parked(ctx, consumer);
        if let Some(queue) = queue.filter(|_| !is_sent || has_requeued) {
            if !is_sent {
                ctx.batch.push(queue, Local::Cancel(ctx.consumer_key(self.number, consumer)));
            }
            let mut barrier = Barrier::default();
            barrier.add(ctx, self.number, queue, true);
            if !barrier.is_done() {
                self.pending =
                    Some(Pending::Cancel { cancellation: Cancellation { consumer, is_sent: true }, barrier });
                return;
            }
        }
        self.remove_consumer(ctx, consumer);
        sink.reply(Reply::Done);
    }

    /// Requeues a consumer's parked messages. Returns whether there were any.
    pub(super) fn requeue_parked(&mut self, ctx: &mut Context, consumer: u64) -> bool {
        let before = self.parked.len();
        let is_browser = self.consumers.get(&consumer).is_some_and(|consumer| consumer.is_browser);
        self.parked.retain(|parked| {
            let is_other = parked.consumer != consumer;
            if !is_other && !is_browser && !self.streams.is_stream(parked.queue) {
                ctx.batch.requeue(parked.queue, parked.offset);
            }
            is_other
        });
        self.parked.len() < before
    }

    pub(super) fn remove_consumer(&mut self, ctx: &mut Context, number: u64) -> Option<Consumer> {
        let consumer = self.consumers.remove(&number)?;
        consumer.on_removed(ctx, self.number);
        self.streams.remove(number);
        self.consumer_tags.remove(consumer.tag.as_bytes());
        if let Some(shares) = &mut self.shares {
            shares.remove(number);
            self.rebalance(ctx);
        }
        Some(consumer)
    }
}

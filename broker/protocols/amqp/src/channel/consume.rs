//! Consumers, `basic.get`, and deliveries to the client.

use std::time::Duration;

use bytes::Bytes;
use rand::distr::{Alphanumeric, SampleString};
use warren_amqp::{Delivery, FieldTable, ShortStr, basic};
use warren_broker::arguments::from_wire;
use warren_broker::clients::ConsumerReport;
use warren_broker::operations::{Consuming, Granted};
use warren_broker::{consumer_timeout, direct};
use warren_queue_messages::{ConsumerSpec, Standing};
use warren_replication::message::{Message, SettleReason};
use warren_replication::types::{Offset, QueueId, RemoteQueue};
use warren_shard::origin;
use warren_shard::step::Local;

use super::barrier::{Barrier, Left};
use super::unacked::Held;
use super::{Channel, Waiting};
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// A consumer of this channel.
#[derive(Debug)]
pub struct Consumer {
    tag: ShortStr,
    queue: QueueId,
    /// The queue's name, for errors.
    pub(super) queue_name: String,
    pub(super) no_ack: bool,
    /// The queue's identity among sites, if the consumer asked for the origin of its messages.
    home: Option<RemoteQueue>,
    /// What the client asked for, to be reported to operators.
    exclusive: bool,
    pub(super) prefetch: u32,
    arguments: FieldTable,
}

impl Consumer {
    /// The queue that it consumes from.
    pub(super) fn queue(&self) -> QueueId {
        self.queue
    }

    /// Publishes the event that the consumer is gone.
    pub(super) fn tell_gone(&self, ctx: &Context, channel: u16) {
        ctx.tell_no_longer_consuming(channel, &self.queue_name, self.tag.as_str());
    }

    /// The consumer as it is now, for operators.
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
        }
    }
}

/// A `basic.cancel` in progress.
#[derive(Clone, Debug)]
pub(crate) struct Cancelling {
    consumer: u64,
    method: basic::Cancel,
    /// Whether the queue has been told.
    told: bool,
}

/// A message from a queue that has not been sent to the client yet.
#[derive(Debug)]
pub struct Parked {
    /// The number of its consumer.
    pub consumer: u64,
    /// Its queue.
    pub queue: QueueId,
    /// Its offset in the queue.
    pub offset: Offset,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// The message.
    pub message: Message,
}

/// A unique name: the prefix and 22 random letters and digits.
pub(super) fn unique_name(prefix: &str) -> String {
    format!("{prefix}-{}", Alphanumeric.sample_string(&mut rand::rng(), 22))
}

/// The consumer's tag: the client's, or a generated one if that is empty.
pub(super) fn own_tag(asked: &ShortStr) -> ShortStr {
    if asked.is_empty() { ShortStr::truncated(&unique_name("amq.ctag")) } else { asked.detached() }
}

impl Channel {
    pub(super) fn consume(&mut self, ctx: &mut Context, consume: basic::Consume) -> Result<(), Fault> {
        if self.tags.contains_key(consume.consumer_tag.as_bytes()) {
            return Err(Fault::not_allowed(format_args!("attempt to reuse consumer tag '{}'", consume.consumer_tag)));
        }
        let queue_name = self.queue_name(&consume.queue)?.to_owned();
        if queue_name == direct::QUEUE {
            return self.consume_replies(ctx, &consume);
        }
        let arguments = from_wire(&consume.arguments);
        let consuming = Consuming {
            queue: &queue_name,
            arguments: &arguments,
            no_ack: consume.no_ack,
            prefetch: self.prefetch,
            shares_prefetch: self.channel_prefetch != 0,
        };
        let granted = ctx.operate(|operations| operations.consume(consuming))?;
        let Granted { queue, priority, reading, site, cancel_on_failover } = granted;
        if reading.is_some() {
            self.streams.insert(queue, queue_name.clone());
        }
        let tag = own_tag(&consume.consumer_tag);
        let number = ctx.next_number();
        let spec = ConsumerSpec {
            key: ctx.consumer_key(self.number, number),
            tag: tag.clone().into_bytes(),
            prefetch: self.prefetch,
            no_ack: consume.no_ack,
            exclusive: consume.exclusive,
            priority,
            reading,
            site,
            standing: Standing::default(),
            share: self.first_share(ctx, number, consume.no_ack),
        };
        self.queues.note(queue, true, |queue| ctx.has_queue(queue));
        self.tags.insert(tag.clone(), number);
        let asks = consume.arguments.get(origin::HEADER).is_some_and(|asks| asks.as_bool() == Some(true));
        let home = (asks || spec.site.is_some())
            .then(|| origin::queue(ctx.broker().cluster_number(), &ctx.access.vhost, &queue_name, queue));
        self.says_origins |= home.is_some();
        let consumer = Consumer {
            tag,
            queue,
            queue_name,
            no_ack: consume.no_ack,
            home,
            exclusive: consume.exclusive,
            prefetch: self.prefetch,
            // A copy keeps no read buffer alive.
            arguments: consume.arguments.detached(),
        };
        self.consumers.insert(number, consumer);
        if !consume.no_ack {
            self.time_deliveries(ctx, queue, Some((number, consumer_timeout::of_arguments(&arguments))));
        }
        ctx.slot.count_consumers(1);
        self.waiting = Some(Waiting::Attach { consumer: number, nowait: consume.nowait });
        self.tell(ctx, |tally| tally.consumers += 1);
        ctx.batch.push(queue, Local::Consume { spec, cancel_on_failover });
        Ok(())
    }

    pub(super) fn on_consuming(&mut self, ctx: &mut Context, number: u64, attached: bool) -> Result<(), Fault> {
        match self.waiting.take() {
            Some(Waiting::Attach { consumer, nowait }) if consumer == number => {
                if !attached {
                    let consumer = self.forget(ctx, number);
                    let resource = ctx.access.queue(consumer.as_ref().map_or("", |consumer| &consumer.queue_name));
                    return Err(Fault::access_refused(format_args!("{resource} in exclusive use")));
                }
                if let Some(consumer) = self.consumers.get(&number) {
                    let ok = basic::ConsumeOk { consumer_tag: consumer.tag.clone() };
                    ctx.reply(self.number, nowait, &ok);
                    let timeout = self.timeout(ctx, consumer.queue, Some(number));
                    ctx.tell_consuming(self.number, &consumer.queue_name, || consumer.report(number, timeout));
                }
                Ok(())
            }
            other => {
                // This concerns a consumer that moved to its queue's next leader, or could not.
                self.waiting = other;
                if attached { Ok(()) } else { self.on_cancelled(ctx, number) }
            }
        }
    }

    /// Removes a consumer that the client did not cancel, and notifies the client.
    pub(super) fn on_cancelled(&mut self, ctx: &mut Context, number: u64) -> Result<(), Fault> {
        let Some(consumer) = self.forget(ctx, number) else { return Ok(()) };
        self.parked.retain(|parked| parked.consumer != number);
        if ctx.capabilities.consumer_cancel_notify {
            let cancel = basic::Cancel { consumer_tag: consumer.tag, nowait: true };
            ctx.reply(self.number, false, &cancel);
        }
        Ok(())
    }

    pub(super) fn cancel(&mut self, ctx: &mut Context, cancel: &basic::Cancel) -> Result<(), Fault> {
        self.cancel_replies(ctx, Some(&cancel.consumer_tag));
        let found = self.tags.get(cancel.consumer_tag.as_bytes()).copied();
        let Some((consumer, queue)) = found.and_then(|number| Some((number, self.consumers.get(&number)?.queue)))
        else {
            self.cancel_ok(ctx, cancel);
            return Ok(());
        };
        let mut barrier = Barrier::default();
        if self.confirms.waiting() > 0 {
            // Messages published on this channel before may be for this consumer.
            barrier.wait_for(ctx, self.number, Left { queue, consumed: false });
        }
        let cancelling = Cancelling { consumer, method: cancel.clone(), told: false };
        self.waiting = Some(Waiting::Cancel { cancelling, barrier });
        self.pass_barrier(ctx)
    }

    /// Removes a consumer from its queue, and answers the client when that is done. Until then the
    /// client gets the deliveries that are on their way.
    pub(super) fn go_on_cancelling(&mut self, ctx: &mut Context, cancelling: Cancelling) {
        let Cancelling { consumer: number, told, .. } = cancelling;
        let queue = self.consumers.get(&number).map(|consumer| consumer.queue);
        let gave_back = self.give_back_parked(ctx, number);
        match queue {
            Some(queue) if !told || gave_back => {
                if !told {
                    ctx.batch.push(queue, Local::Cancel(ctx.consumer_key(self.number, number)));
                }
                let mut barrier = Barrier::default();
                barrier.wait_for(ctx, self.number, Left { queue, consumed: true });
                if barrier.is_over() {
                    self.cancelled(ctx, &cancelling);
                } else {
                    let cancelling = Cancelling { told: true, ..cancelling };
                    self.waiting = Some(Waiting::Cancel { cancelling, barrier });
                }
            }
            _ => self.cancelled(ctx, &cancelling),
        }
    }

    fn cancelled(&mut self, ctx: &mut Context, cancelling: &Cancelling) {
        self.forget(ctx, cancelling.consumer);
        self.cancel_ok(ctx, &cancelling.method);
    }

    fn cancel_ok(&self, ctx: &mut Context, cancel: &basic::Cancel) {
        let ok = basic::CancelOk { consumer_tag: cancel.consumer_tag.clone() };
        ctx.reply(self.number, cancel.nowait, &ok);
    }

    /// Returns a consumer's parked messages to their queue. Returns whether there were any.
    fn give_back_parked(&mut self, ctx: &mut Context, number: u64) -> bool {
        let before = self.parked.len();
        self.parked.retain(|parked| {
            let stays = parked.consumer != number;
            if !stays && !self.streams.contains_key(&parked.queue) {
                ctx.batch.give_back(parked.queue, parked.offset);
            }
            stays
        });
        self.parked.len() < before
    }

    pub(super) fn get(&mut self, ctx: &mut Context, get: &basic::Get) -> Result<(), Fault> {
        let queue_name = self.queue_name(&get.queue)?.to_owned();
        let queue = ctx.operate(|operations| operations.queue_to_take_from(&queue_name, "basic.get"))?;
        let number = ctx.next_number();
        self.queues.note(queue, true, |queue| ctx.has_queue(queue));
        if !get.no_ack {
            self.time_deliveries(ctx, queue, None);
        }
        self.waiting = Some(Waiting::Get { get: number, no_ack: get.no_ack, queue: queue_name });
        ctx.batch.push(queue, Local::Get(ctx.consumer_key(self.number, number)));
        Ok(())
    }

    /// Turns a stored message into the one that clients see.
    pub(super) fn prepare(&mut self, message: &mut Message, count: Option<u32>) {
        warren_broker::delivery::prepare(message, count, &mut self.scratch);
    }

    /// Writes the message's position in its queue into its headers. Links of other sites identify
    /// messages by it (§4.8).
    pub(super) fn say_origin(&self, message: &mut Message, consumer: u64, (offset, floor): (Offset, Offset)) {
        if let Some(home) = self.consumers.get(&consumer).and_then(|consumer| consumer.home) {
            message.properties = origin::mark(&home, &message.properties, offset, floor);
        }
    }

    pub(super) fn on_got(
        &mut self,
        ctx: &mut Context,
        number: u64,
        queue: QueueId,
        found: Option<(Offset, bool, Message, u64)>,
    ) -> Result<(), Fault> {
        let (no_ack, name) = match self.waiting.take() {
            Some(Waiting::Get { get, no_ack, queue }) if get == number => (no_ack, queue),
            other => {
                // An earlier channel with this number asked for it. Its closing returned the message.
                self.waiting = other;
                return Ok(());
            }
        };
        let Some((offset, redelivered, message, ready)) = found else {
            self.tell(ctx, |tally| tally.got_nothing += 1);
            ctx.reply(self.number, false, &basic::GetEmpty::default());
            return Ok(());
        };
        let delivery_tag = if no_ack {
            ctx.batch.settle(queue, offset, SettleReason::Acked);
            self.unacked.pass()
        } else {
            self.unacked.hold(Held { queue, offset, consumer: None, gone: false })
        };
        if ctx.firehose.is_some() {
            ctx.trace_delivery(self.number, &message, &name, redelivered);
        }
        let ok = basic::GetOk {
            delivery_tag,
            redelivered,
            exchange: short(message.exchange),
            routing_key: short(message.routing_key),
            message_count: u32::try_from(ready).unwrap_or(u32::MAX),
        };
        ctx.out.frames.content(self.number, &ok, &message.properties, &message.body, ctx.frame_max);
        self.tell(ctx, |tally| {
            tally.delivered += 1;
            tally.got += 1;
            tally.got_no_ack += u64::from(no_ack);
            tally.redelivered += u64::from(redelivered);
        });
        Ok(())
    }

    /// Handles a message from a queue to a consumer.
    pub(super) fn on_delivery(&mut self, ctx: &mut Context, number: u64, parked: Parked) {
        match self.consumers.get(&number) {
            // As in RabbitMQ, the channel's prefetch limit also holds back consumers that do not acknowledge.
            Some(_) if !(self.parked.is_empty() && self.has_room()) => self.parked.push_back(parked),
            Some(_) => {
                self.deliver(ctx, parked);
                self.rebalance_if_unstable(ctx);
            }
            // The message was sent before the queue learned of the consumer's `basic.cancel`. It
            // also counts as written, to keep the order in which a no-ack consumer's messages are
            // settled.
            None if number >= self.first_number => {
                let offsets = vec![parked.offset];
                // A link of another site has to say itself that it has not used the message (§4.9).
                let is_link = ctx.access.visitor.is_some();
                let back = if is_link { Local::Return(offsets) } else { Local::GiveBack(offsets) };
                ctx.batch.push(parked.queue, back);
                ctx.batch.written(parked.queue, ctx.consumer_key(self.number, number), 1);
            }
            // It was meant for an earlier channel with this number, whose closing returned it.
            None => {}
        }
    }

    pub(super) fn deliver(&mut self, ctx: &mut Context, parked: Parked) {
        let Parked { consumer: number, queue, offset, redelivered, message } = parked;
        let Some(consumer) = self.consumers.get(&number) else { return };
        let delivery_tag = if consumer.no_ack {
            self.unacked.pass()
        } else {
            self.unacked.hold(Held { queue, offset, consumer: Some(number), gone: false })
        };
        if ctx.firehose.is_some() {
            ctx.trace_delivery(self.number, &message, &consumer.queue_name, redelivered);
        }
        let (exchange, routing_key) = (short(message.exchange), short(message.routing_key));
        let delivery = Delivery {
            consumer_tag: &consumer.tag,
            delivery_tag,
            redelivered,
            exchange: &exchange,
            routing_key: &routing_key,
        };
        ctx.out.frames.deliver(self.number, &delivery, &message.properties, &message.body, ctx.frame_max);
        let no_ack = consumer.no_ack;
        self.tell(ctx, |tally| {
            tally.delivered += 1;
            tally.delivered_no_ack += u64::from(no_ack);
            tally.redelivered += u64::from(redelivered);
        });
        ctx.out.delivered(queue, ctx.consumer_key(self.number, number));
        if let Some(shares) = &mut self.shares {
            shares.delivered(number, self.unacked.of_consumer(number));
        }
    }

    /// Removes a consumer from the channel's state.
    pub(super) fn forget(&mut self, ctx: &mut Context, number: u64) -> Option<Consumer> {
        let consumer = self.consumers.remove(&number)?;
        ctx.slot.count_consumers(-1);
        consumer.tell_gone(ctx, self.number);
        self.tags.remove(consumer.tag.as_bytes());
        if let Some(shares) = &mut self.shares {
            shares.remove(number);
            self.rebalance(ctx);
        }
        Some(consumer)
    }
}

/// Converts an exchange name or routing key. Both were short strings when the message was published.
fn short(name: Bytes) -> ShortStr {
    ShortStr::try_from(name).unwrap_or_default()
}

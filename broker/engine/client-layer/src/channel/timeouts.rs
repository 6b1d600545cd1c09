//! Limits how long a client may hold a delivery and how long a queue may take to answer. Periodic checks sample the
//! last delivery tag, so no time is stored per message.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_broker::delivery::consumer_timeout;
use warren_shard::step::Local;
use warren_types::QueueId;

use super::{Channel, Pending, Sink};
use crate::context::Context;
use crate::error::ChannelError;

/// A timeout that differs from the node's default is checked this many times in its duration, within the bounds below.
/// The connection's ticks are too infrequent for short timeouts.
const CHECKS_PER_TIMEOUT: u32 = 8;
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// The samples of earlier checks.
#[derive(Debug, Default)]
pub(super) struct Timeouts {
    /// The last delivery tag at each check, oldest first, as far back as the longest timeout.
    tags: VecDeque<(Instant, u64)>,
    /// The consumers that have their own timeout. A cancelled consumer remains while it holds messages.
    of_consumers: FxHashMap<u64, Duration>,
    /// The request that waits for a queue, and when a check first saw it.
    request: Option<(u64, Instant)>,
}

/// The oldest delivery of a consumer, or of the gets from a queue, that has been held for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Overdue {
    tag: u64,
    timeout: Duration,
    queue: QueueId,
    consumer: Option<u64>,
}

impl Channel {
    /// Cancels the consumers of RabbitMQ 4.3's quorum queues that have exceeded their timeout, so that
    /// [`Channel::check_timeouts`] does not fail for them. Call it only if the client learns of cancellations.
    pub fn cancel_overdue(&mut self, ctx: &mut Context, sink: &mut impl Sink, now: Instant) {
        if self.unacked.len() == 0 || !ctx.broker().catalog().follows_4_3() {
            return;
        }
        for overdue in self.overdue(ctx, now) {
            let attached = overdue.consumer.filter(|number| self.consumers.contains_key(number));
            if let Some(consumer) = attached
                && self.expel(ctx, overdue)
            {
                let channel = self.number;
                let timeout = overdue.timeout;
                let queue = self.consumers.get(&consumer).map(|consumer| consumer.queue_name.as_str());
                tracing::warn!(
                    channel,
                    queue,
                    ?timeout,
                    "cancelling a consumer that has not acknowledged a delivery in time"
                );
                self.on_cancelled(ctx, sink, consumer);
            }
        }
    }

    /// Takes the messages of a quorum queue of RabbitMQ 4.3 from an overdue holder, without counting failures. Returns
    /// false for other queues.
    fn expel(&mut self, ctx: &mut Context, Overdue { queue, consumer, .. }: Overdue) -> bool {
        let catalog = ctx.broker().catalog();
        if !catalog.queue(queue).is_some_and(|queue| catalog.is_quorum_queue_of_4_3(queue)) {
            return false;
        }
        drop(catalog);
        if let Some((number, whole)) = consumer.and_then(|number| Some((number, self.consumers.get(&number)?.queue))) {
            ctx.batch.push(whole, Local::Cancel(ctx.consumer_key(self.number, number)));
            self.requeue_parked(ctx, number);
        }
        // A consumer's deliveries may come from several partitions.
        let mut held: FxHashMap<QueueId, Vec<_>> = FxHashMap::default();
        for (_, delivery) in self.unacked.iter().filter(|(_, it)| it.consumer == consumer && !it.is_requeued) {
            if consumer.is_some() || delivery.queue == queue {
                held.entry(delivery.queue).or_default().push(delivery.offset);
            }
        }
        held.into_iter().for_each(|(queue, offsets)| ctx.batch.push(queue, Local::GiveBack(offsets)));
        // After an overdue get, the channel closes.
        if let Some(number) = consumer {
            self.unacked.mark_requeued(number);
        }
        true
    }

    /// Checks the permissions of the consumers and the target, the consumer timeouts, and the queue timeout.
    ///
    /// # Errors
    /// A permission was revoked, [`ChannelError::ConsumerTimeout`] or [`ChannelError::QueueTimeout`].
    pub fn check_timeouts(&mut self, ctx: &mut Context, now: Instant) -> Result<(), ChannelError> {
        self.check_permissions(ctx)?;
        self.check_deliveries(ctx, now)?;
        self.check_position_request(ctx, now)?;
        self.check_request(ctx, now)
    }

    /// How long the client may hold a delivery of this queue and consumer. Zero means no limit.
    pub(super) fn consumer_timeout(&self, ctx: &Context, queue: QueueId, consumer: Option<u64>) -> Duration {
        let own = consumer.and_then(|number| self.timeouts.of_consumers.get(&number)).copied();
        let of_queue = || consumer_timeout::of_queue(&ctx.broker().catalog(), queue);
        own.or_else(of_queue).unwrap_or(ctx.settings().consumer_timeout)
    }

    /// Starts to time the deliveries of a get, or of a consumer that is given by its number and its own timeout.
    pub(super) fn start_timing(
        &mut self,
        ctx: &mut Context,
        queue: QueueId,
        consumer: Option<(u64, Option<Duration>)>,
    ) {
        self.timeouts.of_consumers.extend(consumer.and_then(|(number, timeout)| Some((number, timeout?))));
        let timeout = self.consumer_timeout(ctx, queue, consumer.map(|(number, _)| number));
        schedule_check(ctx, timeout);
    }

    fn check_deliveries(&mut self, ctx: &mut Context, now: Instant) -> Result<(), ChannelError> {
        let overdue = self.overdue(ctx, now);
        let Some(Overdue { timeout, .. }) = overdue.iter().min().copied() else { return Ok(()) };
        for overdue in overdue {
            self.expel(ctx, overdue);
        }
        Err(ChannelError::ConsumerTimeout { channel: self.number, timeout })
    }

    /// Takes a sample, and returns the holders that have exceeded their timeout.
    fn overdue(&mut self, ctx: &mut Context, now: Instant) -> Vec<Overdue> {
        // The oldest tag that is held by each consumer, and by the gets from each queue.
        let mut oldest: FxHashMap<(QueueId, Option<u64>), Option<u64>> = FxHashMap::default();
        for (tag, delivery) in self.unacked.iter().filter(|(_, delivery)| !delivery.is_requeued) {
            oldest.entry((delivery.queue, delivery.consumer)).or_insert(Some(tag));
        }
        for (number, consumer) in self.consumers.iter().filter(|(_, consumer)| !consumer.no_ack) {
            oldest.entry((consumer.queue, Some(*number))).or_insert(None);
        }
        let own = |number: u64| Some((number, *self.timeouts.of_consumers.get(&number)?));
        self.timeouts.of_consumers = oldest.keys().filter_map(|(_, consumer)| own((*consumer)?)).collect();
        let mut limits = Vec::new();
        for ((queue, consumer), tag) in oldest {
            let timeout = self.consumer_timeout(ctx, queue, consumer);
            schedule_check(ctx, timeout);
            limits.extend(tag.filter(|_| !timeout.is_zero()).map(|tag| Overdue { tag, timeout, queue, consumer }));
        }
        let tags = &mut self.timeouts.tags;
        let Some(longest) = limits.iter().map(|limit| limit.timeout).max() else {
            tags.clear();
            return limits;
        };
        if tags.back().is_none_or(|(_, last)| *last < self.unacked.last_tag()) {
            tags.push_back((now, self.unacked.last_tag()));
        }
        while tags.get(1).is_some_and(|(at, _)| now - *at >= longest) {
            tags.pop_front();
        }
        limits.retain(|Overdue { tag, timeout, .. }| {
            let first_seen = tags.get(tags.partition_point(|(_, last)| last < tag));
            first_seen.is_some_and(|(at, _)| now - *at >= *timeout)
        });
        limits
    }

    fn check_request(&mut self, ctx: &Context, now: Instant) -> Result<(), ChannelError> {
        let request = self.pending.as_ref().and_then(Pending::request);
        let since = self.timeouts.request.filter(|(seen, _)| Some(*seen) == request).map_or(now, |(_, at)| at);
        self.timeouts.request = request.map(|request| (request, since));
        if request.is_some() && now - since >= ctx.settings().queue_timeout {
            return Err(ChannelError::QueueTimeout);
        }
        Ok(())
    }
}

fn schedule_check(ctx: &mut Context, timeout: Duration) {
    if !timeout.is_zero() && timeout != ctx.settings().consumer_timeout {
        ctx.check_timeouts_within((timeout / CHECKS_PER_TIMEOUT).clamp(MIN_INTERVAL, MAX_INTERVAL));
    }
}

impl Context {
    pub(crate) fn check_timeouts_within(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.next_timeout_check = Some(self.next_timeout_check.map_or(at, |next| next.min(at)));
    }
}

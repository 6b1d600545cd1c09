//! Limits how long a client may hold a delivery and how long a queue may take to answer. Periodic checks sample the
//! last delivery tag, so no time is stored per message.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_broker::consumer_timeout;
use warren_replication::types::QueueId;

use super::{Channel, Pending};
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

impl Channel {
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
        // The oldest tag that is held by each consumer, and by the gets from each queue.
        let mut oldest: FxHashMap<(QueueId, Option<u64>), Option<u64>> = FxHashMap::default();
        for (tag, delivery) in self.unacked.iter() {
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
            limits.extend(tag.filter(|_| !timeout.is_zero()).map(|tag| (tag, timeout)));
        }
        let tags = &mut self.timeouts.tags;
        let Some(longest) = limits.iter().map(|(_, timeout)| *timeout).max() else {
            tags.clear();
            return Ok(());
        };
        if tags.back().is_none_or(|(_, last)| *last < self.unacked.last_tag()) {
            tags.push_back((now, self.unacked.last_tag()));
        }
        while tags.get(1).is_some_and(|(at, _)| now - *at >= longest) {
            tags.pop_front();
        }
        let is_overdue = |(tag, timeout): &(u64, Duration)| {
            let first_seen = tags.get(tags.partition_point(|(_, last)| last < tag));
            first_seen.is_some_and(|(at, _)| now - *at >= *timeout)
        };
        match limits.into_iter().filter(is_overdue).min() {
            Some((_, timeout)) => Err(ChannelError::ConsumerTimeout { channel: self.number, timeout }),
            None => Ok(()),
        }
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

//! Limits how long a client may hold a delivery, and how long a queue may take to answer. The
//! connection checks this regularly, so that no time needs to be stored for each message.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;
use tokio::time::Instant;
use warren_broker::consumer_timeout;
use warren_replication::types::QueueId;

use super::{Channel, Waiting};
use crate::connection::context::Context;
use crate::connection::fault::Fault;

/// A timeout that differs from the node's is checked this many times in its duration, within the
/// bounds below. The connection's ticks are too rare for short timeouts.
const CHECKS_PER_TIMEOUT: u32 = 8;
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(30);

/// What earlier checks have seen.
#[derive(Debug, Default)]
pub(super) struct Patience {
    /// The last delivery tag at each check, oldest first, as far back as the longest timeout.
    tags: VecDeque<(Instant, u64)>,
    /// The consumers that have their own timeout. A cancelled one stays while it holds messages.
    of_consumers: FxHashMap<u64, Duration>,
    /// The request that waits for a queue's answer, and since when.
    question: Option<(u64, Instant)>,
}

impl Channel {
    /// Checks the time limits.
    ///
    /// # Errors
    /// A client or a queue took too long.
    pub(crate) fn on_tick(&mut self, ctx: &mut Context, now: Instant) -> Result<(), Fault> {
        self.check_deliveries(ctx, now)?;
        self.check_question(ctx, now)
    }

    /// How long the client may hold a delivery of this queue and consumer; zero means no limit.
    pub(super) fn timeout(&self, ctx: &Context, queue: QueueId, consumer: Option<u64>) -> Duration {
        let own = consumer.and_then(|number| self.patience.of_consumers.get(&number)).copied();
        let of_queue = || consumer_timeout::of_queue(&ctx.broker().catalog(), queue);
        own.or_else(of_queue).unwrap_or(ctx.server.settings.consumer_timeout)
    }

    /// Starts to time the deliveries to a consumer, given by its number and its own timeout, or to a get.
    pub(super) fn time_deliveries(
        &mut self,
        ctx: &mut Context,
        queue: QueueId,
        consumer: Option<(u64, Option<Duration>)>,
    ) {
        self.patience.of_consumers.extend(consumer.and_then(|(number, timeout)| Some((number, timeout?))));
        let timeout = self.timeout(ctx, queue, consumer.map(|(number, _)| number));
        schedule_check(ctx, timeout);
    }

    /// Fails if the client has held a delivery for too long.
    fn check_deliveries(&mut self, ctx: &mut Context, now: Instant) -> Result<(), Fault> {
        // The oldest tag that each consumer, or the gets of each queue, hold.
        let mut oldest: FxHashMap<(QueueId, Option<u64>), Option<u64>> = FxHashMap::default();
        for (tag, held) in self.unacked.tagged() {
            oldest.entry((held.queue, held.consumer)).or_insert(Some(tag));
        }
        for (number, consumer) in self.consumers.iter().filter(|(_, consumer)| !consumer.no_ack) {
            oldest.entry((consumer.queue(), Some(*number))).or_insert(None);
        }
        let own = |number: u64| Some((number, *self.patience.of_consumers.get(&number)?));
        self.patience.of_consumers = oldest.keys().filter_map(|(_, consumer)| own((*consumer)?)).collect();
        let mut limits = Vec::new();
        for ((queue, consumer), tag) in oldest {
            let timeout = self.timeout(ctx, queue, consumer);
            schedule_check(ctx, timeout);
            limits.extend(tag.filter(|_| !timeout.is_zero()).map(|tag| (tag, timeout)));
        }
        let tags = &mut self.patience.tags;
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
        let is_late = |(tag, timeout): &(u64, Duration)| {
            let seen = tags.get(tags.partition_point(|(_, last)| last < tag));
            seen.is_some_and(|(at, _)| now - *at >= *timeout)
        };
        let Some((_, limit)) = limits.into_iter().filter(is_late).min() else { return Ok(()) };
        let (channel, millis) = (self.number, limit.as_millis());
        Err(Fault::precondition_failed(format_args!(
            "delivery acknowledgement on channel {channel} timed out. Timeout value used: {millis} ms. This timeout value \
             can be configured, see consumers doc guide to learn more"
        )))
    }

    /// Fails if a queue has not answered for too long, which means that it has no leader.
    fn check_question(&mut self, ctx: &Context, now: Instant) -> Result<(), Fault> {
        let question = match &self.waiting {
            Some(Waiting::Attach { consumer: number, .. } | Waiting::Get { get: number, .. }) => Some(*number),
            Some(Waiting::Purge { request, .. } | Waiting::Count { request, .. } | Waiting::Close { request, .. }) => {
                Some(*request)
            }
            _ => None,
        };
        let since = self.patience.question.filter(|(asked, _)| Some(*asked) == question).map_or(now, |(_, at)| at);
        self.patience.question = question.map(|number| (number, since));
        if question.is_some() && now - since >= ctx.server.settings.queue_timeout {
            return Err(
                Fault::not_found("the queue has no leader: its nodes are down or inaccessible").in_method(self.method)
            );
        }
        Ok(())
    }
}

fn schedule_check(ctx: &mut Context, timeout: Duration) {
    if !timeout.is_zero() && timeout != ctx.server.settings.consumer_timeout {
        let at = Instant::now() + (timeout / CHECKS_PER_TIMEOUT).clamp(MIN_INTERVAL, MAX_INTERVAL);
        ctx.next_check = Some(ctx.next_check.map_or(at, |next| next.min(at)));
    }
}

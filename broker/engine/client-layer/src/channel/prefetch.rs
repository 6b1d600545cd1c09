//! Prefetch limits. Queues enforce a channel-wide limit through [`Shares`]. Deliveries that still exceed it, for example
//! just after it was lowered, are parked in the channel.

use warren_queue_messages::Share;
use warren_shard::shares::{Shares, Usage};
use warren_shard::step::Local;

use super::{Channel, Sink};
use crate::context::Context;

impl Channel {
    /// Limits the unacknowledged messages of each consumer that is started later. 0 means no limit. There is no reply.
    pub fn set_consumer_prefetch(&mut self, limit: u32) {
        self.prefetch = limit;
    }

    /// Limits the unacknowledged messages of all consumers together. 0 means no limit. There is no reply.
    pub fn set_channel_prefetch(&mut self, ctx: &mut Context, sink: &mut impl Sink, limit: u32) {
        self.channel_prefetch = limit;
        if limit == 0 {
            if let Some(shares) = self.shares.take() {
                self.unacked.count_by_consumer(false);
                self.send_shares(ctx, shares.consumers().map(|consumer| (consumer, None)));
            }
        } else if self.shares.is_none() {
            let mut shares = Box::<Shares>::default();
            for (number, consumer) in self.consumers.iter().filter(|(_, consumer)| !consumer.is_browser) {
                shares.add(*number, consumer.prefetch, consumer.no_ack, true);
            }
            self.shares = Some(shares);
            self.unacked.count_by_consumer(true);
        }
        self.release_parked(ctx, sink);
        self.rebalance(ctx);
    }

    /// The messages that count against the channel's limit. As in RabbitMQ, the results of gets do not.
    #[inline]
    fn prefetched(&self) -> usize {
        self.unacked.of_consumers() + self.transaction.as_ref().map_or(0, |transaction| transaction.of_consumers())
    }

    /// Whether the channel's limit, its credit and its sink allow another delivery.
    #[inline]
    pub(super) fn can_deliver(&self, sink: &impl Sink) -> bool {
        (self.channel_prefetch == 0 || self.prefetched() < self.channel_prefetch as usize)
            && self.credit.as_ref().is_none_or(|credit| credit.remaining > 0)
            && sink.is_ready()
    }

    /// Uses free capacity for parked deliveries first, and then for larger shares.
    pub(super) fn release_parked(&mut self, ctx: &mut Context, sink: &mut impl Sink) {
        while self.can_deliver(sink)
            && let Some(parked) = self.parked.pop_front()
        {
            self.deliver(ctx, sink, parked);
        }
        self.resume_streams(ctx, sink);
        self.rebalance_if_unstable(ctx);
    }

    /// Adds a consumer that is about to be attached, and returns its first share.
    pub(super) fn first_share(&mut self, ctx: &mut Context, number: u64, no_ack: bool) -> Option<Share> {
        self.shares.as_mut()?.add(number, self.prefetch, no_ack, false);
        let (own, others): (Vec<_>, Vec<_>) = self.changed_shares().into_iter().partition(|(of, _)| *of == number);
        self.send_shares(ctx, others);
        own.first()?.1
    }

    pub(super) fn on_demand(&mut self, ctx: &mut Context, consumer: u64, limit: u32, has_backlog: bool) {
        if let Some(shares) = &mut self.shares {
            shares.report(consumer, limit, has_backlog);
            self.rebalance(ctx);
        }
    }

    #[inline]
    pub(super) fn rebalance_if_unstable(&mut self, ctx: &mut Context) {
        if self.shares.as_ref().is_some_and(|shares| !shares.is_stable()) {
            self.rebalance(ctx);
        }
    }

    pub(super) fn rebalance(&mut self, ctx: &mut Context) {
        let changed = self.changed_shares();
        self.send_shares(ctx, changed);
    }

    fn changed_shares(&mut self) -> Vec<(u64, Option<Share>)> {
        let usage = Usage { total: self.prefetched(), of: |consumer| self.unacked.of_consumer(consumer) };
        self.shares.as_mut().map(|shares| shares.rebalance(self.channel_prefetch, &usage)).unwrap_or_default()
    }

    fn send_shares(&self, ctx: &mut Context, shares: impl IntoIterator<Item = (u64, Option<Share>)>) {
        for (number, share) in shares {
            if let Some(consumer) = self.consumers.get(&number) {
                ctx.batch.push(consumer.queue, Local::Share(ctx.consumer_key(self.number, number), share));
            }
        }
    }
}

//! Attaches each consumer to all partitions, and divides its prefetch among them.
//!
//! Partition 0 is attached first and alone decides about exclusive use. The prefetch is divided like a channel-wide
//! one: shares move to the partitions that have a backlog, and these take turns if the prefetch is too small for all.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rustc_hash::FxHashMap;
use warren_queue_messages::{ConsumerSpec, Flow, Share, Standing};
use warren_types::Offset;

use super::{ChannelKey, Context};
use crate::client::{ClientRequest, QueueClient};
use crate::shares::{Shares, Usage};
use crate::step::{Local, ToChannel};

#[derive(Debug)]
struct Consumer {
    /// As the channel sent it. The share is that of the channel's prefetch.
    spec: ConsumerSpec,
    cancel_on_failover: bool,
    /// The unacknowledged messages of each partition that it was sent to.
    held: Vec<u32>,
    is_attached: bool,
    /// Set while it has a limit to divide.
    shares: Option<Box<Shares>>,
    /// Whether the channel was last notified of a backlog; `None` if a report on its share is due.
    reported: Option<bool>,
    /// The partitions that have not finished the current drain.
    draining: BTreeSet<u16>,
}

impl Consumer {
    fn channel(&self) -> ChannelKey {
        (self.spec.key.connection, self.spec.key.channel)
    }

    fn partitions(&self) -> Range<u16> {
        0..self.held.len() as u16
    }

    fn total_held(&self) -> usize {
        self.held.iter().map(|held| *held as usize).sum()
    }

    /// The maximum number of unacknowledged messages in all partitions together.
    fn limit(&self) -> Option<u32> {
        let own = (self.spec.prefetch > 0).then_some(self.spec.prefetch);
        own.into_iter().chain(self.spec.share.map(|share| share.limit)).min().filter(|_| !self.spec.no_ack)
    }

    /// Attaches it to further partitions.
    fn extend(&mut self, partitions: Range<u16>, ctx: &mut Context<'_>) {
        let mut first_shares = BTreeMap::new();
        if self.limit().is_some() {
            let prefetch = self.spec.prefetch;
            let shares = self.shares_or_new();
            partitions.clone().for_each(|partition| shares.add(partition.into(), prefetch, false, false));
        }
        self.held.resize(partitions.end.into(), 0);
        for (partition, share) in self.changed_shares() {
            if partitions.contains(&partition) {
                first_shares.insert(partition, share);
            } else {
                ctx.request(partition, Local::Share(self.spec.key, share));
            }
        }
        for partition in partitions {
            let share = first_shares.remove(&partition).unwrap_or(self.spec.share);
            let spec = ConsumerSpec { exclusive: false, standing: Standing::default(), share, ..self.spec.clone() };
            ctx.request(
                partition,
                Local::Consume { spec: Box::new(spec), cancel_on_failover: self.cancel_on_failover },
            );
        }
    }

    /// The shares. If there were none, the partitions deliver without one so far.
    fn shares_or_new(&mut self) -> &mut Shares {
        let partitions = self.partitions();
        let prefetch = self.spec.prefetch;
        self.shares.get_or_insert_with(|| {
            let mut shares = Box::<Shares>::default();
            partitions.for_each(|partition| shares.add(partition.into(), prefetch, false, true));
            shares
        })
    }

    fn changed_shares(&mut self) -> Vec<(u16, Option<Share>)> {
        let Some(limit) = self.limit() else { return Vec::new() };
        let total = self.total_held();
        let Some(shares) = &mut self.shares else { return Vec::new() };
        let usage = Usage { total, of: |partition: u64| self.held[partition as usize] };
        shares.rebalance(limit, &usage).into_iter().map(|(partition, share)| (partition as u16, share)).collect()
    }

    fn rebalance(&mut self, ctx: &mut Context<'_>) {
        for (partition, share) in self.changed_shares() {
            ctx.request(partition, Local::Share(self.spec.key, share));
        }
        // The channel reassigns a lowered share only when no partition can use it any more.
        if let (Some(shares), Some(Share { limit, is_contended: true })) = (&self.shares, self.spec.share)
            && shares.granted() <= limit.into()
        {
            let has_backlog = shares.has_backlog();
            if self.reported.replace(has_backlog) != Some(has_backlog) {
                ctx.reply(self.channel(), ToChannel::Demand { consumer: self.spec.key.number, limit, has_backlog });
            }
        }
    }
}

/// The consumers of this node.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    by_number: FxHashMap<u64, Consumer>,
    by_channel: BTreeSet<(ChannelKey, u64)>,
    /// The consumer that holds each message, by partition and offset.
    holders: FxHashMap<(u16, u64), u64>,
    /// An upper bound of the entries in `holders` whose consumer is gone.
    orphans: usize,
}

impl Consumers {
    /// Takes over the consumers of a queue that had one partition.
    pub(super) fn adopt(client: &QueueClient) -> Self {
        let mut consumers = Self::default();
        for active in client.active_consumers() {
            consumers.insert(active.spec.clone(), active.cancel_on_failover).is_attached = active.is_attached;
        }
        for (offset, key) in client.holders() {
            consumers.hold(key.number, 0, offset);
        }
        consumers
    }

    fn insert(&mut self, spec: ConsumerSpec, cancel_on_failover: bool) -> &mut Consumer {
        let number = spec.key.number;
        let consumer = Consumer {
            spec,
            cancel_on_failover,
            held: vec![0],
            is_attached: false,
            shares: None,
            reported: None,
            draining: BTreeSet::new(),
        };
        self.by_channel.insert((consumer.channel(), number));
        self.by_number.entry(number).insert_entry(consumer).into_mut()
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.by_number.contains_key(&number)
    }

    pub(super) fn consume(&mut self, spec: ConsumerSpec, cancel_on_failover: bool, ctx: &mut Context<'_>) {
        let share = spec.share.map(|share| Share { is_contended: false, ..share });
        ctx.request(0, Local::Consume { spec: Box::new(ConsumerSpec { share, ..spec.clone() }), cancel_on_failover });
        self.insert(spec, cancel_on_failover);
    }

    /// Partition 0 has accepted or refused a consumer.
    pub(super) fn attached(&mut self, number: u64, is_accepted: bool, count: u16, ctx: &mut Context<'_>) {
        if !is_accepted {
            self.remove(number);
        } else if let Some(consumer) = self.by_number.get_mut(&number).filter(|consumer| !consumer.is_attached) {
            consumer.is_attached = true;
            consumer.extend(1..count, ctx);
        }
    }

    /// Attaches all consumers to new partitions.
    pub(super) fn extend(&mut self, partitions: Range<u16>, ctx: &mut Context<'_>) {
        for (_, number) in &self.by_channel {
            if let Some(consumer) = self.by_number.get_mut(number).filter(|consumer| consumer.is_attached) {
                consumer.extend(partitions.clone(), ctx);
            }
        }
    }

    /// A partition has cancelled a consumer, so the others do too.
    pub(super) fn revoke(&mut self, number: u64, ctx: &mut Context<'_>) {
        if let Some(consumer) = self.remove_consumer(number) {
            consumer.partitions().for_each(|partition| ctx.send(partition, ClientRequest::Revoke(consumer.spec.key)));
            ctx.reply(consumer.channel(), ToChannel::Cancelled { consumer: number });
        }
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.remove_consumer(number);
    }

    fn remove_consumer(&mut self, number: u64) -> Option<Consumer> {
        let consumer = self.by_number.remove(&number)?;
        self.by_channel.remove(&(consumer.channel(), number));
        self.orphans += consumer.total_held();
        if self.orphans > self.holders.len() / 2 {
            self.holders.retain(|_, holder| self.by_number.contains_key(holder));
            self.orphans = 0;
        }
        Some(consumer)
    }

    pub(super) fn close(&mut self, channel: ChannelKey) {
        let closed: Vec<u64> = self.by_channel.range((channel, 0)..=(channel, u64::MAX)).map(|(_, n)| *n).collect();
        closed.into_iter().for_each(|number| self.remove(number));
    }

    /// The consumer's share of its channel's prefetch has changed.
    pub(super) fn set_share(&mut self, number: u64, share: Option<Share>, ctx: &mut Context<'_>) {
        let Some(consumer) = self.by_number.get_mut(&number) else { return };
        consumer.spec.share = share;
        consumer.reported = None;
        if consumer.is_attached && consumer.limit().is_some() {
            consumer.shares_or_new();
            return consumer.rebalance(ctx);
        }
        consumer.shares = None;
        let share = share.map(|share| Share { is_contended: false, ..share });
        consumer.partitions().for_each(|partition| ctx.request(partition, Local::Share(consumer.spec.key, share)));
    }

    /// Gives each partition the whole credit, because any of them may be the only one with messages. The channel holds
    /// back the surplus.
    pub(super) fn set_flow(&mut self, number: u64, credit: u32, drain: bool, ctx: &mut Context<'_>) {
        let Some(consumer) = self.by_number.get_mut(&number) else { return };
        // For partitions that are added later.
        consumer.spec.flow = Some(Flow { credit: if drain { 0 } else { credit }, ..Flow::default() });
        consumer.draining = consumer.partitions().filter(|_| drain).collect();
        let flow = Local::Flow { consumer: consumer.spec.key, credit, unused: 0, drain };
        consumer.partitions().for_each(|partition| ctx.request(partition, flow.clone()));
    }

    pub(super) fn drained(&mut self, number: u64, partition: u16, ctx: &mut Context<'_>) {
        let Some(consumer) = self.by_number.get_mut(&number) else { return };
        consumer.draining.remove(&partition);
        if consumer.draining.is_empty() {
            ctx.reply(consumer.channel(), ToChannel::Drained { consumer: number });
        }
    }

    /// A partition has applied a share, or its backlog has begun or ended.
    pub(super) fn report(&mut self, number: u64, partition: u16, limit: u32, has_backlog: bool, ctx: &mut Context<'_>) {
        if let Some(consumer) = self.by_number.get_mut(&number)
            && let Some(shares) = &mut consumer.shares
        {
            shares.report(partition.into(), limit, has_backlog);
            consumer.rebalance(ctx);
        }
    }

    /// Records that a consumer holds a message. Returns how many of this partition it holds.
    fn hold(&mut self, number: u64, partition: u16, offset: Offset) -> Option<u32> {
        let consumer = self.by_number.get_mut(&number).filter(|consumer| !consumer.spec.no_ack)?;
        let held = consumer.held.get_mut(usize::from(partition))?;
        *held += 1;
        let held = *held;
        if let Some(former) = self.holders.insert((partition, offset.0), number) {
            self.uncount(former, partition);
        }
        Some(held)
    }

    fn uncount(&mut self, number: u64, partition: u16) {
        if let Some(consumer) = self.by_number.get_mut(&number) {
            consumer.held[usize::from(partition)] -= 1;
        }
    }

    pub(super) fn delivered(&mut self, number: u64, partition: u16, offset: Offset, ctx: &mut Context<'_>) {
        let Some(held) = self.hold(number, partition, offset) else { return };
        if let Some(consumer) = self.by_number.get_mut(&number)
            && let Some(shares) = &mut consumer.shares
        {
            shares.delivered(partition.into(), held);
            if !shares.is_stable() {
                consumer.rebalance(ctx);
            }
        }
    }

    /// Messages were settled or requeued. Returns the consumers that held them.
    pub(super) fn release(&mut self, partition: u16, offsets: &[Offset]) -> Vec<u64> {
        let mut released = Vec::new();
        for offset in offsets {
            let Some(number) = self.holders.remove(&(partition, offset.0)) else { continue };
            self.uncount(number, partition);
            if released.last() != Some(&number) {
                released.push(number);
            }
        }
        released
    }

    pub(super) fn rebalance_if_unstable(&mut self, number: u64, ctx: &mut Context<'_>) {
        let is_unstable = |consumer: &&mut Consumer| consumer.shares.as_ref().is_some_and(|shares| !shares.is_stable());
        if let Some(consumer) = self.by_number.get_mut(&number).filter(is_unstable) {
            consumer.rebalance(ctx);
        }
    }
}

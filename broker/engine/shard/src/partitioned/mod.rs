//! A partitioned queue, as the channels of this node see it (§6.11).
//!
//! Each partition is an ordinary queue of this shard. [`Partitioned`] stands between the channels and the partitions'
//! client sides: it distributes requests and merges replies. Confirms name the whole queue. Deliveries name their
//! partition, so acknowledgements find it without a lookup.
//!
//! - `publishing` assigns messages to partitions, and `rerouting` keeps their order when partitions are added
//! - `consumers` attaches a consumer to all partitions and divides its prefetch
//! - `queries` answers gets, counts, purges and conditional deletions

mod consumers;
mod publishing;
mod queries;
mod rerouting;

use std::collections::BTreeMap;
use std::sync::Arc;

use warren_queue::Rules;
use warren_types::{Confirm, Moment, NodeId, QueueId};

use crate::client::{ClientRequest, QueueClient, Replies};
use crate::settings::Settings;
use crate::step::{Local, QueueInfo, ToChannel};
use consumers::Consumers;
use queries::{Goal, Query};
use rerouting::Rerouting;

/// A channel, by its connection and number.
type ChannelKey = (u64, u16);

/// The inputs and outputs of one call.
pub(crate) struct Context<'a> {
    /// The base ID of the queue.
    pub(crate) queue: QueueId,
    pub(crate) now: Moment,
    pub(crate) settings: &'a Settings,
    pub(crate) requests: &'a mut Vec<(QueueId, ClientRequest)>,
    pub(crate) replies: &'a mut Replies,
}

impl Context<'_> {
    fn send(&mut self, partition: u16, request: ClientRequest) {
        self.requests.push((self.queue.with_partition(partition), request));
    }

    fn request(&mut self, partition: u16, local: Local) {
        self.send(partition, ClientRequest::Local(local));
    }

    fn reply(&mut self, (connection, channel): ChannelKey, event: ToChannel) {
        self.replies.push((connection, channel, event));
    }
}

/// This node's view of one partition.
#[derive(Clone, Copy, Debug, Default)]
struct Member {
    is_leaderless: bool,
    /// It has a leader and enough in-sync replicas to confirm publishes.
    is_writable: bool,
    is_led_here: bool,
    is_deleted: bool,
    /// The publishes of this node that it has not answered.
    unanswered: u64,
}

#[derive(Debug)]
pub(crate) struct Partitioned {
    /// The rules of the partition that changed last. Those that matter here are equal in all.
    rules: Arc<Rules>,
    members: Vec<Member>,
    /// The partitions that were last chosen by load, and for a get. Equal partitions take turns.
    rotation: usize,
    last_get: u16,
    rerouting: BTreeMap<ChannelKey, Rerouting>,
    consumers: Consumers,
    /// By channel and request number.
    queries: BTreeMap<(ChannelKey, u64), Query>,
}

impl Partitioned {
    /// Takes over a queue with one partition, whose client side may be in use.
    pub(crate) fn new(rules: Arc<Rules>, client: Option<&QueueClient>) -> Self {
        let unanswered = client.map_or(0, |client| client.unanswered().count() as u64);
        Self {
            rules,
            members: vec![Member { unanswered, ..Member::default() }],
            rotation: 0,
            last_get: 0,
            rerouting: BTreeMap::new(),
            consumers: client.map(Consumers::adopt).unwrap_or_default(),
            queries: BTreeMap::new(),
        }
    }

    /// The number of partitions.
    pub(crate) fn count(&self) -> u16 {
        self.members.len() as u16
    }

    /// The catalog has changed a partition. `client` returns the client side of an existing partition.
    pub(crate) fn assigned<'a>(
        &mut self,
        info: &QueueInfo,
        me: NodeId,
        client: impl Fn(u16) -> Option<&'a QueueClient>,
        ctx: &mut Context<'_>,
    ) {
        self.rules = Arc::clone(&info.rules);
        let before = self.count();
        let count = info.rules.partition.count;
        if count > before {
            self.members.resize(count.into(), Member::default());
            for (partition, client) in (0..before).filter_map(|partition| Some((partition, client(partition)?))) {
                self.find_misrouted(partition, client, ctx);
            }
            self.consumers.extend(before..count, ctx);
        }
        if let Some(member) = self.members.get_mut(usize::from(info.queue.partition())) {
            let assignment = &info.assignment;
            member.is_leaderless = assignment.leader.is_none();
            member.is_writable = !member.is_leaderless && assignment.isr.len() >= assignment.min_in_sync as usize;
            member.is_led_here = assignment.leader.is_some_and(|leader| leader.node == me);
        }
    }

    /// The catalog has deleted a partition.
    pub(crate) fn deleted(&mut self, partition: u16) {
        if let Some(member) = self.members.get_mut(usize::from(partition)) {
            member.is_deleted = true;
        }
    }

    /// Whether all partitions are deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.members.iter().all(|member| member.is_deleted)
    }

    /// Handles a channel's request. Only requests about deliveries are meant for the given partition alone.
    pub(crate) fn request(&mut self, partition: u16, local: Local, ctx: &mut Context<'_>) {
        let count = self.count();
        match local {
            Local::Publish { session, messages } => self.publish(session, messages, ctx),
            Local::ChannelClosed { session } => {
                let channel = (session.connection, session.channel);
                self.close_rerouting(session);
                self.consumers.close(channel);
                self.queries.extract_if((channel, 0)..=(channel, u64::MAX), |_, _| true).for_each(drop);
                (0..count).for_each(|partition| ctx.request(partition, Local::ChannelClosed { session }));
            }
            Local::Consume { spec, cancel_on_failover } => self.consumers.consume(*spec, cancel_on_failover, ctx),
            Local::Cancel(key) => {
                self.consumers.remove(key.number);
                (0..count).for_each(|partition| ctx.request(partition, Local::Cancel(key)));
            }
            Local::Flow { consumer, credit, drain, .. } => self.consumers.set_flow(consumer.number, credit, drain, ctx),
            Local::Share(key, share) => self.consumers.set_share(key.number, share, ctx),
            Local::Settle(ref offsets, _)
            | Local::Return(ref offsets)
            | Local::Requeue(ref offsets)
            | Local::GiveBack(ref offsets)
            | Local::Recover(ref offsets)
            | Local::Release(ref offsets)
            | Local::Decline { ref offsets, .. } => {
                let released = self.consumers.release(partition, offsets);
                ctx.request(partition, local);
                released.into_iter().for_each(|consumer| self.consumers.rebalance_if_unstable(consumer, ctx));
            }
            Local::Written(..)
            | Local::Acknowledged(..)
            | Local::Annotate(..)
            | Local::Named { .. }
            | Local::Fetch { .. }
            | Local::Withdraw { .. } => {
                ctx.request(partition, local);
            }
            Local::Get(key) => self.ask((key.connection, key.channel), key.number, Goal::Get(key), ctx),
            Local::Purge { connection, channel, request } => self.ask((connection, channel), request, Goal::Purge, ctx),
            Local::Count { connection, channel, request } => self.ask((connection, channel), request, Goal::Count, ctx),
            Local::Barrier { connection, channel, request } => {
                self.ask((connection, channel), request, Goal::Barrier, ctx);
            }
            Local::Close { connection, channel, request, if_unused, if_empty } => {
                self.ask((connection, channel), request, Goal::Close { if_unused, if_empty }, ctx);
            }
        }
    }

    /// Handles a partition's reply to a channel.
    pub(crate) fn reply(&mut self, partition: u16, channel: ChannelKey, event: ToChannel, ctx: &mut Context<'_>) {
        let count = self.count();
        match event {
            ToChannel::Confirmed(_, confirms) => {
                let ranges: Vec<(u64, u64)> = confirms.iter().map(Confirm::range).collect();
                // An offset would not identify a message without its partition.
                let confirms = confirms.into_iter().map(|confirm| Confirm { offset: None, ..confirm });
                ctx.reply(channel, ToChannel::Confirmed(ctx.queue, confirms.collect()));
                self.answered(partition, &ranges);
                self.reroute_confirmed(channel, &ranges, ctx);
            }
            ToChannel::Refused(_, ranges, why) => {
                self.answered(partition, &ranges);
                self.reroute_refused(channel, ranges, why, ctx);
            }
            ToChannel::Missed(_, ranges) => {
                self.answered(partition, &ranges);
                ctx.reply(channel, ToChannel::Missed(ctx.queue, ranges));
            }
            ToChannel::Deliver { consumer, offset, .. } => {
                ctx.reply(channel, event);
                self.consumers.delivered(consumer, partition, offset, ctx);
            }
            ToChannel::Demand { consumer, limit, has_backlog } => {
                self.consumers.report(consumer, partition, limit, has_backlog, ctx);
            }
            ToChannel::Consuming { consumer, attached } if partition == 0 => {
                ctx.reply(channel, event);
                self.consumers.attached(consumer, attached, count, ctx);
            }
            ToChannel::Drained { consumer } => self.consumers.drained(consumer, partition, ctx),
            ToChannel::Cancelled { consumer } => self.consumers.revoke(consumer, ctx),
            ToChannel::Gone { request } if self.consumers.contains(request) => {
                if partition == 0 {
                    self.consumers.remove(request);
                    ctx.reply(channel, event);
                }
            }
            ToChannel::Got { get: request, .. }
            | ToChannel::Purged { request, .. }
            | ToChannel::Counted { request, .. }
            | ToChannel::Closed { request, .. }
            | ToChannel::Gone { request } => self.answer(partition, (channel, request), event, ctx),
            ToChannel::Consuming { .. } => {}
            ToChannel::Read { .. }
            | ToChannel::Activity { .. }
            | ToChannel::Named { .. }
            | ToChannel::Fetched { .. } => ctx.reply(channel, event),
        }
    }

    /// A delivery was withdrawn because the lease had expired.
    pub(crate) fn withdrawn(&mut self, partition: u16, event: &ToChannel) {
        if let ToChannel::Deliver { offset, .. } = event {
            self.consumers.release(partition, &[*offset]);
        }
    }
}

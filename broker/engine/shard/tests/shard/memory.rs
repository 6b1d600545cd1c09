//! The limits that apply to all queues of a shard together.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use warren_message::Message;
use warren_queue::{Kind, Rules, StreamRules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, Fetch, Start};
use warren_replication::step::Write;
use warren_shard::step::{Effects, Input, Local, Outlet, QueueInfo, ReadRequest, ToChannel};
use warren_shard::{Settings, Shard};
use warren_types::{Clock, Moment, Process, QueueId, Session};

use crate::{ME, PEER};

const LARGE: usize = 100_000;
const SECOND: u64 = 1_000_000;

/// A shard whose disk completes writes and reads only on request.
struct Node {
    shard: Shard,
    now: Moment,
    logs: BTreeMap<QueueId, Vec<Bytes>>,
    ticket: u64,
    /// The bytes of the entries that wait for the disk.
    unsynced: usize,
    reads: Vec<ReadRequest>,
    replies: Vec<ToChannel>,
    published: u64,
}

impl Node {
    fn new(queues: u64, rules: &Rules) -> Self {
        let limit = 3 * LARGE;
        let settings = Settings {
            shard_copies: limit,
            shard_cache: limit,
            burst_bytes: limit,
            shard_unacked: 400,
            ..crate::settings()
        };
        let mut node = Self {
            shard: Shard::new(ME, settings),
            now: Moment(SECOND),
            logs: BTreeMap::new(),
            ticket: 0,
            unsynced: 0,
            reads: Vec::new(),
            replies: Vec::new(),
            published: 0,
        };
        node.turn([
            Input::Lease(Moment(3_600 * SECOND)),
            Input::Registered(ME.node, ME.boot),
            Input::Live([ME].into()),
        ]);
        node.declare(1..=queues, ME, rules);
        node
    }

    fn declare(&mut self, queues: RangeInclusive<u64>, leader: Process, rules: &Rules) {
        self.turn(
            queues.map(|id| Input::Queue(QueueInfo { queue: QueueId(id), ..crate::queue_info(leader, 1, 1, rules) })),
        );
        self.sync_all();
    }

    fn turn(&mut self, inputs: impl IntoIterator<Item = Input>) {
        self.now = self.now.plus_micros(10_000);
        let mut effects = Effects::default();
        self.shard.turn(Clock { now: self.now, wall: self.now.0 / 1_000 }, inputs, &mut effects);
        self.ticket = self.ticket.max(effects.ticket);
        for (queue, write) in effects.writes {
            if let Some(Write::Append { entries, .. }) = write {
                self.unsynced += entries.iter().map(Bytes::len).sum::<usize>();
                self.logs.entry(queue).or_default().extend(entries);
            }
        }
        self.reads.append(&mut effects.reads);
        self.replies.extend(effects.replies.into_iter().map(|(.., reply)| reply));
        if self.shard.due().is_some() {
            self.turn([]);
        }
    }

    fn sync(&mut self) {
        self.unsynced = 0;
        self.turn([Input::Persisted(self.ticket)]);
    }

    fn sync_all(&mut self) {
        while self.unsynced > 0 {
            self.sync();
        }
    }

    fn wait(&mut self, seconds: u64) {
        self.now = self.now.plus_micros(seconds * SECOND);
        self.turn([Input::Tick]);
    }

    fn answer_read(&mut self) {
        let ReadRequest { request, queue, first, .. } = self.reads.remove(0);
        let entries = self.logs[&queue][first.0 as usize - 1..].to_vec();
        self.turn([Input::Read { request, entries }]);
    }

    /// Publishes one message to all of these queues.
    fn publish(&mut self, queues: RangeInclusive<u64>, bytes: usize) {
        self.published += 1;
        let message = Message { body: vec![7; bytes].into(), ..Message::default() };
        let publish = Local::Publish { session: Session::new(ME, 1, 1, 0), messages: vec![(self.published, message)] };
        self.turn(queues.map(|queue| Input::Local(QueueId(queue), publish.clone())));
    }

    fn consume(&mut self, queue: u64, prefetch: u32) {
        let key = ConsumerKey { process: ME, connection: 1, channel: 1, number: queue };
        let spec = Box::new(ConsumerSpec { prefetch, ..ConsumerSpec::new(key) });
        self.turn([Input::Local(QueueId(queue), Local::Consume { spec, cancel_on_failover: false })]);
        self.sync_all();
    }

    fn confirmed(&self) -> Vec<u64> {
        let queue = |reply: &ToChannel| if let ToChannel::Confirmed(queue, _) = reply { Some(queue.0) } else { None };
        self.replies.iter().filter_map(queue).collect()
    }

    fn delivered(&self) -> usize {
        self.replies
            .iter()
            .filter(|reply| matches!(reply, ToChannel::Deliver { .. } | ToChannel::Fetched { .. }))
            .count()
    }
}

#[test]
fn a_fan_out_is_copied_a_few_queues_at_a_time_and_may_outlast_the_confirm_timeout() {
    let mut node = Node::new(100, &Rules::default());
    node.publish(1..=100, LARGE);
    while node.unsynced > 0 {
        assert!(node.unsynced < 4 * LARGE, "{} bytes", node.unsynced);
        node.wait(2);
        node.sync();
    }
    assert!(node.now.0 > 2 * crate::settings().confirm_timeout);
    assert_eq!(node.confirmed(), Vec::from_iter(1..=100));
    assert_eq!(node.shard.memory_use().copies, 0);
}

#[test]
fn light_traffic_passes_a_fan_out_but_a_request_stays_behind_its_own_queues_publish() {
    let mut node = Node::new(11, &Rules::default());
    node.publish(1..=10, LARGE);
    node.publish(11..=11, 100);
    node.turn([Input::Local(QueueId(10), Local::Count { connection: 1, channel: 1, request: 5 })]);
    node.sync();
    assert_eq!(node.confirmed(), [1, 2, 3, 11]);
    node.sync_all();
    assert!(node.replies.contains(&ToChannel::Counted { request: 5, ready: 1, consumers: 0 }));
}

#[test]
fn a_silent_leader_gives_up_its_room_and_its_publishes_time_out() {
    let mut node = Node::new(1, &Rules::default());
    node.turn([Input::LinkUp(PEER)]);
    node.declare(2..=2, PEER, &Rules::default());
    (0..20).for_each(|_| node.publish(2..=2, LARGE));
    node.publish(1..=1, LARGE);
    assert_eq!(node.unsynced, 0);
    node.wait(3);
    node.sync();
    node.publish(1..=1, LARGE);
    node.sync();
    assert_eq!(node.confirmed(), [1, 1]);
    (0..30).for_each(|_| node.wait(1));
    assert!(node.replies.iter().any(|reply| matches!(reply, ToChannel::Refused(QueueId(2), ..))));
    assert_eq!(node.shard.memory_use().copies, 0);
}

#[test]
fn the_caches_of_many_queues_stay_within_the_shards_limit() {
    let mut node = Node::new(30, &Rules::default());
    (0..2).for_each(|_| node.publish(1..=30, LARGE / 2));
    node.sync_all();
    (1..=30).for_each(|queue| node.consume(queue, 1));
    while !node.reads.is_empty() {
        node.answer_read();
        assert!(node.shard.memory_use().caches <= 3 * LARGE);
    }
    assert_eq!(node.delivered(), 30);
}

#[test]
fn a_message_for_a_congested_outlet_waits_in_the_log() {
    let mut node = Node::new(1, &Rules::default());
    let outlet = Outlet::Clients(ME.node);
    node.consume(1, 1);
    node.turn([Input::Congested(vec![outlet])]);
    node.publish(1..=1, LARGE);
    node.sync_all();
    assert_eq!(node.delivered(), 0);
    assert_eq!(node.reads[0].outlet, Some(outlet));
    node.answer_read();
    assert_eq!(node.delivered(), 1);
}

#[test]
fn the_readers_of_one_page_are_served_in_bursts() {
    let mut node = Node::new(1, &Rules { kind: Kind::Stream(StreamRules::default()), ..Rules::default() });
    node.publish(1..=1, LARGE);
    node.sync_all();
    let fetch = |request| Local::Fetch { connection: 1, channel: 1, request, fetch: Fetch::new(Start::First) };
    node.turn((0..9).map(|request| Input::Local(QueueId(1), fetch(request))));
    for served in [3, 6, 9] {
        node.answer_read();
        assert_eq!(node.delivered(), served);
    }
}

#[test]
fn consumers_get_a_small_prefetch_while_the_shard_has_too_many_unacknowledged_messages() {
    let mut node = Node::new(2, &Rules::default());
    (0..400).for_each(|_| node.publish(1..=2, 1));
    node.sync_all();
    let deliver = |node: &mut Node| {
        for _ in 0..3 {
            node.wait(1);
            node.sync_all();
            while !node.reads.is_empty() {
                node.answer_read();
            }
        }
        node.delivered()
    };
    node.consume(1, 0);
    assert_eq!(deliver(&mut node), 400);
    node.consume(2, 0);
    assert_eq!(deliver(&mut node), 500);
    node.turn([Input::Deleted(QueueId(1))]);
    assert_eq!(deliver(&mut node), 800);
}

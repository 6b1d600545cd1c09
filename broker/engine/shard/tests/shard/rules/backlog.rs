//! The cost of draining a backlog in any order, counted in bytes that are read and in buffers that stay allocated.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use warren_message::GroupKey;
use warren_queue::{FORMAT_4, GroupRules, MAX_DUE, Priorities, QueueDedup};
use warren_ranges::{MemoryPages, Pager, spilled_bytes};

use super::*;

const MESSAGES: usize = 20_000;
const PER_ENTRY: usize = 100;
const BODY: usize = 200;
const CACHE: usize = 256 << 10;

/// A leader with a backlog that it has not cached.
fn backlog(rules: Rules, count: usize, mut properties: impl FnMut(&mut StdRng) -> Bytes) -> Node {
    let settings = Settings { queue_cache: CACHE, read_bytes: 32 << 10, ..crate::settings() };
    let mut node = Node::with_settings(rules, settings);
    let random = &mut StdRng::seed_from_u64(1);
    for _ in 0..count.div_ceil(PER_ENTRY) {
        let message = |_| {
            node.published += 1;
            let properties = properties(random);
            let body = Bytes::from_static(&[0; BODY]);
            (node.published, Message { properties, body, ..Message::default() })
        };
        let messages = (0..PER_ENTRY).map(message).collect();
        node.request(Local::Publish { session: Session::new(ME, 1, 1, 0), messages });
    }
    node.elect();
    node.pass(3_000);
    node.read_bytes = 0;
    node
}

fn offsets(replies: &[ToChannel]) -> Vec<Offset> {
    let offset = |event: &ToChannel| if let ToChannel::Deliver { offset, .. } = event { Some(*offset) } else { None };
    replies.iter().filter_map(offset).collect()
}

impl Node {
    /// Asserts that the shard, and the messages that it has just handed out, keep little more than its cache alive.
    fn check_retained(&self) {
        let retained: usize = self.buffers.iter().filter(|buffer| !buffer.is_unique()).map(Bytes::len).sum();
        assert!(retained <= 2 * CACHE, "{retained} bytes of read buffers are still allocated");
    }

    /// How often the log was read since the backlog was complete.
    fn passes(&self) -> f64 {
        self.read_bytes as f64 / (MESSAGES * BODY) as f64
    }

    /// Consumes and acknowledges all messages, and returns them.
    fn drain(&mut self) -> Vec<Offset> {
        let key = self.key();
        let mut all = Vec::new();
        let spec = ConsumerSpec { prefetch: 50, ..ConsumerSpec::new(key) };
        let mut replies = self.request(Local::Consume { spec: Box::new(spec), cancel_on_failover: false });
        while all.len() < MESSAGES {
            if offsets(&replies).is_empty() {
                // Acknowledgements are gathered for a moment before they commit.
                self.pass(100);
                replies = std::mem::take(&mut self.replies);
            }
            let delivered = offsets(&replies);
            assert!(!delivered.is_empty(), "deliveries have stopped after {} messages", all.len());
            self.check_retained();
            all.extend(&delivered);
            replies = self.request(Local::Written(key, delivered.len() as u32));
            replies.extend(self.request(Local::Settle(delivered, SettleReason::Acked)));
        }
        self.pass(100);
        assert_eq!(self.live(), 0);
        all
    }
}

#[test]
fn consumers_read_the_log_a_bounded_number_of_times() {
    fn group(random: &mut StdRng, groups: u32) -> Bytes {
        let headers = FieldTable::from([("x-group-id", Value::text(random.random_range(0..groups).to_string()))]);
        PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
    }
    type Properties = fn(&mut StdRng) -> Bytes;
    let grouped = || Rules { groups: Some(GroupKey::Id.into()), ..Rules::default() };
    let cases: [(&str, Rules, Properties, f64); 7] = [
        ("plain", Rules::default(), |_| plain(), 1.5),
        (
            "quorum",
            Rules { priorities: Priorities::NormalAndHigh, ..Rules::default() },
            |it| priority(it.random_range(0..10)),
            4.0,
        ),
        (
            "priorities",
            Rules { priorities: Priorities::UpTo(9), ..Rules::default() },
            |it| priority(it.random_range(0..10)),
            14.0,
        ),
        ("few groups", grouped(), |it| group(it, 8), 4.0),
        ("many groups", grouped(), |it| group(it, 1_000), 6.0),
        ("one hot group", grouped(), |it| if it.random() { group(it, 1) } else { group(it, u32::MAX) }, 6.0),
        ("unique groups", grouped(), |it| group(it, u32::MAX), 4.0),
    ];
    for (name, rules, properties, max_passes) in cases {
        let mut node = backlog(rules, MESSAGES, properties);
        node.drain();
        println!("{name}: {:.1} passes", node.passes());
        assert!(node.passes() <= max_passes, "{name}: {:.1} passes", node.passes());
    }
}

#[test]
fn messages_that_come_due_in_random_order_are_read_in_batches() {
    let rules = Rules { kind: Kind::Delayed, ..Rules::default() };
    let mut node = backlog(rules, MESSAGES, |random| delayed(random.random_range(4_000..14_000)));
    let mut count = 0;
    for _ in 0..250 {
        node.pass(50);
        node.check_retained();
        count += std::mem::take(&mut node.moved).len();
    }
    println!("delays: {:.1} passes", node.passes());
    assert_eq!(count, MESSAGES);
    assert!(node.passes() <= 20.0, "{:.1} passes", node.passes());
}

#[test]
fn messages_that_come_due_one_by_one_are_moved_in_batches() {
    let rules = Rules { kind: Kind::Delayed, ..Rules::default() };
    let mut node = backlog(rules, 2_000, |random| delayed(random.random_range(4_000..5_000)));
    let batches: Vec<usize> = (0..5_100)
        .map(|_| {
            node.pass(1);
            std::mem::take(&mut node.moved).len()
        })
        .filter(|messages| *messages > 0)
        .collect();
    assert_eq!(batches.iter().sum::<usize>(), 2_000);
    assert!(batches.len() <= 120, "{} batches", batches.len());
}

#[test]
fn messages_that_a_stuck_consumer_returns_are_read_in_batches() {
    let mut node = backlog(Rules::default(), MESSAGES, |_| plain());
    let key = node.key();
    let spec = ConsumerSpec { prefetch: 10_000, ..ConsumerSpec::new(key) };
    let mut held = offsets(&node.request(Local::Consume { spec: Box::new(spec), cancel_on_failover: false }));
    let mut written = 0;
    while written < held.len() {
        let count = held.len() - std::mem::replace(&mut written, held.len());
        held.extend(offsets(&node.request(Local::Written(key, count as u32))));
    }
    assert_eq!(held.len(), 10_000);
    node.request(Local::Cancel(key));
    node.request(Local::GiveBack(held));
    node.drain();
    assert!(node.passes() <= 2.5, "{:.1} passes", node.passes());
}

#[test]
fn expiry_is_spread_over_turns_and_no_expired_message_is_delivered_meanwhile() {
    let mut node = backlog(Rules::default(), 2 * MAX_DUE + 1, |_| expiring("5000"));
    let before = node.live();
    let key = node.key();
    node.now = node.now.plus_micros(5_000_000);
    node.turn([Input::Local(
        QUEUE,
        Local::Consume { spec: Box::new(ConsumerSpec::new(key)), cancel_on_failover: false },
    )]);
    let dropped: u64 = node.discarded().iter().map(|(_, count)| count).sum();
    assert!(dropped > 0 && dropped < before, "{dropped} of {before} expired in one turn");
    node.pass(200);
    assert_eq!((node.live(), offsets(&node.replies)), (0, vec![]));
}

#[test]
fn deduplication_keys_are_freed_without_further_publishes() {
    let key = |random: &mut StdRng| {
        let headers = FieldTable::from([("x-deduplication-header", Value::text(random.random::<u64>().to_string()))]);
        PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
    };
    let keys = |node: &Node| node.shard.replica(QUEUE).unwrap().queue_state().keys().len();
    let rules = |window, releases_keys| {
        let deduplicate = Some(QueueDedup { cache: DedupCache { window, values: u32::MAX }, releases_keys });
        Rules { deduplicate, cluster_version: FORMAT_4, ..Rules::default() }
    };
    assert_eq!(keys(&backlog(rules(u64::MAX, true), 2_000, key)), 0, "the leader's index has these keys");

    let mut node = backlog(rules(5_000, false), 2_000, key);
    assert_eq!(keys(&node), 2_000);
    node.pass(4_000);
    assert_eq!(keys(&node), 0);
}

#[test]
fn a_backlog_whose_state_is_on_disk_behaves_the_same() {
    let everything = |random: &mut StdRng| {
        let group = if random.random() { random.random_range(0..50) } else { random.random::<u32>() };
        let key = random.random_range(0..20 * MESSAGES);
        let headers = [("x-group-id", group.to_string()), ("x-deduplication-header", key.to_string())];
        let expiration = random.random_range(4_000..40_000).to_string();
        PropertiesBuilder {
            headers: Some(FieldTable::from(headers.map(|(name, value)| (name, Value::text(value))))),
            priority: Some(random.random_range(0..4)),
            expiration: Some(expiration.into()),
            ..Default::default()
        }
        .encode()
    };
    let run = |key: Option<GroupKey>| {
        let groups = key.map(GroupRules::from);
        let deduplicate =
            Some(QueueDedup { cache: DedupCache { window: u64::MAX, values: u32::MAX }, releases_keys: true });
        let rules = Rules { deduplicate, cluster_version: FORMAT_4, ..Rules::default() };
        let mut node = backlog(
            Rules { priorities: Priorities::UpTo(3), max_bytes: Some(1 << 40), groups, ..rules },
            MESSAGES,
            everything,
        );
        let spilled = spilled_bytes();
        let mut delivered = Vec::new();
        while let Some((offset, ..)) = node.get() {
            node.request(Local::Settle(vec![offset], SettleReason::Acked));
            node.pass(2);
            delivered.push(offset);
        }
        node.pass(40_000);
        assert_eq!((node.live(), spilled_bytes()), (0, 0));
        (spilled, delivered, node.discarded())
    };
    let in_memory = [None, Some(GroupKey::Id)].map(run);
    Pager::spill_on_this_thread(MemoryPages::default());
    for (on_disk, in_memory) in [None, Some(GroupKey::Id)].map(run).into_iter().zip(in_memory) {
        assert!(in_memory.0 == 0 && on_disk.0 > 50 * MESSAGES as u64, "{} bytes are on disk", on_disk.0);
        assert!(on_disk.1.len() > 1_000 && (on_disk.1, on_disk.2) == (in_memory.1, in_memory.2));
    }
}

#[test]
fn a_purge_includes_the_messages_that_the_leader_is_still_reading() {
    let mut node = backlog(Rules::default(), MESSAGES, |_| plain());
    node.rules.message_ttl = Some(3_600_000);
    node.assign();
    node.published += 1;
    let messages = vec![(node.published, Message { properties: plain(), ..Message::default() })];
    node.turn([Input::Local(QUEUE, Local::Publish { session: Session::new(ME, 1, 1, 0), messages })]);
    node.turn([Input::Persisted(node.ticket)]);
    node.replies.clear();
    node.request(Local::Purge { connection: 1, channel: 1, request: 1 });
    node.pass(1_000);
    assert_eq!(node.live(), 0);
}

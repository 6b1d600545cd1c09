//! Selectors, browsers, delivery times and releases.

use std::collections::BTreeSet;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use warren_message::{Annotations, Envelope, GroupKey};
use warren_queue::{FORMAT_3, FORMAT_4, Priorities};
use warren_queue_messages::{Flow, ReadFrom, Reading};
use warren_selector::{Dialect, Selector};

use super::*;
use crate::codec::EVALUATIONS;

fn selector(text: &str) -> Option<Selector> {
    Some(Selector::parse(Dialect::Jms, text).unwrap())
}

/// A message of 1 KiB with the property `n`.
fn numbered(n: u64, envelope: Envelope) -> Message {
    let headers = Some(FieldTable::from([("n", Value::I64(n as i64))]));
    let properties = PropertiesBuilder { headers, ..Default::default() }.encode();
    Message { envelope: envelope.encode(), properties, body: Bytes::from_static(&[0; 1_024]), ..Message::default() }
}

/// The deliveries and the browsed messages, with their consumers.
fn received(replies: &[ToChannel]) -> Vec<(u64, u64)> {
    let of = |event: &ToChannel| match event {
        ToChannel::Deliver { consumer, offset, .. } => vec![(*consumer, offset.0)],
        ToChannel::Read { consumer, messages, .. } => messages.iter().map(|(it, _)| (*consumer, it.0)).collect(),
        _ => Vec::new(),
    };
    replies.iter().flat_map(of).collect()
}

fn offsets(replies: &[ToChannel]) -> Vec<u64> {
    received(replies).into_iter().map(|(_, offset)| offset).collect()
}

impl Node {
    fn send(&mut self, messages: impl IntoIterator<Item = Message>) -> Vec<ToChannel> {
        let messages: Vec<_> = (self.published + 1..).zip(messages).collect();
        self.published += messages.len() as u64;
        self.request(Local::Publish { session: Session::new(ME, 1, 1, 0), messages })
    }

    fn send_numbers(&mut self, numbers: Range<u64>) -> Vec<ToChannel> {
        self.send(numbers.map(|n| numbered(n, Envelope::default())))
    }

    fn select(&mut self, text: &str, change: impl FnOnce(&mut ConsumerSpec)) -> (ConsumerKey, Vec<ToChannel>) {
        let mut spec = ConsumerSpec { selector: selector(text), ..ConsumerSpec::new(self.key()) };
        change(&mut spec);
        (spec.key, self.request(Local::Consume { spec: Box::new(spec), cancel_on_failover: false }))
    }

    fn ack(&mut self, offset: u64) -> Vec<ToChannel> {
        self.request(Local::Settle(vec![Offset(offset)], SettleReason::Acked))
    }
}

#[test]
fn a_selector_examines_each_message_of_a_long_queue_once() {
    const ENTRIES: u64 = 100;
    const LENGTH: u64 = ENTRIES * 100;
    let mut node = Node::new(Rules::default());
    (0..ENTRIES).for_each(|entry| _ = node.send_numbers(entry * 100..(entry + 1) * 100));
    let (key, mut replies) = node.select("n % 250 = 249", |spec| spec.prefetch = 1);
    for expected in (249..LENGTH / 2).step_by(250) {
        assert_eq!(offsets(&replies), [expected]);
        replies = node.ack(expected);
    }
    node.request(Local::Cancel(key));
    node.ack(offsets(&replies)[0]);
    // A consumer per message, as Spring's `receiveSelected` creates them.
    for expected in (LENGTH / 2 + 499..LENGTH).step_by(250) {
        let (key, replies) = node.select("n % 250 = 249", |spec| spec.prefetch = 1);
        assert_eq!(offsets(&replies), [expected]);
        node.request(Local::Cancel(key));
        node.ack(expected);
    }
    // A match is examined again if it had to wait for the watermark.
    assert!((LENGTH..LENGTH + 5).contains(&EVALUATIONS.get()), "{} evaluations", EVALUATIONS.get());
    assert!(node.log_reads as u64 <= 3 * ENTRIES, "{} reads", node.log_reads);

    node.select("n % 250 = 249", |_| {});
    let evaluations = EVALUATIONS.get();
    let reads = node.log_reads;
    assert_eq!(offsets(&node.send_numbers(LENGTH..LENGTH + 250)), [LENGTH + 249]);
    assert_eq!((EVALUATIONS.get() - evaluations, node.log_reads), (250, reads), "new messages need no reads");
    assert_eq!(node.ready(), LENGTH + 250 - 41);
}

#[test]
fn an_expensive_selector_takes_many_turns_and_does_not_starve_a_cheap_one() {
    // About 20,000 steps, so the allowance of a turn covers only a few messages.
    let expensive = format!("'{}' LIKE '%{}b' OR n = 199", "a".repeat(300), "a".repeat(100));
    for reading in [None, Some(Reading { from: ReadFrom::First, unacked: 0, filter: None, subscriber: None })] {
        let mut node = Node::new(Rules::default());
        node.send_numbers(0..200);
        let consumers = [expensive.as_str(), "n = 198"].map(|text| {
            let spec =
                ConsumerSpec { selector: selector(text), reading: reading.clone(), ..ConsumerSpec::new(node.key()) };
            Input::Local(QUEUE, Local::Consume { spec: Box::new(spec), cancel_on_failover: false })
        });
        let turns = node.turns;
        node.turn(consumers);
        node.run_until_idle();
        assert_eq!(offsets(&node.replies), [198, 199]);
        assert!(node.turns - turns >= 200 / 8, "{} turns", node.turns - turns);
    }
}

#[test]
fn a_selector_that_lags_delays_the_length_limit_only_briefly() {
    let mut node = Node::new(Rules { max_length: Some(10), ..Rules::default() });
    node.select(&format!("'{}' LIKE '%{}b'", "a".repeat(300), "a".repeat(100)), |_| {});
    let publish = |node: &mut Node| {
        let messages = (node.published + 1..).zip((0..500).map(|n| numbered(n, Envelope::default()))).collect();
        node.published += 500;
        node.turn([Input::Local(QUEUE, Local::Publish { session: Session::new(ME, 1, 1, 0), messages })]);
    };
    // Each round leaves the selector a few turns, which cover only some of the new messages.
    let mut lengths = Vec::new();
    for _ in 0..15 {
        publish(&mut node);
        (0..3).for_each(|_| node.answer());
        node.now = node.now.plus_micros(100_000);
        lengths.push(node.live());
    }
    assert_eq!(lengths[9..12], [5_000, 10, 510]);
}

#[test]
fn matching_consumers_take_turns_with_the_others() {
    let mut node = Node::new(Rules::default());
    let (even, _) = node.select("n % 2 = 0", |_| {});
    let all = node.consume();
    let even = even.number;
    let all = all.number;
    let replies: Vec<_> = [0, 2, 4, 5, 7, 8].into_iter().flat_map(|n| node.send_numbers(n..n + 1)).collect();
    assert_eq!(received(&replies), [(even, 0), (all, 1), (even, 2), (all, 3), (all, 4), (even, 5)]);
    let (preferred, _) = node.select("n > 0", |spec| spec.priority = 1);
    assert_eq!(received(&node.send_numbers(1..3)), [(preferred.number, 6), (preferred.number, 7)]);
}

#[test]
fn a_selective_consumer_drains_and_reports_its_own_backlog() {
    let mut node = Node::new(Rules::default());
    node.send_numbers(0..9);
    let flow = Some(Flow { number: 0, credit: 5, drain: true });
    let (key, replies) = node.select("n > 6", |spec| spec.flow = flow);
    assert_eq!((offsets(&replies), replies.last()), (vec![7, 8], Some(&ToChannel::Drained { consumer: key.number })));
    let (key, replies) = node.select("n > 6", |spec| spec.share = Some(Share { limit: 1, is_contended: true }));
    assert_eq!(replies.last(), Some(&ToChannel::Demand { consumer: key.number, limit: 1, has_backlog: false }));
}

/// Each consumer has a prefetch of 1, so after every step it holds a message or none is left for it.
#[test]
fn selectors_respect_priorities_and_groups_across_requeues_and_elections() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let has_groups = seed % 2 == 0;
        let moves_back = seed % 4 > 1;
        let groups = has_groups.then_some(GroupKey::Id.into());
        let max_returns_in_place = moves_back.then_some(0);
        let mut node = Node::new(Rules {
            priorities: Priorities::UpTo(2),
            groups,
            max_returns_in_place,
            cluster_version: FORMAT_3,
            ..Rules::default()
        });
        let divisors = [2, 3, 3, 5];
        let keys = divisors.map(|divisor| node.select(&format!("n % {divisor} = 0"), |spec| spec.prefetch = 1).0);
        let mut priorities = Vec::new();
        let mut live = BTreeSet::new();
        let mut held = [None; 4];
        for _ in 0..150 {
            let nth = random.random_range(0..keys.len());
            let replies = match (random.random_range(0..20), held[nth].take()) {
                (0..8, Some(offset)) if live.remove(&offset) => node.ack(offset),
                (8, Some(offset)) => node.request(Local::Return(vec![Offset(offset)])),
                (9, Some(offset)) => node.request(Local::Release(vec![Offset(offset)])),
                (action, kept) => {
                    held[nth] = kept;
                    let n = priorities.len() as u64;
                    let priority = random.random_range(0..3);
                    if action == 10 {
                        node.elect();
                        std::mem::take(&mut node.replies)
                    } else {
                        priorities.push(priority);
                        live.insert(n);
                        let group = Some((n % 30).to_string().into());
                        node.send([numbered(n, Envelope { priority, group, ..Envelope::default() })])
                    }
                }
            };
            let next_for = |nth: usize, held: &[Option<u64>]| -> Vec<u64> {
                let is_blocked = |n: u64| has_groups && live.range(..n).any(|earlier| earlier % 30 == n % 30);
                let free = live.iter().copied().filter(|n| !held.contains(&Some(*n)) && !is_blocked(*n));
                let mut matching: Vec<u64> = free.filter(|n| n % divisors[nth] == 0).collect();
                matching.sort_by_key(|n| std::cmp::Reverse(priorities[*n as usize]));
                matching
            };
            for (consumer, offset) in received(&replies) {
                let nth = keys.iter().position(|key| key.number == consumer).unwrap();
                let next = next_for(nth, &held);
                assert!(
                    next.contains(&offset) && (moves_back || has_groups || next[0] == offset),
                    "seed {seed}: {offset} {next:?}"
                );
                assert_eq!(held[nth].replace(offset), None, "seed {seed}");
            }
            assert!((0..4).all(|nth| held[nth].is_some() || next_for(nth, &held).is_empty()), "seed {seed}");
        }
    }
}

#[test]
fn a_browser_takes_nothing_and_continues_under_the_next_leader() {
    let mut node = Node::new(Rules::default());
    (0..60).for_each(|entry| _ = node.send_numbers(entry * 100..(entry + 1) * 100));
    node.get();
    let (key, replies) = node.select("n % 1000 = 0", |spec| {
        spec.reading = Some(Reading { from: ReadFrom::First, unacked: 0, filter: None, subscriber: None });
        spec.no_ack = true;
        spec.flow = Some(Flow { number: 0, credit: 2, drain: false });
    });
    assert_eq!(offsets(&replies), [1_000, 2_000]);
    node.request(Local::Written(key, 2));
    node.elect();
    let replies = node.request(Local::Flow { consumer: key, credit: 9, unused: 0, drain: true });
    assert_eq!(offsets(&replies), [3_000, 4_000, 5_000]);
    assert_eq!(replies.last(), Some(&ToChannel::Drained { consumer: key.number }));
    node.request(Local::Written(key, 3));
    assert_eq!((node.ready(), node.live()), (5_999, 6_000));
}

#[test]
fn a_queue_with_a_selector_confirms_other_messages_without_storing_them() {
    let rules = Rules { max_length: Some(2), overflow: Overflow::RejectPublish, ..Rules::default() };
    let mut node = Node::new(Rules { selector: selector("n < 2"), ..rules });
    assert!(!refused(&node.send_numbers(0..100)));
    assert_eq!(node.live(), 2);
    assert!(node.log.iter().map(Bytes::len).sum::<usize>() < 4_096);
}

#[test]
fn a_message_waits_for_its_delivery_time_under_any_leader() {
    let mut node = Node::new(Rules { cluster_version: FORMAT_3, ..Rules::default() });
    let now = node.now.0 / 1_000;
    let at = |time| Envelope {
        annotations: Annotations { delivery_time: Some(time), ..Default::default() },
        ..Default::default()
    };
    node.consume();
    assert_eq!(offsets(&node.send([now + 2_000, now + 1_000, now - 1].map(|time| numbered(0, at(time))))), [2]);
    for expected in [1, 0] {
        node.elect();
        node.pass(999);
        assert_eq!(offsets(&node.replies), []);
        node.pass(1);
        assert_eq!(offsets(&std::mem::take(&mut node.replies)), [expected]);
    }
    node.elect();
    node.pass(3_000);
    assert_eq!(offsets(&node.replies), [], "the claimed messages stay with their consumer");
}

#[test]
fn a_released_message_is_not_counted_as_delivered() {
    let mut node = Node::new(Rules { delivery_limit: Some(1), counted: true, ..Rules::default() });
    node.consume();
    node.send_numbers(0..1);
    for _ in 0..3 {
        let replies = node.request(Local::Release(vec![Offset(0)]));
        assert!(matches!(replies[..], [ToChannel::Deliver { redelivered: false, count: Some(0), .. }]), "{replies:?}");
    }
    let replies = node.request(Local::Return(vec![Offset(0)]));
    assert!(matches!(replies[..], [ToChannel::Deliver { redelivered: true, count: Some(1), .. }]), "{replies:?}");
}

fn decline(consumer: ConsumerKey, offset: u64, is_counted: bool) -> Local {
    Local::Decline { consumer, offsets: vec![Offset(offset)], is_counted }
}

#[test]
fn a_declined_message_goes_to_other_consumers_also_after_a_failover() {
    for (is_counted, selector) in [(true, None), (false, None), (true, selector("n < 9"))] {
        let mut node = Node::new(Rules { cluster_version: FORMAT_4, ..Rules::default() });
        let first = node.consume_with(|spec| spec.selector = selector.clone());
        node.send_numbers(0..2);
        assert_eq!(offsets(&node.request(decline(first, 0, is_counted))), []);
        assert_eq!(offsets(&node.request(decline(first, 1, is_counted))), []);
        node.elect();
        node.pass(3_000);
        assert_eq!(offsets(&node.replies), []);
        assert_eq!(received(&node.send_numbers(2..3)), [(first.number, 2)]);
        let (second, replies) = node.select("n < 9", |_| {});
        assert_eq!(received(&replies), [(second.number, 0), (second.number, 1)]);
        node.ack(0);
        assert_eq!(received(&node.request(Local::Return(vec![Offset(1)]))), [(second.number, 1)]);
        node.ack(1);
        // Without declined messages, the first consumer has its own selector again.
        node.request(Local::Cancel(second));
        assert_eq!(offsets(&node.send_numbers(8..10)), if selector.is_some() { vec![3] } else { vec![3, 4] });
    }
}

#[test]
fn a_declined_message_is_dead_lettered_or_stays_with_its_consumer_during_an_upgrade() {
    let mut node = Node::dead_lettering(Rules::default());
    let key = node.consume();
    node.send_numbers(0..1);
    node.request(decline(key, 0, true));
    assert!(matches!(node.moved[..], [Moved { reason: Reason::Rejected, .. }]));

    let mut node = Node::new(Rules::default());
    let key = node.consume();
    node.send_numbers(0..1);
    assert_eq!(offsets(&node.request(decline(key, 0, true))), []);
    node.request(Local::ChannelClosed { session: Session::new(ME, key.connection, key.channel, 0) });
    assert_eq!(offsets(&node.select("n = 0", |_| {}).1), [0]);
}

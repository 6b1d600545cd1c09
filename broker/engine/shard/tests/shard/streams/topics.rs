//! Retention by Kafka's rules, and the topic configs that schedule compaction.

use proptest::prelude::*;
use warren_message::{Envelope, Producer};
use warren_queue::{FORMAT_3, RetentionMode, StreamRules};
use warren_queue_messages::NamedRequest;

use super::*;

fn topic(max_age: Option<u64>, max_bytes: Option<u64>) -> Rules {
    Rules {
        kind: Kind::Stream(StreamRules { max_age, retention: RetentionMode::Kafka, compaction: None }),
        max_bytes,
        cluster_version: FORMAT_3,
        ..Rules::default()
    }
}

impl Node {
    /// Publishes one entry with a message that has a producer's timestamp.
    fn publish_at(&mut self, timestamp: u64) {
        let envelope = Envelope { max_timestamp: Some(timestamp), ..Envelope::default() }.encode();
        let message = Message { envelope, body: body(self.published), ..Message::default() };
        self.published += 1;
        let session = Session::new(ME, 1, 1, 0);
        let messages = vec![(self.published, message)];
        self.turns(vec![Input::Local(QUEUE, Local::Publish { session, messages })]);
    }

    /// The offset of the oldest message, or the end.
    fn start(&mut self) -> u64 {
        self.published - self.status().ready
    }

    pub(super) fn change_rules(&mut self, rules: Rules) {
        self.rules = Arc::new(rules);
        self.turns(vec![Input::Queue(queue_info(ME, 1, 2, &self.rules))]);
    }
}

#[test]
fn an_idle_topic_becomes_empty_and_continues_at_its_offset() {
    let mut node = Node::new(topic(Some(60_000), None), crate::settings());
    node.publish(3);
    node.wait(59 * SECOND);
    assert_eq!(node.start(), 0);
    node.wait(4 * SECOND);
    assert_eq!(node.start(), 3);
    node.publish(1);
    assert_eq!(node.fetch_all(100), [3]);
}

#[test]
fn a_numbered_producer_is_forgotten_after_an_idle_day() {
    let mut node = Node::new(topic(None, None), crate::settings());
    let publish = |node: &mut Node, producer: Producer| {
        let mut envelope = Envelope::default();
        envelope.annotations.sender.producer = Some(producer);
        let message = Message { envelope: envelope.encode(), body: body(node.published), ..Message::default() };
        node.published += 1;
        let messages = vec![(node.published, message)];
        node.turns(vec![Input::Local(QUEUE, Local::Publish { session: Session::new(ME, 1, 1, 0), messages })]);
    };
    publish(&mut node, Producer { name: "named".into(), epoch: 0, sequence: 0, allows_gaps: true });
    publish(&mut node, Producer::numbered(1, 0, 0));
    for day in 0..2 {
        publish(&mut node, Producer::numbered(2, 0, day));
        node.wait(SECOND);
        node.now = node.now.plus_micros(86_400 * SECOND);
        node.wait(SECOND);
    }
    let named = Box::new(NamedRequest::Producers(None));
    node.turns(vec![Input::Local(QUEUE, Local::Named { connection: 1, channel: 1, request: 1, named })]);
    let Some(NamedAnswer::Producers(known)) = node.answers.pop() else { unreachable!("no answer") };
    let names: Vec<Bytes> = known.into_iter().map(|producer| producer.name).collect();
    assert_eq!(names, [Bytes::from("named"), Producer::name_of(2)]);
}

#[test]
fn a_record_that_arrives_too_old_stays_for_a_grace_period() {
    let mut node = Node::new(topic(Some(60_000), None), crate::settings());
    node.publish_at(5);
    node.wait(9 * SECOND);
    assert_eq!(node.start(), 0);
    node.wait(4 * SECOND);
    assert_eq!(node.start(), 1);
}

#[test]
fn the_log_is_not_read_again_until_its_oldest_record_expires() {
    let mut node = Node::new(topic(Some(300_000), None), crate::settings());
    (0..100).for_each(|_| node.publish_at(node.wall()));
    node.wait(15 * SECOND);
    let reads = node.reads;
    node.wait(200 * SECOND);
    assert_eq!((node.reads, node.start()), (reads, 0));
}

#[test]
fn a_raised_limit_keeps_records_that_the_lower_one_was_about_to_remove() {
    let mut node = Node::new(topic(Some(60_000), None), crate::settings());
    node.publish_at(node.wall() - 100_000);
    node.wait(5 * SECOND);
    node.change_rules(topic(Some(600_000), None));
    node.wait(30 * SECOND);
    assert_eq!(node.start(), 0);
}

#[test]
fn a_record_from_the_future_stops_expiry_only_until_it_is_removed() {
    let mut node = Node::new(topic(Some(20_000), None), crate::settings());
    node.publish_at(u64::MAX / 4);
    (0..50).for_each(|_| node.publish_at(node.wall()));
    node.wait(40 * SECOND);
    assert_eq!(node.start(), 0);
    node.change_rules(topic(Some(20_000), Some(1_000)));
    node.wait(15 * SECOND);
    assert_eq!(node.start(), 51);
}

#[test]
fn the_size_limit_keeps_at_least_that_many_bytes() {
    let mut node = Node::new(topic(None, Some(10_000)), crate::settings());
    (0..10).for_each(|_| node.publish(100));
    node.wait(3 * SECOND);
    // An entry has between 5,000 and 10,000 bytes.
    assert_eq!(node.start(), 800);
    node.change_rules(topic(None, Some(0)));
    node.wait(3 * SECOND);
    assert_eq!(node.start(), 1_000);
}

/// Without these settings, the second pass would wait for about 20 seconds.
#[test]
fn the_maximum_lag_and_the_dirty_ratio_start_a_pass_early() {
    let plain = KeyCompaction::default();
    let by_lag = KeyCompaction { max_lag: Some(2_000), ..plain };
    let by_ratio = KeyCompaction { dirty_per_mille: Some(1), ..plain };
    for (compaction, is_early) in [(plain, false), (by_lag, true), (by_ratio, true)] {
        let rules = Rules {
            kind: Kind::Stream(StreamRules { compaction: Some(compaction), ..StreamRules::default() }),
            ..Rules::default()
        };
        let mut node = Node::new(rules, Settings { cleaner_delay: SECOND, ..crate::settings() });
        // The key is the last byte, so this message is never superseded.
        let large = Message { body: vec![b'x'; 1_200_000].into(), ..Message::default() };
        let publish = Local::Publish { session: Session::new(ME, 1, 1, 0), messages: vec![(1, large)] };
        node.turns(vec![Input::Local(QUEUE, publish)]);
        node.published = 1;
        node.wait(3 * SECOND);
        node.publish(100);
        node.wait(4 * SECOND);
        assert_eq!(node.fetch_all(100).len(), if is_early { 11 } else { 101 }, "{compaction:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The start never passes a record that is young enough, and reaches the first such record within the grace period
    /// and two checks, also after a change of the leader.
    #[test]
    fn exactly_the_records_before_the_first_young_one_expire(
        records in prop::collection::vec((prop::option::of(0u64..50_000), 0u64..1_500), 1..60),
        failover in 0usize..60,
    ) {
        const MAX_AGE: u64 = 30_000;
        let mut node = Node::new(topic(Some(MAX_AGE), None), small());
        let mut timestamps = Vec::new();
        let first_young = |timestamps: &[u64], now: u64| {
            timestamps.iter().take_while(|timestamp| **timestamp + MAX_AGE < now).count() as u64
        };
        for (nth, (age, pause)) in records.into_iter().enumerate() {
            // Some timestamps are ahead of the clock, and messages without one have the time of their append.
            let timestamp = age.map(|age| node.wall() + 5_000 - age);
            timestamps.push(timestamp.unwrap_or(node.wall()));
            match timestamp {
                Some(timestamp) => node.publish_at(timestamp),
                None => node.publish(1),
            }
            if nth == failover {
                let elected = node.elected(2);
                node.turns(vec![elected]);
            }
            node.wait(pause * 1_000);
            prop_assert!(node.start() <= first_young(&timestamps, node.wall()));
        }
        node.wait(14 * SECOND);
        for _ in 0..30 {
            let start = node.start();
            let now = node.wall();
            prop_assert!((first_young(&timestamps, now - 3_000)..=first_young(&timestamps, now)).contains(&start));
            node.wait(SECOND);
        }
        prop_assert_eq!(node.start(), node.published);
    }
}

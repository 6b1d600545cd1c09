//! Retention, compaction and lookups by time after a clock error (§6.12).

use super::*;

const DAY: i64 = 86_400_000;

/// A stream with one message from before the error, and one from during it.
fn corrected(stream: StreamRules, error: i64) -> Node {
    let rules = Rules { kind: Kind::Stream(stream), ..Rules::default() };
    let mut node = Node::new(rules, Settings { cleaner_delay: SECOND, ..crate::settings() });
    node.publish(1);
    node.clock_error = error;
    node.publish(1);
    node.clock_error = 0;
    node
}

#[test]
fn later_messages_are_retained_for_their_maximum_age() {
    let mut node = corrected(StreamRules { max_age: Some(20_000), ..StreamRules::default() }, DAY);
    (0..3).for_each(|_| node.publish(1));
    node.wait(19 * SECOND);
    assert!(node.fetch_all(100).ends_with(&[1, 2, 3, 4]));
    node.wait(3 * SECOND);
    assert_eq!(node.fetch_all(100), [4], "the newest part always stays");
}

#[test]
fn a_clock_that_was_behind_does_not_age_earlier_messages() {
    let mut node = corrected(StreamRules { max_age: Some(20_000), ..StreamRules::default() }, -500_000);
    node.publish(1);
    node.wait(19 * SECOND);
    assert_eq!(node.fetch_all(100), [0, 1, 2]);
}

#[test]
fn later_messages_are_found_by_their_time() {
    for error in [30_000, DAY] {
        let mut node = corrected(StreamRules::default(), error);
        node.publish(1);
        node.wait(SECOND);
        let time = node.wall();
        node.publish(2);
        node.wait(10 * SECOND);
        node.consume(1, ReadFrom::Time(time), 10);
        assert_eq!(node.read(1), [3, 4], "{error}");
        let fetched = node.fetch(Fetch { max_bytes: 0, ..Fetch::new(Start::Appended(time)) });
        assert_eq!(fetched.unwrap().next, Offset(3), "{error}");
    }
}

/// The key of a message is the last digit of its body.
#[test]
fn later_messages_are_compacted_after_their_lag() {
    let compaction = Some(KeyCompaction { min_lag: 10_000, ..KeyCompaction::default() });
    let mut node = corrected(StreamRules { compaction, ..StreamRules::default() }, DAY);
    node.publish(18);
    node.wait(9 * SECOND);
    assert_eq!(node.fetch_all(100).len(), 20);
    node.wait(5 * SECOND);
    assert_eq!(node.fetch_all(100), (10..20).collect::<Vec<_>>());
}

//! A wall clock that was ahead does not affect later messages (§6.12).

use warren_queue::Retry;

use super::*;

const DAY: u64 = 86_400_000;

#[test]
fn messages_expire_on_time_after_the_clock_was_ahead() {
    let mut node = Node::dead_lettering(Rules { message_ttl: Some(500), ..Rules::default() });
    node.clock_error = DAY;
    node.publish("during", &plain());
    node.pass(600);
    node.clock_error = 0;
    node.elect();
    node.publish("after", &plain());
    node.pass(400);
    assert_eq!(node.ready(), 1);
    node.pass(200);
    assert_eq!(node.moved(), moves(Reason::Expired, &["during", "after"]));
}

#[test]
fn keys_that_a_wrong_clock_has_stamped_never_reject_a_message() {
    let mut node =
        Node::new(Rules { deduplicate: Some(DedupCache { window: 9_000, values: 9 }.into()), ..Rules::default() });
    node.clock_error = DAY;
    for key in ["a", "b"] {
        node.publish("during", &keyed(key));
    }
    node.clock_error = 0;
    for _ in 0..2 {
        node.publish("after", &keyed("a"));
    }
    assert_eq!((node.ready(), node.discarded()), (3, vec![(Exit::Duplicate, 1)]));
    node.pass(100);
    node.clock_error = DAY;
    node.publish("a day later", &keyed("b"));
    assert_eq!(node.ready(), 4);
}

/// Calls `check` with nodes whose clock was ahead and has been corrected, with and without a failover since. The wall
/// clock reaches the larger error's timestamps during the check.
fn after_errors(rules: &Rules, check: impl Fn(&mut Node)) {
    for (error, fails_over) in [(20_000, false), (20_000, true), (70_000, false), (70_000, true)] {
        println!("an error of {error} ms; failover: {fails_over}");
        let mut node = Node::dead_lettering(rules.clone());
        node.clock_error = error;
        // The start of an epoch leaves the wrong time in the log.
        node.elect();
        node.clock_error = 0;
        if fails_over {
            node.elect();
        }
        check(&mut node);
    }
}

/// Expects that each of several messages, which are published over 80 seconds, is moved 30 seconds after its publish.
fn is_moved_after_30_seconds(node: &mut Node, reason: Reason, properties: &Bytes) {
    let mut expected = Vec::new();
    for _ in 0..27 {
        expected.push((reason, node.wall() + 30_000));
        node.publish("after", properties);
        node.pass(3_000);
    }
    node.elect();
    node.pass(30_000);
    // A new leader repeats notifications.
    let mut first_moves = std::collections::BTreeMap::new();
    for moved in &node.moved {
        first_moves.entry(moved.offset).or_insert((moved.reason, moved.at));
    }
    assert_eq!(first_moves.into_values().collect::<Vec<_>>(), expected);
}

#[test]
fn later_messages_keep_their_ttl() {
    after_errors(&Rules::default(), |node| is_moved_after_30_seconds(node, Reason::Expired, &expiring("30000")));
    let rules = Rules { message_ttl: Some(30_000), ..Rules::default() };
    after_errors(&rules, |node| is_moved_after_30_seconds(node, Reason::Expired, &plain()));
}

#[test]
fn later_messages_keep_their_delay() {
    let rules = Rules { kind: Kind::Delayed, ..Rules::default() };
    after_errors(&rules, |node| is_moved_after_30_seconds(node, Reason::Due, &delayed(30_000)));
}

#[test]
fn later_messages_are_reported_on_time() {
    after_errors(&Rules::default(), |node| is_moved_after_30_seconds(node, Reason::Waiting, &watched(Some(30_000))));
}

#[test]
fn later_returns_keep_their_retry_delay() {
    let rules = Rules { retry: Some(Retry { min: 30_000, max: None, multiplier: None }), ..Rules::default() };
    after_errors(&rules, |node| {
        node.publish("after", &plain());
        let (offset, _) = node.get().unwrap();
        node.request(Local::Return(vec![offset]));
        node.pass(29_900);
        assert_eq!(node.body(), "-");
        node.pass(100);
        assert_eq!(node.body(), "after");
    });
}

#[test]
fn later_keys_keep_their_window() {
    let rules = Rules { deduplicate: Some(DedupCache { window: 30_000, values: 9 }.into()), ..Rules::default() };
    after_errors(&rules, |node| {
        for (wait, ready) in [(0, 1), (29_900, 1), (100, 2)] {
            node.pass(wait);
            node.publish("after", &keyed("a"));
            assert_eq!(node.ready(), ready);
        }
    });
}

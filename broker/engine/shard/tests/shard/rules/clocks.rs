//! A wall clock that was ahead does not affect later messages (§6.12).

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

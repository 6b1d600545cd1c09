//! Message groups.

use warren_message::GroupKey;
use warren_queue::{FORMAT_3, GroupRules, Retry};

use super::*;

fn grouped() -> Rules {
    Rules { groups: Some(GroupKey::Id.into()), ..Rules::default() }
}

/// Publishes messages whose group is their first letter, or none if that is `-`.
fn publish(node: &mut Node, bodies: &[&'static str]) -> Vec<ToChannel> {
    let message = |body: &&'static str| {
        let headers = (!body.starts_with('-')).then(|| FieldTable::from([("x-group-id", Value::from(&body[..1]))]));
        let properties = PropertiesBuilder { headers, ..Default::default() }.encode();
        node.published += 1;
        (node.published, Message { body: Bytes::from_static(body.as_bytes()), properties, ..Message::default() })
    };
    let messages = bodies.iter().map(message).collect();
    node.request(Local::Publish { session: Session::new(ME, 1, 1, 0), messages })
}

fn delivered(replies: &[ToChannel]) -> Vec<String> {
    let body = |event: &ToChannel| match event {
        ToChannel::Deliver { message, .. } => Some(String::from_utf8_lossy(&message.body).into_owned()),
        _ => None,
    };
    replies.iter().filter_map(body).collect()
}

fn ack(node: &mut Node, offset: u64) -> Vec<String> {
    delivered(&node.request(Local::Settle(vec![Offset(offset)], SettleReason::Acked)))
}

#[test]
fn a_message_waits_until_the_settle_of_its_predecessor_is_committed() {
    for cluster_version in [0, FORMAT_3] {
        let mut node = Node::new(Rules { cluster_version, ..grouped() });
        node.consume();
        assert_eq!(delivered(&publish(&mut node, &["a1", "a2", "-1", "b1", "-2", "a3"])), ["a1", "-1", "b1", "-2"]);
        node.replies.clear();
        node.turn([Input::Local(QUEUE, Local::Settle(vec![Offset(0)], SettleReason::Acked))]);
        assert_eq!(delivered(&node.replies), [""; 0]);
        node.run_until_idle();
        assert_eq!(delivered(&node.replies), ["a2"]);
        node.replies.clear();
        node.elect();
        assert_eq!(delivered(&node.replies), [""; 0], "the claimed message still blocks its group");
        assert_eq!((node.status().groups, ack(&mut node, 1)), (2, vec!["a3".to_owned()]));
    }
}

#[test]
fn an_acknowledgement_does_not_wait_for_more_records() {
    let mut node = Node::with_gather_delay(grouped(), 5_000);
    node.consume();
    publish(&mut node, &["a1", "a2"]);
    node.pass(100);
    assert_eq!(ack(&mut node, 0), ["a2"]);
}

#[test]
fn a_retry_delay_blocks_only_its_group_also_on_the_next_leader() {
    let retry = Some(Retry { min: 1_000, max: None, multiplier: None });
    let mut node = Node::new(Rules { retry, cluster_version: FORMAT_3, ..grouped() });
    node.consume();
    publish(&mut node, &["a1", "a2"]);
    node.request(Local::Return(vec![Offset(0)]));
    node.elect();
    assert_eq!(delivered(&node.replies), [""; 0]);
    assert_eq!(delivered(&publish(&mut node, &["b1"])), ["b1"]);
    node.pass(1_100);
    assert_eq!(delivered(&node.replies), ["a1"]);
}

#[test]
fn a_message_that_is_requeued_forever_cannot_starve_other_groups() {
    let mut node = Node::new(grouped());
    node.consume_with(|spec| spec.prefetch = 1);
    publish(&mut node, &["a1", "a2", "b1"]);
    let next: Vec<String> = (0..21).flat_map(|_| delivered(&node.request(Local::Return(vec![Offset(0)])))).collect();
    assert_eq!(next[19..], ["a1", "b1"]);
    assert_eq!(ack(&mut node, 2), ["a1"]);
}

#[test]
fn a_get_skips_blocked_messages_and_waits_for_its_own_acknowledgement() {
    let mut node = Node::with_gather_delay(grouped(), 5_000);
    publish(&mut node, &["a1", "a2", "b1"]);
    node.pass(100);
    assert_eq!([node.body(), node.body(), node.body()], ["a1", "b1", "-"]);
    node.turn([Input::Local(QUEUE, Local::Settle(vec![Offset(0)], SettleReason::Acked))]);
    assert_eq!(node.body(), "a2");
}

#[test]
fn rules_enable_hold_and_disable_the_groups_of_a_backlog() {
    let mut node = Node::new(Rules::default());
    publish(&mut node, &["a1", "a2", "b1", "-1"]);
    let change = |node: &mut Node, rules| {
        node.rules = rules;
        node.replies.clear();
        node.catalog();
        delivered(&node.replies)
    };
    change(&mut node, Rules { groups: Some(GroupRules { key: GroupKey::Id, is_held: true }), ..Rules::default() });
    node.consume();
    assert_eq!(node.ready(), 3);
    assert_eq!(change(&mut node, grouped()), ["a1", "b1"]);
    assert_eq!(change(&mut node, Rules::default()), ["a2"]);
}

#[test]
fn a_length_limit_applies_while_consumers_wait_for_a_blocked_group() {
    let mut node = Node::dead_lettering(Rules { max_length: Some(1), ..grouped() });
    node.consume();
    publish(&mut node, &["a1", "a2", "a3"]);
    assert_eq!(node.moved(), moves(Reason::MaxLength, &["a2"]));
    assert_eq!(ack(&mut node, 0), ["a3"]);
}

#[test]
fn the_bodies_of_a_blocked_group_make_room_for_other_groups() {
    let body = &*"a".repeat(100_000).leak();
    let mut node = Node::new(grouped());
    node.consume();
    (0..60).for_each(|_| _ = publish(&mut node, &[body]));
    assert_eq!(delivered(&publish(&mut node, &["b1"])), ["b1"]);
    let mut reads_after = |count| {
        (0..count).for_each(|_| assert_eq!(delivered(&publish(&mut node, &["-1"])), ["-1"]));
        node.log_reads
    };
    // The first reads are those ahead of the blocked group.
    assert_eq!(reads_after(100), reads_after(200), "new messages are delivered from memory");
    assert!((0..59).all(|offset| ack(&mut node, offset).len() == 1 && {
        node.request(Local::Written(ConsumerKey { process: ME, connection: 1, channel: 1, number: 1 }, 100));
        true
    }));
}

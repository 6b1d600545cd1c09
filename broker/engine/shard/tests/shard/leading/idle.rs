//! Idle queues free their memory, and clients do not notice.

use warren_message::Message;
use warren_replication::message::SettleReason;
use warren_replication::step::Write;
use warren_shard::Settings;
use warren_shard::step::{Effects, Input, Local, ToChannel};
use warren_types::Session;

use super::node::{ME, Node, PEER, QUEUE, count, counted, found, key};

fn idle(node: &mut Node) {
    node.wait(5 * crate::settings().sleep_after);
}

#[test]
fn a_sleeping_queue_keeps_its_unacknowledged_messages_and_reports_its_status() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b"]);
    let a = node.get(1);
    let status = node.status();
    assert_eq!(node.shard.asleep(), 0);
    idle(&mut node);
    let slept = 5 * crate::settings().sleep_after / 1000;
    for mut later in [node.status(), node.status()] {
        let age = std::mem::replace(&mut later.backlog.oldest_age, status.backlog.oldest_age);
        assert!(age >= Some(slept), "the oldest message ages during the sleep: {age:?}");
        later.backlog.ready_age = status.backlog.ready_age;
        assert_eq!(later, status);
    }
    assert_eq!(node.shard.asleep(), 1);
    node.request([Local::Return(vec![a]), Local::Get(key(2))]);
    assert_eq!(found(&node.sync()), Some((a, true, "a".into())));
}

#[test]
fn the_scrubber_does_not_wake_a_sleeping_queue() {
    let mut node = Node::new();
    node.publish(&[b"a"]);
    idle(&mut node);
    let queue = node.shard.replicas().next().unwrap();
    assert!(node.shard.stored_log(queue).unwrap().durable.0 > 1);
    assert_eq!(node.shard.asleep(), 1);
}

#[test]
fn a_sleeping_queue_rewrites_its_damaged_checkpoint() {
    let mut node = Node::new();
    node.publish(&[b"a"]);
    idle(&mut node);
    assert_eq!(node.shard.asleep(), 1);
    let mut effects = Effects::default();
    let clock = node.clock();
    node.shard.turn(clock, [Input::CheckpointDamaged(QUEUE)], &mut effects);
    let is_rewritten = effects.writes.iter().any(|write| matches!(write, (QUEUE, Some(Write::Checkpoint { .. }))));
    assert!(is_rewritten, "{:?}", effects.writes);
}

#[test]
fn the_status_of_a_sleeping_queue_reflects_the_lease_and_new_input() {
    let mut node = Node::new();
    idle(&mut node);
    assert_eq!(node.status().ready, 0);
    node.publish(&[b"a"]);
    idle(&mut node);
    assert_eq!((node.status().ready, node.status().state.0), (1, "running"));
    node.turn([Input::Lease(node.now)]);
    assert_eq!(node.status().state.0, "paused");
}

#[test]
fn a_lost_node_wakes_only_the_queues_that_it_consumes_from() {
    for consumes in [false, true] {
        let mut node = Node::new();
        node.turn([Input::LinkUp(PEER), Input::Live([ME, PEER].into())]);
        if consumes {
            node.peer_consumes();
        }
        idle(&mut node);
        assert_eq!((node.status().consumers, node.shard.asleep()), (consumes.into(), 1));
        node.peer_vanishes();
        assert_eq!((node.status().consumers, node.shard.asleep()), (0, (!consumes).into()));
    }
}

#[test]
fn a_publish_wakes_the_queue_for_its_consumer() {
    let mut node = Node::new();
    node.consume(1);
    idle(&mut node);
    assert_eq!(node.shard.asleep(), 1);
    let publish = node.publishing(&[b"a"]);
    node.request([publish]);
    assert!(node.sync().iter().any(|replies| matches!(replies, ToChannel::Deliver { .. })));
}

#[test]
fn an_idle_empty_queue_releases_its_log_if_that_is_worth_a_checkpoint() {
    static LARGE: [u8; 200_000] = [0; _];
    for (body, is_worth) in [(&LARGE[..100], false), (&LARGE[..], true)] {
        let mut node = Node::new();
        node.publish(&[body]);
        let held = node.get(1);
        idle(&mut node);
        assert_eq!(node.status().checkpoint, 0, "its message is live");
        node.request([Local::Settle(vec![held], SettleReason::Acked)]);
        idle(&mut node);
        let status = node.status();
        assert_eq!(status.checkpoint, if is_worth { status.log.0 } else { 0 });
        assert_eq!(node.shard.asleep(), 1);
    }
}

#[test]
fn idle_sessions_leave_the_table_and_their_channels_publish_again() {
    const CHANNELS: u64 = 100;
    let mut node = Node::with(Settings { shard_idle_sessions: 10, ..crate::settings() });
    for sequence in 1..=3 {
        for connection in 1..=CHANNELS {
            let session = Session::new(ME, connection, 1, 0);
            let messages = vec![(sequence, Message::default())];
            node.request([Local::Publish { session, messages }]);
            let replies = node.sync();
            assert!(matches!(replies.as_slice(), [ToChannel::Confirmed(..)]), "{replies:?}");
            let sessions = node.shard.replica(QUEUE).unwrap().queue_state().sessions().iter().count();
            assert!(sessions <= 12, "{sessions} sessions");
        }
    }
    assert_eq!(node.request([count(1)]), [counted(1, 3 * CHANNELS)]);
}

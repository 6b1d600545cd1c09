//! A message that was handed to the mover reaches no consumer, whatever the next leader would decide (§4.7), and the
//! deletion of its queue waits for it.

use std::sync::Arc;

use warren_queue::FORMAT_3;
use warren_queue_messages::Closing;

use super::*;

/// A node whose mover never reports an arrival, as if the leader had failed just before the report.
fn with_silent_mover(rules: Rules) -> Node {
    let mut node = Node::dead_lettering(Rules { cluster_version: FORMAT_3, ..rules });
    node.mover = false;
    node
}

#[test]
fn a_dropped_head_does_not_go_to_a_consumer_of_the_next_leader() {
    let mut node = with_silent_mover(Rules { max_length: Some(1), ..Rules::default() });
    node.publish_all(&["dead", "live"]);
    assert_eq!(node.moved(), moves(Reason::MaxLength, &["dead"]));
    // The consumer attaches during the takeover.
    node.epoch += 1;
    node.assign();
    let spec = Box::new(ConsumerSpec::new(node.key()));
    let replies = node.request(Local::Consume { spec, cancel_on_failover: false });
    let body = |reply| if let ToChannel::Deliver { message, .. } = reply { Some(body_text(&message)) } else { None };
    assert_eq!(replies.into_iter().filter_map(body).collect::<Vec<_>>(), ["live"]);
    assert_eq!(node.moved(), moves(Reason::MaxLength, &["dead"]));
}

#[test]
fn an_expired_message_stays_dead_under_a_leader_with_a_slower_clock() {
    let mut node = with_silent_mover(Rules { message_ttl: Some(1_000), ..Rules::default() });
    node.publish_all(&["dead"]);
    node.clock_error = 1_000;
    node.pass(100);
    assert_eq!(node.moved(), moves(Reason::Expired, &["dead"]));
    node.clock_error = 0;
    node.elect();
    assert_eq!((node.get(), node.moved()), (None, moves(Reason::Expired, &["dead"])));
}

#[test]
fn a_transfer_waits_for_the_commit_of_its_note() {
    let mut node = with_silent_mover(Rules::default());
    node.publish_all(&["a", "b"]);
    let offsets = [node.get().unwrap().0, node.get().unwrap().0];
    for (offset, body) in offsets.into_iter().zip(["a", "b"]) {
        node.turn([Input::Local(QUEUE, Local::Settle(vec![offset], SettleReason::Rejected))]);
        // Its body is read from the log first.
        node.answer();
        assert_eq!(node.moved(), []);
        node.run_until_idle();
        assert_eq!(node.moved(), moves(Reason::Rejected, &[body]));
    }
}

/// A node whose mover has one rejected message, and which was then asked to close the queue.
fn closing(if_unused: bool, if_empty: bool) -> Node {
    let mut node = with_silent_mover(Rules::default());
    node.publish_all(&["a"]);
    let offset = node.get().unwrap().0;
    node.request(Local::Settle(vec![offset], SettleReason::Rejected));
    assert_eq!(node.request(Local::Close { connection: 1, channel: 1, request: 7, if_unused, if_empty }), []);
    node
}

fn answer(node: &Node) -> Option<Closing> {
    node.replies.iter().find_map(|it| if let ToChannel::Closed { closing, .. } = it { Some(*closing) } else { None })
}

#[test]
fn a_queue_closes_when_its_transfers_have_arrived() {
    for (if_unused, if_empty) in [(false, false), (true, false), (false, true)] {
        let mut node = closing(if_unused, if_empty);
        node.pass(4_000);
        assert_eq!(answer(&node), None);
        node.turn([Input::Transferred(QUEUE, Epoch(1), vec![Offset(0)], None)]);
        node.run_until_idle();
        assert!(matches!(answer(&node), Some(Closing::Closed { .. })), "{:?}", node.replies);
    }
}

#[test]
fn only_an_unconditional_deletion_discards_a_transfer_that_does_not_end() {
    let after_waiting = |if_unused, if_empty| {
        let mut node = closing(if_unused, if_empty);
        node.pass(5_100);
        answer(&node)
    };
    assert_eq!(after_waiting(true, false), Some(Closing::InUse));
    assert_eq!(after_waiting(false, true), Some(Closing::NotEmpty));
    assert!(matches!(after_waiting(false, false), Some(Closing::Closed { .. })));
}

#[test]
fn a_deletion_that_waits_for_transfers_accepts_no_more_messages() {
    let mut node = closing(true, false);
    assert_eq!((node.publish("late", &plain()), node.live()), (vec![], 1));
}

/// A node below `min-in-sync`, whose client has rejected six messages.
fn short_with_dead_letters() -> Node {
    let mut node = with_silent_mover(Rules::default());
    node.publish_all(&["dead"; 6]);
    let offsets = (0..6).map(|_| node.get().unwrap().0).collect();
    node.version += 1;
    let mut short = queue_info(ME, node.epoch, node.version, &node.rules);
    Arc::make_mut(&mut short.assignment).min_in_sync = 2;
    node.turn([Input::Queue(short)]);
    node.request(Local::Settle(offsets, SettleReason::Rejected));
    node
}

#[test]
fn an_unconditional_deletion_does_not_wait_for_replicas() {
    let mut node = short_with_dead_letters();
    let replies =
        node.request(Local::Close { connection: 1, channel: 1, request: 7, if_unused: false, if_empty: false });
    assert!(matches!(replies[..], [ToChannel::Closed { closing: Closing::Closed { .. }, .. }]), "{replies:?}");
}

#[test]
fn dead_letters_count_as_deferred_below_min_in_sync() {
    let mut node = short_with_dead_letters();
    assert_eq!((node.moved(), node.status().deferred), (vec![], 6));
    node.mover = true;
    node.catalog();
    assert_eq!((node.moved().len(), node.status().deferred, node.live()), (6, 0, 0));
}

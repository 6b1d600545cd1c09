//! The guarantees of a queue with one replica, led by the only node, while nothing fails. Each test controls the
//! commits.

mod contract;
mod early;
mod idle;
mod lingering;
mod node;
mod recipients;
mod reservations;
mod retention;
mod succession;

use std::sync::Arc;

use bytes::Bytes;
use warren_convert::view::origin;
use warren_message::Message;
use warren_queue::{FORMAT_3, Overflow, Rules};
use warren_queue_messages::{Closing, ConsumerKey, ConsumerSpec, QueueMessage, ToLeader};
use warren_replication::message::SettleReason;
use warren_shard::Settings;
use warren_shard::step::{CatalogRequest, Effects, Input, Local, QueueInfo, Refusal, ToChannel};
use warren_types::{Boot, Epoch, NodeId, Offset, Process, Session, SessionKind, Version};

use node::{CHANNEL, ME, Node, PEER, QUEUE, count, counted, elected, entry, found, key};

#[test]
fn a_get_after_a_return_finds_the_message_at_its_place() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b"]);
    let a = node.get(1);
    // Both in one turn, as if from one read of the socket. The second time, the first return is committed already.
    for number in 2..4 {
        let replies = node.request([Local::Return(vec![a]), Local::Get(key(number))]);
        assert_eq!(replies, [], "the return is not committed yet");
        assert_eq!(found(&node.sync()), Some((a, true, Bytes::from_static(b"a"))));
    }
    // The get comes a turn later.
    assert_eq!(node.request([Local::Return(vec![a])]), []);
    assert_eq!(node.request([Local::Get(key(4))]), []);
    assert_eq!(found(&node.sync()), Some((a, true, Bytes::from_static(b"a"))));
}

#[test]
fn a_returned_message_is_read_again_however_many_bodies_are_kept() {
    // Only one body may be cached. The log is so long that the sparse map lacks some entries, which are found by
    // reading from an earlier one.
    let mut node = Node::with(Settings { queue_cache: 1, ..crate::settings() });
    for number in 0..2_100 {
        node.publish(&[b"a"]);
        node.get(number);
    }
    node.publish(&[b"b"]);
    let returned = [Offset(1_001), Offset(1_002)];
    node.request([Local::Return(returned.to_vec())]);
    node.sync();
    assert_eq!([node.get(3_001), node.get(3_002)], returned);
}

#[test]
fn a_count_and_a_purge_include_an_earlier_return() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b"]);
    let a = node.get(1);
    assert_eq!(node.request([count(2)]), [counted(2, 1)]);
    assert_eq!(node.request([Local::Return(vec![a]), count(3)]), []);
    assert_eq!(node.sync(), [counted(3, 2)]);
    let a = node.get(4);
    let purge = Local::Purge { connection: CHANNEL.0, channel: CHANNEL.1, request: 5 };
    node.request([Local::Return(vec![a]), purge]);
    assert_eq!(node.sync(), [ToChannel::Purged { request: 5, messages: 2 }]);
}

#[test]
fn a_reply_is_withdrawn_if_the_lease_expires_before_it_is_sent() {
    let empty = |reply: &ToChannel| matches!(reply, ToChannel::Got { get: 2, found: None, .. });
    for (question, answer) in [(Local::Get(key(2)), 0), (count(3), 1)] {
        let mut node = Node::new();
        let mut effects = Effects::default();
        let clock = node.clock();
        node.shard.turn(clock, [Input::Local(QUEUE, question)], &mut effects);
        assert!(effects.leased && effects.replies.len() == 1, "{:?}", effects.replies);
        // The client has no other open request, and the queue is idle.
        node.shard.lease_lost(node.now, &mut effects);
        assert_eq!(effects.replies.len(), 0, "{:?}", effects.replies);
        let mut replies = node.turn([Input::Lease(node.now.plus_micros(3_600_000_000))]);
        replies.append(&mut node.turn([Input::Tick]));
        let answers = [replies.iter().any(empty), replies.contains(&counted(3, 0))];
        assert!(answers[answer], "{replies:?}");
    }
}

#[test]
fn withdrawn_deliveries_free_their_place_in_the_window() {
    let mut node = Node::new();
    // One such message fills the window.
    node.publish(&[vec![0; 1 << 20].leak()]);
    node.publish(&[vec![0; 1 << 20].leak()]);
    let first = node.get(1);
    node.request([Local::Settle(vec![first], SettleReason::Acked)]);
    node.sync();
    let mut effects = Effects::default();
    let clock = node.clock();
    let consume = Local::Consume { spec: Box::new(ConsumerSpec::new(key(2))), cancel_on_failover: false };
    node.shard.turn(clock, [Input::Local(QUEUE, consume)], &mut effects);
    let is_delivery = |reply: &ToChannel| matches!(reply, ToChannel::Deliver { .. });
    assert!(effects.replies.iter().any(|(_, _, reply)| is_delivery(reply)));
    node.shard.lease_lost(node.now, &mut effects);
    let mut replies = node.turn([Input::Lease(node.now.plus_micros(3_600_000_000)), Input::Tick]);
    replies.extend(node.sync());
    assert!(replies.iter().any(is_delivery));
}

#[test]
fn a_withdrawn_delivery_is_neither_overtaken_nor_counted() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b"]);
    node.get(1);
    let mut effects = Effects::default();
    let clock = node.clock();
    node.shard.turn(
        clock,
        [Input::Local(QUEUE, Local::Consume { spec: Box::new(ConsumerSpec::new(key(2))), cancel_on_failover: false })],
        &mut effects,
    );
    node.shard.lease_lost(node.now, &mut effects);
    node.publish(&[b"c"]);
    let mut replies = node.turn([Input::Lease(node.now.plus_micros(3_600_000_000)), Input::Tick]);
    replies.extend(node.sync());
    let delivery = |reply: &ToChannel| match reply {
        ToChannel::Deliver { offset, redelivered, .. } => Some((offset.0, *redelivered)),
        _ => None,
    };
    assert_eq!(replies.iter().filter_map(delivery).collect::<Vec<_>>(), [(1, false), (2, false)]);
}

#[test]
fn a_withdrawn_get_is_neither_overtaken_nor_counted() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b", b"c"]);
    node.get(1);
    let mut effects = Effects::default();
    let clock = node.clock();
    node.shard.turn(clock, [Input::Local(QUEUE, Local::Get(key(2)))], &mut effects);
    node.shard.lease_lost(node.now, &mut effects);
    let mut replies = node.turn([Input::Lease(node.now.plus_micros(3_600_000_000)), Input::Tick]);
    replies.extend(node.sync());
    assert!(matches!(replies[..], [ToChannel::Got { found: Some((Offset(1), false, ..)), .. }]), "{replies:?}");
}

#[test]
fn a_late_message_of_the_mover_does_not_bring_a_deleted_queue_back() {
    let mut node = Node::new();
    node.turn([Input::Deleted(QUEUE), Input::Transferred(QUEUE, Epoch(1), vec![Offset(0)], None)]);
    assert_eq!(
        node.request([Local::Get(key(2)), count(3)]),
        [ToChannel::Gone { request: 2 }, ToChannel::Gone { request: 3 }]
    );
    assert_eq!(node.shard.queues(), []);
}

#[test]
fn a_query_does_not_wait_for_a_duplicate_publish() {
    let mut node = Node::new();
    node.publish(&[b"a"]);
    // The publish is repeated, as after a change of leader. It does not get into another entry.
    node.published = 0;
    let session = Session::new(ME, CHANNEL.0, CHANNEL.1, 0);
    let message = Message { body: Bytes::from_static(b"a"), ..Message::default() };
    let again = Local::Publish { session, messages: [(1, message)].into_iter().collect() };
    let mut replies = node.request([again, count(2)]);
    replies.append(&mut node.turn([Input::Tick]));
    replies.append(&mut node.sync());
    assert!(replies.contains(&counted(2, 1)), "{replies:?}");
}

#[test]
fn a_query_waits_only_for_earlier_returns() {
    let mut settings = crate::settings();
    settings.replica.gather_bytes = 0;
    let mut node = Node::with(settings);
    node.publish(&[b"a", b"b", b"c"]);
    let a = node.get(1);
    let b = node.get(2);
    assert_eq!(node.request([Local::Return(vec![a]), count(3)]), []);
    let first = node.ticket;
    assert_eq!(node.request([Local::Return(vec![b])]), []);
    assert!(node.ticket > first, "the second return is another entry");
    assert_eq!(node.turn([Input::Persisted(first)]), [counted(3, 2)], "of the second nothing is known yet");
}

#[test]
fn a_query_waits_for_publishes_in_an_unsealed_entry() {
    let mut node = Node::new();
    let first = node.publishing(&[b"a"]);
    let second = node.publishing(&[b"b"]);
    node.request([first]);
    let ticket = node.ticket;
    assert_eq!(node.request([second, count(3)]), []);
    assert_eq!(node.ticket, ticket, "it shares an entry with what comes until the first is committed");
    assert!(!node.turn([Input::Persisted(ticket)]).contains(&counted(3, 1)));
    assert!(node.sync().contains(&counted(3, 2)));
}

/// §4.1: the last messages before a publisher pauses do not wait for later ones.
#[test]
fn an_entry_is_sealed_after_the_gather_delay_without_further_input() {
    let mut node = Node::new();
    let first = node.publishing(&[b"a"]);
    let second = node.publishing(&[b"b"]);
    node.request([first]);
    let ticket = node.ticket;
    node.turn([Input::Local(QUEUE, second), Input::Persisted(ticket)]);
    assert_eq!(node.ticket, ticket, "its publisher did not wait for the first one either");
    assert_eq!(node.shard.due(), Some(node.now.plus_micros(1_000)));
    node.turn([]);
    assert!(node.ticket > ticket);
    assert_eq!(node.shard.due(), None);
}

#[test]
fn a_new_leader_estimates_the_inherited_bytes() {
    let mut node = Node::new();
    node.publish(&[b"four", b"four", b"four"]);
    let first = node.get(1);
    assert_eq!(node.status().bytes, 12, "as it has seen them");
    node.turn([elected(2)]);
    node.sync();
    let status = node.status();
    assert_eq!((status.ready, status.unacked, status.bytes), (2, 1, 12), "as a sample says");
    // Later messages count with their real size.
    node.publish(&[b"forty-two"]);
    assert_eq!(node.status().bytes, 21);
    node.request([Local::Settle(vec![first], SettleReason::Acked)]);
    // Acknowledgements alone wait for something else to share an entry with.
    node.wait(10_000);
    assert_eq!(node.status().bytes, 17);
    for number in 2..5 {
        let offset = node.get(number);
        node.request([Local::Settle(vec![offset], SettleReason::Acked)]);
        node.wait(10_000);
    }
    assert_eq!(node.status().bytes, 0);
}

#[test]
fn a_get_after_an_ack_waits_for_nothing() {
    let mut node = Node::new();
    node.publish(&[b"a", b"b"]);
    let a = node.get(1);
    let replies = node.request([Local::Settle(vec![a], SettleReason::Acked), Local::Get(key(2))]);
    assert_eq!(found(&replies).map(|(_, _, body)| body), Some(Bytes::from_static(b"b")));
}

#[test]
fn a_queue_whose_last_consumer_died_with_its_node_deletes_itself() {
    let mut node = Node::new();
    node.peer_consumes();
    node.peer_vanishes();
    node.wait(crate::settings().absence_grace / 2);
    assert_eq!(node.requests, [], "the consumer may still be connected");
    node.wait(crate::settings().absence_grace);
    assert!(matches!(node.requests.as_slice(), [CatalogRequest::DeleteUnused(_), ..]), "{:?}", node.requests);
}

/// §6.13: the log does not list the process of a single active consumer that has not received a message.
#[test]
fn a_new_leader_waits_for_a_silent_node_whose_consumer_is_no_recipient() {
    let assigned = |epoch, predecessor| {
        let rules = Rules { single_active: true, cluster_version: FORMAT_3, ..Rules::default() };
        let mut info = crate::queue_info(ME, epoch, epoch + 1, &rules);
        Arc::make_mut(&mut info.assignment).predecessor = predecessor;
        Input::Queue(QueueInfo { auto_delete: true, ..info })
    };
    let is_deleted = |node: &Node| node.requests.iter().any(|it| matches!(it, CatalogRequest::DeleteUnused(_)));
    let mut node = Node::new();
    node.turn([assigned(1, None)]);
    node.peer_consumes();
    node.sync();
    // The link to a frozen node stays up for a while.
    node.turn([Input::Live([ME].into()), assigned(2, Some(PEER))]);
    node.wait(crate::settings().absence_grace / 2);
    assert!(!is_deleted(&node), "the consumer may still be connected");
    node.wait(crate::settings().absence_grace);
    assert!(is_deleted(&node));
}

#[test]
fn a_restart_of_the_consumers_node_deletes_the_queue_immediately() {
    let mut node = Node::new();
    node.peer_consumes();
    node.turn([Input::Registered(PEER.node, Boot(2))]);
    assert!(matches!(node.requests.as_slice(), [CatalogRequest::DeleteUnused(_)]), "{:?}", node.requests);
}

/// §6.10: the consumer and the leader may fail together, and the successor must still delete the queue.
#[test]
fn the_first_consumer_of_an_auto_delete_queue_waits_until_the_mirrors_know_of_it() {
    let assigned = |version, has_mirror| {
        let mut info = crate::queue_info(ME, 1, version, &Rules { cluster_version: FORMAT_3, ..Rules::default() });
        let assignment = Arc::make_mut(&mut info.assignment);
        assignment.replicas.push(PEER.node);
        assignment.isr.extend(Some(PEER.member()).filter(|_| has_mirror));
        Input::Queue(QueueInfo { auto_delete: true, ..info })
    };
    let attached = |consumer| ToChannel::Consuming { consumer, attached: true };
    let mut node = Node::new();
    node.turn([assigned(2, true)]);
    assert_eq!([node.consume(1), node.consume(2), node.sync()].concat(), []);
    // The mirror never answers, so the note is committed when the mirror leaves the in-sync set.
    assert_eq!([node.turn([assigned(3, false)]), node.sync()].concat(), [attached(1), attached(2)]);
    node.turn([assigned(4, true)]);
    assert_eq!(node.consume(3), [attached(3)]);
    assert!(!node.requests.iter().any(|it| matches!(it, CatalogRequest::DeleteUnused(_))), "{:?}", node.requests);
}

/// With a new disk, a node's boots are counted from 1 again.
#[test]
fn a_node_with_a_new_disk_is_accepted_from_its_first_boot() {
    let mut node = Node::new();
    node.turn([Input::Registered(PEER.node, Boot(7))]);
    node.turn([Input::Registered(PEER.node, PEER.boot)]);
    node.peer_consumes();
    assert_eq!(node.status().consumers, 1);
}

#[test]
fn a_consumer_that_comes_back_in_time_keeps_its_queue() {
    let mut node = Node::new();
    node.peer_consumes();
    node.peer_vanishes();
    node.wait(crate::settings().lease_wait() / 2);
    node.peer_consumes();
    node.wait(2 * crate::settings().lease_wait());
    assert_eq!(node.requests, []);
}

/// §6.8: such a claim still lists the held messages. But the node will claim again over the new link, and that claim
/// would not include the deliveries made before it.
#[test]
fn nothing_is_delivered_on_a_claim_that_waited_while_its_link_broke() {
    let mut node = Node::new();
    node.publish(&[b"a"]);
    node.turn([elected(2), Input::Live([ME, PEER].into()), Input::LinkUp(PEER)]);
    node.peer_claims(2);
    node.turn([Input::LinkDown(PEER.node), Input::LinkUp(PEER)]);
    // The inherited log is committed only at this point.
    node.sync();
    node.wait(2 * crate::settings().reattach_grace);
    assert_eq!((node.status().ready, node.status().unacked), (1, 0));
    node.peer_claims(2);
    node.sync();
    assert_eq!((node.status().ready, node.status().unacked), (0, 1));
}

#[test]
fn a_new_epoch_alone_deletes_no_queue() {
    let mut node = Node::new();
    node.peer_consumes();
    node.turn([Input::LinkDown(PEER.node), elected(2), Input::Live([ME].into())]);
    node.wait(2 * crate::settings().reattach_grace);
    assert_eq!(node.requests, []);
}

fn closed(version: u64, messages: u64) -> Option<Closing> {
    Some(Closing::Closed { at: (Epoch(1), Version(version)), messages })
}

#[test]
fn a_queue_is_closed_only_if_the_conditions_hold() {
    let mut node = Node::new();
    node.publish(&[b"a"]);
    assert_eq!(node.close(false, true), Some(Closing::NotEmpty));
    let a = node.get(1);
    node.consume(2);
    assert_eq!(node.close(true, true), Some(Closing::InUse));
    assert_eq!(node.close(false, true), closed(1, 0), "what is held is not counted, as in RabbitMQ");
    node.turn([entry(1, 2)]);
    node.request([Local::Return(vec![a]), Local::Cancel(key(2))]);
    node.sync();
    assert_eq!(node.close(true, false), closed(2, 1));
}

/// Uncommitted messages count, as they will be in the queue.
#[test]
fn a_queue_with_uncommitted_publishes_is_not_empty() {
    let mut node = Node::new();
    let publish = node.publishing(&[b"a"]);
    let publish = match publish {
        // It comes from another channel, so the query does not wait for it.
        Local::Publish { session, messages } => {
            let key = ConsumerKey { process: PEER, ..key(1) };
            let session = Session { process: PEER, ..session };
            node.turn([Input::Live([ME, PEER].into()), Input::LinkUp(PEER)]);
            let message = ToLeader::Publish { session, floor: 1, prev: 0, messages };
            let cancel = ToLeader::Cancel { consumer: key, arrived: None };
            [message, cancel].map(|message| (QUEUE, QueueMessage::ToLeader(Epoch(1), message)))
        }
        other => panic!("{other:?}"),
    };
    node.turn([Input::Peer { from: PEER, messages: publish.into() }]);
    let (connection, channel) = CHANNEL;
    let replies = node.request([Local::Close { connection, channel, request: 0, if_unused: false, if_empty: true }]);
    assert_eq!(replies, [ToChannel::Closed { request: 0, closing: Closing::NotEmpty }]);
}

#[test]
fn a_closed_queue_accepts_nothing_until_its_catalog_entry_changes() {
    let mut node = Node::new();
    assert_eq!(node.close(true, true), closed(1, 0));
    let publish = node.publishing(&[b"a"]);
    assert_eq!(node.request([publish]), []);
    assert_eq!(node.sync(), []);
    assert_eq!(node.consume(1), []);
    assert_eq!(node.log.len(), 1, "only the epoch's start is in the log");
    assert_eq!(node.close(true, true), closed(1, 0), "asked again it is the same");
    // The queue was not deleted, so the publish is repeated and the consumer served.
    let replies = node.turn([entry(1, 2)]);
    assert_eq!(replies, [ToChannel::Consuming { consumer: 1, attached: true }]);
    node.wait(2 * crate::settings().resend_after);
    assert_eq!(node.close(false, true), closed(2, 0), "it was delivered");
    let totals = node.status().totals;
    assert_eq!((totals.published, totals.delivered, totals.settled), (1, 1, 0));
}

#[test]
fn a_queue_that_stays_closed_requests_a_new_catalog_version() {
    let mut node = Node::new();
    assert_eq!(node.close(true, true), closed(1, 0));
    node.wait(9_000_000);
    assert_eq!(node.requests, []);
    node.wait(2_000_000);
    assert!(
        matches!(node.requests.as_slice(), [CatalogRequest::Isr { from, isr, .. }] if from.isr == *isr),
        "{:?}",
        node.requests
    );
}

#[test]
fn a_deleted_queue_nacks_publishes_that_arrived_while_it_was_closed() {
    let mut node = Node::new();
    assert_eq!(node.close(true, true), closed(1, 0));
    let publish = node.publishing(&[b"a"]);
    node.request([publish]);
    node.consume(5);
    let replies = node.turn([Input::Deleted(QUEUE)]);
    assert_eq!(
        replies,
        [ToChannel::Refused(QUEUE, vec![(1, 1)], Refusal::Unavailable), ToChannel::Gone { request: 5 }]
    );
}

#[test]
fn a_barrier_waits_for_earlier_requests_and_for_deliveries_in_flight() {
    let mut node = Node::new();
    let barrier = |request| Local::Barrier { connection: CHANNEL.0, channel: CHANNEL.1, request };
    let message = node.publishing(&[b"a"]);
    assert_eq!(node.request([message, barrier(1)]), []);
    assert!(node.sync().contains(&counted(1, 1)));
    let a = node.get(2);
    assert_eq!(node.request([Local::Return(vec![a]), barrier(3)]), []);
    assert_eq!(node.sync(), [counted(3, 1)]);
}

#[test]
fn queries_to_a_closed_queue_wait_until_it_is_deleted_or_reopened() {
    let mut node = Node::new();
    assert!(matches!(node.close(true, true), Some(Closing::Closed { .. })));
    assert_eq!(node.request([count(1), Local::Get(key(2))]), []);
    let replies = node.turn([Input::Deleted(QUEUE)]);
    assert!(replies.contains(&ToChannel::Gone { request: 1 }) && replies.contains(&ToChannel::Gone { request: 2 }));
}

/// Consumers may have received a restored message after its backup was made. Later leaders mark it too, including one
/// that has not served the queue yet.
#[test]
fn restored_messages_are_marked_as_redelivered() {
    for (before, epoch) in [(1, 1), (1, 2), (2, 2)] {
        let mut node = Node::new();
        if before > 1 {
            node.turn([elected(before)]);
        }
        let session = Session { kind: SessionKind::Restore, ..Session::new(ME, 1, 1, 0) };
        let home = warren_message::RemoteQueue { cluster: 8, name: 9, queue: 3 };
        let properties = origin::write(&home, &Bytes::from_static(&[0, 0]), 0, 0);
        let message = Message { properties, body: Bytes::from_static(b"old"), ..Message::default() };
        node.request([Local::Publish { session, messages: vec![(1, message)] }]);
        node.sync();
        if epoch > before {
            node.turn([elected(epoch)]);
            node.sync();
        }
        let mut replies = node.request([Local::Get(key(1))]);
        replies.append(&mut node.sync());
        assert_eq!(found(&replies), Some((Offset(0), true, Bytes::from_static(b"old"))), "epochs {before}, {epoch}");
    }
}

#[test]
fn sessions_of_publishers_end_when_they_are_old_or_too_many() {
    let settings = Settings { publisher_sessions: 2, ..crate::settings() };
    let mut node = Node::with(settings.clone());
    // Sends the first message of each session, and returns the resulting number of messages.
    let send = |node: &mut Node, sessions: &[u128]| {
        for &session in sessions {
            let mut publish = node.publishing(&[b"a"]);
            let Local::Publish { messages, .. } = &mut publish else { panic!("{publish:?}") };
            let sequence = warren_amqp::Sequence { session, number: 1, floor: 1 };
            messages[0].1.properties = sequence.write(&Bytes::from_static(&[0, 0]), &mut Default::default());
            node.request([publish]);
            node.sync();
        }
        node.shard.replica(QUEUE).unwrap().queue_state().live().len()
    };
    assert_eq!(send(&mut node, &[1, 2, 1]), 2);
    assert_eq!(send(&mut node, &[3, 1]), 3, "the one that was silent for longest makes room");
    assert_eq!(send(&mut node, &[2]), 4);
    node.now = node.now.plus_micros(settings.session_linger);
    assert_eq!(send(&mut node, &[2]), 4);
    assert_eq!(node.shard.replica(QUEUE).unwrap().queue_state().sessions().origins().count(), 1);
}

/// A new leader drops the publishes that it can neither decide nor hold. Its other answers say nothing about those.
#[test]
fn a_dropped_publish_is_resent_although_the_leader_answers_other_requests() {
    let settings = Settings { early_bytes: 0, ..crate::settings() };
    let resend_after = settings.resend_after;
    let mut node = Node::with(settings);
    node.peer_consumes();
    node.publish(&[b"a"]);
    let rules = Rules { max_length: Some(2), overflow: Overflow::RejectPublish, ..Rules::default() };
    node.turn([Input::Queue(crate::queue_info(ME, 2, 2, &rules))]);
    node.sync();
    node.publish(&[b"b", b"c"]);
    node.peer_claims(2);
    node.sync();
    let stored = |node: &Node| node.shard.replica(QUEUE).unwrap().queue_state().live().len();
    assert_eq!(stored(&node), 1, "the publish was dropped");

    for request in 0..4 {
        let mut replies = node.request([count(request)]);
        replies.append(&mut node.sync());
        assert!(matches!(replies[..], [ToChannel::Counted { .. }]), "{replies:?}");
        node.wait(resend_after / 3);
    }
    assert_eq!(stored(&node), 3);
}

/// Entry nodes repeat only publishes, so a consumer whose request was dropped would wait forever.
#[test]
fn a_consumer_of_a_future_epoch_is_kept_although_the_buffer_for_publishes_is_full() {
    let mut node = Node::with(Settings { early_bytes: 0, ..crate::settings() });
    let early =
        |message| Input::Peer { from: PEER, messages: vec![(QUEUE, QueueMessage::ToLeader(Epoch(2), message))] };
    let third = Process { node: NodeId(3), ..PEER };
    let spec = Box::new(ConsumerSpec::new(ConsumerKey { process: PEER, ..key(1) }));
    node.turn([early(ToLeader::Claim { node: PEER.node, consumers: vec![], held: vec![], declined: vec![] })]);
    node.turn([Input::LinkUp(third), Input::LinkDown(third.node)]);
    node.turn([early(ToLeader::Consume { spec }), elected(2)]);
    node.sync();
    assert_eq!(node.status().consumers, 1);
}

//! Publishes that are refused or deduplicated, and notifications for publishers.

use warren_queue::QueueDedup;

use super::*;

#[test]
fn a_full_queue_refuses_until_there_is_room() {
    let full =
        Rules { max_length: Some(2), max_bytes: Some(10), overflow: Overflow::RejectPublish, ..Rules::default() };
    let mut node = Node::new(full);
    assert!(!refused(&node.publish("four", &plain())));
    assert!(refused(&node.publish("too large", &plain())), "by bytes");
    assert!(!refused(&node.publish("six...", &plain())));
    assert!(refused(&node.publish("", &plain())), "by number");
    node.elect();
    assert!(refused(&node.publish("", &plain())));
    assert_eq!(node.body(), "four");
    assert!(!refused(&node.publish("nice", &plain())), "what is held is not counted");
    assert_eq!((node.body(), node.body(), node.body()), ("six...".into(), "nice".into(), "-".into()));
}

#[test]
fn a_limit_that_refuses_publishes_removes_no_message() {
    for overflow in [Overflow::RejectPublish, Overflow::RejectPublishDeadLetter] {
        for limited in
            [Rules { max_length: Some(2), ..Rules::default() }, Rules { max_bytes: Some(2), ..Rules::default() }]
        {
            let mut node = Node::dead_lettering(Rules { overflow, ..limited });
            node.publish_all(&["a", "b"]);
            let held = vec![node.get().unwrap().0, node.get().unwrap().0];
            node.publish_all(&["c", "d"]);
            node.request(Local::Return(held));
            node.pass(100);
            assert_eq!(node.ready(), 4, "after a return");
            node.elect();
            assert_eq!(node.ready(), 4, "after a failover");
            node.rules.max_length = Some(1);
            node.rules.max_bytes = Some(1);
            node.catalog();
            assert_eq!((node.ready(), node.moved()), (4, vec![]), "after the limit is lowered");
            assert!(refused(&node.publish("e", &plain())));
        }
    }
}

#[test]
fn refused_publishes_are_dead_lettered_with_reject_publish_dlx() {
    let overflow = Overflow::RejectPublishDeadLetter;
    let mut node = Node::dead_lettering(Rules { max_length: Some(1), overflow, ..Rules::default() });
    node.mover = false;
    assert!(!refused(&node.publish("in", &plain())));
    assert!(refused(&node.publish("out", &plain())));
    assert_eq!((node.moved(), node.ready()), (moves(Reason::MaxLength, &["out"]), 1));
    node.mover = true;
    node.elect();
    assert_eq!((node.moved(), node.ready(), node.live()), (moves(Reason::MaxLength, &["out"]), 1, 1));
}

#[test]
fn a_duplicate_is_confirmed_but_not_stored() {
    let cache = DedupCache { window: 1_000, values: 100 };
    let mut node = Node::new(Rules { deduplicate: Some(cache.into()), ..Rules::default() });
    for (body, properties) in [("a", keyed("1")), ("b", keyed("2")), ("c", keyed("1")), ("d", plain()), ("e", plain())]
    {
        assert!(!refused(&node.publish(body, &properties)));
    }
    let a = node.get().unwrap().0;
    node.request(Local::Settle(vec![a], SettleReason::Acked));
    node.pass(100);
    node.elect();
    assert!(!refused(&node.publish("f", &keyed("1"))));
    assert_eq!(node.ready(), 3, "it is gone and still known, also to the next leader");
    node.pass(1_000);
    node.publish("g", &keyed("1"));
    assert_eq!(node.ready(), 4);
}

fn releasing_keys() -> Node {
    let deduplicate = Some(QueueDedup { cache: DedupCache { window: u64::MAX / 2, values: 100 }, releases_keys: true });
    Node::dead_lettering(Rules { deduplicate, ..Rules::default() })
}

#[test]
fn a_key_is_released_however_its_message_leaves() {
    let mut node = releasing_keys();
    // A dead letter releases its key before it has arrived.
    node.mover = false;
    let ways: [fn(Offset) -> Vec<Local>; 3] = [
        |offset| vec![Local::Settle(vec![offset], SettleReason::Acked)],
        |offset| vec![Local::Settle(vec![offset], SettleReason::Rejected)],
        |offset| vec![Local::Return(vec![offset]), Local::Purge { connection: 1, channel: 1, request: 0 }],
    ];
    for leave in ways {
        node.publish("first", &keyed("1"));
        node.publish("twin of a ready message", &keyed("1"));
        let (offset, body) = node.get().unwrap();
        node.publish("twin of an unacknowledged message", &keyed("1"));
        assert_eq!((body, node.ready()), ("first".into(), 0));
        leave(offset).into_iter().for_each(|local| drop(node.request(local)));
    }
    node.publish("last", &keyed("1"));
    assert_eq!(node.body(), "last");
}

#[test]
fn publishes_during_a_takeover_are_compared_with_the_queued_messages_only() {
    let mut node = releasing_keys();
    node.publish("gone", &keyed("1"));
    node.publish("queued", &keyed("2"));
    let gone = node.get().unwrap().0;
    node.request(Local::Settle(vec![gone], SettleReason::Acked));
    node.pass(100);
    // The new leader gets the publishes before it has read its log.
    node.epoch += 1;
    node.assign();
    let session = Session::new(ME, 2, 1, 0);
    let message = |body: &'static str, key| Message { body: body.into(), properties: keyed(key), ..Message::default() };
    let messages = vec![(1, message("again", "1")), (2, message("twin", "2")), (3, message("twin", "1"))];
    assert!(!refused(&node.request(Local::Publish { session, messages })));
    assert_eq!((node.body(), node.body(), node.body()), ("queued".into(), "again".into(), "-".into()));
}

/// Values of a deduplicating exchange are compared in the queues behind it.
#[test]
fn a_deduplicating_exchange_stores_each_value_once() {
    let cache = DedupCache { window: 1_000, values: 10 };
    let dedup = |exchange: &'static str| ExchangeDedup { exchange: exchange.into(), via: "x".into(), cache };
    let mut node = Node::new(Rules { exchange_dedups: vec![dedup("x"), dedup("before")], ..Rules::default() });
    let value = |ttl: Option<i32>| {
        let ttl = ttl.map(|ttl| ("x-cache-ttl", Value::from(ttl)));
        let headers = [("x-deduplication-header", Value::from("1"))].into_iter().chain(ttl);
        let headers = headers.map(|(name, value)| (Bytes::from_static(name.as_bytes()), value)).collect();
        PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode()
    };
    for (exchange, ready) in [("x", 1), ("x", 1), ("before", 1), ("", 2), ("", 3)] {
        node.exchange = exchange.into();
        assert!(!refused(&node.publish("a", &value(None))));
        assert_eq!(node.ready(), ready, "after one from {exchange:?}");
    }
    node.elect();
    node.exchange = "x".into();
    node.publish("a", &value(None));
    assert_eq!(node.ready(), 3, "the next leader knows it, too");
    node.publish("b", &plain());
    node.pass(1_000);
    node.publish("c", &value(Some(100)));
    node.pass(150);
    node.publish("d", &value(None));
    assert_eq!(node.ready(), 6, "a message may say for how long it is known");
}

#[test]
fn a_watched_message_is_settled_after_its_notification() {
    let mut node = Node::new(Rules::default());
    node.mover = false;
    node.publish("a", &watched(None));
    node.publish_all(&["b"]);
    let a = node.get().unwrap().0;
    let b = node.get().unwrap().0;
    node.request(Local::Settle(vec![a, b], SettleReason::Acked));
    assert_eq!((node.moved(), node.live()), (moves(Reason::Acknowledged, &["a"]), 1));
    // There is another leader, to which the client side repeats the acknowledgement.
    node.elect();
    assert_eq!((node.moved(), node.body()), (moves(Reason::Acknowledged, &["a"]), "-".to_owned()));
    node.turn([Input::Transferred(QUEUE, Epoch(2), vec![a], None)]);
    node.run_until_idle();
    assert_eq!(node.live(), 0);
}

#[test]
fn notification_requests_survive_a_failover() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["plain"]);
    node.publish("held", &watched(None));
    node.publish("ready", &watched(None));
    node.publish("rejected", &watched(None));
    let held: Vec<Offset> = (0..2).map(|_| node.get().unwrap().0).collect();
    node.elect();
    node.request(Local::Settle(held, SettleReason::Acked));
    assert_eq!(node.moved(), moves(Reason::Acknowledged, &["held"]));
    assert_eq!(node.body(), "ready");
    let rejected = node.get().unwrap().0;
    node.request(Local::Settle(vec![rejected], SettleReason::Rejected));
    assert_eq!((node.moved(), node.live()), (moves(Reason::Rejected, &["rejected"]), 1));
}

#[test]
fn publishers_are_notified_of_undelivered_messages() {
    let mut node = Node::new(Rules { max_length: Some(2), message_ttl: Some(1_000), ..Rules::default() });
    for body in ["too many", "expired", "expired, too"] {
        node.publish(body, &watched(None));
    }
    assert_eq!(node.moved(), moves(Reason::MaxLength, &["too many"]));
    node.pass(1_100);
    assert_eq!((node.moved(), node.live()), (moves(Reason::Expired, &["expired", "expired, too"]), 0));
    node.publish_all(&["plain"]);
    node.publish("purged", &watched(None));
    let replies = node.request(Local::Purge { connection: 1, channel: 1, request: 0 });
    assert!(replies.iter().any(|event| matches!(event, ToChannel::Purged { messages: 2, .. })), "{replies:?}");
    assert_eq!((node.moved(), node.live()), (moves(Reason::Purged, &["purged"]), 0));
}

#[test]
fn a_waiting_message_is_reported_once_and_stays_queued() {
    let mut node = Node::new(Rules::default());
    node.publish("late", &watched(Some(200)));
    node.publish("in time", &watched(Some(200)));
    node.publish("later", &watched(Some(9_000)));
    let late = node.get().unwrap().0;
    let in_time = node.get().unwrap().0;
    node.request(Local::Settle(vec![in_time], SettleReason::Acked));
    assert_eq!(node.moved(), moves(Reason::Acknowledged, &["in time"]));
    node.pass(1_000);
    assert_eq!((node.moved(), node.live()), (moves(Reason::Waiting, &["late"]), 2));
    node.request(Local::Return(vec![late]));
    // Another leader reports it again.
    node.elect();
    node.pass(1_000);
    assert_eq!((node.moved(), node.body()), (moves(Reason::Waiting, &["late"]), "late".to_owned()));
}

#[test]
fn the_final_notification_follows_the_waiting_notification() {
    let mut node = Node::new(Rules::default());
    node.mover = false;
    node.publish("a", &watched(Some(100)));
    node.pass(200);
    assert_eq!(node.moved(), moves(Reason::Waiting, &["a"]));
    let a = node.get().unwrap().0;
    node.request(Local::Settle(vec![a], SettleReason::Acked));
    assert_eq!((node.moved(), node.live()), (vec![], 1));
    node.turn([Input::Transferred(QUEUE, Epoch(1), vec![a], None)]);
    node.run_until_idle();
    assert_eq!((node.moved(), node.live()), (moves(Reason::Acknowledged, &["a"]), 1));
    node.turn([Input::Transferred(QUEUE, Epoch(1), vec![a], None)]);
    node.run_until_idle();
    assert_eq!(node.live(), 0);
}

//! Priorities, expiry, dead letters, length limits and delays.

use warren_queue::Priorities;

use super::*;

#[test]
fn higher_priorities_come_first_and_returns_go_back_to_their_place() {
    let mut node = Node::new(Rules { priorities: Priorities::UpTo(5), ..Rules::default() });
    for (body, level) in [("a0", 0), ("b3", 3), ("c9", 9), ("d5", 5), ("e3", 3)] {
        node.publish(body, &priority(level));
    }
    node.publish("f", &plain());
    let (offset, body) = node.get().unwrap();
    assert_eq!(body, "c9", "above the highest is the highest, and it came before");
    node.request(Local::Return(vec![offset]));
    node.elect();
    for body in ["c9", "d5", "b3", "e3", "a0", "f", "-"] {
        assert_eq!(node.body(), body);
    }
}

#[test]
fn messages_expire_at_any_position_by_the_shorter_ttl() {
    let mut node = Node::new(Rules { message_ttl: Some(1_000), ..Rules::default() });
    node.publish("queue's", &plain());
    node.publish("own", &expiring("200"));
    node.publish("longer", &expiring("9000"));
    node.pass(300);
    assert_eq!((node.ready(), node.live()), (2, 2));
    node.elect();
    assert_eq!(node.ready(), 2, "their age is the same whoever leads");
    node.pass(800);
    assert_eq!((node.ready(), node.live()), (0, 0));
}

/// §6.3: a mirror got compacted entries, without the bodies of settled messages, and then leads without the record that
/// settled them. These messages stay settled, whatever the queue's rules need to know about messages.
#[test]
fn a_live_message_without_a_body_is_settled_by_the_next_leader() {
    for rules in [Rules::default(), Rules { message_ttl: Some(3_600_000), ..Rules::default() }] {
        let mut node = Node::dead_lettering(rules);
        let long = "what nobody can have any more, for it is not there, and would be rather long";
        node.publish_all(&["a", long, "b", long]);
        for entry in &mut node.log {
            let offsets = record::offsets(entry).unwrap();
            let live = RangeSet::from_iter([0..1, 2..3]);
            if offsets == (1..2) || offsets == (3..4) {
                *entry = record::compact(entry, &live).unwrap().unwrap();
            }
        }
        node.elect();
        assert_eq!((node.body(), node.body(), node.body()), ("a".into(), "b".into(), "-".into()));
        assert_eq!((node.ready(), node.live()), (0, 2));
    }
}

#[test]
fn an_expiration_counts_on_a_plain_queue_too() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["a", "b"]);
    node.publish("own", &expiring("200"));
    node.publish_all(&["c"]);
    node.elect();
    assert_eq!(node.ready(), 4);
    node.pass(300);
    assert_eq!(node.ready(), 3);
    for body in ["a", "b", "c", "-"] {
        assert_eq!(node.body(), body);
    }
}

#[test]
fn an_unacknowledged_message_expires_when_it_is_returned() {
    let mut node = Node::dead_lettering(Rules { message_ttl: Some(100), ..Rules::default() });
    node.publish_all(&["kept", "returned"]);
    let kept = node.get().unwrap().0;
    let returned = node.get().unwrap().0;
    node.pass(500);
    assert_eq!(node.moved(), []);
    node.request(Local::Settle(vec![kept], SettleReason::Acked));
    node.request(Local::Return(vec![returned]));
    assert_eq!(node.body(), "-");
    node.pass(100);
    assert_eq!(node.moved(), moves(Reason::Expired, &["returned"]));
    assert_eq!(node.live(), 0);
}

#[test]
fn a_message_with_a_ttl_of_zero_reaches_only_waiting_consumers() {
    let mut node = Node::new(Rules { message_ttl: Some(0), ..Rules::default() });
    node.publish_all(&["nobody's"]);
    assert_eq!(node.body(), "-");
    let spec = ConsumerSpec { prefetch: 1, ..ConsumerSpec::new(node.key()) };
    node.request(Local::Consume { spec: Box::new(spec), cancel_on_failover: false });
    let replies = node.publish("somebody's", &plain());
    assert!(replies.iter().any(|event| matches!(event, ToChannel::Deliver { .. })), "{replies:?}");
    node.publish_all(&["too many"]);
    node.pass(100);
    assert_eq!(node.live(), 1, "only what is held");
}

#[test]
fn a_message_whose_commit_comes_long_after_its_ttl_is_not_delivered() {
    for (ttl, commit_millis, is_delivered) in
        [(0, 5_000, true), (0, 5_001, false), (400, 5_400, true), (400, 11_000, false), (60_000, 11_000, true)]
    {
        let mut node = Node::dead_lettering(Rules { message_ttl: Some(ttl), ..Rules::default() });
        node.consume();
        let message = Message { body: Bytes::from_static(b"late"), properties: plain(), ..Message::default() };
        let publish = Local::Publish { session: Session::new(ME, 1, 1, 0), messages: vec![(1, message)] };
        node.turn([Input::Local(QUEUE, publish)]);
        node.now = node.now.plus_micros(commit_millis * 1_000);
        node.run_until_idle();
        let was_delivered = node.replies.iter().any(|event| matches!(event, ToChannel::Deliver { .. }));
        let expired = moves(Reason::Expired, if is_delivered { &[] } else { &["late"] });
        assert_eq!((was_delivered, node.moved()), (is_delivered, expired), "TTL {ttl}, commit {commit_millis}");
    }
}

#[test]
fn rejected_messages_are_settled_after_their_transfer() {
    let mut node = Node::dead_lettering(Rules::default());
    node.mover = false;
    node.publish_all(&["a", "b"]);
    let a = node.get().unwrap().0;
    node.request(Local::Settle(vec![a], SettleReason::Rejected));
    assert_eq!(node.moved(), moves(Reason::Rejected, &["a"]));
    assert_eq!((node.ready(), node.live()), (1, 2), "it is gone for consumers, and kept until it has arrived");
    // There is another leader, to which the client side repeats the rejection.
    node.elect();
    assert_eq!(node.moved(), moves(Reason::Rejected, &["a"]));
    node.turn([Input::Transferred(QUEUE, Epoch(1), vec![a], None)]);
    node.run_until_idle();
    assert_eq!(node.live(), 2, "of an earlier epoch");
    node.turn([Input::Transferred(QUEUE, Epoch(2), vec![a], None)]);
    node.run_until_idle();
    assert_eq!((node.ready(), node.live()), (1, 1));
}

#[test]
fn rejected_messages_are_dropped_without_a_dead_letter_exchange() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["a"]);
    let a = node.get().unwrap().0;
    node.request(Local::Settle(vec![a], SettleReason::Rejected));
    assert_eq!((node.moved(), node.live()), (vec![], 0));
}

#[test]
fn transfers_are_bounded_and_arrive_in_order() {
    let mut node = Node::dead_lettering(Rules { message_ttl: Some(100), ..Rules::default() });
    node.mover = false;
    let bodies = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
    node.publish_all(&bodies);
    node.pass(200);
    assert_eq!(node.moved.len(), 4, "as many as the settings say");
    let first = node.moved.iter().map(|moved| moved.offset).collect();
    node.mover = true;
    node.turn([Input::Transferred(QUEUE, Epoch(1), first, None)]);
    node.run_until_idle();
    assert_eq!(node.moved(), moves(Reason::Expired, &bodies));
    assert_eq!(node.live(), 0);
}

#[test]
fn a_full_target_delays_only_its_own_messages_also_after_a_failover() {
    let mut node = Node::dead_lettering(Rules { message_ttl: Some(100), ..Rules::default() });
    node.obstacle = Some(("blocked", Obstacle::Queue(QueueId(2))));
    node.publish_all(&["blocked"; 20]);
    node.publish_all(&["free"]);
    node.pass(200);
    assert_eq!((node.moved(), node.status().deferred), (moves(Reason::Expired, &["free"]), 20));
    node.elect();
    node.publish_all(&["later"]);
    node.pass(20_000);
    assert_eq!((node.moved(), node.status().deferred), (moves(Reason::Expired, &["later"]), 20));
    node.obstacle = None;
    node.pass(8_100);
    assert!(node.moved.is_sorted_by_key(|moved| moved.offset));
    assert_eq!((node.moved().len(), node.status().deferred, node.live()), (20, 0, 0));
}

#[test]
fn kept_dead_letters_count_against_the_length_limits() {
    let dead_letter = Some(DeadLetter { exchange: "dlx".into(), routing_key: None, at_least_once: true });
    let rules = Rules { dead_letter, message_ttl: Some(10), overflow: Overflow::RejectPublish, ..Rules::default() };
    for rules in [Rules { max_length: Some(2), ..rules.clone() }, Rules { max_bytes: Some(8), ..rules }] {
        let mut node = Node::new(rules);
        node.obstacle = Some(("lost", Obstacle::NoRoute));
        node.publish_all(&["lost", "lost"]);
        node.pass(1_000);
        assert!(refused(&node.publish("more", &plain())));
        node.obstacle = None;
        node.pass(8_100);
        assert_eq!(node.moved(), moves(Reason::Expired, &["lost", "lost"]));
        assert!(!refused(&node.publish("more", &plain())));
    }
}

#[test]
fn discarded_messages_are_counted_by_reason() {
    let deduplicate = Some(DedupCache { window: 9_000, values: 9 }.into());
    let rules = Rules { max_length: Some(3), delivery_limit: Some(0), deduplicate, ..Rules::default() };
    let die = |node: &mut Node| {
        node.publish_all(&["too many", "too many", "rejected", "returned"]);
        (0..4).for_each(|_| drop(node.publish("twin", &keyed("1"))));
        let rejected = node.get().unwrap().0;
        let returned = node.get().unwrap().0;
        node.request(Local::Settle(vec![rejected], SettleReason::Rejected));
        node.request(Local::Return(vec![returned]));
        node.publish("expired", &expiring("10"));
        node.pass(100);
        node.request(Local::Purge { connection: 1, channel: 1, request: 0 });
    };
    let mut node = Node::new(rules.clone());
    die(&mut node);
    let dead = [(Exit::Expired, 1), (Exit::MaxLength, 2), (Exit::DeliveryLimit, 1), (Exit::Rejected, 1)];
    assert_eq!(node.discarded(), [&dead[..], &[(Exit::Duplicate, 3)]].concat());
    let mut node = Node::dead_lettering(rules);
    node.mover = false;
    die(&mut node);
    let dead: Vec<Offset> = node.moved.iter().map(|moved| moved.offset).collect();
    let (dropped, arrived) = dead.split_at(2);
    node.turn([
        Input::Transferred(QUEUE, Epoch(1), dropped.to_vec(), Some(Exit::Cycle)),
        Input::Transferred(QUEUE, Epoch(1), arrived.to_vec(), None),
    ]);
    let exits = node.status().totals.exits;
    assert_eq!((exits[Exit::Moved], exits[Exit::Purged]), (2, 1), "the mover's window holds four");
    assert_eq!(node.discarded(), [(Exit::Cycle, 2), (Exit::Duplicate, 3)]);
}

#[test]
fn drop_head_enforces_the_limits_on_length_and_body_bytes() {
    let mut node = Node::dead_lettering(Rules { max_length: Some(2), ..Rules::default() });
    node.publish_all(&["a", "b", "c", "d"]);
    assert_eq!(node.moved(), moves(Reason::MaxLength, &["a", "b"]));
    let mut node = Node::new(Rules { max_bytes: Some(10), ..Rules::default() });
    node.publish_all(&["four", "four", "two!"]);
    assert_eq!((node.ready(), node.live()), (2, 2));
    node.elect();
    node.publish_all(&["nine nine"]);
    assert_eq!((node.ready(), node.body()), (1, "nine nine".to_owned()));
}

#[test]
fn a_message_over_the_delivery_limit_is_dead_lettered() {
    let mut node = Node::dead_lettering(Rules { delivery_limit: Some(2), counted: true, ..Rules::default() });
    node.publish_all(&["poison"]);
    for count in 0..3 {
        let key = node.key();
        let replies = node.request(Local::Get(key));
        let [ToChannel::Got { count: reported, found: Some((offset, ..)), .. }] = replies.as_slice() else {
            panic!("{replies:?}")
        };
        assert_eq!(*reported, Some(count));
        let offset = *offset;
        assert_eq!(node.moved(), []);
        node.request(Local::Return(vec![offset]));
    }
    assert_eq!(node.moved(), moves(Reason::DeliveryLimit, &["poison"]));
    assert_eq!((node.body(), node.live()), ("-".to_owned(), 0));
}

#[test]
fn a_message_that_is_always_returned_lets_the_others_pass_and_stays() {
    let mut node = Node::new(Rules { max_returns_in_place: Some(2), ..Rules::default() });
    let get_and_return = |node: &mut Node, expected: &str| {
        let (offset, body) = node.get().unwrap();
        assert_eq!(body, expected);
        node.request(Local::Return(vec![offset]));
    };
    node.publish_all(&["poison", "a", "b"]);
    (0..3).for_each(|_| get_and_return(&mut node, "poison"));
    node.publish_all(&["c"]);
    assert_eq!((node.ready(), node.body(), node.body()), (4, "a".into(), "b".into()));
    get_and_return(&mut node, "poison");
    // A new leader knows the count, so the next return moves the message again.
    node.elect();
    get_and_return(&mut node, "poison");
    assert_eq!(node.body(), "c");
    get_and_return(&mut node, "poison");
    let replies = node.request(Local::Purge { connection: 1, channel: 1, request: 0 });
    assert!(replies.iter().any(|event| matches!(event, ToChannel::Purged { messages: 1, .. })), "{replies:?}");
    assert_eq!((node.ready(), node.body()), (0, "-".into()));
}

#[test]
fn delayed_messages_are_transferred_when_they_are_due() {
    let mut node = Node::new(Rules { kind: Kind::Delayed, ..Rules::default() });
    node.publish("later", &delayed(500));
    node.publish("soon", &delayed(100));
    node.publish("now", &plain());
    node.pass(50);
    assert_eq!(node.moved(), moves(Reason::Due, &["now"]));
    node.pass(150);
    assert_eq!(node.moved(), moves(Reason::Due, &["soon"]));
    node.elect();
    node.pass(100);
    assert_eq!((node.moved(), node.live()), (vec![], 1));
    node.pass(300);
    assert_eq!((node.moved(), node.live()), (moves(Reason::Due, &["later"]), 0));
}

#[test]
fn changed_rules_apply_to_existing_messages() {
    let mut node = Node::new(Rules::default());
    node.publish_all(&["a", "b", "c"]);
    node.rules.max_length = Some(1);
    node.catalog();
    assert_eq!(node.ready(), 1);
    node.rules.message_ttl = Some(100);
    node.catalog();
    node.pass(200);
    assert_eq!((node.ready(), node.live()), (0, 0));
}

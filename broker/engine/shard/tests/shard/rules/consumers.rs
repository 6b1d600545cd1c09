//! Expiry of the queue, the single active consumer, and shares of a prefetch.

use super::*;

#[test]
fn an_unused_queue_expires() {
    let mut node = Node::new(Rules { expires: Some(1_000), ..Rules::default() });
    node.pass(900);
    node.ready();
    node.pass(900);
    assert_eq!(node.requests, [], "it was asked for meanwhile");
    node.pass(200);
    assert!(matches!(node.requests.as_slice(), [CatalogRequest::DeleteUnused(_)]), "{:?}", node.requests);
}

/// The queue never expires while it has consumers.
#[test]
fn the_expiry_period_starts_when_the_last_consumer_leaves() {
    let mut node = Node::new(Rules { expires: Some(1_000), ..Rules::default() });
    let key = node.consume();
    node.pass(60_000);
    node.request(Local::Cancel(key));
    node.pass(900);
    assert_eq!(node.requests, []);
    node.pass(200);
    assert!(matches!(node.requests.as_slice(), [CatalogRequest::DeleteUnused(_)]), "{:?}", node.requests);
}

#[test]
fn only_one_consumer_is_active_and_the_next_takes_over() {
    let mut node = Node::new(Rules { single_active: true, ..Rules::default() });
    let specs = [node.consume(), node.consume()];
    let to = |node: &mut Node| -> Vec<u64> {
        let replies = node.publish("m", &plain());
        replies
            .iter()
            .filter_map(|e| if let ToChannel::Deliver { consumer, .. } = e { Some(*consumer) } else { None })
            .collect()
    };
    assert_eq!(to(&mut node), [specs[0].number]);
    assert_eq!(to(&mut node), [specs[0].number]);
    node.elect();
    assert_eq!(to(&mut node), [specs[0].number], "whoever has messages stays the one");
    node.request(Local::Cancel(specs[0]));
    assert_eq!(to(&mut node), [specs[1].number]);
}

/// The numbers of the consumers that get a new message, which they acknowledge.
fn served(node: &mut Node) -> Vec<u64> {
    let replies = node.publish("m", &plain());
    let acknowledge = |event| {
        let ToChannel::Deliver { consumer, offset, .. } = event else { return None };
        node.request(Local::Settle(vec![offset], SettleReason::Acked));
        Some(consumer)
    };
    replies.into_iter().filter_map(acknowledge).collect()
}

#[test]
fn an_idle_active_consumer_stays_active_under_every_new_leader() {
    let mut node = Node::new(Rules { single_active: true, ..Rules::default() });
    let first = node.consume();
    let second = node.consume();
    let preferred = node.consume_with(|spec| spec.priority = 5);
    for next in [first, preferred, second] {
        node.elect();
        node.pass(3_000);
        node.elect();
        assert_eq!(served(&mut node), [next.number]);
        node.request(Local::Cancel(next));
    }
}

#[test]
fn a_consumer_gets_no_more_than_its_share_and_its_channel_learns_of_the_backlog() {
    let mut node = Node::new(Rules::default());
    let share = |limit| Some(Share { limit, is_contended: true });
    let key = node.consume_with(|spec| spec.share = share(0));
    let demand = |limit, has_backlog| ToChannel::Demand { consumer: key.number, limit, has_backlog };
    assert!(node.publish("a", &plain()).contains(&demand(0, true)));
    assert_eq!(node.publish("b", &plain()).len(), 1, "only the confirm");
    let replies = node.request(Local::Share(key, share(1)));
    assert!(matches!(&replies[..], [ToChannel::Deliver { .. }, last] if *last == demand(1, true)), "{replies:?}");
    node.elect();
    assert_eq!(node.replies.last(), Some(&demand(1, true)));
    assert_eq!(node.ready(), 1);
    assert_eq!(node.request(Local::Share(key, share(5))).last(), Some(&demand(5, false)));
    node.request(Local::Share(key, None));
    node.publish_all(&["c"; 9]);
    assert_eq!(node.ready(), 0);
}

#[test]
fn a_recovered_message_can_exceed_the_delivery_limit_but_one_that_was_given_back_cannot() {
    for (request, left) in [(Local::GiveBack(vec![Offset(0)]), 1), (Local::Recover(vec![Offset(0)]), 0)] {
        let mut node = Node::new(Rules { delivery_limit: Some(0), ..Rules::default() });
        let key = node.consume();
        node.publish("m", &plain());
        node.request(Local::Cancel(key));
        node.request(request);
        assert_eq!(node.ready(), left);
    }
}

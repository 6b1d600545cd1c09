//! Length limits beside consumers that have room, and the limits and returns of quorum queues.

use warren_queue::{FORMAT_4, Priorities, Retry, Returns};

use super::*;

fn rejecting(max_length: Option<u64>, max_bytes: Option<u64>) -> Rules {
    Rules { max_length, max_bytes, overflow: Overflow::RejectPublish, ..Rules::default() }
}

fn of_4_3(rules: Rules) -> Rules {
    Rules {
        is_quorum: true,
        cluster_version: FORMAT_4,
        priorities: Priorities::Quorum43,
        returns: Returns::Excusable { delays_failed: true, delays_excused: true },
        returns_first: true,
        ..rules
    }
}

impl Node {
    /// Publishes batches of bodies with these sizes, none of which commits before the last one has arrived. Returns
    /// how many messages are confirmed.
    fn burst(&mut self, batches: &[&[usize]]) -> u64 {
        self.replies.clear();
        for sizes in batches {
            let numbered = sizes.iter().map(|size| {
                self.published += 1;
                (self.published, Message { body: vec![0; *size].into(), properties: plain(), ..Message::default() })
            });
            let publish = Local::Publish { session: Session::new(ME, 1, 1, 0), messages: numbered.collect() };
            self.turn([Input::Local(QUEUE, publish)]);
        }
        self.run_until_idle();
        let confirms = self.replies.iter().filter_map(|reply| match reply {
            ToChannel::Confirmed(_, confirms) => Some(confirms),
            _ => None,
        });
        confirms.flatten().map(|confirm| confirm.last - confirm.first + 1).sum()
    }
}

#[test]
fn a_burst_fills_the_consumers_and_then_the_queue() {
    for rules in [rejecting(Some(10), None), rejecting(None, Some(100))] {
        for batches in [&[&[10; 100][..]][..], &[&[10; 5][..]; 20]] {
            let mut node = Node::new(rules.clone());
            node.consume_with(|spec| spec.prefetch = 30);
            node.consume_with(|spec| spec.prefetch = 7);
            assert_eq!((node.burst(batches), node.ready()), (47, 10));
        }
    }
}

#[test]
fn consumers_that_get_nothing_make_no_room() {
    let mut single = Node::new(Rules { single_active: true, ..rejecting(Some(2), None) });
    single.consume_with(|spec| spec.prefetch = 3);
    single.consume_with(|spec| spec.prefetch = 50);
    assert_eq!(single.burst(&[&[1; 20]]), 5);
    let mut paused = Node::new(Rules { paused: true, ..rejecting(Some(2), None) });
    paused.consume();
    assert_eq!((paused.burst(&[&[1; 20]]), paused.burst(&[&[1]])), (2, 0));
}

#[test]
fn a_refused_publish_uses_no_room() {
    let mut node = Node::new(rejecting(None, Some(10)));
    assert_eq!(node.burst(&[&[4, 100], &[6], &[1]]), 2);
}

#[test]
fn a_consumer_whose_socket_lags_loses_nothing_to_a_limit() {
    for overflow in [Overflow::DropHead, Overflow::RejectPublish] {
        let mut node = Node::new(Rules { overflow, ..rejecting(Some(2), None) });
        // No write is reported, so its window is full after a megabyte.
        node.consume_with(|spec| spec.prefetch = 10);
        (0..20).for_each(|_| _ = node.burst(&[&[400_000]]));
        assert_eq!(node.live(), 12, "{overflow:?}");
    }
}

#[test]
fn a_pause_keeps_the_messages_that_wait_for_a_socket() {
    for (max_length, max_bytes) in [(Some(2), None), (None, Some(800_000))] {
        for overflow in [Overflow::DropHead, Overflow::RejectPublish] {
            let mut node = Node::new(Rules { overflow, ..rejecting(max_length, max_bytes) });
            node.consume_with(|spec| spec.prefetch = 10);
            (0..12).for_each(|_| _ = node.burst(&[&[400_000]]));
            assert!(node.ready() > 2, "the socket has stalled");
            for paused in [true, false] {
                node.rules.paused = paused;
                node.catalog();
                node.pass(2_000);
                assert_eq!(node.live(), 12, "{overflow:?}");
                node.burst(&[&[400_000]]);
                assert_eq!(node.live(), 12, "the limit still applies");
            }
        }
    }
}

#[test]
fn a_quorum_queue_refuses_only_while_it_is_above_its_limit() {
    for (limits, sizes, confirmed) in [
        ((Some(0), None), &[1, 1][..], 1),
        ((Some(2), None), &[1; 9], 3),
        ((None, Some(10)), &[2_000, 0], 1),
        ((None, Some(10)), &[10, 5, 0], 2),
    ] {
        let mut node = Node::new(Rules { is_quorum: true, ..rejecting(limits.0, limits.1) });
        assert_eq!((node.burst(&[sizes]), node.burst(&[&[0]])), (confirmed, 0), "{limits:?}");
    }
}

#[test]
fn in_4_3_returned_messages_come_first_under_any_leader() {
    for fails_over in [false, true] {
        let mut node = Node::new(of_4_3(Rules::default()));
        for (body, rank) in [("low", 1), ("middle", 5), ("released", 7)] {
            node.publish(body, &priority(rank));
        }
        let [released, middle, low] = [(); 3].map(|()| node.get().unwrap().0);
        node.publish("high", &priority(9));
        node.request(Local::Requeue(vec![middle]));
        node.request(Local::Return(vec![low]));
        node.request(Local::Release(vec![released]));
        node.pass(100);
        if fails_over {
            node.elect();
        }
        assert_eq!([(); 4].map(|()| node.body()), ["middle", "low", "released", "high"], "failover: {fails_over}");
    }
}

#[test]
fn in_4_3_delayed_messages_use_room_and_are_purged() {
    let retry = Some(Retry { min: 1_000, max: None, multiplier: None });
    let mut node = Node::new(of_4_3(Rules { retry, ..rejecting(Some(1), None) }));
    for _ in 0..2 {
        assert!(!refused(&node.publish("job", &plain())));
        let offset = node.get().unwrap().0;
        node.request(Local::Requeue(vec![offset]));
    }
    assert!(refused(&node.publish("job", &plain())));
    let replies = node.request(Local::Purge { connection: 1, channel: 1, request: 1 });
    assert!(matches!(replies[..], [ToChannel::Purged { messages: 2, .. }]), "{replies:?}");
    node.pass(2_000);
    assert_eq!((node.ready(), node.live()), (0, 0));
}

//! Acknowledgements that wait for the next publish (§4.1).

use warren_queue::Rules;
use warren_queue_messages::ConsumerSpec;
use warren_replication::message::SettleReason;
use warren_shard::step::{Input, Local};
use warren_types::{Moment, Offset};

use super::node::{ME, Node, QUEUE, key};

/// A lingering acknowledgement shares the next publish's entry, but does not outlast its consumer.
#[test]
fn an_acknowledgement_lingers_only_while_its_consumer_is_attached() {
    let mut node = Node::new();
    node.consume(1);
    node.sync();
    node.publish(&[b"a"]);
    node.request([Local::Settle(vec![Offset(0)], SettleReason::Acked)]);
    node.wait(400_000);
    node.publish(&[b"b"]);
    let entries = node.log.len();
    node.request([Local::Settle(vec![Offset(1)], SettleReason::Acked)]);
    node.wait(400_000);
    assert_eq!(node.log.len(), entries, "the acknowledgement lingers");
    node.publish(&[b"c"]);
    assert_eq!(node.log.len(), entries + 1);
    let live = |node: &Node| node.shard.replica(QUEUE).unwrap().queue_state().live().len();
    assert_eq!(live(&node), 1);

    node.consume(2);
    node.request([Local::Settle(vec![Offset(2)], SettleReason::Acked)]);
    node.wait(100_000);
    assert_eq!(live(&node), 1);
    node.request([Local::Cancel(key(1))]);
    node.sync();
    assert_eq!(live(&node), 0);
}

/// A lingering acknowledgement is not observable. A ready message, a `drop-head` limit or a stop of the node ends it.
#[test]
fn an_acknowledgement_lingers_only_while_nothing_depends_on_it() {
    let live = |node: &Node| node.shard.replica(QUEUE).unwrap().queue_state().live().len();
    let lingering = |rules: &Rules, bodies: &[&'static [u8]]| {
        let mut node = Node::new();
        node.turn([Input::Queue(crate::queue_info(ME, 1, 2, rules))]);
        let spec = ConsumerSpec { prefetch: 1, ..ConsumerSpec::new(key(1)) };
        node.request([Local::Consume { spec: Box::new(spec), cancel_on_failover: false }]);
        node.sync();
        node.publish(&[b"a"]);
        node.request([Local::Settle(vec![Offset(0)], SettleReason::Acked)]);
        node.wait(400_000);
        node.publish(bodies);
        node.request([Local::Settle(vec![Offset(1)], SettleReason::Acked)]);
        node.wait(100_000);
        node
    };
    let unlimited = Rules::default();
    assert_eq!(live(&lingering(&unlimited, &[b"b", b"c", b"d"])), 2, "one message is ready");
    let dropping = Rules { max_length: Some(10), ..Rules::default() };
    assert_eq!(live(&lingering(&dropping, &[b"b"])), 0, "a move may need the room");

    let mut node = lingering(&unlimited, &[b"b"]);
    assert_eq!(live(&node), 1);
    assert_eq!(node.status().backlog.oldest_age, None);
    node.turn([Input::Lease(Moment(0)), Input::Tick]);
    node.sync();
    assert_eq!(live(&node), 0);
}

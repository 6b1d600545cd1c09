//! A consumer on another node stops answering, and one on this node takes over its messages.

use warren_queue::{Priorities, Rules};
use warren_queue_messages::{ConsumerKey, ConsumerSpec, QueueMessage, Standing, ToLeader};
use warren_shard::step::{Input, ToChannel};
use warren_types::{Epoch, Offset};

use super::node::{ME, Node, PEER, QUEUE, key};

struct Cluster(Node);

fn remote() -> ConsumerKey {
    ConsumerKey { process: PEER, ..key(1) }
}

impl Cluster {
    /// The other node's consumer was sent messages 0 and 1, and a local consumer has attached after that.
    fn new(rules: &Rules) -> Self {
        let mut node = Node::new();
        node.turn([Input::Queue(crate::queue_info(ME, 1, 2, rules)), Input::Registered(PEER.node, PEER.boot)]);
        node.peer_consumes();
        node.publish(&[b"0", b"1"]);
        node.consume(2);
        assert_eq!(node.status().unacked, 2);
        Self(node)
    }

    fn single_active() -> Self {
        Self::new(&Rules { single_active: true, ..Rules::default() })
    }

    /// Runs a turn and its commits. Returns the offsets that the local consumer gets.
    fn turn(&mut self, inputs: impl IntoIterator<Item = Input>) -> Vec<u64> {
        let replies = [self.0.turn(inputs), self.0.sync()].concat();
        let offset = |reply| if let ToChannel::Deliver { offset, .. } = reply { Some(offset.0) } else { None };
        replies.into_iter().filter_map(offset).collect()
    }

    fn peer_sends(&mut self, message: ToLeader) -> Vec<u64> {
        self.turn([Input::Peer { from: PEER, messages: vec![(QUEUE, QueueMessage::ToLeader(Epoch(1), message))] }])
    }

    fn peer_vanishes_and_a_message_arrives(&mut self) -> Vec<u64> {
        let publish = Input::Local(QUEUE, self.0.publishing(&[b"2"]));
        self.turn([Input::LinkDown(PEER.node), Input::Live([ME].into()), publish])
    }

    fn pass(&mut self, micros: u64) -> Vec<u64> {
        self.0.now = self.0.now.plus_micros(micros);
        self.turn([Input::Tick])
    }
}

const NONE: [u64; 0] = [];

fn claim(consumers: Vec<ConsumerSpec>) -> ToLeader {
    ToLeader::Claim { node: PEER.node, consumers, held: Vec::new(), declined: Vec::new() }
}

#[test]
fn the_successor_waits_for_the_messages_of_a_lost_node() {
    let mut cluster = Cluster::single_active();
    assert_eq!(cluster.peer_vanishes_and_a_message_arrives(), NONE);
    assert_eq!(cluster.pass(crate::settings().lease_wait()), [0, 1, 2]);
}

#[test]
fn the_successor_waits_for_the_claim_of_a_node_that_comes_back() {
    let mut cluster = Cluster::single_active();
    cluster.peer_vanishes_and_a_message_arrives();
    assert_eq!(cluster.turn([Input::LinkUp(PEER), Input::Live([ME, PEER].into()), Input::Tick]), NONE);
    assert_eq!(cluster.peer_sends(claim(Vec::new())), [0, 1, 2]);
}

#[test]
fn a_consumer_that_comes_back_in_time_stays_active() {
    let mut cluster = Cluster::single_active();
    cluster.peer_vanishes_and_a_message_arrives();
    assert_eq!(cluster.peer_sends(claim(vec![ConsumerSpec::new(remote())])), NONE);
    assert_eq!(cluster.pass(2 * crate::settings().lease_wait()), NONE);
    assert_eq!(cluster.0.status().unacked, 3);
}

/// A new leader handles claims only after it has examined the inherited messages, which it must do for their priorities.
#[test]
fn a_claim_in_time_keeps_the_active_consumer_although_the_takeover_is_slow() {
    let rules = Rules { single_active: true, priorities: Priorities::UpTo(9), ..Rules::default() };
    let mut cluster = Cluster::new(&rules);
    cluster.0.turn([Input::Queue(crate::queue_info(ME, 2, 3, &rules))]);
    let standing = Standing { attached: 1, activated: 2, turn: 0 };
    let claim = claim(vec![ConsumerSpec { standing, ..ConsumerSpec::new(remote()) }]);
    cluster.0.turn([Input::Peer { from: PEER, messages: vec![(QUEUE, QueueMessage::ToLeader(Epoch(2), claim))] }]);
    // Only now is the inherited log committed.
    assert_eq!(cluster.pass(crate::settings().reattach_grace + 1_000_000), NONE);
    assert_eq!(cluster.pass(1_000_000), NONE);
    assert_eq!(cluster.0.status().unacked, 2);
}

#[test]
fn the_successor_gets_the_deliveries_that_were_in_flight_at_a_cancellation() {
    let mut cluster = Cluster::single_active();
    assert_eq!(cluster.peer_sends(ToLeader::Cancel { consumer: remote(), arrived: Some(vec![Offset(0)]) }), [1]);
    // The delivery arrives late, and its return must not take the message from the successor.
    let late = ToLeader::Return { offsets: vec![(Offset(1), 1)], unused: false, is_excusable: true };
    assert_eq!(cluster.peer_sends(late), NONE);
}

#[test]
fn the_messages_of_a_lost_node_stay_there_for_the_disconnected_timeout() {
    let mut cluster = Cluster::new(&Rules { disconnected_timeout: 60_000, ..Rules::default() });
    assert_eq!(cluster.peer_vanishes_and_a_message_arrives(), [2]);
    assert_eq!(cluster.pass(59_000_000), NONE);
    assert_eq!(cluster.pass(1_000_000), [0, 1]);
}

#[test]
fn the_disconnected_timeout_ends_when_the_node_is_removed() {
    let mut cluster = Cluster::new(&Rules { disconnected_timeout: 60_000, ..Rules::default() });
    cluster.peer_vanishes_and_a_message_arrives();
    assert_eq!(cluster.pass(crate::settings().lease_wait()), NONE);
    assert_eq!(cluster.turn([Input::Forgotten(PEER.node), Input::Tick]), [0, 1]);
}

#[test]
fn a_delivery_that_reached_no_client_does_not_exceed_the_delivery_limit() {
    for arrived in [Some(Vec::new()), None] {
        let mut cluster = Cluster::new(&Rules { single_active: true, delivery_limit: Some(0), ..Rules::default() });
        let cancelled = cluster.peer_sends(ToLeader::Cancel { consumer: remote(), arrived });
        let offsets = vec![(Offset(0), 1), (Offset(1), 1)];
        let returned = cluster.peer_sends(ToLeader::Return { offsets, unused: false, is_excusable: true });
        assert_eq!([cancelled, returned].concat(), [0, 1]);
    }
}

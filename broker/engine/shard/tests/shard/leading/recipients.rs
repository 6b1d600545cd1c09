//! A new leader's deliveries before its predecessor's lease has expired (§6.7). The only replica plays
//! both leaders, and the catalog names the other node as the predecessor.

use std::sync::Arc;

use warren_queue::{FORMAT_4, Rules};
use warren_replication::message::SettleReason;
use warren_shard::step::{Input, Local, QueueInfo, ToChannel};
use warren_types::{Assignment, Offset};

use super::node::{ME, Node, PEER, QUEUE, entry, found, key};

struct Cluster {
    node: Node,
    rules: Arc<Rules>,
    generation: u32,
}

impl Cluster {
    fn new(rules: Rules) -> Self {
        let mut cluster =
            Self { node: Node::new(), rules: Arc::new(Rules { cluster_version: FORMAT_4, ..rules }), generation: 0 };
        cluster.assign((1, 2), |_| {});
        cluster.node.turn([Input::Registered(PEER.node, PEER.boot)]);
        cluster
    }

    fn assign(&mut self, (epoch, version): (u64, u64), change: impl FnOnce(&mut Assignment)) -> Vec<ToChannel> {
        let Input::Queue(mut info) = entry(epoch, version) else { panic!("no assignment") };
        change(Arc::make_mut(&mut info.assignment));
        let info =
            QueueInfo { rules: Arc::clone(&self.rules), generation: self.generation, auto_delete: false, ..info };
        [self.node.turn([Input::Queue(info)]), self.node.sync()].concat()
    }

    /// The other node fails, and this one takes over.
    fn fail_over(&mut self) -> Vec<u64> {
        let elected = self.assign((2, 10), |assignment| assignment.predecessor = Some(PEER));
        let noticed = self.node.turn([Input::LinkDown(PEER.node), Input::Live([ME].into())]);
        delivered([elected, noticed, self.node.sync()].concat())
    }

    fn request(&mut self, request: Local) -> Vec<u64> {
        delivered([self.node.request([request]), self.node.sync()].concat())
    }

    fn consume(&mut self) -> Vec<u64> {
        delivered([self.node.consume(1), self.node.sync()].concat())
    }

    fn publish(&mut self) -> Vec<u64> {
        let publish = self.node.publishing(&[b"m"]);
        self.request(publish)
    }

    fn pass(&mut self, micros: u64) -> Vec<u64> {
        self.node.now = self.node.now.plus_micros(micros);
        delivered([self.node.turn([Input::Tick]), self.node.sync()].concat())
    }

    fn pass_lease(&mut self) -> Vec<u64> {
        self.pass(crate::settings().lease_wait())
    }

    fn is_live(&self, offset: u64) -> bool {
        self.node.shard.replica(QUEUE).unwrap().queue_state().live().contains(offset)
    }

    /// A queue with three messages, of which the first was delivered and returned. Its client has left.
    fn with_backlog(keeps_backlog_unmarked: bool) -> Self {
        let mut cluster = Self::new(Rules { keeps_backlog_unmarked, ..Rules::default() });
        cluster.publish();
        cluster.node.get(1);
        cluster.request(Local::Return(vec![Offset(0)]));
        cluster.pass(2_000_000);
        cluster.node.publish(&[b"b", b"c"]);
        cluster
    }

    /// The `redelivered` flags of the three messages, after an election in this epoch.
    fn flags_in(&mut self, epoch: u64) -> Vec<bool> {
        self.assign((epoch, 10 * epoch), |_| {});
        self.pass_lease();
        let get = |number| found(&[self.node.request([Local::Get(key(number))]), self.node.sync()].concat());
        (10..13).map(get).map(|found| found.unwrap().1).collect()
    }

    /// Consumers on both nodes, which hold one message each, and the offsets of this node's.
    fn with_two_consumers(rules: Rules) -> (Self, Vec<u64>) {
        let mut cluster = Self::new(rules);
        cluster.node.peer_consumes();
        cluster.consume();
        cluster.pass(2_000_000);
        let held = [cluster.publish(), cluster.publish()].concat();
        (cluster, held)
    }
}

fn delivered(replies: Vec<ToChannel>) -> Vec<u64> {
    let offset = |event| if let ToChannel::Deliver { offset, .. } = event { Some(offset.0) } else { None };
    replies.into_iter().filter_map(offset).collect()
}

#[test]
fn a_predecessor_without_clients_is_not_waited_for() {
    let mut cluster = Cluster::new(Rules::default());
    cluster.consume();
    assert_eq!(cluster.publish(), [0]);
    cluster.fail_over();
    assert_eq!(cluster.publish(), [1]);
}

#[test]
fn a_note_of_an_earlier_generation_is_not_trusted() {
    let mut cluster = Cluster::new(Rules::default());
    cluster.consume();
    cluster.generation += 1;
    cluster.fail_over();
    assert_eq!(cluster.publish(), []);
    assert_eq!(cluster.pass_lease(), [0]);
}

#[test]
fn competing_consumers_get_new_messages_while_older_ones_wait_for_the_lease() {
    let (mut cluster, held) = Cluster::with_two_consumers(Rules::default());
    assert_eq!(held, [1]);
    assert_eq!(cluster.fail_over(), []);
    assert_eq!(cluster.publish(), [2]);
    cluster.request(Local::Settle(vec![Offset(1), Offset(2)], SettleReason::Acked));
    cluster.pass(100_000);
    assert!(cluster.is_live(1) && !cluster.is_live(2), "only the settle of a new message commits");
    assert_eq!(cluster.pass_lease(), [0]);
    cluster.pass(100_000);
    assert!(!cluster.is_live(1));
}

#[test]
fn a_single_active_consumer_on_the_failed_node_is_waited_for() {
    let (mut cluster, held) = Cluster::with_two_consumers(Rules { single_active: true, ..Rules::default() });
    assert_eq!(held, []);
    cluster.fail_over();
    assert_eq!(cluster.publish(), []);
    assert_eq!(cluster.pass_lease(), [0, 1, 2]);
}

#[test]
fn a_consumer_that_replaces_the_only_one_gets_all_messages_in_order() {
    let mut cluster = Cluster::new(Rules::default());
    cluster.node.peer_consumes();
    cluster.pass(2_000_000);
    cluster.publish();
    cluster.fail_over();
    assert_eq!([cluster.consume(), cluster.publish()].concat(), []);
    assert_eq!(cluster.pass_lease(), [0, 1]);
}

#[test]
fn a_new_recipient_gets_nothing_before_its_note_is_committed() {
    let mut cluster = Cluster::new(Rules::default());
    cluster.node.publish(&[b"a", b"b"]);
    cluster.node.get(7);
    cluster.request(Local::Settle(vec![Offset(0)], SettleReason::Acked));
    cluster.pass(2_000_000);
    assert_eq!(delivered(cluster.node.consume(1)), []);
    assert_eq!(delivered(cluster.node.sync()), [1]);
}

#[test]
fn a_new_recipient_is_served_below_min_in_sync() {
    let mut cluster = Cluster::new(Rules::default());
    cluster.node.publish(&[b"a", b"b"]);
    cluster.node.get(7);
    cluster.request(Local::Settle(vec![Offset(0)], SettleReason::Acked));
    cluster.pass(2_000_000);
    cluster.assign((1, 3), |assignment| assignment.min_in_sync = 2);
    assert_eq!(cluster.consume(), [1]);
}

#[test]
fn a_backlog_without_consumers_is_not_marked_as_redelivered() {
    let mut cluster = Cluster::with_backlog(false);
    cluster.fail_over();
    assert_eq!(cluster.flags_in(3), [true, false, false]);
}

#[test]
fn a_backlog_is_marked_if_the_note_of_its_recipients_is_void() {
    let mut cluster = Cluster::with_backlog(false);
    cluster.generation += 1;
    assert_eq!(cluster.flags_in(2), [true; 3]);
}

#[test]
fn messages_that_a_failed_node_may_have_delivered_stay_marked() {
    let mut cluster = Cluster::with_backlog(false);
    cluster.node.peer_consumes();
    cluster.fail_over();
    cluster.pass_lease();
    cluster.pass(2_000_000);
    assert_eq!(cluster.flags_in(3), [true; 3]);
}

#[test]
fn a_backlog_can_stay_unmarked_in_a_later_generation() {
    let mut cluster = Cluster::with_backlog(true);
    cluster.generation += 1;
    assert_eq!(cluster.flags_in(2), [true, false, false]);
}

#[test]
fn a_backlog_that_stays_unmarked_is_not_delivered_below_min_in_sync() {
    let mut cluster = Cluster::with_backlog(true);
    cluster.assign((1, 3), |assignment| assignment.min_in_sync = 2);
    assert_eq!(cluster.consume(), []);
    cluster.generation += 1;
    let recovered = delivered(cluster.assign((1, 4), |_| {}));
    assert_eq!([recovered, cluster.pass(100_000)].concat(), [0, 1, 2]);
}

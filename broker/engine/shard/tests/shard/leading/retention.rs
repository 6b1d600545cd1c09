//! Replicas that have moved to another node (§6.6).

use std::sync::Arc;

use warren_queue::{KeyCompaction, Kind, Rules, StreamRules};
use warren_shard::Settings;
use warren_shard::step::Input;
use warren_types::{Moment, Process};

use super::node::{ME, Node, PEER, QUEUE, entry};

const RETENTION: u64 = 5_000_000;

/// The queue in this epoch, with the other node as its only in-sync replica.
pub(super) fn elsewhere(epoch: u64, leader: Option<Process>, is_listed: bool) -> Input {
    let Input::Queue(mut info) = entry(epoch, epoch) else { unreachable!() };
    let assignment = Arc::make_mut(&mut info.assignment);
    assignment.leader = leader;
    assignment.isr = [PEER.member()].into();
    assignment.replicas = [PEER.node].into_iter().chain(is_listed.then_some(ME.node)).collect();
    Input::Queue(info)
}

/// A node whose queue has moved away with these messages.
pub(super) fn moved(bodies: &[&'static [u8]]) -> Node {
    let mut node = Node::with(Settings { moved_retention: RETENTION, ..crate::settings() });
    bodies.iter().for_each(|body| node.publish(&[body]));
    node.turn([elsewhere(2, Some(PEER), false)]);
    node
}

fn messages(node: &Node) -> Option<u64> {
    node.shard.replica(QUEUE).map(|replica| replica.queue_state().live().len())
}

#[test]
fn a_moved_replica_is_deleted_after_the_retention_or_when_the_disk_is_low() {
    let mut node = moved(&[b"a"]);
    node.wait(RETENTION - 1_000_000);
    assert!(node.status().is_retained && messages(&node) == Some(1));
    node.wait(2_000_000);
    assert!(!node.status().is_retained && messages(&node).is_none());

    let mut node = moved(&[b"a"]);
    node.turn([Input::DiskLow(true)]);
    assert_eq!(messages(&node), None);
    assert_eq!(messages(&moved(&[])), None, "an empty replica is not worth keeping");
}

#[test]
fn a_moved_replica_stays_while_its_queue_is_down_or_the_catalog_may_be_stale() {
    let mut node = moved(&[b"a"]);
    node.turn([elsewhere(3, None, false), Input::DiskLow(true)]);
    node.wait(2 * RETENTION);
    node.turn([Input::Lease(Moment(0)), elsewhere(4, Some(PEER), false)]);
    node.wait(RETENTION);
    assert_eq!(messages(&node), Some(1));
    node.turn([Input::Lease(Moment(u64::MAX))]);
    node.wait(2_000_000);
    assert_eq!(messages(&node), None);
}

#[test]
fn a_moved_replica_is_used_again_unless_it_could_revive_deleted_keys() {
    let compacted = |input| {
        let Input::Queue(mut info) = input else { unreachable!() };
        let compaction = Some(KeyCompaction { tombstone_retention: 1, ..KeyCompaction::default() });
        info.rules = Arc::new(Rules {
            kind: Kind::Stream(StreamRules { compaction, ..StreamRules::default() }),
            ..Rules::default()
        });
        Input::Queue(info)
    };
    for (back, expected) in [
        (elsewhere(3, Some(PEER), true), 1),
        (compacted(elsewhere(3, None, true)), 1),
        (compacted(elsewhere(3, Some(PEER), true)), 0),
    ] {
        let mut node = moved(&[b"a"]);
        node.turn([back]);
        node.wait(2 * RETENTION);
        assert_eq!((messages(&node), node.status().is_retained), (Some(expected), false));
    }
}

//! Entries that arrive before their replica exists. They count towards the shard's tails, and full tails keep other
//! replicas from catching up, so none may wait forever.

use warren_queue_messages::QueueMessage;
use warren_replication::message::MirrorMessage;
use warren_shard::step::Input;
use warren_types::{Epoch, Index, Position, QueueId, Version};

use super::node::{Node, PEER, QUEUE};
use super::retention::{elsewhere, moved};

const ENTRY_BYTES: usize = 1_000;

fn append(queue: QueueId, epoch: u64) -> Input {
    let message = MirrorMessage::Append {
        epoch: Epoch(epoch),
        version: Version(epoch),
        prev: Position::default(),
        commit: Index(0),
        unclean: Position::default(),
        proven: Some(true),
        entries: vec![vec![0; ENTRY_BYTES].into()],
    };
    Input::Peer { from: PEER, messages: vec![(queue, QueueMessage::Mirror(message))] }
}

/// The number of entries that wait after these inputs.
fn waiting(node: &mut Node, inputs: impl IntoIterator<Item = Input>) -> usize {
    node.turn(inputs);
    node.shard.memory_use().tails / ENTRY_BYTES
}

#[test]
fn entries_wait_for_a_moved_replica_only_while_their_leader_has_a_newer_catalog() {
    for mut node in [moved(&[]), moved(&[b"a"])] {
        assert_eq!(waiting(&mut node, [append(QUEUE, 1), append(QUEUE, 2)]), 0, "they were sent before the move");
        assert_eq!(waiting(&mut node, [append(QUEUE, 3)]), 1, "the leader may have added this node again");
        assert_eq!(waiting(&mut node, [elsewhere(4, Some(PEER), false)]), 0);
    }
}

#[test]
fn entries_do_not_wait_for_a_queue_whose_creation_and_deletion_a_snapshot_has_skipped() {
    let mut node = Node::new();
    node.publish(&[b"a"]);
    let skipped = QUEUE.next();
    let future = skipped.next();
    let queues = [skipped, skipped.with_partition(1), future, QUEUE.with_partition(1)];
    assert_eq!(waiting(&mut node, queues.map(|queue| append(queue, 1))), 4);

    assert_eq!(waiting(&mut node, [Input::SnapshotApplied { next_queue: future }]), 2);
    assert_eq!(waiting(&mut node, [append(skipped, 1)]), 2);
    assert_eq!(node.shard.queues(), [QUEUE, future, QUEUE.with_partition(1)]);
    assert_eq!(node.shard.replica(QUEUE).unwrap().queue_state().live().len(), 1);
}

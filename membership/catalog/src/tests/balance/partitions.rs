//! The partitions of one queue stay spread over the nodes.

use super::*;
use crate::balance::Weight;

fn declare_partitioned(cluster: &mut Cluster, name: &str, count: i32) -> QueueId {
    let arguments = [("x-partitions".to_owned(), Value::I32(count))].into();
    cluster.ok(Command::DeclareQueue(DeclareQueue { arguments, live: cluster.live(), ..durable(name) }));
    cluster.state.queue_named("/", name).unwrap().0
}

/// By how much the nodes differ in the queue's leaders, and in its replicas.
fn spreads(cluster: &Cluster, id: QueueId) -> (usize, usize) {
    let of = |holds: &dyn Fn(&Queue, NodeId) -> bool| {
        let count = |node: &Node| cluster.state.partitions(id).filter(|(_, part)| holds(part, node.id())).count();
        spread(&cluster.state.nodes().map(count).collect::<Vec<_>>())
    };
    (of(&|part, node| part.assignment.leader.unwrap().node == node), of(&|part, node| part.target.contains(&node)))
}

#[test]
fn new_partitions_are_spread_although_some_nodes_are_emptier() {
    let mut cluster = Cluster::of(3, 30);
    cluster.grow(3);
    for count in [2, 6, 7, 12] {
        let id = declare_partitioned(&mut cluster, &format!("p{count}"), count);
        let (leaders, replicas) = spreads(&cluster, id);
        assert!(leaders <= 1 && replicas <= 2, "{count}: {leaders}, {replicas}");
    }
}

#[test]
fn rebalancing_and_decommissioning_keep_the_spread() {
    let mut cluster = Cluster::of(3, 20);
    let ids = [3, 9, 14].map(|count| declare_partitioned(&mut cluster, &format!("p{count}"), count));
    let weigh = |id: QueueId| (id, Weight { bytes: 0, rate: u64::from(id.partition() % 3) * 4_000 });
    cluster.weights = Weights::summarize(cluster.ids().into_iter().map(weigh).collect());
    cluster.grow(6);
    cluster.start_rebalance();
    cluster.settle();
    assert_eq!(ids.map(|id| spreads(&cluster, id)), [(1, 0), (0, 0), (1, 1)]);
    assert!(spread(&cluster.replicas()) <= 1 && spread(&cluster.leaders()) <= 1);

    cluster.decommission(&[4, 5, 6, 7, 8, 9]).unwrap();
    cluster.settle();
    assert_eq!(ids.map(|id| spreads(&cluster, id)), [(0, 0), (0, 0), (1, 0)]);
}

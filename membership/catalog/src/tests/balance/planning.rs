//! Which moves a rebalance makes.

use super::*;
use crate::balance::Weight;

#[test]
fn new_nodes_get_their_share_with_the_fewest_moves() {
    let mut cluster = Cluster::of(3, 90);
    assert_eq!(cluster.plan(Scope::default()), []);
    cluster.grow(6);
    let imbalance = |cluster: &Cluster| {
        cluster.state.imbalance(&cluster.state.loads(&Weights::default()), &cluster.conditions.live).max()
    };
    assert_eq!(imbalance(&cluster), 2.0);
    let moves = cluster.start_rebalance();
    assert_eq!((copies(&moves), moves.iter().filter(|step| step.leader.is_some()).count()), (180, 60));
    cluster.settle();
    assert_eq!((cluster.replicas(), cluster.leaders()), (vec![30; 9], vec![10; 9]));
    assert_eq!((cluster.plan(Scope::default()), imbalance(&cluster)), (vec![], 0.0));
}

#[test]
fn counts_end_within_one_of_each_other_at_any_size() {
    for (nodes, added, queues) in [(3, 1, 7), (3, 2, 31), (4, 5, 10), (5, 7, 50), (7, 1, 64)] {
        let mut cluster = Cluster::of(nodes, queues);
        cluster.grow(added);
        let moves = cluster.start_rebalance();
        cluster.settle();
        assert!(spread(&cluster.replicas()) <= 1 && spread(&cluster.leaders()) <= 1, "{nodes} + {added}");
        assert_eq!(copies(&moves), cluster.replicas()[nodes..].iter().sum::<usize>(), "only to the new nodes");
    }
}

#[test]
fn replicas_stay_in_separate_zones() {
    let mut cluster = Cluster::zoned(&["x", "y", "z"]);
    cluster.declare("q", 60);
    ["x", "x", "y"].into_iter().for_each(|zone| cluster.join(zone));
    let moves = cluster.start_rebalance();
    cluster.settle();
    assert_eq!((cluster.replicas(), cluster.leaders()), (vec![20, 30, 60, 20, 20, 30], vec![10; 6]));
    assert_eq!((cluster.min_zones(), copies(&moves)), (3, 70));
}

#[test]
fn policies_drains_alarms_and_the_scope_limit_the_moves() {
    let mut cluster = Cluster::of(3, 0);
    cluster.set_policies(vec![with_replicas("named", named(&["n1", "n2"])), manual("manual")]);
    let fixed = cluster.declare("named", 6);
    let by_hand = cluster.declare("manual", 6);
    cluster.declare("q", 12);
    cluster.grow(3);
    cluster.ok(Command::Drain { node: NodeId(5), drained: true });
    cluster.conditions.alarmed.insert(NodeId(6));
    let moves_any =
        |moves: &[QueueMove], of: &[QueueId]| moves.iter().any(|step| of.contains(&step.queue) && !step.add.is_empty());
    let moves = cluster.plan(Scope::default());
    assert!(moves.iter().flat_map(|step| &step.add).all(|node| *node == NodeId(4)));
    assert!(!moves_any(&moves, &fixed) && moves_any(&moves, &by_hand));
    assert!(!moves_any(&cluster.plan(Scope { automatic: true, ..Scope::default() }), &by_hand));
    assert_eq!(copies(&cluster.plan(Scope { leaders_only: true, ..Scope::default() })), 0);
    assert_eq!(cluster.plan(Scope { vhost: Some("other"), ..Scope::default() }), []);
    cluster.start_rebalance();
    cluster.settle();
    assert_eq!(cluster.state.balancing().active().len(), 0, "the command permits manual synchronization");
}

#[test]
fn heavy_queues_are_spread_although_the_counts_are_even() {
    for weight in [Weight { bytes: 1 << 30, rate: 0 }, Weight { bytes: 0, rate: 5_000 }] {
        let mut cluster = Cluster::of(6, 120);
        let on_first = cluster.state.queues().filter(|(_, queue)| queue.target[0] == NodeId(1)).map(|(id, _)| id);
        let heavy: Vec<QueueId> = on_first.take(12).collect();
        let weigh = |id| (id, if heavy.contains(&id) { weight } else { Weight::default() });
        cluster.weights = Weights::summarize(cluster.ids().into_iter().map(weigh).collect());
        let imbalance = |cluster: &Cluster| {
            cluster.state.imbalance(&cluster.state.loads(&cluster.weights), &cluster.conditions.live).max()
        };
        assert!(imbalance(&cluster) >= 1.0);
        let moves = cluster.start_rebalance();
        cluster.settle();
        assert!(imbalance(&cluster) < 0.1 && copies(&moves) <= 20, "{} by {moves:?}", imbalance(&cluster));
        assert!(spread(&cluster.replicas()) <= 1 && spread(&cluster.leaders()) <= 1);
        let led_by_first =
            heavy.iter().filter(|id| cluster.state.queue(**id).unwrap().assignment.leader.unwrap().node.0 == 1);
        assert!(weight.rate == 0 || led_by_first.count() <= 3, "busy leaders are spread too");
        assert_eq!(cluster.plan(Scope::default()), []);
    }
}

#[test]
fn new_nodes_get_their_share_of_the_data_without_extra_moves() {
    let mut cluster = Cluster::of(3, 90);
    let weigh = |id: QueueId| (id, Weight { bytes: (id.0 % 5).pow(2) << 26, rate: 0 });
    cluster.weights = Weights::summarize(cluster.ids().into_iter().map(weigh).collect());
    cluster.grow(3);
    let moves = cluster.start_rebalance();
    cluster.settle();
    let imbalance = cluster.state.imbalance(&cluster.state.loads(&cluster.weights), &cluster.conditions.live);
    assert!(imbalance.disk <= 0.1 && copies(&moves) <= 135 + 4, "{imbalance:?} after {} copies", copies(&moves));
}

#[test]
fn weights_do_not_make_leaders_move_needlessly() {
    let mut cluster = Cluster::of(3, 8);
    let weigh = |id: QueueId| (id, Weight { bytes: 400_000 + id.0, rate: 0 });
    cluster.weights = Weights::summarize(cluster.ids().into_iter().map(weigh).collect());
    cluster.grow(1);
    let moves = cluster.plan(Scope::default());
    assert_eq!((copies(&moves), moves.iter().filter(|step| step.leader.is_some()).count()), (6, 2));
}

#[test]
fn a_summary_has_the_heaviest_queues_and_the_average_of_the_rest() {
    let weigh = |n: u64| {
        (QueueId(n), Weight { bytes: if n < 10 { 1 << 30 } else { 100 }, rate: if n > 990 { 900 } else { 2 } })
    };
    let summary = Weights::summarize((0..1_000).map(weigh).collect());
    assert_eq!([3, 500, 995].map(|n| summary.of(QueueId(n))), [3, 500, 995].map(|n| weigh(n).1));
    let text = serde_json::to_string(&summary).unwrap();
    assert!(text.len() < 2_000, "{text}");
    assert_eq!(serde_json::from_str::<Weights>(&text).unwrap(), summary);
}

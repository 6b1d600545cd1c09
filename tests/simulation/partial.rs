//! Progress during a partial failure (§6.13). Time is simulated, so the limits are exact.

use warren_history::Sparse;
use warren_policy::{Leaders, MinInSync, Mirror, Mode, Replicas};
use warren_queue::Rules;
use warren_types::{NodeId, QueueId};

use crate::catalog::name;
use crate::history::{Fault, History, Limp, Role};
use crate::world::World;

/// The time of the fault, the time in which the cluster must adapt, and the length of a measurement, in milliseconds.
const BEGIN: u64 = 5_000;
const ADAPTATION: u64 = 5_000;
const WINDOW: u64 = 3_000;

/// Node 1 leads at first, and the clients are on node 3.
fn history(jitter: u64, nodes: u64, fault: Fault) -> History {
    let queue = QueueId(1);
    let replicas = Replicas::Nodes((1..=nodes).map(NodeId).map(name).collect());
    let mirror = Mirror { replicas, min_in_sync: MinInSync::Majority, leaders: Leaders::First, ..Mirror::default() };
    let consumer = Role::Consumer { prefetch: 20, no_ack: false, cancel_on_failover: false };
    History {
        jitter,
        nodes: nodes as usize,
        health_period: Some(200),
        policy: Mode::Mirror(mirror),
        queues: vec![Sparse(Rules::default())],
        clients: [Role::Publisher { window: 1, also: queue }, consumer].map(|role| (NodeId(3), queue, role)).into(),
        duration: BEGIN + ADAPTATION + WINDOW + 100,
        faults: vec![(BEGIN, fault)],
        ..History::default()
    }
}

fn faults(node: NodeId, peer: NodeId) -> impl Iterator<Item = Fault> {
    let ms = u64::from(u32::MAX);
    let limps = [Limp::Disk(300), Limp::Network(300), Limp::Replication].map(|limp| Fault::Limp { node, limp, ms });
    limps.into_iter().chain([false, true].map(|both_ways| Fault::Block { from: node, to: peer, ms, both_ways }))
}

/// Whether the confirms during the fault are at least half of those before it, and messages are delivered.
fn keeps_up(history: &History) -> bool {
    let mut world = World::new(history);
    let mut measure = |from: u64| {
        let [before, after] = [from, from + WINDOW].map(|time| {
            world.run_until(time);
            (world.oracle.confirms, world.oracle.deliveries)
        });
        (after.0 - before.0, after.1 - before.1)
    };
    let (healthy, _) = measure(BEGIN - WINDOW);
    let (confirms, deliveries) = measure(BEGIN + ADAPTATION);
    world.run();
    assert!(healthy > 20 && world.oracle.violation.is_none(), "{healthy} confirms, {:?}", world.oracle.violation);
    confirms * 2 >= healthy && deliveries * 2 >= confirms
}

#[test]
fn clients_of_a_healthy_node_keep_their_rate_during_any_one_fault() {
    for (jitter, nodes) in (0..10).zip([3, 5].into_iter().cycle()) {
        for fault in faults(NodeId(1), NodeId(2)).chain(faults(NodeId(2), NodeId(1))) {
            assert!(keeps_up(&history(jitter, nodes, fault.clone())), "jitter {jitter}, {nodes} nodes, {fault:?}");
        }
    }
}

#[test]
fn they_do_not_without_the_health_model() {
    for fault in faults(NodeId(1), NodeId(2)).filter(|fault| matches!(fault, Fault::Limp { .. })) {
        assert!(!keeps_up(&History { health_period: None, ..history(0, 3, fault.clone()) }), "{fault:?}");
    }
}

#[test]
fn mirrors_replace_a_leader_that_reaches_only_nodes_without_a_replica() {
    let cut = |to| Fault::Block { from: NodeId(1), to: NodeId(to), ms: u64::from(u32::MAX), both_ways: true };
    for jitter in 0..5 {
        let mut history = History { nodes: 5, ..history(jitter, 3, cut(2)) };
        history.faults.push((BEGIN, cut(3)));
        assert!(keeps_up(&history), "jitter {jitter}");
    }
}

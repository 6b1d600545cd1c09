//! The cost of the catalog's operations in a large cluster. `make scale` runs it at full size.

use std::time::Instant;

use super::*;
use crate::balance::Weight;

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    println!("{what:<44} {:>9.3} s", start.elapsed().as_secs_f64());
    result
}

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kibibytes =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse().ok());
    kibibytes.unwrap_or(0_usize) << 10
}

/// Declares the queues, fails a node over, adds a tenth more nodes and rebalances.
fn simulate(nodes: usize, queues: usize) {
    println!("{nodes} nodes in 5 zones, {queues} queues with 3 replicas each");
    let zone = |nth: usize| ["a", "b", "c", "d", "e"][nth % 5];
    let mut cluster = Cluster::zoned(&(0..nodes).map(zone).collect::<Vec<_>>());
    let before = resident_bytes();
    timed("declare all queues", || cluster.declare("queue", queues));
    println!("memory per queue {:>37} B", resident_bytes().saturating_sub(before) / queues);
    assert!(spread(&cluster.replicas()) <= 3 && spread(&cluster.leaders()) <= 1, "{:?}", cluster.replicas());
    assert_eq!(cluster.min_zones(), 3);

    let encoded = timed("encode a snapshot", || snapshot::encode(&cluster.state).unwrap());
    println!("snapshot size {:>40} B", encoded.len());
    assert!(encoded.len() < 300 * queues);
    assert_eq!(timed("decode it", || snapshot::decode(&encoded).unwrap()).queues().len(), queues);
    drop((timed("copy the state for a snapshot", || cluster.state.clone()), encoded));
    assert!(!timed("controller pass with nothing to do", || cluster.control()));

    let led = cluster.leaders();
    let hosted = cluster.state.index.hosted[&NodeId(1)].clone();
    timed("fail over one node", || cluster.kill(1, 0));
    let gains: Vec<usize> = cluster.leaders().iter().zip(&led).skip(1).map(|(now, was)| now - was).collect();
    let successors = gains.iter().filter(|gain| **gain > 0).count();
    println!("its {} leaders went to {successors} nodes, at most {} to one", led[0], gains.iter().max().unwrap());
    assert!(cluster.state.down().len() == 0 && successors * 3 >= nodes, "{gains:?}");
    cluster.restart(1);
    timed("return its replicas to the in-sync sets", || hosted.into_iter().for_each(|id| assert!(cluster.lead(id))));

    let added = nodes.div_ceil(10).next_multiple_of(5);
    timed("register a new node", || cluster.join(zone(0)));
    (1..added).for_each(|nth| cluster.join(zone(nth)));
    for node in 1..=nodes as u64 {
        let led = cluster.state.index.led.get(&cluster.state.node(NodeId(node)).unwrap().process).into_iter().flatten();
        let weigh = |id: &QueueId| (*id, Weight { bytes: (1 << 30) / (1 + id.0 % 997), rate: 1_000 / (1 + id.0 % 89) });
        cluster.weights.merge(Weights::summarize(led.map(weigh).collect()));
    }
    let planner = timed("copy the placement for the planner", || {
        Planner::new(&cluster.state, &cluster.conditions, &cluster.weights, Scope::default())
    });
    let moves = timed(&format!("plan a rebalance onto {added} new nodes"), || planner.plan());
    let needed = queues * 3 * added / (nodes + added);
    println!("it copies {} replicas; even counts need {needed}", copies(&moves));
    assert!(copies(&moves) + added >= needed && copies(&moves) <= needed + needed / 5);

    let start = Command::Balance(Balance::Start {
        vhost: None,
        bandwidth: None,
        automatic: false,
        time: 1,
        round: moves.into(),
    });
    println!("command with the first round {:>25} B", postcard::to_stdvec(&start).unwrap().len());
    cluster.ok(start);
    timed("50 controller passes during the rebalance", || {
        for _ in 0..50 {
            cluster.control();
            let moving: Vec<QueueId> = cluster.state.balancing().active().map(|step| step.queue).collect();
            moving.into_iter().for_each(|id| _ = cluster.lead(id));
        }
    });
    assert!(cluster.state.balancing().rebalance().unwrap().done > 0);
    timed("start to decommission a node", || cluster.decommission(&[2]).unwrap());
    timed("controller pass during the decommissioning", || cluster.control());
}

#[test]
fn a_small_cluster() {
    simulate(15, 300);
}

#[test]
#[ignore = "takes minutes, and needs a build without debug assertions: run `make scale`"]
fn a_hundred_nodes_and_a_million_queues() {
    simulate(100, 1_000_000);
}

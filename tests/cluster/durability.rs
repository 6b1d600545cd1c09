//! Confirmed messages survive moves, restarts and logs that have lost entries.

use std::fs;

use warren_tests::processes::{Cluster, Node};

use crate::restarting::{fill, the_queue};

/// Places the queue on these nodes, and waits until it has moved.
fn place(cluster: &Cluster, via: Node, nodes: &[usize]) {
    let names: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
    let file = cluster.node_path(via).join("placed.toml");
    let policy = format!("mode = \"mirror\"\nmirror = {{ replicas = {names:?}, min-in-sync = 1 }}");
    fs::write(&file, format!("[[policy]]\nname = \"placed\"\npattern = \"^kept\"\n{policy}\n")).unwrap();
    let output = cluster.ask(via, &["policy", "apply", file.to_str().unwrap(), "--wait", "60s"]);
    assert!(output.status.success(), "{output:?}");
}

/// Waits until the queue runs with this many replicas in sync, and returns the number of ready messages.
fn ready(cluster: &Cluster, via: Node, name: &str, replicas: usize) -> u64 {
    cluster.await_in_sync(via, name, replicas)["ready"].as_u64().unwrap()
}

/// §5.6: a starting node replays the catalog from before the move, when it had no replica.
#[test]
fn a_moved_replica_survives_a_restart() {
    let cluster = Cluster::start(3);
    place(&cluster, Node(1), &[1]);
    fill(&cluster, Node(1), "20");
    let name = the_queue(&cluster, Node(1));
    place(&cluster, Node(1), &[2]);
    assert!(cluster.down(), "a clean stop");
    cluster.up(&[]);
    assert_eq!(ready(&cluster, Node(3), &name, 1), 20);
}

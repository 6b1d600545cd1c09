//! Confirmed messages survive moves, restarts and logs that have lost entries.

use std::fs;
use std::process::Output;

use warren_replication::step::Write;
use warren_store::LogStore;
use warren_tests::processes::{Cluster, Node, eventually};
use warren_types::{Index, QueueId};

use crate::disks::open_store;
use crate::restarting::{fill, queue_name};

/// Applies a policy that places the queue on these nodes.
fn apply(cluster: &Cluster, via: Node, nodes: &[usize], options: &[&str]) -> Output {
    let names: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
    let file = cluster.node_path(via).join("placed.toml");
    let policy = format!("mode = \"mirror\"\nmirror = {{ replicas = {names:?}, min-in-sync = 1 }}");
    fs::write(&file, format!("[[policy]]\nname = \"placed\"\npattern = \"^kept\"\n{policy}\n")).unwrap();
    cluster.cli(via, &[&["policy", "apply", file.to_str().unwrap()], options].concat())
}

/// Places the queue on these nodes, and waits until it has moved.
fn place(cluster: &Cluster, via: Node, nodes: &[usize]) {
    let output = apply(cluster, via, nodes, &["--wait", "60s"]);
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
    let name = queue_name(&cluster, Node(1));
    place(&cluster, Node(1), &[2]);
    assert!(cluster.down(), "a clean stop");
    cluster.up(&[]);
    assert_eq!(ready(&cluster, Node(3), &name, 1), 20);
}

/// §6.6: the node that had the queue before a move can take over when the new replica is lost.
#[test]
fn a_retained_replica_recovers_a_queue_whose_new_disk_is_lost() {
    let mut cluster = Cluster::start(3);
    place(&cluster, Node(1), &[1]);
    fill(&cluster, Node(1), "20");
    let name = queue_name(&cluster, Node(1));
    place(&cluster, Node(1), &[2]);
    cluster.await_metric(Node(1), "warren_queue_copies_retained 1");
    cluster.kill(Node(2));
    fs::remove_dir_all(cluster.node_path(Node(2)).join("data")).unwrap();
    cluster.restart(Node(2));

    assert!(apply(&cluster, Node(1), &[1], &[]).status.success());
    cluster.await_metric(Node(1), "warren_queue_copies_retained 0");
    cluster.await_success(Node(1), &["queues", "elect", "--unclean", &name]);
    assert_eq!(ready(&cluster, Node(3), &name, 1), 20);
}

/// Stops all nodes, changes the stored replica of the queue's leader behind its back, and starts them again.
fn restart_with_leader(cluster: &Cluster, name: &str, replicas: usize, change: impl FnOnce(Index) -> Option<Write>) {
    let queue = cluster.await_in_sync(Node(1), name, replicas);
    let leader = cluster.named(queue["leader"].as_str().unwrap());
    // The leader dies last, so that no other node is elected, and is first in line again.
    // It notices each death. What it proposes without a majority may be committed after the restart.
    let log = || fs::read_to_string(cluster.node_path(leader).join("log")).unwrap();
    for node in (1..=3).map(Node).filter(|node| *node != leader) {
        let before = log().len();
        cluster.kill(node);
        eventually("failure detected", || {
            log()[before..].contains("node is down").then_some(()).ok_or_else(String::new)
        });
    }
    cluster.kill(leader);
    let store = open_store(cluster, leader);
    let id = QueueId(queue["id"].as_u64().unwrap());
    let stored = store.recover().unwrap().into_iter().find(|stored| stored.queue == id).unwrap();
    store.commit(&[(id, change(stored.log.1))]).unwrap();
    drop(store);
    cluster.up(&[]);
}

/// §5.2: nothing on the leader's disk shows the loss, so only the mirrors can prevent it.
#[test]
fn mirrors_keep_what_the_leader_has_lost() {
    let cluster = Cluster::start(3);
    place(&cluster, Node(1), &[1, 2, 3]);
    let truncate = |end: Index| Some(Write::Truncate { from: Index(end.0 - 2), aside: false });
    for change in [&truncate as &dyn Fn(Index) -> Option<Write>, &|_| None] {
        fill(&cluster, Node(1), "200");
        let name = queue_name(&cluster, Node(1));
        restart_with_leader(&cluster, &name, 3, change);
        assert_eq!(ready(&cluster, Node(2), &name, 3), 200);
    }
}

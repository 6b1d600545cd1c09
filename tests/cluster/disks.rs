//! Nodes whose disks lose or change data while they are down.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use warren_replication::step::Write;
use warren_store::{Database, LogStore, Options, open};
use warren_tests::processes::{Cluster, Node, eventually};
use warren_types::{Index, QueueId};

use crate::restarting::{fill, queue_name};

/// Opens the store of a node that is down.
pub(crate) fn open_store(cluster: &Cluster, node: Node) -> Arc<Database> {
    let options = Options::new(format!("node-{}", node.0));
    eventually("the data directory of a node that is down", || {
        open(cluster.node_path(node).join("data"), &options).map_err(|error| error.to_string())
    })
}

/// Flips a bit in an entry of a queue's log, on a node that is down. Returns the entry as it was.
fn flip(cluster: &Cluster, node: Node, queue: &serde_json::Value, index: u64) -> bytes::Bytes {
    let queue = QueueId(queue["id"].as_u64().unwrap());
    let index = Index(index);
    let store = open_store(cluster, node);
    let original = store.read(queue, index, 1).unwrap().remove(0);
    let mut flipped = original.to_vec();
    *flipped.last_mut().unwrap() ^= 1;
    store.commit(&[(queue, Some(Write::Rewrite { entries: vec![(index, flipped.into())], over: None }))]).unwrap();
    original
}

/// The node that leads the queue, and the other nodes.
fn roles(cluster: &Cluster, queue: &serde_json::Value) -> (Node, Vec<Node>) {
    let leader = cluster.named(queue["leader"].as_str().unwrap());
    (leader, (1..=3).map(Node).filter(|node| *node != leader).collect())
}

/// §5.4: one flipped bit damages one entry, which is repaired. Only the node's log mentions it.
#[test]
fn a_flipped_bit_is_repaired_automatically() {
    let mut cluster = Cluster::start(3);
    fill(&cluster, Node(1), "1000");
    let name = queue_name(&cluster, Node(1));
    let before = cluster.await_in_sync(Node(1), &name, 3);
    let (_, mirrors) = roles(&cluster, &before);
    let damaged = mirrors[0];
    let other = mirrors[1];
    cluster.kill(damaged);
    let original = flip(&cluster, damaged, &before, 3);
    cluster.restart(damaged);
    cluster.await_in_sync(other, &name, 3);
    eventually("repaired", || {
        let metrics = cluster.get(damaged, "/metrics")?;
        let line = metrics.lines().find(|line| line.starts_with("warren_queue_copies_damaged")).unwrap_or_default();
        let why = cluster.queue(other, &name)?["why"].to_string();
        if line.ends_with(" 0") && !why.contains("damaged") { Ok(()) } else { Err(format!("{line}, {why}")) }
    });
    cluster.await_log(damaged, "an entry of this node's replica is corrupt");
    cluster.kill(damaged);
    assert_eq!(flip(&cluster, damaged, &before, 3), original, "the original entry is restored");
}

/// §5.4: if a damaged entry has no other replica, the queue stops and reports the cause. Nothing is dropped, and the
/// queue resumes once the entry is repaired.
#[test]
fn the_only_replica_stops_until_its_corrupt_entry_is_repaired() {
    let alone = "[[policy]]\nname = \"one\"\npattern = \"^kept\"\nmode = \"mirror\"\nmirror = { replicas = 1 }\n";
    let mut cluster = Cluster::start_with_policies(3, alone);
    cluster.await_policy(Node(1), "one");
    fill(&cluster, Node(1), "100");
    let name = queue_name(&cluster, Node(1));
    let queue = cluster.await_in_sync(Node(1), &name, 1);
    let (leader, others) = roles(&cluster, &queue);
    cluster.kill(leader);
    let original = flip(&cluster, leader, &queue, 3);
    cluster.restart(leader);
    let stopped = eventually("stopped with the reason", || {
        let queue = cluster.queue(others[0], &name)?;
        let why = queue["why"].to_string();
        if queue["state"] == "down" && why.contains("entry 3") && why.contains("damaged") {
            Ok(queue)
        } else {
            Err(why)
        }
    });
    assert_eq!(stopped["in_sync"].as_array().unwrap().len(), 1, "{stopped}");
    cluster.kill(leader);
    // Once the bit is flipped back, the queue is there again.
    assert_ne!(flip(&cluster, leader, &queue, 3), original);
    cluster.restart(leader);
    assert_eq!(cluster.await_in_sync(others[0], &name, 1)["ready"], 100);
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        match file.file_type().unwrap().is_dir() {
            true => copy(&file.path(), &to.join(file.file_name())),
            false => drop(fs::copy(file.path(), to.join(file.file_name())).unwrap()),
        }
    }
}

/// The incarnation of a node's disk, as another node knows it.
fn disk(cluster: &Cluster, at: Node, node: Node) -> Result<String, String> {
    let view = cluster.json(at, "/api/nodes")?;
    let name = format!("node-{}", node.0);
    let row = view["nodes"].as_array().and_then(|nodes| nodes.iter().find(|row| row["name"] == name));
    Ok(row.ok_or("unknown node")?["incarnation"].to_string())
}

/// §5.5: a data directory that was restored to an older state counts as a new disk. It is in sync only
/// after it has caught up.
#[test]
fn a_rolled_back_disk_is_in_sync_only_after_catching_up() {
    let mut cluster = Cluster::start(3);
    fill(&cluster, Node(1), "500");
    let name = queue_name(&cluster, Node(1));
    let before = cluster.await_in_sync(Node(1), &name, 3);
    let (leader, mirrors) = roles(&cluster, &before);
    let old = mirrors[0];
    let other = mirrors[1];
    let data = cluster.node_path(old).join("data");
    let snapshot = tempfile::tempdir().unwrap();
    cluster.kill(old);
    cluster.await_alive(other, 2);
    copy(&data, snapshot.path());
    cluster.restart(old);
    cluster.await_in_sync(other, &name, 3);
    // This empties the queue first.
    fill(&cluster, Node(1), "700");
    cluster.await_in_sync(other, &name, 3);
    let first = disk(&cluster, other, old).unwrap();

    cluster.kill(old);
    cluster.await_alive(other, 2);
    fs::remove_dir_all(&data).unwrap();
    copy(snapshot.path(), &data);
    cluster.restart(old);
    eventually("a new disk incarnation", || match disk(&cluster, other, old)? {
        same if same == first => Err(same),
        _ => Ok(()),
    });
    cluster.await_log(old, "restarting as if its disk were new");
    cluster.await_in_sync(other, &name, 3);

    // The other nodes die one by one, and all confirmed messages are still there.
    for gone in [leader, other] {
        cluster.kill(gone);
        let killed_name = format!("node-{}", gone.0);
        let queue = eventually("failed over", || {
            let queue = cluster.queue(old, &name)?;
            let served = queue["state"] == "running" && queue["leader"] != killed_name.as_str();
            if served { Ok(queue) } else { Err(queue.to_string()) }
        });
        assert_eq!(queue["ready"], 700, "{queue}");
        cluster.restart(gone);
        cluster.await_in_sync(old, &name, 3);
    }
}

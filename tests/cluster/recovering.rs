//! Recovery after most disks were lost or restored to older states, as the manual describes it in
//! "Most disks lost" and "Backup".

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Child;

use serde_json::Value;
use warren_tests::processes::{Cluster, Node, eventually, warren};

use crate::disks::copy;
use crate::restarting::{fill, queue_name};

/// Runs `warren recover` on a stopped node; returns its output.
fn recover(cluster: &Cluster, node: Node, options: &[&str]) -> String {
    let config = cluster.node_path(node).join("config.toml");
    let mut args = vec!["recover", "--config", config.to_str().unwrap()];
    args.extend(options);
    let output = warren(&args);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn data(cluster: &Cluster, node: Node) -> PathBuf {
    cluster.node_path(node).join("data")
}

fn wipe(cluster: &Cluster, node: Node) {
    fs::remove_dir_all(data(cluster, node)).unwrap();
}

fn roll_back(cluster: &Cluster, node: Node, from: &Path) {
    wipe(cluster, node);
    copy(from, &data(cluster, node));
}

/// Waits until a node's status contains this text.
fn await_status(cluster: &Cluster, node: Node, expected: &str) {
    eventually(expected, || {
        let output = cluster.cli(node, &["status"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
        if text.contains(expected) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn a_cluster_is_recovered_from_its_last_disk() {
    let mut cluster = Cluster::start(3);
    fill(&cluster, Node(1), "300");
    let name = queue_name(&cluster, Node(1));
    cluster.await_in_sync(Node(1), &name, 3);
    assert!(cluster.down());
    wipe(&cluster, Node(2));
    wipe(&cluster, Node(3));

    let text = recover(&cluster, Node(1), &[]);
    assert!(text.contains("later messages are missing (1 queue)") && text.contains(&name), "{text}");
    assert!(text.contains("Nothing has been changed"), "{text}");
    assert!(recover(&cluster, Node(1), &["--yes"]).contains("Done."));
    cluster.restart(Node(1));
    let alone = cluster.await_in_sync(Node(1), &name, 1);
    assert_eq!(alone["ready"], 300, "{alone}");
    assert!(alone["unclean"]["says"].as_str().is_some_and(|text| !text.is_empty()), "{alone}");

    cluster.restart(Node(2));
    cluster.restart(Node(3));
    let recovered = cluster.await_in_sync(Node(3), &name, 3);
    assert_eq!(recovered["ready"], 300, "{recovered}");

    // The possible loss is reported until an operator acknowledges it.
    assert!(cluster.cli(Node(3), &["queues", "acknowledge"]).status.success());
    let acknowledged = cluster.queue(Node(3), &name).unwrap();
    assert_eq!(acknowledged.get("unclean"), None, "{acknowledged}");
    // The new copies are complete.
    cluster.kill(Node(1));
    let without = eventually("failed over", || {
        let queue = cluster.queue(Node(2), &name)?;
        let served = queue["state"] == "running" && queue["leader"] != "node-1";
        if served { Ok(queue) } else { Err(queue.to_string()) }
    });
    assert_eq!(without["ready"], 300, "{without}");
}

/// Three backups of data directories, each made a little later than the one before. No node silently
/// serves an older state, and the newest backup can become a cluster again.
#[test]
fn disk_copies_of_different_ages_are_detected() {
    let mut cluster = Cluster::start(3);
    let snapshots = tempfile::tempdir().unwrap();
    let directory = |node: Node| snapshots.path().join(node.0.to_string());
    let mut name = String::new();
    for (number, messages) in [(1, "120"), (2, "170"), (3, "220")] {
        fill(&cluster, Node(1), messages);
        name = queue_name(&cluster, Node(1));
        cluster.await_in_sync(Node(1), &name, 3);
        if number == 3 {
            assert!(cluster.down());
        } else {
            cluster.kill(Node(number));
        }
        copy(&data(&cluster, Node(number)), &directory(Node(number)));
        if number < 3 {
            // The others remember this start, which the copy lacks (§5.5).
            cluster.restart(Node(number));
            cluster.await_in_sync(Node(number), &name, 3);
        }
    }
    for node in (1..=3).map(Node) {
        roll_back(&cluster, node, &directory(node));
    }
    let mut running: Vec<Child> = (1..=3).map(|number| cluster.server(Node(number)).spawn().unwrap()).collect();
    await_status(&cluster, Node(1), "this node's data directory was rolled back");
    await_status(&cluster, Node(2), "this node's data directory was rolled back");
    await_status(&cluster, Node(3), "2 of 3 nodes cannot vote yet");
    assert!((1..=3).all(|number| cluster.get(Node(number), "/health").is_err()), "no node serves");
    assert!(cluster.down());
    for mut child in running.drain(..) {
        child.wait().unwrap();
    }

    recover(&cluster, Node(3), &["--yes"]);
    cluster.restart(Node(3));
    for node in [Node(1), Node(2)] {
        wipe(&cluster, node);
        cluster.restart(node);
    }
    let queue = cluster.await_in_sync(Node(1), &name, 3);
    assert_eq!(queue["ready"], Value::from(220), "{queue}");
}

/// The two restored disks are from the same moment and know nothing of the newer state, so they
/// serve. The node that has the newer state starts later, and keeps it.
#[test]
fn the_newest_disk_does_not_join_a_rolled_back_cluster() {
    let mut cluster = Cluster::start(3);
    let snapshots = tempfile::tempdir().unwrap();
    let directory = |node: Node| snapshots.path().join(node.0.to_string());
    fill(&cluster, Node(1), "120");
    let name = queue_name(&cluster, Node(1));
    cluster.await_in_sync(Node(1), &name, 3);
    assert!(cluster.down());
    copy(&data(&cluster, Node(1)), &directory(Node(1)));
    copy(&data(&cluster, Node(2)), &directory(Node(2)));
    cluster.up(&[]);
    cluster.await_in_sync(Node(1), &name, 3);
    fill(&cluster, Node(1), "220");
    cluster.await_in_sync(Node(1), &name, 3);
    // A node stores the others' watermarks when it shuts down (§5.5).
    assert!(cluster.down());

    roll_back(&cluster, Node(1), &directory(Node(1)));
    roll_back(&cluster, Node(2), &directory(Node(2)));
    let run = |number| cluster.server(Node(number)).spawn().unwrap();
    let mut running = vec![run(1), run(2)];
    let older = cluster.await_in_sync(Node(2), &name, 2);
    assert_eq!(older["ready"], 120, "{older}");
    running.push(run(3));
    await_status(&cluster, Node(3), "the data directories of node-1 and node-2 were rolled back");
    assert!(cluster.down());
    for mut child in running {
        child.wait().unwrap();
    }

    recover(&cluster, Node(3), &["--yes"]);
    cluster.restart(Node(3));
    let newer = cluster.await_in_sync(Node(3), &name, 1);
    assert_eq!(newer["ready"], 220, "{newer}");
}

/// No policy allows this takeover; an operator allows it once, for one queue.
#[test]
fn an_operator_can_force_an_unclean_election() {
    let two = "[[policy]]\nname = \"two\"\npattern = \"^kept\"\nmode = \"mirror\"\nmirror = { replicas = 2, min-in-sync = 1 }\n";
    let mut cluster = Cluster::start_with_policies(3, two);
    cluster.await_policy(Node(1), "two");
    fill(&cluster, Node(1), "100");
    let name = queue_name(&cluster, Node(1));
    let queue = cluster.await_in_sync(Node(1), &name, 2);
    let leader = cluster.named(queue["leader"].as_str().unwrap());
    let mirror = cluster.named(queue["mirrors"][0].as_str().unwrap());
    let third = Node(6 - leader.0 - mirror.0);
    // The mirror misses messages that come while it is down, and then the leader dies.
    cluster.kill(mirror);
    fill(&cluster, leader, "150");
    eventually("out of the in-sync set", || {
        let queue = cluster.queue(third, &name)?;
        if queue["in_sync"].as_array().is_some_and(|nodes| nodes.len() == 1) { Ok(()) } else { Err(queue.to_string()) }
    });
    cluster.kill(leader);
    let mut back = cluster.server(mirror).spawn().unwrap();
    eventually("down", || {
        cluster.get(mirror, "/health")?;
        let queue = cluster.queue(third, &name)?;
        if queue["state"] == "down" { Ok(()) } else { Err(queue.to_string()) }
    });
    let refused = cluster.cli(third, &["queues", "elect", &name]);
    assert_eq!(refused.status.code(), Some(2), "--unclean is required: {refused:?}");
    let elected = cluster.cli(third, &["queues", "elect", &name, "--unclean"]);
    assert!(elected.status.success(), "{elected:?}");
    let served = cluster.await_in_sync(third, &name, 1);
    assert_eq!((&served["leader"], &served["ready"]), (&queue["mirrors"][0], &Value::from(100)), "{served}");
    assert!(served["unclean"].is_object(), "{served}");
    cluster.restart(leader);
    cluster.await_in_sync(third, &name, 2);
    assert!(cluster.down());
    back.wait().unwrap();
}

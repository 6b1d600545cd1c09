//! Nodes recover their roles and data after single and simultaneous crashes.

use warren_tests::processes::{Cluster, Node, eventually};

/// Publishes this many messages with confirms to the queue `kept-0`, through a node.
pub(crate) fn fill(cluster: &Cluster, node: Node, messages: &str) {
    let options = format!("--publishers 1 --consumers 0 --messages {messages} --size 256 --queue-prefix kept --keep");
    let output = cluster.bench(node, &options);
    assert!(output.status.success(), "{output:?}");
}

pub(crate) fn queue_name(cluster: &Cluster, node: Node) -> String {
    let queues = cluster.json(node, "/api/queues").unwrap();
    queues[0]["name"].as_str().unwrap().to_owned()
}

/// Waits until `warren status --strict` exits with this status and reports exactly these problems.
fn await_strict_status(cluster: &Cluster, node: Node, code: i32, problems: &[&str]) {
    eventually("the expected strict status", || {
        let output = cluster.cli(node, &["status", "--strict", "--json"]);
        let found: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let is_expected = output.status.code() == Some(code) && found["problems"] == serde_json::json!(problems);
        if is_expected && found["nodes"].is_array() { Ok(()) } else { Err(format!("{output:?}")) }
    });
}

#[test]
fn a_killed_leader_is_replaced_and_comes_back_as_a_mirror() {
    let mut cluster = Cluster::start(3);
    fill(&cluster, Node(1), "1000");
    let name = queue_name(&cluster, Node(1));
    let before = cluster.await_in_sync(Node(1), &name, 3);
    let leader = cluster.named(before["leader"].as_str().unwrap());
    let other = Node(leader.0 % 3 + 1);
    cluster.kill(leader);
    let after = cluster.await_in_sync(other, &name, 2);
    assert_ne!(after["leader"], before["leader"]);
    assert!(after["epoch"].as_u64() > before["epoch"].as_u64(), "{before} {after}");
    assert_eq!(after["ready"], 1000);
    assert!(after["why"].as_str().unwrap().contains(&format!("node-{} is not in sync", leader.0)), "{after}");
    let down = format!("node-{} is down", leader.0);
    await_strict_status(&cluster, other, 1, &[&down, "1 queue with a replica out of sync"]);
    assert_eq!(cluster.cli(other, &["status"]).status.code(), Some(0), "only --strict checks health");
    cluster.restart(leader);
    await_strict_status(&cluster, other, 0, &[]);
    let healed = cluster.await_in_sync(other, &name, 3);
    assert_eq!(healed["ready"], 1000);
    assert_eq!(healed["id"], before["id"]);
}

#[test]
fn confirmed_messages_survive_a_crash_of_all_nodes() {
    let cluster = Cluster::start(3);
    fill(&cluster, Node(2), "2000");
    let name = queue_name(&cluster, Node(2));
    for number in 1..=3 {
        cluster.kill(Node(number));
    }
    cluster.up(&[]);
    let queue = cluster.await_in_sync(Node(3), &name, 3);
    assert_eq!(queue["ready"], 2000, "{queue}");
}

/// §5.7: a clean stop loses nothing, and no loss is reported. If all nodes are killed, their copies
/// take over automatically, and the queue reports that messages may be missing.
#[test]
fn a_memory_queue_resumes_after_all_nodes_stop_or_crash() {
    let policy =
        "[[policy]]\nname = \"fast\"\npattern = \"^kept\"\nmode = \"mirror\"\nmirror = { durability = \"memory\" }\n";
    let cluster = Cluster::start_with_policies(3, policy);
    cluster.await_policy(Node(3), "fast");
    fill(&cluster, Node(3), "500");
    let name = queue_name(&cluster, Node(3));
    assert!(cluster.down(), "a clean stop");
    cluster.up(&[]);
    let queue = cluster.await_in_sync(Node(1), &name, 3);
    assert_eq!((&queue["ready"], &queue["unclean"]), (&500.into(), &serde_json::Value::Null), "{queue}");

    for number in 1..=3 {
        cluster.kill(Node(number));
    }
    cluster.up(&[]);
    let queue = cluster.await_in_sync(Node(2), &name, 3);
    // The machine has not lost its power, so nothing is missing.
    assert_eq!(queue["ready"], 500, "{queue}");
    let warning = queue["unclean"]["says"].as_str().unwrap_or_default();
    assert!(warning.contains("may be missing"), "{queue}");
}

#[test]
fn messages_survive_a_clean_restart() {
    let cluster = Cluster::start(3);
    fill(&cluster, Node(3), "500");
    let name = queue_name(&cluster, Node(3));
    assert!(cluster.down(), "a clean stop");
    cluster.up(&[]);
    let queue = cluster.await_in_sync(Node(1), &name, 3);
    assert_eq!(queue["ready"], 500, "{queue}");
}

//! The primary-backup sample in `deploy/`, as it is: which node serves clients, which one takes
//! over, and that the queues move together.

use std::path::Path;

use warren_tests::processes::{Cluster, Node, eventually};

/// Publishes this many messages to two queues, which are emptied first.
fn publish(cluster: &Cluster, node: Node, messages: &str) -> Result<(), String> {
    let options = "--publishers 2 --consumers 0 --queues 2 --keep --queue-prefix kept --size 100";
    let output = cluster.bench(node, &format!("{options} --messages {messages}"));
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

fn serves(cluster: &Cluster, node: Node) -> bool {
    cluster.json(node, "/health/primary").is_ok()
}

/// Leader and ready messages of each queue.
fn queues(cluster: &Cluster, node: Node) -> Vec<(String, u64)> {
    let queues = cluster.json(node, "/api/queues").unwrap();
    let of = |queue: &serde_json::Value| {
        assert_eq!(queue["mode"], "primary-backup");
        (queue["leader"].as_str().unwrap_or("nobody").to_owned(), queue["ready"].as_u64().unwrap_or(0))
    };
    queues.as_array().unwrap().iter().map(of).collect()
}

fn await_primary(cluster: &Cluster, via: Node, primary: Node, ready: u64) {
    eventually(&format!("node-{} the primary", primary.0), || {
        let queues = queues(cluster, via);
        let right = queues.len() == 2 && queues.iter().all(|(leader, _)| *leader == format!("node-{}", primary.0));
        let complete = queues.iter().map(|(_, ready)| ready).sum::<u64>() == ready;
        if right && complete && serves(cluster, primary) { Ok(()) } else { Err(format!("{queues:?}")) }
    });
}

#[test]
fn the_backup_rejects_clients_until_it_leads_all_queues() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/primary-backup.toml");
    let mut cluster = Cluster::start_with(3, &["--policy", sample.to_str().unwrap()]);
    for node in [1, 2].map(Node) {
        cluster.await_policy(node, "pair");
    }
    eventually("node-2 a backup", || if serves(&cluster, Node(2)) { Err("it serves".into()) } else { Ok(()) });
    eventually("node-1 the primary", || cluster.json(Node(1), "/health/primary"));
    let refused = publish(&cluster, Node(2), "1").unwrap_err();
    assert!(refused.contains("backup of policy 'pair'") && refused.contains("primary 'node-1' at"), "{refused}");
    publish(&cluster, Node(1), "500").unwrap();
    await_primary(&cluster, Node(1), Node(1), 500);

    cluster.kill(Node(1));
    await_primary(&cluster, Node(3), Node(2), 500);
    publish(&cluster, Node(2), "300").unwrap();

    // The former primary returns as a backup, and leads again after a manual switchover.
    cluster.restart(Node(1));
    cluster.await_success(Node(3), &["policy", "primary", "pair", "node-1"]);
    await_primary(&cluster, Node(3), Node(1), 300);
    assert!(!serves(&cluster, Node(2)));
    publish(&cluster, Node(1), "100").unwrap();
    await_primary(&cluster, Node(2), Node(1), 100);
}

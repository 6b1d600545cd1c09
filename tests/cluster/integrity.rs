//! Damage on the disk of a running node, which backups, the scrubber and `warren queues verify` find and repair.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Output;

use serde_json::json;
use warren_replication::record::{self, Edit};
use warren_replication::step::Write;
use warren_store::LogStore;
use warren_tests::processes::{Cluster, Node, eventually};
use warren_types::{Index, QueueId};

use crate::disks::open_store;

const QUEUE: &str = "orders";
/// Each message has an entry of its own, which is large enough for a segment.
const MESSAGES: usize = 8;
const BODY_BYTES: usize = 40_000;

fn client(cluster: &Cluster) -> warren_http_client::Client {
    warren_http_client::Client::new(warren_http_client::Target {
        node: cluster.http(Node(1)),
        authorities: None,
        username: "guest".to_owned(),
        password: "guest".to_owned().into(),
    })
}

/// Declares and fills the queue, and returns its leader.
fn fill(cluster: &Cluster, replicas: usize) -> Node {
    let client = client(cluster);
    client.put::<()>(&format!("/api/queues/%2F/{QUEUE}"), &json!({"durable": true})).unwrap();
    cluster.await_in_sync(Node(1), QUEUE, replicas);
    for number in 0..MESSAGES {
        let body = format!("order-{number:04}{}", " ".repeat(BODY_BYTES));
        let message = json!({"properties": {}, "routing_key": QUEUE, "payload": body, "payload_encoding": "string"});
        client.post::<serde_json::Value>("/api/exchanges/%2F/amq.default/publish", &message).unwrap();
    }
    cluster.named(cluster.await_in_sync(Node(1), QUEUE, replicas)["leader"].as_str().unwrap())
}

/// The segment files of a node that contain a message, and the message's position in each.
fn find(cluster: &Cluster, node: Node, text: &str) -> Vec<(PathBuf, u64)> {
    let segments = fs::read_dir(cluster.node_path(node).join("data/segments")).unwrap();
    let find = |path: PathBuf| {
        // All messages fit into the beginning of a segment.
        let mut start = vec![0; 1 << 20];
        File::open(&path).ok()?.read_at(&mut start, 0).ok()?;
        Some((path, start.windows(text.len()).position(|window| window == text.as_bytes())? as u64))
    };
    segments.filter_map(|file| find(file.unwrap().path())).collect()
}

/// Changes one byte of a message on the disk of a running node.
fn damage(cluster: &Cluster, node: Node, text: &str) {
    let found = find(cluster, node, text);
    assert!(!found.is_empty(), "{text} is in no segment");
    for (path, position) in found {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(b"n", position).unwrap();
        file.sync_all().unwrap();
    }
}

fn await_repair(cluster: &Cluster, node: Node, text: &str) {
    eventually("the repair", || if find(cluster, node, text).is_empty() { Err(text.to_owned()) } else { Ok(()) });
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn backup(cluster: &Cluster) -> Output {
    let directory = tempfile::tempdir().unwrap();
    cluster.cli(Node(1), &["backup", directory.path().to_str().unwrap()])
}

#[test]
fn a_backup_repairs_a_damaged_entry_and_succeeds() {
    let cluster = Cluster::start(3);
    let leader = fill(&cluster, 3);
    damage(&cluster, leader, "order-0003");
    let output = backup(&cluster);
    assert!(output.status.success() && stdout(&output).contains("backed up 8 messages"), "{output:?}");
    await_repair(&cluster, leader, "order-0003");
}

#[test]
fn damage_to_the_only_replica_is_reported_and_does_not_stop_the_queue() {
    let cluster = Cluster::start(1);
    let node = fill(&cluster, 1);
    damage(&cluster, node, "order-0003");
    let output = backup(&cluster);
    let text = stdout(&output);
    assert!(!output.status.success() && text.contains("queue 'orders'") && text.contains("node-1"), "{output:?}");
    assert_eq!(cluster.queue(node, QUEUE).unwrap()["state"], "running");
}

fn metric(cluster: &Cluster, node: Node, name: &str) -> Result<u64, String> {
    let metrics = cluster.get(node, "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.ok_or_else(|| format!("no {name}"))
}

#[test]
fn the_scrubber_repairs_a_mirror_of_an_idle_queue() {
    let cluster = Cluster::start_with(3, &["--set", "scrub.interval=1s"]);
    let mirror = Node(fill(&cluster, 3).0 % 3 + 1);
    damage(&cluster, mirror, "order-0005");
    await_repair(&cluster, mirror, "order-0005");
    eventually("the scrubber's metrics", || {
        let names = ["damaged_entries_total", "bytes_total", "last_completed_timestamp_seconds"];
        let values = names.map(|name| metric(&cluster, mirror, &format!("warren_scrub_{name}")).unwrap_or(0));
        if values.contains(&0) { Err(format!("{values:?}")) } else { Ok(()) }
    });
}

/// Whether `warren queues verify` succeeds, its verdicts by node, and its first result.
fn verify(cluster: &Cluster, node: Node, queue: &str) -> (bool, Vec<String>, serde_json::Value) {
    let output = cluster.cli(node, &["queues", "verify", queue, "--json"]);
    let result = serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()[0].take();
    let replicas = result["replicas"].as_array().unwrap_or_else(|| panic!("{output:?}"));
    let verdicts = replicas.iter().map(|replica| replica["state"].as_str().unwrap().to_owned()).collect();
    (output.status.success(), verdicts, result)
}

#[test]
fn verify_repairs_damage_skips_a_stopped_node_and_reports_a_difference() {
    let mut cluster = Cluster::start(3);
    let leader = fill(&cluster, 3);
    let mirror = Node(leader.0 % 3 + 1);
    let expect = |cluster: &Cluster, verdict: &str| {
        let (succeeds, verdicts, result) = verify(cluster, leader, QUEUE);
        let expected: Vec<_> = (1..=3).map(|node| if node == mirror.0 { verdict } else { "verified" }).collect();
        assert!(succeeds && verdicts == expected, "{result}");
    };
    expect(&cluster, "verified");
    damage(&cluster, mirror, "order-0002");
    expect(&cluster, "repaired");
    await_repair(&cluster, mirror, "order-0002");
    let missing = cluster.cli(leader, &["queues", "verify", "missing"]);
    assert!(String::from_utf8_lossy(&missing.stderr).contains("no queue 'missing'"), "{missing:?}");
    cluster.kill(mirror);
    expect(&cluster, "not-verified");

    // The mirror gets another message with a valid checksum.
    let queue = QueueId(cluster.queue(leader, QUEUE).unwrap()["id"].as_u64().unwrap());
    let store = open_store(&cluster, mirror);
    let entries = store.read(queue, Index(1), usize::MAX).unwrap();
    let entry = entries.iter().find(|entry| entry.len() > BODY_BYTES).unwrap();
    let changed = record::edit(entry, |_, _| Edit::ReplaceBody("changed".into())).unwrap().unwrap();
    let index = record::position(entry).unwrap().index;
    store.commit(&[(queue, Some(Write::Rewrite { entries: vec![(index, changed)], over: None }))]).unwrap();
    drop(store);
    cluster.restart(mirror);
    cluster.await_alive(leader, 3);
    let output = eventually("a difference", || {
        let output = cluster.cli(leader, &["queues", "verify"]);
        if output.status.success() { Err(stdout(&output)) } else { Ok(stdout(&output)) }
    });
    let lines: Vec<_> = output.lines().filter(|line| line.contains(&format!(" differ at index {index}:"))).collect();
    let names_it = |line: &&str| line.starts_with("orders in /") && line.contains(&format!("node-{}", mirror.0));
    assert!(lines.len() == 2 && lines.iter().all(names_it), "{output}");
}

#[test]
fn verify_raises_no_false_alarm_under_load_and_during_a_failover() {
    let cluster = Cluster::start(3);
    let options = "--size 20000 --queue-prefix busy --keep --warm-up 0s --duration 6s";
    std::thread::scope(|scope| {
        let load = scope.spawn(|| cluster.bench(Node(1), options));
        let name = eventually("the queue", || {
            cluster.json(Node(1), "/api/queues")?[0]["name"].as_str().map(str::to_owned).ok_or_else(String::new)
        });
        let mut has_failed_over = false;
        while !load.is_finished() {
            let (succeeds, verdicts, result) = verify(&cluster, Node(1), &name);
            assert!(succeeds && !verdicts.contains(&"repaired".to_owned()), "{result}");
            if !has_failed_over && verdicts == ["verified"; 3] && result["index"].as_u64() > Some(100) {
                let leader = cluster.queue(Node(1), &name).unwrap()["leader"].as_str().unwrap().to_owned();
                let path = format!("/api/nodes/{leader}/drain");
                client(&cluster).put::<serde_json::Value>(&path, &json!({})).unwrap();
                has_failed_over = true;
            }
        }
    });
}

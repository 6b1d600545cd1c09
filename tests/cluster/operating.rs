//! Status, queues, users and metrics, as operators and their programs see them.

use std::collections::BTreeSet;

use serde_json::Value;
use warren_tests::processes::{Cluster, Node, eventually, warren};

#[test]
fn nodes_queues_and_metrics_are_reported() {
    let cluster = Cluster::start(3);
    let output = cluster.bench(Node(1), "--publishers 3 --consumers 0 --messages 300 --queues 3 --keep");
    assert!(output.status.success(), "{output:?}");

    let output = cluster.cli(Node(2), &["queues", "--json"]);
    let queues: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(queues.len(), 3);
    let keys: BTreeSet<&str> = queues[0].as_object().unwrap().keys().map(String::as_str).collect();
    let expected = [
        "name",
        "vhost",
        "id",
        "mode",
        "leader",
        "mirrors",
        "in_sync",
        "epoch",
        "state",
        "why",
        "ready",
        "unacked",
        "consumers",
        "bytes",
        "rates",
        "backlog",
        "min_in_sync",
        "type",
    ];
    assert_eq!(keys, BTreeSet::from(expected));
    let leaders: BTreeSet<&str> = queues.iter().map(|queue| queue["leader"].as_str().unwrap()).collect();
    assert_eq!(leaders.len(), 3, "leaders are spread: {leaders:?}");

    eventually("all messages counted by every node", || {
        for number in 1..=3 {
            let queues = cluster.json(Node(number), "/api/queues")?;
            let ready: u64 = queues.as_array().unwrap().iter().filter_map(|queue| queue["ready"].as_u64()).sum();
            if ready != 300 {
                return Err(format!("node-{number} reports {ready}"));
            }
        }
        Ok(())
    });
    for (args, expected) in [(vec!["status"], "node-3"), (vec!["queues"], "3 of 3")] {
        cluster.await_output(Node(1), &args, expected);
    }
    for line in ["warren_serving 1", "warren_links_up 2", "warren_queues_led 1", "warren_messages_ready 100"] {
        cluster.await_metric(Node(1), line);
    }
}

#[test]
fn users_and_vhosts_are_cluster_wide() {
    let cluster = Cluster::start(3);
    for args in [
        vec!["user", "add", "amy", "secret", "--tags", "monitoring"],
        vec!["vhost", "add", "shop"],
        vec!["permissions", "set", "amy", "--vhost", "shop"],
    ] {
        let output = cluster.cli(Node(1), &args);
        assert!(output.status.success(), "{args:?}: {output:?}");
    }
    let address = cluster.setting(Node(3), "amqp", "listen");
    let uri = format!("amqp://amy:secret@{address}/shop");
    let output = warren(&["bench", "--uri", &uri, "--messages", "10"]);
    assert!(output.status.success(), "{output:?}");
    let elsewhere = format!("amqp://amy:secret@{address}");
    assert!(!warren(&["bench", "--uri", &elsewhere, "--messages", "10"]).status.success(), "vhost / is not amy's");
    let url = cluster.http(Node(2));
    let asked = warren(&["status", "--node", &url, "--username", "amy", "--password", "secret"]);
    assert!(asked.status.success(), "{asked:?}");
    let refused = warren(&["vhost", "add", "x", "--node", &url, "--username", "amy", "--password", "secret"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("needs the tag administrator"), "{refused:?}");
    assert_eq!(refused.status.code(), Some(1));
    let promoted = cluster.cli(Node(1), &["user", "tags", "amy", "administrator", "--json"]);
    let result: Value = serde_json::from_slice(&promoted.stdout).unwrap();
    let removed = ["tag 'monitoring' of user 'amy'"];
    assert_eq!(
        result,
        serde_json::json!({"done": true, "says": ["tags of user amy: administrator"], "removed": removed})
    );
    let allowed = warren(&["vhost", "add", "x", "--node", &url, "--username", "amy", "--password", "secret"]);
    assert!(allowed.status.success(), "{allowed:?}");
    let unknown = cluster.cli(Node(1), &["permissions", "set", "eve"]);
    assert!(String::from_utf8_lossy(&unknown.stderr).contains("or the user does not exist"), "{unknown:?}");
    let unreachable = warren(&["status", "--node", "http://127.0.0.1:1", "--json"]);
    assert_eq!(unreachable.status.code(), Some(3), "{unreachable:?}");
    assert_eq!(serde_json::from_slice::<Value>(&unreachable.stderr).unwrap()["error"], "unreachable");
    let unset = cluster.cli(Node(1), &["user", "add", "eve", ""]);
    assert_eq!(unset.status.code(), Some(2), "{unset:?}");
    let wrong = warren(&["status", "--node", &url, "--username", "amy", "--password", "wrong"]);
    assert!(!wrong.status.success());
    let output = cluster.cli(Node(2), &["user", "delete", "amy"]);
    assert!(output.status.success(), "{output:?}");
    assert!(!warren(&["bench", "--uri", &uri, "--messages", "10"]).status.success(), "amy is gone");
}

//! The policy file of running nodes.

use std::fs;
use std::path::PathBuf;

use warren_tests::processes::{Cluster, Node, eventually};

fn policy(name: &str, replicas: usize) -> String {
    format!(
        "[[policy]]\nname = {name:?}\npattern = \"^kept\"\nmode = \"mirror\"\nmirror = {{ replicas = {replicas}, min-in-sync = 1 }}\n"
    )
}

#[test]
fn the_file_is_applied_once_and_again_when_it_changes() {
    let cluster = Cluster::start_with_policies(3, &policy("first", 3));
    let file = PathBuf::from(cluster.path()).join("policy.toml");
    let first = cluster.await_policy(Node(1), "first");
    assert_eq!(first, 1, "three nodes with the same file apply it once");
    fs::write(&file, policy("second", 2)).unwrap();
    let second = cluster.await_policy(Node(3), "second");
    assert_eq!(second, 2);
    fs::write(&file, "[[policy]]\nname = 1\n").unwrap();
    for node in [1, 2, 3].map(Node) {
        cluster.await_log(node, "the policy file has errors");
    }
    eventually("three alarms and the metric", || {
        let nodes = cluster.json(Node(1), "/api/nodes")?;
        let alarms = nodes["nodes"].as_array().into_iter().flatten().flat_map(|node| node["alarms"].as_array());
        let raised = alarms.flatten().filter(|alarm| {
            alarm.as_str().is_some_and(|alarm| alarm.starts_with("policy-file: ") && alarm.contains("policy.toml:1:1"))
        });
        let metrics = cluster.get(Node(2), "/metrics")?;
        let in_force = metrics.contains("warren_policy_file_in_force 0");
        if raised.count() == 3 && in_force { Ok(()) } else { Err(nodes.to_string()) }
    });
    assert_eq!(cluster.await_policy(Node(2), "second"), second);
}

#[test]
fn policies_are_applied_listed_and_explained_by_command() {
    let cluster = Cluster::start(3);
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("p.toml");
    fs::write(&file, policy("two", 2)).unwrap();
    let output = cluster.cli(Node(1), &["policy", "apply", file.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    let listed = cluster.cli(Node(2), &["policy", "list"]);
    assert!(String::from_utf8_lossy(&listed.stdout).contains("two"), "{listed:?}");
    let explained = cluster.cli(Node(3), &["policy", "explain", "kept-1"]);
    let text = String::from_utf8_lossy(&explained.stdout).into_owned();
    assert!(text.contains("two: matches by") && text.contains("Policy 'two' applies"), "{text}");
    fs::write(&file, "[[policy]]\nname = \"x\"\npattern = \"\"\nmode = \"multi-active\"\n").unwrap();
    let refused = cluster.cli(Node(1), &["policy", "apply", file.to_str().unwrap()]);
    assert!(!refused.status.success());
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(text.contains("p.toml:1:1: policy[0].multi-active: `multi-active`: is missing"), "{text}");
}

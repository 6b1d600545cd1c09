//! Cluster formation, membership changes, and the rejection of foreign data directories.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use warren_tests::processes::{Cluster, Node, eventually, program, warren};

#[test]
fn three_nodes_form_a_cluster_with_one_leader() {
    let cluster = Cluster::start(3);
    for number in 1..=3 {
        let view = cluster.await_alive(Node(number), 3);
        assert_eq!(view["answered_by"], format!("node-{number}"));
        let nodes = view["nodes"].as_array().unwrap();
        let leaders: Vec<_> = nodes.iter().filter(|node| node["raft"] == "leader").collect();
        assert_eq!(leaders.len(), 1, "{view}");
        assert_eq!(leaders[0]["name"], view["raft_leader"]);
    }
    assert!(cluster.down(), "a clean stop");
    assert!(cluster.pid(Node(1)).is_none(), "a stopped node leaves no pid file");
}

#[test]
fn a_node_joins_and_is_forgotten_when_it_is_dead() {
    let cluster = Cluster::start(3);
    cluster.up(&["--nodes", "4", "--amqp-port", "0", "--http-port", "0"]);
    cluster.await_alive(Node(1), 4);
    let refused = cluster.cli(Node(1), &["node", "forget", "node-4"]);
    assert!(!refused.status.success(), "a live node is not forgotten: {refused:?}");
    cluster.kill(Node(4));
    cluster.await_alive(Node(1), 3);
    cluster.await_success(Node(1), &["node", "forget", "node-4"]);
    let view = cluster.await_alive(Node(2), 3);
    assert_eq!(view["nodes"].as_array().unwrap().len(), 3, "{view}");
    let output = cluster.cli(Node(1), &["node", "forget", "node-9"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("no node 'node-9'"), "{output:?}");
}

#[test]
fn data_of_another_cluster_is_refused_with_a_clear_error() {
    let one = Cluster::start(3);
    let other = Cluster::start(3);
    assert!(one.down() && other.down());
    let mine = one.node_path(Node(3)).join("data");
    let theirs = other.node_path(Node(3)).join("data");
    replace(&mine, &theirs);
    let output = warren(&["cluster", "up", "--detach", "--data", one.path()]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && stderr.contains("belongs to cluster"), "{stderr}");
    assert!(one.pid(Node(1)).is_none(), "nodes that came up are stopped again");
}

#[test]
fn data_of_another_node_is_refused_with_a_clear_error() {
    let cluster = Cluster::start(2);
    assert!(cluster.down());
    let first = cluster.node_path(Node(1)).join("data");
    let second = cluster.node_path(Node(2)).join("data");
    replace(&second, &first);
    let output = cluster.server(Node(2)).stderr(Stdio::piped()).output().unwrap();
    assert!(!output.status.success());
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("node-1"), "{stderr}");
}

#[test]
fn a_configuration_error_is_reported_with_its_line() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bad.toml");
    std::fs::write(&file, "[amqp]\nheartbeat = \"soon\"\n").unwrap();
    let file = file.to_str().unwrap();
    for args in [vec!["config", "check", file], vec!["server", "--config", file]] {
        let output = warren(&args);
        assert!(!output.status.success());
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.contains(&format!("{file}:2:1: amqp.heartbeat: ")), "{stderr}");
    }
}

/// Uses deploy/warren.toml as it is, except for its ports and its directory.
#[test]
fn the_sample_configuration_runs_a_single_node_cluster() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/warren.toml");
    let directory = tempfile::tempdir().unwrap();
    // No other program listens at this address, so these ports are still free when the node starts.
    let free = [(); 4].map(|()| TcpListener::bind("127.0.0.5:0").unwrap());
    let mut free = free.map(|listener| listener.local_addr().unwrap()).into_iter();
    let listeners = ["amqp", "http", "peer", "membership"].map(|section| {
        let free = free.next().unwrap();
        (format!("{section}.listen={free}"), free)
    });
    let mut command = Command::new(program());
    command.args(["server", "--config"]).arg(sample).stderr(Stdio::null());
    command.arg("--set").arg(format!("node.data={}", directory.path().display()));
    for (setting, _) in &listeners {
        command.args(["--set", setting]);
    }
    let mut node = command.spawn().unwrap();
    let uri = format!("amqp://guest:guest@{}", listeners[0].1);
    let served = eventually("serving", || {
        if let Some(status) = node.try_wait().unwrap() {
            return Ok(Err(status));
        }
        let output = warren(&["bench", "--uri", &uri, "--messages", "10"]);
        if output.status.success() { Ok(Ok(())) } else { Err(format!("{output:?}")) }
    });
    node.kill().unwrap();
    node.wait().unwrap();
    served.unwrap();
}

#[test]
fn an_invalid_policy_file_creates_no_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let policy = directory.path().join("policy.toml");
    let data = directory.path().join("cluster");
    std::fs::write(&policy, "[[policy]]\nname = \"no-pattern\"\n").unwrap();
    let policy_arg = policy.to_str().unwrap();
    let data_arg = data.to_str().unwrap();
    let ports = ["--amqp-port", "0", "--http-port", "0"];
    let output =
        warren(&[&["cluster", "up", "--detach", "--data", data_arg, "--policy", policy_arg][..], &ports].concat());
    let was_created = data.exists();
    if was_created {
        let _ = warren(&["cluster", "down", "--data", data_arg]);
    }
    assert_eq!((output.status.code(), was_created), (Some(1), false), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("the policy file is not valid"), "{output:?}");
}

/// Replaces a data directory with a copy of another.
fn replace(directory: &Path, by: &Path) {
    std::fs::remove_dir_all(directory).unwrap();
    assert!(Command::new("cp").arg("-r").args([by, directory]).status().unwrap().success());
}

//! Replicas move to nodes that join, and off nodes that leave or stay down.

use rustix::process::{Signal, kill_process};
use serde_json::Value;
use warren_tests::processes::{Cluster, Node, eventually};

const QUEUES: u64 = 8;
const MESSAGES: u64 = 3_200;

/// Declares the queues and leaves 400 KiB of messages in each.
fn fill(cluster: &Cluster) {
    let load = format!("--publishers {QUEUES} --queues {QUEUES} --messages {MESSAGES} --size 1024 --window 50");
    let output = cluster.bench(Node(1), &format!("--consumers 0 --keep {load}"));
    assert!(output.status.success(), "{output:?}");
}

fn expect(cluster: &Cluster, node: Node, command: &str, succeeds: bool, text: &str) {
    let output = cluster.cli(node, &command.split(' ').collect::<Vec<_>>());
    let succeeded = output.status.success();
    let output = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(succeeded == succeeds && output.contains(text), "{command}: {output}");
}

fn add_fourth_node(cluster: &Cluster, options: &[&str]) {
    cluster.up(&[&["--nodes", "4", "--amqp-port", "0", "--http-port", "0"], options].concat());
    (1..=4).for_each(|node| drop(cluster.await_alive(Node(node), 4)));
}

/// Waits until no move is active, the nodes have these numbers of replicas, and every queue is in sync on
/// three nodes with all its messages.
fn await_replicas(cluster: &Cluster, node: Node, expected: &[u64]) -> Value {
    eventually(&format!("{expected:?} replicas"), || {
        let view = cluster.json(node, "/api/balance")?;
        let queues = cluster.json(node, "/api/queues")?;
        let replicas = view["nodes"].as_array().unwrap().iter().map(|node| node["replicas"].as_u64().unwrap());
        let is_complete =
            |queue: &&Value| queue["in_sync"].as_array().unwrap().len() == 3 && queue["ready"] == MESSAGES / QUEUES;
        let is_settled = replicas.eq(expected.iter().copied())
            && view["moves"] == Value::Array(Vec::new())
            && view["rebalance"]["state"] != "running"
            && queues.as_array().unwrap().iter().filter(is_complete).count() as u64 == QUEUES;
        if is_settled { Ok(view) } else { Err(format!("{view} {queues}")) }
    })
}

/// Waits until the samples include all messages and no traffic. Uneven traffic would make further leaders trade places.
fn await_no_traffic(cluster: &Cluster, node: Node) {
    eventually("samples without traffic", || {
        let view = cluster.json(node, "/api/balance")?;
        let nodes = view["nodes"].as_array().unwrap();
        let has_all_messages = nodes[0]["bytes"].as_u64().unwrap() >= MESSAGES * 1024;
        let is_idle = nodes.iter().all(|node| node["rate"] == 0);
        if has_all_messages && is_idle { Ok(()) } else { Err(view.to_string()) }
    });
}

fn controller(cluster: &Cluster) -> Node {
    cluster.named(cluster.await_alive(Node(4), 4)["raft_leader"].as_str().unwrap())
}

#[test]
fn a_rebalance_outlives_the_controller_and_a_node_is_decommissioned() {
    let mut cluster = Cluster::start(3);
    fill(&cluster);
    expect(&cluster, Node(1), "node decommission node-3", false, "needs 3 replicas, but only 2 remaining nodes");
    add_fourth_node(&cluster, &[]);
    assert!(cluster.await_output(Node(1), &["status"], "imbalance: replicas 100%, leaders 100%").status.success());
    await_no_traffic(&cluster, Node(1));
    expect(&cluster, Node(1), "queues rebalance --dry-run", true, "6 replicas and 2 leaders to move");

    // At this bandwidth, each node completes one read at most.
    expect(&cluster, Node(4), "queues rebalance --bandwidth 10 --timeout 2s", false, "the rebalance continues");
    let killed = controller(&cluster);
    cluster.kill(killed);
    cluster.restart(killed);
    assert!(cluster.await_output(Node(4), &["status"], "rebalancing: moved").status.success());
    expect(&cluster, Node(4), "queues rebalance --cancel", true, "cancelled");

    expect(&cluster, Node(4), "queues rebalance --bandwidth 200KiB --timeout 0s", false, "the rebalance continues");
    let killed = controller(&cluster);
    cluster.kill(killed);
    cluster.restart(killed);
    let view = await_replicas(&cluster, Node(4), &[6; 4]);
    assert_eq!(view["rebalance"]["state"], "completed");
    assert!(view["nodes"].as_array().unwrap().iter().all(|node| node["leaders"] == 2), "{view}");
    assert!(cluster.get(Node(4), "/metrics").unwrap().contains("warren_cluster_imbalance{measure=\"replicas\"} 0"));

    let leaving = controller(&cluster);
    let mut staying = (1..=4).map(Node).filter(|node| *node != leaving);
    let asked = staying.next().unwrap();
    expect(&cluster, asked, &format!("node decommission node-{} --timeout 1m", leaving.0), true, "is removed");
    await_replicas(&cluster, asked, &[8; 3]);
    // All three vote, so the catalog survives the loss of one.
    cluster.kill(staying.next().unwrap());
    cluster.await_success(asked, &["vhost", "add", "more"]);
}

#[test]
fn replicas_move_to_a_new_node_and_off_a_dead_one_automatically() {
    let options = ["balancing.automatic=true", "balancing.delay=1s", "balancing.rebuild-after=3s"];
    let options: Vec<&str> = options.into_iter().flat_map(|option| ["--set", option]).collect();
    let cluster = Cluster::start_with(3, &options);
    fill(&cluster);
    add_fourth_node(&cluster, &options);
    assert_eq!(await_replicas(&cluster, Node(1), &[6; 4])["rebalance"]["automatic"], true);
    cluster.kill(Node(2));
    assert_eq!(await_replicas(&cluster, Node(1), &[8, 0, 8, 8])["lost"][0], "node-2");
}

/// Raft sends nothing to a removed node, and the leader that the node remembers may have stepped down.
#[test]
fn a_node_that_was_removed_in_its_absence_stops() {
    let mut cluster = Cluster::start(3);
    add_fourth_node(&cluster, &[]);
    let leader = controller(&cluster);
    let pid = cluster.pid(Node(4)).unwrap();
    kill_process(pid, Signal::STOP).unwrap();
    cluster.await_success(Node(1), &["node", "delete", "node-4"]);
    cluster.kill(leader);
    cluster.restart(leader);
    kill_process(pid, Signal::CONT).unwrap();
    eventually("stopped", || cluster.pid(Node(4)).map_or(Ok(()), |_| Err("still running".to_owned())));

    cluster.kill(leader);
    let mut returned = cluster.server(Node(4)).spawn().unwrap();
    let status = eventually("refused", || returned.try_wait().unwrap().ok_or_else(|| "still running".to_owned()));
    let log = std::fs::read_to_string(cluster.node_path(Node(4)).join("log")).unwrap();
    assert!(!status.success() && log.contains("is obsolete"), "{log}");
}

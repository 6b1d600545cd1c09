//! Without a majority, the remaining nodes report the outage on every interface, and name the nodes to start.

use serde_json::Value;
use warren_tests::processes::{Cluster, Node, eventually};

use crate::restarting::fill;

/// Whether the text says that two of three nodes are down, and that starting either of them helps.
fn names_missing_nodes(text: &str) -> bool {
    text.contains("2 of 3 nodes are down") && text.contains("start node-2 or node-3")
}

#[test]
fn a_node_without_a_majority_reports_the_outage() {
    let cluster = Cluster::start(3);
    fill(&cluster, Node(1), "100");
    cluster.kill(Node(2));
    cluster.kill(Node(3));
    eventually("unhealthy", || match cluster.get(Node(1), "/health") {
        Err(text) if names_missing_nodes(&text) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let ready = cluster.get(Node(1), "/health/ready").unwrap_err();
    assert!(ready.starts_with("503"), "{ready}");
    let status = cluster.cli(Node(1), &["status"]);
    assert_eq!(status.status.code(), Some(0), "only --strict checks health");
    assert!(names_missing_nodes(&String::from_utf8_lossy(&status.stdout)), "{status:?}");
    let strict = cluster.cli(Node(1), &["status", "--strict"]);
    assert_eq!(strict.status.code(), Some(1), "{strict:?}");
    assert!(String::from_utf8_lossy(&strict.stdout).contains("problem: node-1 is unavailable"), "{strict:?}");
    let queues = cluster.json(Node(1), "/api/queues").unwrap();
    assert_eq!(queues[0]["state"], "down");
    assert!(names_missing_nodes(queues[0]["why"].as_str().unwrap()), "{queues}");
    assert_eq!((&queues[0]["in_sync"], &queues[0]["ready"]), (&serde_json::json!(["node-1"]), &Value::from(100)));
    for line in ["warren_cluster_queues_down 1", "warren_serving 0"] {
        cluster.await_metric(Node(1), line);
    }
    let refused = cluster.cli(Node(1), &["vhost", "add", "v", "--json"]);
    assert_eq!(refused.status.code(), Some(3), "the error is retryable: {refused:?}");
    let error: Value = serde_json::from_slice(&refused.stderr).unwrap();
    assert_eq!(error["error"], "unavailable");
    assert!(names_missing_nodes(error["reason"].as_str().unwrap()), "{error}");
}

/// This happens after a power cut, or if an orchestrator starts each node only when the one before
/// is ready.
#[test]
fn the_first_restarted_node_is_ready_and_names_the_missing_nodes() {
    let mut cluster = Cluster::start(3);
    fill(&cluster, Node(1), "100");
    assert!(cluster.down());
    let mut first = cluster.server(Node(1)).spawn().unwrap();
    eventually("ready", || cluster.get(Node(1), "/health/ready"));
    eventually("missing nodes reported", || match cluster.cli(Node(1), &["status"]) {
        output if names_missing_nodes(&String::from_utf8_lossy(&output.stdout)) => Ok(()),
        output => Err(format!("{output:?}")),
    });
    let health = cluster.get(Node(1), "/health").unwrap_err();
    assert!(health.starts_with("503") && names_missing_nodes(&health), "{health}");
    assert_eq!(cluster.json(Node(1), "/api/queues").unwrap()[0]["state"], "down");
    cluster.restart(Node(2));
    eventually("healthy", || cluster.get(Node(1), "/health"));
    assert!(cluster.down());
    first.wait().unwrap();
}

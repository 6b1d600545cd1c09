//! Integrity incidents in a cluster.

use std::fs;

use warren_tests::processes::{Cluster, Node, eventually};

fn await_strict(cluster: &Cluster, is_healthy: bool) {
    eventually("the expected result of `status --strict`", || {
        let output = cluster.cli(Node(1), &["status", "--strict"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let has_incident = text.contains("problem: node-2 has an alarm: incidents: skipped-data");
        if (output.status.success(), has_incident) == (is_healthy, !is_healthy) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn an_incident_fails_the_status_of_other_nodes_across_restarts_until_it_is_acknowledged() {
    let mut cluster = Cluster::start(3);
    let file = std::path::Path::new(&cluster.setting(Node(2), "node", "data")).join("incidents.json");
    let file = cluster.node_path(Node(2)).join(file);
    cluster.kill(Node(2));
    fs::write(&file, "unreadable").unwrap();
    cluster.restart(Node(2));
    await_strict(&cluster, false);
    let incident = eventually("the incident on node-3", || {
        let view = cluster.json(Node(3), "/api/incidents")?;
        view["incidents"].get(0).cloned().ok_or_else(|| view.to_string())
    });
    let id = incident["id"].as_str().unwrap();
    let is_stored = || fs::read_to_string(&file).unwrap().contains(id);
    eventually("stored", || is_stored().then_some(()).ok_or_else(String::new));

    cluster.kill(Node(2));
    cluster.restart(Node(2));
    cluster.await_output(Node(3), &["incidents", "list"], id);
    await_strict(&cluster, false);

    let output = cluster.cli(Node(3), &["incidents", "acknowledge", "--all"]);
    assert!(output.status.success(), "{output:?}");
    await_strict(&cluster, true);
    assert!(!is_stored());
    cluster.await_log(Node(3), &format!("DELETE /api/incidents/{id}"));
}

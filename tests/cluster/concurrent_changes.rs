//! Concurrent changes of the catalog through different nodes. No acknowledged change may vanish.

use std::sync::Barrier;
use std::thread::scope;

use serde_json::{Value, json};
use warren_tests::processes::{Cluster, Node};

/// Sends the requests at the same time, spread over three nodes. All must succeed.
fn race(cluster: &Cluster, requests: &[(&str, String, Value)]) {
    let barrier = &Barrier::new(requests.len());
    scope(|threads| {
        for (nth, (method, path, body)) in requests.iter().enumerate() {
            threads.spawn(move || {
                barrier.wait();
                cluster.request(Node(nth % 3 + 1), method, &format!("/api/{path}"), &body.to_string()).unwrap();
            });
        }
    });
}

fn policy(name: &str) -> Value {
    json!({"vhost": "/", "name": name, "pattern": format!("^{name}$"), "definition": {"max-length": 1}})
}

#[test]
fn concurrent_changes_of_one_object_or_of_the_policies_all_take_effect() {
    let cluster = Cluster::start(3);
    let get = |path: &str| cluster.json(Node(1), &format!("/api/{path}")).unwrap();
    let set = |nth| ("PUT", format!("policies/%2F/set{nth}"), policy(&format!("set{nth}")));
    let import = |nth| {
        let policies = [policy("shared"), policy(&format!("imported{nth}"))];
        ("POST", "definitions".to_owned(), json!({"vhosts": [{"name": format!("v{nth}")}], "policies": policies}))
    };
    race(&cluster, &(0..12).flat_map(|nth| [set(nth), import(nth)]).collect::<Vec<_>>());
    assert_eq!(get("definitions")["policies"].as_array().unwrap().len(), 25);

    for nth in 0..5 {
        race(&cluster, &[("PUT", format!("users/u{nth}"), json!({"password": "old", "tags": ""}))]);
        let old_hash = get(&format!("users/u{nth}"))["password_hash"].clone();
        let requests = [
            ("PUT", format!("vhost-limits/v{nth}/max-queues"), json!({"value": 1})),
            ("PUT", format!("vhost-limits/v{nth}/max-connections"), json!({"value": 2})),
            ("PUT", format!("user-limits/u{nth}/max-channels"), json!({"value": 3})),
            ("PUT", format!("user-limits/u{nth}/max-connections"), json!({"value": 4})),
            ("PUT", format!("users/u{nth}"), json!({"create": false, "password": "new"})),
            ("PUT", format!("users/u{nth}"), json!({"create": false, "tags": "monitoring"})),
            ("PUT", format!("vhosts/v{nth}"), json!({"description": "text", "keep": ["tags"]})),
            ("PUT", format!("vhosts/v{nth}"), json!({"tags": "tag", "keep": ["description"]})),
            ("POST", format!("vhosts/v{nth}/deletion/protection"), json!({})),
        ];
        race(&cluster, &requests);
        let user = get(&format!("users/u{nth}"));
        let vhost = get(&format!("vhosts/v{nth}"));
        assert_eq!(get(&format!("vhost-limits/v{nth}"))[0]["value"], json!({"max-queues": 1, "max-connections": 2}));
        assert_eq!(user["limits"], json!({"max-channels": 3, "max-connections": 4}));
        assert_eq!(user["tags"], json!(["monitoring"]));
        assert_ne!(user["password_hash"], old_hash);
        let metadata = json!([vhost["description"], vhost["tags"], vhost["protected_from_deletion"]]);
        assert_eq!(metadata, json!(["text", ["tag"], true]));
    }
}

#[test]
fn three_nodes_start_with_one_definitions_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("definitions.json");
    let definitions = json!({
        "users": [{"name": "guest", "password": "guest", "tags": "administrator"}],
        "vhosts": [{"name": "/", "limits": {"max-queues": 9}}],
        "permissions": [{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
        "policies": [policy("imported")],
    });
    std::fs::write(&file, definitions.to_string()).unwrap();
    let setting = format!("cluster.definitions={}", file.display());
    let cluster = Cluster::start_with(3, &["--set", &setting, "--set", "cluster.import-definitions=every-start"]);
    for node in [1, 2, 3].map(Node) {
        assert_eq!(cluster.await_policy(node, "imported"), 1);
    }
}

//! Imports RabbitMQ's definitions into an in-memory cluster, and exports them again.

use serde_json::{Value, json};
use warren_broker::ports::CatalogAccess;
use warren_catalog::Command;
use warren_http_client::model::Imported;
use warren_service::testing::FakeCluster;

use crate::{Import, attach_native_policies, export, load};

fn broker() -> Value {
    let policy = |name: &str, definition: Value| json!({"vhost": "shop", "name": name, "pattern": "^orders", "apply-to": "queues", "priority": 1, "definition": definition});
    json!({
        "rabbit_version": "3.10.8", "rabbitmq_version": "3.10.8",
        "users": [
            {"name": "alice", "password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR",
             "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": ["monitoring"], "limits": {"max-channels": 7}},
            {"name": "robot", "password_hash": "", "hashing_algorithm": "rabbit_password_hashing_sha256", "tags": [], "limits": {}},
        ],
        "vhosts": [{"name": "shop"}],
        "permissions": [{"user": "alice", "vhost": "shop", "configure": "", "write": ".*", "read": "^o"}],
        "topic_permissions": [{"user": "alice", "vhost": "shop", "exchange": "events", "write": "^a", "read": ".*"}],
        "parameters": [
            {"component": "vhost-limits", "vhost": "shop", "name": "limits", "value": {"max-queues": 3}},
            {"component": "operator_policy", "vhost": "shop", "name": "cap",
             "value": {"pattern": "", "apply-to": "queues", "priority": 0, "definition": {"max-length": 9}}},
        ],
        "global_parameters": [{"name": "cluster_name", "value": "rabbit@old"}],
        "policies": [policy("ha", json!({"ha-mode": "exactly", "ha-params": 2, "ha-sync-mode": "automatic"}))],
        "queues": [
            {"name": "orders", "vhost": "shop", "durable": true, "auto_delete": false, "arguments": {"x-queue-mode": "lazy", "x-max-length": 5}},
            {"name": "orders.q", "vhost": "shop", "durable": true, "auto_delete": false, "arguments": {"x-queue-type": "quorum"}},
        ],
        "exchanges": [{"name": "events", "vhost": "shop", "type": "topic", "durable": true, "auto_delete": false, "internal": false, "arguments": {}}],
        "bindings": [{"source": "events", "vhost": "shop", "destination": "orders", "destination_type": "queue", "routing_key": "a.#", "arguments": {}}],
    })
}

async fn import(cluster: &FakeCluster, definitions: &Value) -> Imported {
    load(cluster, serde_json::to_string_pretty(definitions).unwrap()).await.unwrap()
}

/// Whether `whole` contains all of `part`, with lists in any order.
fn has(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(part)) => {
            part.iter().all(|(key, value)| whole.get(key).is_some_and(|found| has(found, value)))
        }
        (Value::Array(whole), Value::Array(part)) => part.iter().all(|row| whole.iter().any(|found| has(found, row))),
        _ => whole == part,
    }
}

#[tokio::test]
async fn a_rabbitmq_export_round_trips() {
    let cluster = FakeCluster::new();
    let mut given = broker();
    let report = import(&cluster, &given).await;
    assert_eq!(report.mistakes, []);
    let notes: Vec<String> = report.notes.iter().map(ToString::to_string).collect();
    for about in [
        "policies[0]: `ha-mode`: replicas on up to 2 nodes",
        "policies[0]: `ha-sync-mode`",
        "queues[0]: `x-queue-mode`",
    ] {
        assert!(notes.iter().any(|note| note.contains(about)), "{about}: {notes:#?}");
    }
    let exported = export(&cluster.catalog(), "fake", "3.13.7", None);
    // The cluster keeps its own name and version.
    given
        .as_object_mut()
        .unwrap()
        .retain(|key, _| !["global_parameters", "rabbit_version", "rabbitmq_version"].contains(&&**key));
    for (kind, rows) in given.as_object().unwrap() {
        assert!(has(&exported[kind], rows), "{kind}: {:#}\n{rows:#}", exported[kind]);
    }
    assert_eq!(import(&cluster, &given).await.changes, 0);
    assert_eq!(import(&cluster, &exported).await.changes, 0);
}

#[tokio::test]
async fn all_errors_are_reported_and_nothing_is_changed() {
    let cluster = FakeCluster::new();
    let mut given = broker();
    given["queues"][1]["arguments"]["x-max-length"] = json!(-1);
    given["bindings"][0]["vhost"] = json!("nowhere");
    given["users"][0]["hashing_algorithm"] = json!("rabbit_password_hashing_bcrypt");
    given["policies"][0]["definition"]["ha-mode"] = json!("some");
    let text = serde_json::to_string_pretty(&given).unwrap();
    let complaint = load(&cluster, text.clone()).await.unwrap_err().to_string();
    let lines: Vec<&str> = complaint.lines().collect();
    for place in ["users[0]", "policies[0]", "queues[1]", "bindings[0]"] {
        let line = lines.iter().find(|line| line.contains(place)).unwrap_or_else(|| panic!("{place}: {complaint}"));
        let number: usize = line.split(':').next().unwrap().parse().unwrap();
        assert!(text.lines().nth(number - 1).unwrap().trim() == "{", "{line}");
    }
    assert!(complaint.contains("rabbit_password_hashing_bcrypt"), "{complaint}");
    assert!(cluster.catalog().vhost("shop").is_err());
    // Every valid entry can be imported nevertheless.
    let plan = Import::prepare(&cluster, text, None).await.unwrap();
    plan.apply(&cluster, "guest").await.unwrap();
    assert!(cluster.catalog().queue_named("shop", "orders").is_ok());
    assert!(cluster.catalog().queue_named("shop", "orders.q").is_err());
}

#[tokio::test]
async fn definitions_of_one_vhost_go_into_any() {
    let cluster = FakeCluster::new();
    import(&cluster, &broker()).await;
    let mut one = export(&cluster.catalog(), "fake", "3.13.7", Some("shop"));
    assert!(one.get("users").is_none() && one["original_vhost_name"] == "shop");
    one["policies"] = json!([]);
    let plan = Import::prepare(&cluster, one.to_string(), Some("/")).await.unwrap();
    assert_eq!(plan.report().mistakes, []);
    plan.apply(&cluster, "guest").await.unwrap();
    assert!(cluster.catalog().queue_named("/", "orders").is_ok());
}

/// RabbitMQ's keys cannot express some settings. A policy keeps them if it is read and written
/// back.
#[tokio::test]
async fn an_own_policy_survives_its_own_export() {
    let cluster = FakeCluster::new();
    let file = "[[policy]]\nname = \"safe\"\npattern = \".*\"\nmode = \"mirror\"\nmirror = { replicas = 3, min-in-sync = 2 }\n";
    let policies = warren_policy_file::parse(std::path::Path::new("p.toml"), file.to_owned()).unwrap().policies;
    cluster.agree(&Command::ApplyPolicies { revision: 1, policies: policies.clone() });
    let exported = export(&cluster.catalog(), "fake", "3.13.7", None);
    assert_eq!(exported["policies"][0]["definition"], json!({"ha-mode": "exactly", "ha-params": 3}));
    assert_eq!(import(&cluster, &exported).await.changes, 0);
    assert_eq!(cluster.catalog().policies().iter().cloned().collect::<Vec<_>>(), policies);
}

#[tokio::test]
async fn policies_of_a_file_are_restored_unchanged_in_a_new_cluster() {
    let file = r#"
        policy = [
            { name = "mirror", pattern = "^a", mode = "mirror", mirror = { replicas = 3, min-in-sync = 2 } },
            { name = "pair", pattern = "^b", mode = "primary-backup", primary-backup = { nodes = ["here", "b"] } },
            { name = "plain", pattern = "^c", definition = { max-length = 5 } },
        ]"#;
    let policies = warren_policy_file::parse(std::path::Path::new("p.toml"), file.to_owned()).unwrap().policies;
    let (old, new) = (FakeCluster::new(), FakeCluster::new());
    old.agree(&Command::ApplyPolicies { revision: 1, policies: policies.clone() });
    let mut saved = export(&old.catalog(), "fake", "3.13.7", None);
    attach_native_policies(&old.catalog(), &mut saved);
    let is_native = |index: usize| saved["policies"][index].get("warren_policy").is_some();
    assert_eq!([0, 1, 2].map(is_native), [true, true, false]);

    for (key, value) in [("priority", json!(7)), ("warren_policy", json!("AAAA"))] {
        let mut edited = saved.clone();
        edited["policies"][0][key] = value;
        let error = load(&new, edited.to_string()).await.unwrap_err().to_string();
        assert!(error.contains("policies[0]: `warren_policy` does not match"), "{error}");
    }
    import(&new, &saved).await;
    assert_eq!(new.catalog().policies().iter().cloned().collect::<Vec<_>>(), policies);
    assert_eq!(import(&new, &saved).await.changes, 0);
}

#[tokio::test]
async fn an_export_is_importable_after_a_vhost_was_deleted() {
    // Version 7 keeps the policies of the vhost.
    for (version, policies_left) in [(7, 2), (8, 0)] {
        let cluster = FakeCluster::new();
        cluster.agree(&Command::RaiseVersion { to: version });
        import(&cluster, &broker()).await;
        cluster.agree(&Command::DeleteVhost { name: "shop".to_owned() });
        assert_eq!(cluster.catalog().policies().iter().count(), policies_left);
        let exported = export(&cluster.catalog(), "fake", "3.13.7", None);
        assert!(!exported.to_string().contains("shop"), "{exported}");
        let other = FakeCluster::new();
        other.agree(&Command::RaiseVersion { to: version });
        assert_eq!(import(&other, &exported).await.mistakes, []);
    }
}

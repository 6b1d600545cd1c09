//! Imports RabbitMQ's definitions into an in-memory cluster, and exports them again.

use serde_json::{Value, json};
use warren_broker::ports::CatalogAccess;
use warren_catalog::{Command, VERSION, Verb};
use warren_http_client::model::Imported;
use warren_service::globals;
use warren_service::testing::FakeCluster;

use crate::{Import, attach_native_policies, attach_warnings, export, load};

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
    // The cluster keeps its own version, and without catalog version 2 its name.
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
    given["users"][0]["limits"] = json!({"max-sessions": 1});
    given["policies"][0]["definition"]["ha-mode"] = json!("some");
    let text = serde_json::to_string_pretty(&given).unwrap();
    let complaint = load(&cluster, text.clone()).await.unwrap_err().to_string();
    let lines: Vec<&str> = complaint.lines().collect();
    for place in ["users[0]", "policies[0]", "queues[1]", "bindings[0]"] {
        let line = lines.iter().find(|line| line.contains(place)).unwrap_or_else(|| panic!("{place}: {complaint}"));
        let number: usize = line.split(':').next().unwrap().parse().unwrap();
        assert!(text.lines().nth(number - 1).unwrap().trim() == "{", "{line}");
    }
    assert!(complaint.contains("unknown limit 'max-sessions'"), "{complaint}");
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
    let old = FakeCluster::new();
    let new = FakeCluster::new();
    let policies: Vec<_> = policies.into_iter().map(|policy| policy.for_version(old.catalog().version())).collect();
    old.agree(&Command::ApplyPolicies { revision: 1, policies: policies.clone() });
    let mut saved = export(&old.catalog(), "fake", "3.13.7", None);
    attach_native_policies(&old.catalog(), &mut saved);
    let is_native = |index: usize| saved["policies"][index].get("warren_policy").is_some();
    assert_eq!([0, 1, 2].map(is_native), [true, true, false]);

    let mut edited = saved.clone();
    edited["policies"][0]["warren_policy"] = json!("AAAA");
    let error = load(&new, edited.to_string()).await.unwrap_err().to_string();
    assert!(error.contains("policies[0]: `warren_policy` is damaged"), "{error}");
    edited["policies"] = saved["policies"].clone();
    edited["policies"][1]["priority"] = json!(7);
    import(&new, &edited).await;
    assert_eq!(
        new.catalog().policies().iter().next(),
        Some(&warren_policy::Policy { priority: 7, ..policies[1].clone() })
    );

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

fn upgraded() -> FakeCluster {
    let cluster = FakeCluster::new();
    cluster.agree(&Command::RaiseVersion { to: VERSION });
    cluster
}

fn assert_notes(report: &Imported, expected: &[&str]) {
    let notes: Vec<String> = report.notes.iter().map(ToString::to_string).collect();
    for part in expected {
        assert!(notes.iter().any(|note| note.contains(part)), "{part}: {notes:#?}");
    }
}

fn exported(cluster: &FakeCluster) -> Value {
    export(&cluster.catalog(), "fake", "3.13.7", None)
}

/// RabbitMQ 3.10 or 4.2 imports each of these entries.
#[tokio::test]
async fn entries_that_rabbitmq_accepts_are_imported_or_skipped_with_a_note() {
    let cluster = upgraded();
    let queue = |name: &str, arguments: Value| json!({"name": name, "vhost": "v", "arguments": arguments});
    let exchange = |name: &str, kind: &str| json!({"name": name, "vhost": "v", "type": kind, "durable": null});
    let bind = |kind: &str, name: &str| json!({"source": "hash", "vhost": "v", "destination": name, "destination_type": kind, "routing_key": 5});
    let given = json!({
        "vhosts": ["v"],
        "global_parameters": [{"name": "cluster_name", "value": "shop"}, {"name": "internal_cluster_id", "value": "x"}],
        "queues": [
            queue("amq.mine", json!({})),
            {"name": "transient", "vhost": "v", "durable": false, "arguments": {"x-queue-type": "quorum"}},
            queue("q", json!({"x-queue-leader-locator": "least-leaders", "x-max-length-bytes": 1_u64 << 63})),
            {"name": "typed", "vhost": "v", "type": "quorum"},
        ],
        "exchanges": [
            exchange("", "direct"), exchange("amq.mine", "topic"), exchange("link", "x-federation-upstream"),
            exchange("hash", "x-consistent-hash"),
        ],
        "bindings": [bind("queue", "q"), bind("exchange", "")],
        "parameters": [{"component": "federation-upstream", "vhost": "v", "name": "u", "value": {"uri": "amqp://a?locale=en"}}],
        "Policies": [{"name": "p"}],
    });
    let report = load(&cluster, format!("\u{feff}{given}")).await.unwrap();
    assert_notes(
        &report,
        &[
            "queues[0]: skipped",
            "queues[1]: skipped",
            "queues[3]: `type` is ignored",
            "exchanges[1]: skipped",
            "exchanges[2]: skipped",
            "bindings[1]: skipped",
            "parameters[0]: the URI parameter `locale`",
            "Policies: ignored",
        ],
    );
    let expected = json!({
        "queues": [{"name": "q", "arguments": {"x-max-length-bytes": i64::MAX}}, {"name": "typed", "type": "classic"}],
        "exchanges": [{"name": "hash", "durable": true}],
        "bindings": [{"destination": "q", "routing_key": "5"}],
    });
    assert!(has(&exported(&cluster), &expected), "{:#}", exported(&cluster));
    assert_eq!(globals::cluster_name(&cluster), "shop");
    assert_eq!(import(&cluster, &given).await.changes, 0);
}

/// RabbitMQ 3.10 or 4.2 imports each of these entries, although none works as written.
#[tokio::test]
async fn defective_entries_are_corrected_or_skipped_with_a_warning() {
    let cluster = upgraded();
    let link = |component: &str, name: Value, value: Value| json!({"component": component, "vhost": "v", "name": name, "value": value});
    let shovel = |name: Value, more: Value| {
        let mut value = json!({"src-uri": "amqp://a", "src-queue": "q", "dest-uri": "amqp://a", "dest-queue": "r"});
        value.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        link("shovel", name, value)
    };
    let upstream = |name: &str, value: Value| link("federation-upstream", json!(name), value);
    let given = json!({
        "global_parameters": [{"name": "g"}, {"name": "cluster_name", "value": 5}],
        "vhosts": [{"name": "v", "default_queue_type": "foo"}],
        "policies": [{"vhost": "v", "name": null, "pattern": "", "priority": 1.5, "definition": {"max-length": 5}}],
        "exchanges": [
            {"vhost": "v", "type": "direct"},
            {"vhost": "v", "name": "x", "type": "headers", "arguments": {"alternate-exchange": 5}},
        ],
        "queues": [{"vhost": "v", "name": "q"}],
        "bindings": [
            {"vhost": "v", "destination": "q", "destination_type": "queue"},
            {"source": "x", "destination": "q", "destination_type": "queue"},
            {"vhost": "v", "source": "x", "destination": "q", "destination_type": "queue", "arguments": {"x-match": "foo"}},
        ],
        "parameters": [
            shovel(Value::Null, json!({})),
            shovel(json!("loop"), json!({"dest-queue": "q"})),
            shovel(json!("nowhere"), json!({"src-uri": []})),
            shovel(json!("amqp10"), json!({"src-protocol": "amqp10", "src-uri": "amqp://", "src-queue": null, "src-address": "q"})),
            upstream("hops", json!({"uri": "amqp://a", "max-hops": 0})),
            upstream("external", json!({"uri": "amqps://a?auth_mechanism=external"})),
            upstream("fraction", json!({"uri": "amqp://a", "expires": 1.5})),
            {"component": "vhost-limits", "vhost": "v", "value": {"max-queues": 7}},
        ],
    });
    let report = import(&cluster, &given).await;
    let expected = [
        ("global_parameters[0]", "skipped: `value` is missing"),
        ("global_parameters[1]", "skipped: `value` is 5"),
        ("vhosts[0]", "default_queue_type 'foo'"),
        ("policies[0]", "imported as the policy 'unnamed'"),
        ("policies[0]", "imported as 2"),
        ("exchanges[0]", "skipped: `name` is missing"),
        ("exchanges[1]", "without an alternate exchange"),
        ("bindings[0]", "skipped: `source` is missing"),
        ("bindings[1]", "skipped: `vhost` is missing"),
        ("bindings[2]", "skipped: Invalid x-match"),
        ("parameters[0]", "skipped: `name` is missing"),
        ("parameters[1]", "skipped shovel 'loop'"),
        ("parameters[2]", "at least one URI"),
        ("parameters[3]", "expected /queues/NAME"),
        ("parameters[4]", "max-hops"),
        ("parameters[5]", "external requires"),
        ("parameters[6]", "imported as 2"),
    ];
    assert_eq!(report.warnings.len(), expected.len(), "{:#?}", report.warnings);
    for (warning, (path, part)) in report.warnings.iter().zip(expected) {
        assert!(warning.path == path && warning.says.contains(part) && warning.line > 1, "{path}: {warning}");
    }
    let all = exported(&cluster);
    let expected = json!({
        "policies": [{"name": "unnamed", "priority": 2}],
        "exchanges": [{"name": "x"}],
        "queues": [{"name": "q", "type": "classic"}],
        "parameters": [{"name": "fraction", "value": {"expires": 2}}, {"value": {"max-queues": 7}}],
    });
    assert!(has(&all, &expected) && all["bindings"] == json!([]) && all["parameters"][2].is_null(), "{all:#}");
    assert_eq!(import(&cluster, &given).await.changes, 0);
    // RabbitMQ rejects a malformed URI too.
    let malformed = json!({"parameters": [upstream("u", json!({"uri": "http://a"}))]});
    assert!(load(&cluster, malformed.to_string()).await.is_err());
}

#[tokio::test]
async fn topic_permissions_without_an_exchange_still_restrict_the_user() {
    let cluster = upgraded();
    let given = json!({
        "users": [{"name": "u", "tags": []}],
        "topic_permissions": [
            {"user": "u", "vhost": "/", "write": "^own", "read": ""},
            {"user": "u", "vhost": "/", "exchange": "closed", "write": "^$", "read": ""},
        ],
        "exchanges": [{"vhost": "/", "name": "events", "type": "topic"}, {"vhost": "/", "name": "closed", "type": "topic"}],
    });
    assert_eq!(import(&cluster, &given).await.warnings[0].path, "topic_permissions[0]");
    let allows =
        |exchange, key| cluster.catalog().topic_permissions("u", "/", exchange).unwrap().allow(Verb::Write, key);
    assert!(allows("events", "own.a") && !allows("events", "other") && !allows("amq.topic", "other"));
    assert!(!allows("closed", "own.a"));
}

#[tokio::test]
async fn users_are_imported_in_all_of_rabbitmqs_forms() {
    let cluster = upgraded();
    let hash = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR";
    let mut given = json!({"users": [
        {"name": "old", "administrator": true, "password_hash": format!("{hash}\n"), "hashing_algorithm": "SHA-256"},
        {"name": "plain", "tags": "", "password": "secret", "password_hash": ""},
        {"name": "empty", "tags": "", "password": ""},
        {"name": "unusable", "tags": "", "password_hash": "Z3Vlc3Q="},
        {"name": "plugin", "tags": "", "password_hash": hash, "hashing_algorithm": "rabbit_password_hashing_pbkdf2"},
    ]});
    let warnings = import(&cluster, &given).await.warnings;
    assert!(warnings[0].says.contains("user 'unusable' has no password"), "{warnings:?}");
    assert!(warnings[1].says.contains("user 'plugin' has no password"), "{warnings:?}");
    let expected = json!({"users": [
        {"name": "old", "tags": ["administrator"], "password_hash": hash},
        {"name": "plain", "hashing_algorithm": "warren_argon2id"},
        {"name": "empty", "password_hash": ""},
        {"name": "unusable", "password_hash": ""},
    ]});
    assert!(has(&exported(&cluster), &expected), "{:#}", exported(&cluster));
    given["users"][0]["password_hash"] = json!("Z3Vlc3Q=");
    assert_eq!(import(&cluster, &given).await.changes, 0);
    given["users"][1]["password"] = json!("changed");
    assert_eq!(import(&cluster, &given).await.changes, 1);
}

#[tokio::test]
async fn patterns_keep_the_meaning_of_the_broker_that_exported_them() {
    let mut given = json!({
        "users": [{"name": "u", "tags": []}],
        "permissions": [{"user": "u", "vhost": "/", "configure": "^{username}", "write": r"^[\w-.]+$", "read": r"^\<a"}],
        "topic_permissions": [{"user": "u", "vhost": "/", "exchange": "x", "write": r"^\<{username}", "read": ""}],
    });
    let old = FakeCluster::new();
    let error = load(&old, given.to_string()).await.unwrap_err().to_string();
    assert!(error.contains("permissions[0]: some nodes do not support the pattern"), "{error}");

    let cluster = upgraded();
    assert_notes(&import(&cluster, &given).await, &["variables only in topic permissions", "is stored as `^<a`"]);
    let may = |verb, name| cluster.catalog().may("u", "/", verb, name);
    assert!(may(Verb::Configure, "{username}") && !may(Verb::Configure, "u") && may(Verb::Write, "a-b.c"));
    assert!(may(Verb::Read, "<a") && !may(Verb::Read, "a"));
    assert!(cluster.catalog().topic_permissions("u", "/", "x").unwrap().allow(Verb::Write, "<u"));

    given["explanation"] = exported(&cluster)["explanation"].clone();
    import(&cluster, &given).await;
    assert!(may(Verb::Read, "a"));
}

#[tokio::test]
async fn queues_get_the_default_type_of_their_vhost_unless_a_backup_has_them_as_classic() {
    let cluster = upgraded();
    let queue = |name: &str| json!({"name": name, "vhost": "/"});
    import(&cluster, &json!({"queues": [queue("older")]})).await;
    let given = json!({
        "vhosts": [{"name": "/", "default_queue_type": "classic", "metadata": {"default_queue_type": "quorum"}}],
        "queues": [queue("new"), {"name": "ranked", "vhost": "/", "arguments": {"x-max-priority": 5}}],
    });
    assert_notes(&import(&cluster, &given).await, &["queues[1]: a classic queue"]);
    let types = json!({"queues": [
        {"name": "new", "type": "quorum"}, {"name": "ranked", "type": "classic"},
        {"name": "older", "type": "classic", "arguments": {"x-queue-type": "classic"}},
    ]});
    let mut saved = exported(&cluster);
    assert!(has(&saved, &types), "{saved:#}");
    assert_eq!(import(&cluster, &saved).await.changes, 0);
    // Earlier releases exported no argument for a classic queue.
    saved["queues"][1]["arguments"] = json!({});
    assert_eq!(saved["queues"][1]["name"], "older");
    let restored = upgraded();
    import(&restored, &saved).await;
    assert!(has(&exported(&restored), &types));
}

#[tokio::test]
async fn an_export_warns_about_everything_that_rabbitmq_cannot_use() {
    let cluster = upgraded();
    let warnings = || {
        let mut all = exported(&cluster);
        attach_warnings(&cluster.catalog(), &mut all);
        all.get("warren_warnings").map(Value::to_string)
    };
    let mut portable = broker();
    portable["policies"][0]["definition"] = json!({"max-length": 1});
    import(&cluster, &portable).await;
    assert_eq!(warnings(), None);

    let file =
        r#"policy = [{ name = "safe", pattern = '\<a', mode = "mirror", mirror = { replicas = 3, min-in-sync = 2 } }]"#;
    let policies = warren_policy_file::parse(std::path::Path::new("p.toml"), file.to_owned()).unwrap().policies;
    cluster.agree(&Command::ApplyPolicies { revision: 100, policies });
    cluster.agree(&Command::PutUser { name: "own".into(), password_hash: "$argon2id$x".into(), tags: [].into() });
    let own = json!({
        "policies": [{"vhost": "/", "name": "traced", "pattern": "^t", "definition": {"trace": true}}],
        "queues": [{"vhost": "/", "name": "grouped", "arguments": {"x-message-groups": true}}],
        "exchanges": [{"vhost": "/", "name": "dice", "type": "x-random"}],
        "parameters": [{"vhost": "/", "component": "shovel", "name": "s",
                        "value": {"src-uri": "amqp://a", "src-queue": "q", "dest-uri": "amqp://b", "src-consumer-name": "c"}}],
    });
    import(&cluster, &own).await;
    let warnings = warnings().unwrap();
    for part in [
        "user 'own'",
        "rabbitmqctl change_password",
        "reads it differently",
        "rejects `ha-` keys",
        "min-in-sync",
        "policy key `trace`",
        "link key `src-consumer-name`",
        "argument `x-message-groups`",
        "enable rabbitmq_random_exchange",
    ] {
        assert!(warnings.contains(part), "{part}: {warnings}");
    }
}

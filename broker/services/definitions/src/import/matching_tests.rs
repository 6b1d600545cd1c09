//! Which rule for matching a policy gets, by its source and its predecessor.

use serde_json::{Value, json};
use warren_broker::ports::CatalogAccess;
use warren_catalog::{Command, PolicyChange, Removal, TopologyRules, VERSION};
use warren_policy::{Matching, QueueType};
use warren_service::testing::FakeCluster;

use crate::fields::Body;
use crate::{attach_native_policies, export, load, policies};

fn cluster(version: u32, policy_matching: Matching) -> FakeCluster {
    let cluster = FakeCluster::new();
    cluster.agree(&Command::RaiseVersion { to: version });
    cluster.agree(&TopologyRules { policy_matching, ..TopologyRules::default() }.command());
    cluster
}

/// A policy with a key that quorum queues lack, and that has no effect in Warren.
fn lazy(max_length: u64) -> Value {
    json!({"vhost": "/", "name": "p", "pattern": "", "definition": {"max-length": max_length, "queue-mode": "lazy"}})
}

fn with(mut policy: Value, field: &str, value: Value) -> Value {
    policy[field] = value;
    policy
}

async fn put(cluster: &FakeCluster, policy: &Value) {
    let body = Body::read(policy.to_string().as_bytes(), policies::FIELDS).unwrap();
    let wanted = policies::Wanted::read(&cluster.catalog(), "/", "p", false, &body).unwrap();
    policies::set(cluster, "", wanted).await.unwrap();
}

async fn import_from_rabbitmq(cluster: &FakeCluster, policy: &Value) {
    load(cluster, json!({"rabbit_version": "4.2.5", "policies": [policy]}).to_string()).await.unwrap();
}

fn exported(cluster: &FakeCluster) -> Value {
    let mut all = export(&cluster.catalog(), "c", "3.13.7", None);
    attach_native_policies(&cluster.catalog(), &mut all);
    all
}

fn limits_quorum_queues(cluster: &FakeCluster) -> bool {
    let limit = |kind| cluster.catalog().policies().plan("/", "q", kind, true).limits.max_length;
    assert!(limit(QueueType::Classic).is_some());
    limit(QueueType::Quorum).is_some()
}

#[tokio::test]
async fn the_source_of_a_new_policy_decides() {
    for option in [Matching::Warren, Matching::RabbitMq] {
        let [by_request, by_hand, by_rabbitmq, with_mode] = [(); 4].map(|()| cluster(VERSION, option));
        put(&by_request, &lazy(3)).await;
        load(&by_hand, json!({"policies": [lazy(3)]}).to_string()).await.unwrap();
        import_from_rabbitmq(&by_rabbitmq, &lazy(3)).await;
        put(&with_mode, &with(lazy(3), "settings", json!({"mode": "mirror"}))).await;
        let by_option = option == Matching::Warren;
        let limited = [by_request, by_hand, by_rabbitmq, with_mode].each_ref().map(limits_quorum_queues);
        assert_eq!(limited, [by_option, by_option, false, true], "{option:?}");
    }
}

#[tokio::test]
async fn an_edit_keeps_the_rule_unless_it_names_one() {
    let cluster = cluster(VERSION, Matching::Warren);
    import_from_rabbitmq(&cluster, &lazy(3)).await;
    put(&cluster, &lazy(4)).await;
    assert!(!limits_quorum_queues(&cluster));
    put(&cluster, &with(lazy(4), "definition", json!({"max-length": 4}))).await;
    assert!(limits_quorum_queues(&cluster), "without the foreign key");
    put(&cluster, &with(lazy(4), "matching", "warren".into())).await;
    assert!(limits_quorum_queues(&cluster));
    put(&cluster, &with(lazy(4), "matching", "rabbitmq".into())).await;
    assert!(!limits_quorum_queues(&cluster));
}

#[tokio::test]
async fn writing_back_what_was_shown_keeps_the_keys_of_a_file() {
    let cluster = cluster(VERSION, Matching::Warren);
    let policy = warren_policy_file::from_json(with(lazy(3), "matching", "rabbitmq".into())).unwrap();
    cluster.agree(&Command::ApplyPolicies { revision: 1, policies: vec![policy.clone()] });
    let with_settings = policies::with_settings(&cluster.catalog(), &policy);
    let row = policies::rows(&cluster.catalog(), false).remove(0);
    for shown in [with_settings, row] {
        assert_eq!(shown["definition"], json!({"max-length": 3}));
        put(&cluster, &shown).await;
        assert!(!limits_quorum_queues(&cluster), "{shown}");
    }
}

#[tokio::test]
async fn a_policy_from_before_the_upgrade_keeps_its_rule_until_it_changes() {
    let cluster = cluster(10, Matching::RabbitMq);
    import_from_rabbitmq(&cluster, &lazy(3)).await;
    assert!(cluster.catalog().policies().iter().all(|policy| policy.version() <= 10));
    cluster.agree(&Command::RaiseVersion { to: VERSION });
    let foreign = cluster.catalog().policies().iter().find_map(|policy| policy.foreign_key(QueueType::Quorum));
    assert_eq!(foreign.as_deref(), Some("queue-mode"));
    import_from_rabbitmq(&cluster, &lazy(3)).await;
    put(&cluster, &lazy(3)).await;
    assert!(limits_quorum_queues(&cluster));
    put(&cluster, &lazy(4)).await;
    assert!(!limits_quorum_queues(&cluster));
}

#[tokio::test]
async fn an_export_keeps_the_rule_of_each_policy() {
    let from_file = |name: &str, matching: &str, operator: bool, definition: Value| {
        let source =
            json!({"name": name, "pattern": "", "matching": matching, "operator": operator, "definition": definition});
        (warren_policy_file::from_json(source).unwrap(), None)
    };
    let source = cluster(VERSION, Matching::Warren);
    import_from_rabbitmq(&source, &lazy(3)).await;
    let set = vec![
        from_file("lazy", "rabbitmq", false, lazy(3)["definition"].clone()),
        from_file("sized", "rabbitmq", false, json!({"target-group-size": 3})),
        from_file("own", "warren", false, json!({"delivery-limit": 3})),
        from_file("cap", "rabbitmq", true, json!({"delivery-limit": 3})),
    ];
    source.agree(&Command::ChangePolicies(PolicyChange { set, remove: Removal::None }));
    for option in [Matching::Warren, Matching::RabbitMq] {
        let target = cluster(VERSION, option);
        load(&target, exported(&source).to_string()).await.unwrap();
        let [wanted, found] = [&source, &target].map(|it| it.catalog().policies().iter().cloned().collect::<Vec<_>>());
        assert_eq!(found, wanted, "{option:?}");
    }
}

#[tokio::test]
async fn an_expiry_of_zero_from_an_earlier_release_is_removed() {
    let written = json!({"pattern": "", "definition": {"expires": 0, "max-length": 3}});
    let clamped = json!({"name": "p", "pattern": "", "definition": {"expires": 1, "max-length": 3}});
    let upgraded = cluster(10, Matching::Warren);
    let set = vec![(warren_policy_file::from_json(clamped).unwrap(), Some(written.to_string()))];
    upgraded.agree(&Command::ChangePolicies(PolicyChange { set, remove: Removal::None }));
    let mut backup = exported(&upgraded);
    backup["policies"][0]["definition"] = written["definition"].clone();
    upgraded.agree(&Command::RaiseVersion { to: VERSION });
    let restored = cluster(VERSION, Matching::Warren);
    assert_eq!(load(&restored, backup.to_string()).await.unwrap().warnings.len(), 1);
    for cluster in [upgraded, restored] {
        let limits = cluster.catalog().policies().plan("/", "q", QueueType::Classic, true).limits;
        assert_eq!((limits.expires, limits.max_length), (None, Some(3)));
    }
}

#[tokio::test]
async fn a_policy_that_loses_its_only_key_still_shadows_the_next_one() {
    let from_file = |name: &str, priority: i64, definition: Value| {
        let source = json!({"name": name, "pattern": "", "priority": priority, "definition": definition});
        warren_policy_file::from_json(source).unwrap().for_version(10)
    };
    let upgraded = cluster(10, Matching::Warren);
    let policies = vec![from_file("clamped", 1, json!({"expires": 1})), from_file("next", 0, json!({"max-length": 1}))];
    upgraded.agree(&Command::ApplyPolicies { revision: 1, policies });
    upgraded.agree(&Command::RaiseVersion { to: VERSION });
    let restored = cluster(VERSION, Matching::Warren);
    load(&restored, exported(&upgraded).to_string()).await.unwrap();
    for cluster in [upgraded, restored] {
        let limits = cluster.catalog().policies().plan("/", "q", QueueType::Classic, true).limits;
        assert_eq!((limits.expires, limits.max_length), (None, None));
    }
}

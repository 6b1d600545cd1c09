//! Imports and policy changes that race with other changes.

use parking_lot::{Mutex, RwLockReadGuard};
use serde_json::{Value, json};
use warren_broker::catalog::vhosts::Metadata;
use warren_broker::ports::{CatalogAccess, Proposal};
use warren_catalog::{Command, State, VERSION, VhostLimits};
use warren_service::testing::FakeCluster;
use warren_types::Process;

use crate::fields::Body;
use crate::{Import, load, policies};

fn cluster(version: u32) -> FakeCluster {
    let cluster = FakeCluster::new();
    cluster.agree(&Command::RaiseVersion { to: version });
    cluster
}

fn policy(name: &str) -> Value {
    json!({"vhost": "/", "name": name, "pattern": "", "definition": {"max-length": 1}})
}

async fn set_policy(cluster: &dyn CatalogAccess, name: &str) {
    let body = Body::read(policy(name).to_string().as_bytes(), policies::FIELDS).unwrap();
    let wanted = policies::Wanted::read(&cluster.catalog(), "/", name, false, &body).unwrap();
    policies::set(cluster, "", wanted).await.unwrap();
}

fn policy_names(cluster: &FakeCluster) -> Vec<String> {
    cluster.catalog().policies().iter().map(|policy| policy.name.clone()).collect()
}

#[tokio::test]
async fn an_import_keeps_what_has_changed_since_it_was_prepared() {
    for cluster in [8, VERSION].map(cluster) {
        let user = |hash: &str| Command::PutUser { name: "u".into(), password_hash: hash.into(), tags: [].into() };
        cluster.agree(&user(""));
        set_policy(&cluster, "deleted").await;
        let file = json!({
            "policies": [policy("imported")],
            "vhosts": [{"name": "/", "description": "imported", "limits": {"max-queues": 5}}],
            "users": [{"name": "u", "password_hash": "", "tags": "monitoring"}],
            "queues": [{"vhost": "/", "name": "q"}],
        });
        let import = Import::prepare(&cluster, file.to_string(), None).await.unwrap();
        import.check().unwrap();

        set_policy(&cluster, "set").await;
        assert!(policies::remove(&cluster, "", "/", "deleted", false).await.unwrap());
        let limits = VhostLimits { max_connections: Some(7), ..VhostLimits::default() };
        cluster.agree(&Command::LimitVhost { name: "/".into(), limits });
        cluster.agree(&Metadata { protected: true, ..Metadata::default() }.keep("/"));
        cluster.agree(&user("changed"));
        load(&cluster, json!({"queues": [{"vhost": "/", "name": "q", "durable": false}]}).to_string()).await.unwrap();

        let report = import.apply(&cluster, "").await.unwrap();
        assert!(report.notes.iter().any(|note| note.says.starts_with("already exists")), "{report:?}");
        assert_eq!(policy_names(&cluster), ["imported", "set"]);
        let catalog = cluster.catalog();
        assert_eq!(catalog.written_policies().count(), 2);
        assert_eq!(catalog.vhost("/").unwrap().limits, VhostLimits { max_queues: Some(5), ..limits });
        let metadata = Metadata::of(&catalog, "/");
        let user = catalog.user("u").unwrap();
        assert_eq!((&*metadata.description, metadata.protected), ("imported", true));
        assert_eq!((&*user.password_hash, user.tags.len()), ("changed", 1));
    }
}

/// A cluster in which other commands are applied just before each proposal.
struct Contended(FakeCluster, Mutex<Vec<Command>>);

impl CatalogAccess for Contended {
    fn catalog(&self) -> RwLockReadGuard<'_, State> {
        self.0.catalog()
    }

    fn propose(&self, by: &str, command: Command) -> Proposal {
        self.1.lock().pop().map(|winner| self.0.agree(&winner));
        self.0.propose(by, command)
    }

    fn live(&self) -> Vec<Process> {
        self.0.live()
    }
}

#[tokio::test]
async fn a_policy_is_set_although_nodes_of_an_earlier_release_win_many_races() {
    let other = cluster(8);
    set_policy(&other, "theirs").await;
    let policies: Vec<_> = other.catalog().policies().iter().cloned().collect();
    let winners = (1..=20).rev().map(|revision| Command::ApplyPolicies { revision, policies: policies.clone() });
    let contended = Contended(cluster(8), Mutex::new(winners.collect()));
    set_policy(&contended, "ours").await;
    assert_eq!(policy_names(&contended.0), ["ours", "theirs"]);
}

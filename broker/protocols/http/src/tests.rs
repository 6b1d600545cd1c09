//! Tests the API over real HTTP, with an in-memory cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;
use warren_catalog::{Command, DeclareQueue, Outcome, Owner, Permissions};
use warren_http_client::{Client, ClientError, Target};
use warren_replication::types::QueueId;
use warren_shard::step::Totals;
use warren_trust::Trust;

use super::Management;
use super::fake::{self, FakeCluster};

struct Served {
    cluster: Arc<FakeCluster>,
    address: SocketAddr,
}

impl Served {
    async fn new() -> Self {
        Self::with(None).await
    }

    async fn with(encryption: Option<super::Encryption>) -> Self {
        let served = Self::without_users(encryption).await;
        served.user("boss", "administrator");
        served.user("watcher", "monitoring");
        served.user("nobody", "");
        served
    }

    async fn without_users(encryption: Option<super::Encryption>) -> Self {
        let cluster = Arc::new(FakeCluster::new());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let management = Management::new(Arc::clone(&cluster) as Arc<dyn super::Cluster>, Trust::everybody());
        tokio::spawn(management.serve(listener, None, 100, encryption));
        Self { cluster, address }
    }

    fn user(&self, name: &str, tag: &str) {
        use argon2::{Argon2, PasswordHasher, password_hash::SaltString};
        let salt = SaltString::encode_b64(b"a salt for tests").unwrap();
        let password_hash = Argon2::default().hash_password(b"secret", &salt).unwrap().to_string();
        let tags: BTreeSet<String> = Some(tag.to_owned()).into_iter().filter(|tag| !tag.is_empty()).collect();
        self.cluster.agree(&Command::PutUser { name: name.to_owned(), password_hash, tags });
    }

    fn queue(&self, name: &str) -> QueueId {
        let owner = Owner { process: fake::process(), connection: 1 };
        let declare = DeclareQueue {
            vhost: "/".to_owned(),
            name: name.to_owned(),
            server_named: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments: Default::default(),
            owner,
            live: vec![fake::process()],
        };
        match self.cluster.agree(&Command::DeclareQueue(declare)) {
            Outcome::Queue { queue, .. } => queue,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a request as a user, in a thread for blocking work.
    async fn ask<T: Send + 'static>(
        &self,
        user: &str,
        how: impl FnOnce(Client) -> Result<T, ClientError> + Send + 'static,
    ) -> Result<T, ClientError> {
        let target = Target {
            node: format!("http://{}", self.address),
            authorities: None,
            username: user.to_owned(),
            password: "secret".into(),
        };
        tokio::task::spawn_blocking(move || how(Client::new(target))).await.unwrap()
    }

    async fn get(&self, user: &str, path: &'static str) -> Result<Value, ClientError> {
        self.ask(user, move |client| client.get(path, &[])).await
    }

    async fn text(&self, path: &str) -> String {
        let url = format!("http://{}{path}", self.address);
        let get = move || ureq::get(url).call().unwrap().body_mut().read_to_string().unwrap();
        tokio::task::spawn_blocking(get).await.unwrap()
    }
}

/// The fields of `told` that `of` has, too.
fn only(told: &Value, of: &Value) -> Value {
    of.as_object().unwrap().keys().map(|key| (key.clone(), told[key].clone())).collect()
}

fn status_of<T: std::fmt::Debug>(result: Result<T, ClientError>) -> u16 {
    result.unwrap_err().status().unwrap()
}

#[tokio::test]
async fn health_says_whether_the_node_serves_and_why_not() {
    let served = Served::new().await;
    assert_eq!(
        served.get("", "/health").await.unwrap(),
        json!({"status": "ok", "node": "here", "alarms": ["here: disk"]})
    );
    served.cluster.set_health(false);
    let error = served.get("", "/health").await.unwrap_err();
    assert_eq!((error.status(), error.to_string().as_str()), (Some(503), "2 of 3 nodes are down: start b or c"));
    // Orchestrators route no clients to the node, but do not restart it.
    assert_eq!(status_of(served.get("", "/health/ready").await), 503);
    served.get("", "/health/live").await.unwrap();
}

/// Reading a large data folder takes a while. The process must not be killed meanwhile.
#[tokio::test]
async fn a_node_that_reads_its_disk_lives_and_says_what_it_does() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (waits, waits_for) = watch::channel(None);
    tokio::spawn(super::starting("node-1".to_owned(), waits_for, listener, None));
    let served = Served { cluster: Arc::new(FakeCluster::new()), address };
    assert_eq!(served.get("", "/health/live").await.unwrap()["status"], "ok");
    for path in ["/health", "/health/ready", "/api/nodes"] {
        let error = served.get("", path).await.unwrap_err();
        let told = (error.status(), error.to_string());
        assert_eq!(told, (Some(503), "node-1 is starting: reading its data directory".to_owned()));
    }
    waits.send_replace(Some("no space".to_owned()));
    let error = served.get("", "/health").await.unwrap_err();
    assert_eq!(error.to_string(), "node-1 cannot read its data directory yet: no space");
}

/// All endpoints report the same outage while too few nodes are up.
#[tokio::test]
async fn too_few_nodes_are_told_of_everywhere() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    let status = super::QueueStatus { leading: false, ready: 5, ..fake::status(queue) };
    served.cluster.set_statuses(vec![status]);
    served.cluster.set_health(false);
    let why = "2 of 3 nodes are down: start b or c";
    let nodes = served.get("watcher", "/api/nodes").await.unwrap();
    assert_eq!((&nodes["outage"], &nodes["raft_leader"]), (&json!(why), &Value::Null));
    let queues = served.get("watcher", "/api/queues").await.unwrap();
    assert_eq!((&queues[0]["state"], &queues[0]["why"]), (&json!("down"), &json!(why)));
    assert_eq!(queues[0]["ready"], 5, "as many as the copy here has");
    let metrics = served.text("/metrics").await;
    assert!(metrics.contains("warren_cluster_queues_down 1\n") && metrics.contains("warren_serving 0\n"), "{metrics}");
    let check = served.get("watcher", "/api/health/checks/is-in-service").await.unwrap_err();
    assert_eq!((check.status(), check.to_string().as_str()), (Some(503), why));
}

#[tokio::test]
async fn rabbitmqs_health_checks_are_answered() {
    let served = Served::new().await;
    for path in ["is-in-service", "virtual-hosts", "port-listener/5672", "protocol-listener/amqp091"] {
        let path: &'static str = format!("/api/health/checks/{path}").leak();
        assert_eq!(served.get("watcher", path).await.unwrap()["status"], "ok", "{path}");
        assert_eq!(status_of(served.get("stranger", path).await), 401);
    }
    assert_eq!(status_of(served.get("watcher", "/api/health/checks/alarms").await), 503);
    assert_eq!(status_of(served.get("watcher", "/api/health/checks/protocol-listener/mqtt").await), 503);
    assert_eq!(status_of(served.get("watcher", "/api/health/checks/port-listener/x").await), 400);
    let alone = served.get("watcher", "/api/health/checks/node-is-quorum-critical").await.unwrap();
    assert_eq!(alone["reason"], "single node cluster");
}

/// The log names users who change something or are refused. Names cannot forge lines in it.
#[tokio::test]
async fn changes_and_refusals_are_logged_with_who_it_was() {
    #[derive(Clone, Default)]
    struct Log(Arc<parking_lot::Mutex<Vec<u8>>>);
    impl std::io::Write for Log {
        fn write(&mut self, text: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend(text);
            Ok(text.len())
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let log = Log::default();
    let writer = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    // Other tests may have reached these log statements without a subscriber, which disables them.
    tracing::callsite::rebuild_interest_cache();
    let served = Served::new().await;
    served.ask("boss", |client| client.put::<()>("/api/vhosts/new%0Aone", &())).await.unwrap();
    served.get("boss", "/api/parameters").await.unwrap();
    served.user("planner", "policymaker");
    let permissions = Permissions::all();
    served.cluster.agree(&Command::SetPermissions { user: "planner".to_owned(), vhost: "/".to_owned(), permissions });
    let policy = json!({"pattern": "^a", "definition": {"max-length": 5}});
    served.ask("planner", move |client| client.put::<()>("/api/policies/%2F/short", &policy)).await.unwrap();
    served.ask("planner", |client| client.delete::<()>("/api/users/boss", &[("x", "hidden")])).await.unwrap_err();
    let user = json!({"password": "hidden", "tags": []});
    served.ask("boss", move |client| client.put::<()>("/api/users/bob", &user)).await.unwrap();
    served.get("some\nbody", "/api/vhosts").await.unwrap_err();
    let text = String::from_utf8(log.0.lock().clone()).unwrap();
    let lines: Vec<&str> = text.lines().filter(|line| line.contains("client=127.0.0.1")).collect();
    let audit = |line: &str, act: &str| {
        let (at, told) = line.split_once(" audit: ").unwrap_or_default();
        assert!(at.ends_with("INFO") && told == act, "{line} instead of {act}");
    };
    assert_eq!(lines.len(), 6, "{text}");
    audit(lines[0], r#"PUT /api/vhosts/new%0Aone user="boss" client=127.0.0.1 outcome="done" status=201"#);
    audit(lines[1], r#"PUT /api/policies/%2F/short user="planner" client=127.0.0.1 outcome="done" status=201"#);
    assert!(lines[2].contains("Not administrator user"), "{text}");
    audit(lines[3], r#"DELETE /api/users/boss user="planner" client=127.0.0.1 outcome="refused" status=401"#);
    audit(lines[4], r#"PUT /api/users/bob user="boss" client=127.0.0.1 outcome="done" status=201"#);
    assert!(lines[5].contains(r#"user="some\nbody""#) && lines[5].contains("wrong password"), "{text}");
    assert!(!text.contains("hidden"), "{text}");
}

/// Charts of queue lengths and of rates can cover different times.
#[tokio::test]
async fn each_chart_has_the_span_that_was_asked_for_it() {
    let served = Served::new().await;
    // There is one sample, from a moment ago. Steps of centuries pass over it.
    let spans = "lengths_age=60&lengths_incr=5&msg_rates_age=60&msg_rates_incr=9999999999";
    let overview = served.get("watcher", format!("/api/overview?{spans}").leak()).await.unwrap();
    assert_eq!(overview["queue_totals"]["messages_details"]["samples"][0]["sample"], 0, "{overview}");
    assert_eq!(overview["message_stats"]["publish_details"], json!({"rate": 0.0}));
}

/// Load balancers send no clients to a primary that is cut off, because another node may lead.
#[tokio::test]
async fn a_node_without_a_lease_is_nobodys_primary() {
    let served = Served::new().await;
    served.get("", "/health/primary").await.unwrap();
    assert_eq!(status_of(served.get("", "/health/primary?vhost=typo").await), 404);
    served.cluster.set_lease_left(0);
    assert_eq!(status_of(served.get("", "/health/primary").await), 503);
    served.get("", "/health").await.unwrap();
}

/// Load balancers send no clients to a drained site.
#[tokio::test]
async fn no_node_of_a_drained_site_is_anybodys_primary() {
    let served = Served::new().await;
    let body = json!({"file": "sites.toml", "text": include_str!("../../../../deploy/sites.toml")});
    served.ask("boss", move |client| client.post::<Value>("/api/policies", &body)).await.unwrap();
    served.ask("boss", |client| client.put::<()>("/api/sites/drain", &())).await.unwrap();
    let drained = served.get("", "/health/primary").await.unwrap_err();
    assert_eq!(drained.status(), Some(503));
    assert!(drained.to_string().contains("connect to site 'berlin'"), "{drained}");
    served.get("", "/health").await.unwrap();
    served.ask("boss", |client| client.delete::<()>("/api/sites/drain", &[])).await.unwrap();
    served.get("", "/health/primary").await.unwrap();
}

#[tokio::test]
async fn looking_takes_a_tag_and_changing_takes_an_administrator() {
    let served = Served::new().await;
    assert_eq!(status_of(served.get("stranger", "/api/nodes").await), 401);
    assert_eq!(status_of(served.get("nobody", "/api/nodes").await), 401);
    assert_eq!(served.get("watcher", "/api/nodes").await.unwrap()["raft_leader"], "here");
    let add = |client: Client| client.put::<()>("/api/vhosts/new%2Fone", &());
    assert_eq!(status_of(served.ask("watcher", add).await), 401);
    served.ask("boss", add).await.unwrap();
    let limit = |client: Client| {
        client.put::<()>("/api/vhost-limits/new%2Fone", &json!({"max-queues": 5, "max-connections": 7}))
    };
    served.ask("boss", limit).await.unwrap();
    let lift = |client: Client| client.put::<()>("/api/vhost-limits/new%2Fone", &json!({"max-connections": -1}));
    served.ask("boss", lift).await.unwrap();
    let unknown = |client: Client| client.put::<()>("/api/user-limits/boss", &json!({"max-queues": 5}));
    let error = served.ask("boss", unknown).await.unwrap_err();
    assert_eq!(error.to_string(), "unknown limit 'max-queues', expected max-connections or max-channels");
    let vhosts = json!([{"name": "/", "limits": {}}, {"name": "new/one", "limits": {"max-queues": 5}}]);
    let told = served.get("boss", "/api/vhosts").await.unwrap();
    assert_eq!(json!([only(&told[0], &vhosts[0]), only(&told[1], &vhosts[1])]), vhosts);
    assert_eq!(status_of(served.get("boss", "/api/nothing").await), 404);
    assert_eq!(status_of(served.ask("boss", |client| client.put::<()>("/api/queues", &())).await), 405);
}

/// `GET /api/nodes` and `GET /api/policies` return lists to RabbitMQ's tools, and objects to
/// programs of the first release.
#[tokio::test]
async fn programs_of_the_first_release_get_their_objects() {
    let served = Served::new().await;
    let address = served.address;
    let ask = move |path: &'static str, agent: &'static str, accept: &'static str| {
        let secret = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, "boss:secret");
        let request = ureq::get(format!("http://{address}{path}")).header("authorization", format!("Basic {secret}"));
        let mut answer = request.header("user-agent", agent).header("accept", accept).call().unwrap();
        answer.body_mut().read_json::<Value>().unwrap()
    };
    let asked = move || {
        for (path, key) in [("/api/nodes", "nodes"), ("/api/policies", "policies")] {
            for agent in ["ureq/3.1", "Python-urllib/3.11"] {
                assert!(ask(path, agent, "*/*")[key].is_array(), "{path} {agent}");
            }
            for (agent, accept) in [("Go-http-client/1.1", "*/*"), ("Python-urllib/3.11", "application/json")] {
                assert!(ask(path, agent, accept).is_array(), "{path} {agent}");
            }
        }
    };
    tokio::task::spawn_blocking(asked).await.unwrap();
}

#[tokio::test]
async fn users_are_made_changed_and_removed() {
    let served = Served::new().await;
    let put = |body: Value| move |client: Client| client.put::<()>("/api/users/new", &body);
    assert_eq!(status_of(served.ask("boss", put(json!({"password": "", "tags": [], "create": true}))).await), 400);
    let new = json!({"password": "p", "tags": ["monitoring"], "create": true});
    served.ask("boss", put(new.clone())).await.unwrap();
    assert_eq!(status_of(served.ask("boss", put(new)).await), 409);
    let permissions = json!({"configure": "^a", "write": ".*", "read": ""});
    let path = "/api/permissions/%2F/new";
    served.ask("boss", move |client| client.put::<()>(path, &permissions)).await.unwrap();
    served.ask("boss", put(json!({"password": "other", "tags": null, "create": false}))).await.unwrap();
    let users = served.get("boss", "/api/users").await.unwrap();
    let user = users.as_array().unwrap().iter().find(|user| user["name"] == "new").unwrap();
    assert_eq!(user["tags"], json!(["monitoring"]));
    assert_eq!(user["permissions"]["/"]["configure"], "^a");
    served.ask("boss", put(json!({"password": null, "tags": ["management"], "create": false}))).await.unwrap();
    let users = served.get("boss", "/api/users").await.unwrap();
    let user = users.as_array().unwrap().iter().find(|user| user["name"] == "new").unwrap();
    assert_eq!(user["tags"], json!(["management"]));
    assert!(users[0]["password_hash"].is_string(), "{users}");
    let users = served.get("watcher", "/api/users").await.unwrap();
    assert!(users[0]["name"] == "boss" && !users.to_string().contains("hash"), "hashes are for administrators");
    let wrong = json!({"configure": "(", "write": "", "read": ""});
    assert_eq!(status_of(served.ask("boss", move |client| client.put::<()>(path, &wrong)).await), 400);
    served.ask("boss", |client| client.delete::<()>("/api/users/new", &[])).await.unwrap();
    assert_eq!(status_of(served.ask("boss", put(json!({"password": "p", "tags": null, "create": false}))).await), 404);
}

#[tokio::test]
async fn queues_are_told_with_what_their_leader_knows() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    served.queue("other");
    let status = super::QueueStatus { ready: 5, unacked: 2, bytes: 700, consumers: 1, ..fake::status(queue) };
    served.cluster.set_statuses(vec![status]);
    let told = served.ask("watcher", |client| client.get::<Value>("/api/queues", &[("name", "orders")])).await.unwrap();
    let expected = json!([{
        "name": "orders", "vhost": "/", "id": queue.0, "mode": "mirror", "leader": "here", "mirrors": [],
        "in_sync": ["here"], "epoch": 1, "state": "running", "why": "", "ready": 5, "unacked": 2,
        "consumers": 1, "bytes": 700, "rates": {"publish": 0.0, "deliver": 0.0, "settle": 0.0},
    }]);
    assert_eq!(only(&told[0], &expected[0]), expected[0]);
    assert_eq!(
        (&told[0]["messages"], &told[0]["messages_unacknowledged"]),
        (&json!(7), &json!(2)),
        "as RabbitMQ says it"
    );
    let all = served.get("watcher", "/api/queues").await.unwrap();
    assert_eq!(all[1]["why"], "its leader here is taking over");
}

#[tokio::test]
async fn a_name_that_no_node_has_is_told_at_the_queue() {
    let served = Served::new().await;
    served.queue("orders");
    let text =
        "[[policy]]\nname = \"a\"\npattern = \"\"\nmode = \"mirror\"\nmirror = { replicas = [\"here\", \"node-9\"] }\n";
    let post = move |client: Client| client.post::<Value>("/api/policies", &json!({"file": "p", "text": text}));
    served.ask("boss", post).await.unwrap();
    let queues = served.get("watcher", "/api/queues").await.unwrap();
    let why = queues[0]["why"].as_str().unwrap();
    assert!(why.contains("node-9 is not in the cluster: no other node is available for the replica"), "{why}");
}

#[tokio::test]
async fn operators_act_on_queues() {
    let served = Served::new().await;
    served.queue("orders");
    let act = |action: &'static str| {
        let body = json!({ "action": action });
        move |client: Client| client.post::<()>("/api/queues/%2F/orders/actions", &body)
    };
    let error = served.ask("boss", act("elect")).await.unwrap_err();
    assert_eq!(error.to_string(), "'elect' requires all nodes to run this version of Warren");
    served.cluster.agree(&Command::RaiseVersion { to: 1 });
    let error = served.ask("boss", act("elect")).await.unwrap_err();
    assert!(error.to_string().contains("queue 'orders' in vhost '/' has a leader"), "{error}");
    served.ask("boss", act("acknowledge")).await.unwrap();
    let error = served.ask("boss", act("dance")).await.unwrap_err();
    assert_eq!(error.to_string(), "unknown action 'dance', expected sync, cancel_sync, elect or acknowledge");
    assert_eq!(status_of(served.ask("watcher", act("sync")).await), 401);
}

#[tokio::test]
async fn policies_are_applied_whole_or_not_at_all() {
    let served = Served::new().await;
    let post = |text: &str| {
        let body = json!({"file": "p.toml", "text": text});
        move |client: Client| client.post::<Value>("/api/policies", &body)
    };
    let good = "[[policy]]\nname = \"a\"\npattern = \"^o\"\nmode = \"mirror\"\n";
    let applied = served.ask("boss", post(good)).await.unwrap();
    assert_eq!(applied, json!({"revision": 1, "policies": 1, "changed": true}));
    assert_eq!(served.ask("boss", post(good)).await.unwrap()["changed"], false);
    let error = served.ask("boss", post("[[policy]]\nname = 3\n")).await.unwrap_err();
    assert_eq!(error.status(), Some(400));
    assert!(error.to_string().contains("\np.toml:2:1: policy[0].name:"), "{error}");
    assert_eq!(status_of(served.ask("watcher", post(good)).await), 401);
    assert_eq!(served.get("watcher", "/api/policies").await.unwrap()["policies"], json!([]));
    let policies = served.get("boss", "/api/policies").await.unwrap();
    assert_eq!(policies["policies"][0]["name"], "a");
    let explained = served.get("boss", "/api/policies/explain?vhost=%2F&queue=orders").await.unwrap();
    assert_eq!(explained["policy"], "a");
}

#[tokio::test]
async fn a_node_that_is_not_there_cannot_be_forgotten() {
    let served = Served::new().await;
    let forget = |client: Client| client.delete::<()>("/api/nodes/gone", &[("force", "false")]);
    let error = served.ask("boss", forget).await.unwrap_err();
    assert_eq!((error.status(), error.to_string().as_str()), (Some(404), "no node 'gone' in the cluster"));
    served.cluster.answer(false);
    assert_eq!(status_of(served.ask("boss", |client| client.put::<()>("/api/vhosts/v", &())).await), 503);
}

#[tokio::test]
async fn metrics_are_open_and_tell_of_queues() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    let permissions = Permissions::all();
    served.cluster.agree(&Command::SetPermissions { user: "boss".to_owned(), vhost: "/".to_owned(), permissions });
    served.cluster.set_statuses(vec![super::QueueStatus {
        ready: 5,
        deferred: 6,
        totals: Totals {
            published: 9,
            delivered: 4,
            settled: 4,
            discarded: [0, 2, 0, 0, 0, 0, 0],
            ..Totals::default()
        },
        ..fake::status(queue)
    }]);
    let text = served.text("/metrics").await;
    for line in [
        "warren_serving 1",
        "warren_connections 3",
        "warren_lease_left_seconds 0.5",
        "warren_node_alarm{node=\"here\",alarm=\"disk\"} 1",
        "warren_queue_messages_ready{vhost=\"/\",queue=\"orders\"} 5",
        "warren_messages_ready 5",
        "warren_messages_discarded_total{reason=\"maxlen\"} 2",
        "warren_messages_discarded_total{reason=\"cycle\"} 0",
        "warren_queue_messages_discarded_total{vhost=\"/\",queue=\"orders\",reason=\"maxlen\"} 2",
        "warren_queue_messages_deferred{vhost=\"/\",queue=\"orders\"} 6",
        "warren_messages_published_total 9",
        "warren_commit_seconds_bucket{le=\"0.001\"} 4",
        "warren_commit_seconds_bucket{le=\"1.0\"} 4",
        "warren_commit_seconds_bucket{le=\"+Inf\"} 5",
        "warren_commit_seconds_sum 0.5",
        "warren_commit_seconds_count 5",
        "warren_client_messages_published_total 7",
        "warren_channels 4",
        "warren_disk_free_limit_bytes 4",
        "warren_queue_messages_published_total{vhost=\"/\",queue=\"orders\"} 9",
        "# EOF",
    ] {
        assert!(text.lines().any(|found| found == line), "no {line:?} in\n{text}");
    }
}

/// All metrics exist that dashboards and alerts use: RabbitMQ's own, and those in deploy/.
#[tokio::test]
async fn every_metric_that_somebody_looks_for_is_there() {
    // Used by RabbitMQ's dashboards "Overview" and "Quorum Queues Raft".
    const RABBITMQS: &str = "connections_opened_total connections_closed_total channels_opened_total channels_closed_total \
        queues_declared_total queues_created_total queues_deleted_total process_open_fds process_open_tcp_sockets \
        process_resident_memory_bytes disk_space_available_bytes process_max_fds process_max_tcp_sockets \
        resident_memory_limit_bytes erlang_uptime_seconds raft_term_total raft_log_snapshot_index raft_log_commit_index \
        raft_log_last_written_index raft_entry_commit_latency_seconds queue_messages_ready queue_messages_unacked \
        channel_messages_unconfirmed \
        channel_consumers connections channels consumers queues build_info identity_info global_consumers \
        global_messages_acknowledged_total global_messages_confirmed_total \
        global_messages_delivered_consume_auto_ack_total global_messages_delivered_consume_manual_ack_total \
        global_messages_delivered_get_auto_ack_total global_messages_delivered_get_manual_ack_total \
        global_messages_delivered_total global_messages_get_empty_total global_messages_received_confirm_total \
        global_messages_received_total global_messages_redelivered_total global_messages_routed_total \
        global_messages_unroutable_dropped_total global_messages_unroutable_returned_total global_publishers";
    let served = Served::new().await;
    let queue = served.queue("orders");
    let lag = warren_replication::types::Lag { messages: 1, bytes: 1, micros: 1 };
    served
        .cluster
        .set_statuses(vec![super::QueueStatus { lags: vec![(fake::process().node, lag)], ..fake::status(queue) }]);
    let standby = Command::SetParameter { key: warren_broker::standby::key(), value: r#"{"role": "standby"}"#.into() };
    for command in [Command::RaiseVersion { to: warren_catalog::VERSION }, standby] {
        warren_broker::ports::CatalogAccess::propose(&*served.cluster, "boss", command).await.unwrap();
    }
    let text = served.text("/metrics").await;
    let there: BTreeSet<&str> = text.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    for name in RABBITMQS.split_whitespace() {
        assert!(there.contains(&*format!("rabbitmq_{name}")), "{name}");
    }
    let own = [
        include_str!("../../../../deploy/monitoring/alerts.yml"),
        include_str!("../../../../deploy/monitoring/warren.json"),
    ];
    let is_name = |part: &&str| part.starts_with("warren_") || part.starts_with("rabbitmq_");
    let named =
        own.iter().flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')).filter(is_name);
    let missing: BTreeSet<&str> = named.filter(|name| !there.contains(name)).collect();
    assert_eq!(missing, BTreeSet::new(), "{text}");
}

#[tokio::test]
async fn families_of_metrics_can_be_asked_for() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    served.cluster.set_statuses(vec![super::QueueStatus { ready: 5, ..fake::status(queue) }]);
    let some = served.text("/metrics/detailed?family=queue_coarse_metrics&family=vhost_status&vhost=%2F").await;
    let sample = "rabbitmq_detailed_queue_messages_ready{vhost=\"/\",queue=\"orders\"} 5.0\n";
    assert!(some.contains(sample) && some.contains("rabbitmq_cluster_vhost_status{vhost=\"/\"} 1.0\n"), "{some}");
    assert!(!some.contains("queue_messages_bytes") && some.contains("rabbitmq_identity_info{"), "{some}");
    let others = served.text("/metrics/detailed?family=queue_coarse_metrics&vhost=other").await;
    assert!(!others.contains("orders"), "{others}");
    let all = served.text("/metrics/per-object").await;
    assert!(all.contains("rabbitmq_queue_messages_ready{vhost=\"/\",queue=\"orders\"} 5.0\n"), "{all}");
}

/// The management page would take that for the end of its session.
#[tokio::test]
async fn a_node_that_has_not_read_the_catalog_turns_nobody_away() {
    let served = Served::without_users(None).await;
    served.cluster.set_health(false);
    assert_eq!(status_of(served.get("boss", "/api/whoami").await), 503);
    let (answer, body) = send(&served, "GET", "/api/whoami", &[("x-warren-page", "1")], "").await;
    assert_eq!(answer.status, 503);
    assert!(body.contains("no user is known here yet: 2 of 3 nodes are down"), "{body}");
}

#[tokio::test]
async fn internal_routes_are_refused_at_the_http_address() {
    let served = Served::new().await;
    assert_eq!(status_of(served.get("boss", "/api/local/exchanges").await), 401);
    // Nodes of release 0.1.0 use this route until all of them are upgraded.
    assert_eq!(served.get("watcher", "/api/local/links").await.unwrap(), json!([]));
    served.cluster.agree(&Command::RaiseVersion { to: 1 });
    assert_eq!(status_of(served.get("watcher", "/api/local/links").await), 401);
}

/// Sends a request with these headers, and returns the response with its body.
async fn send(
    served: &Served,
    method: &'static str,
    path: &'static str,
    headers: &[(&'static str, &str)],
    body: &'static str,
) -> (ureq::http::response::Parts, String) {
    let mut request = ureq::http::Request::builder().method(method).uri(format!("http://{}{path}", served.address));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let sent = move || {
        let agent: ureq::Agent = ureq::Agent::config_builder().http_status_as_error(false).build().into();
        let answer = match body {
            "" => agent.run(request.body(()).unwrap()),
            body => agent.run(request.body(body).unwrap()),
        };
        let (parts, mut body) = answer.unwrap().into_parts();
        (parts, body.read_to_string().unwrap())
    };
    tokio::task::spawn_blocking(sent).await.unwrap()
}

#[tokio::test]
async fn the_page_is_served_and_other_paths_are_still_nowhere() {
    let served = Served::new().await;
    let (page, text) = send(&served, "GET", "/", &[], "").await;
    assert!(text.starts_with("<!doctype html>"));
    assert!(
        page.headers["content-security-policy"].to_str().unwrap().starts_with("default-src 'self'; connect-src 'self'")
    );
    let (script, _) = send(&served, "GET", "/page/main.js", &[], "").await;
    assert_eq!(script.headers["content-type"], "text/javascript; charset=utf-8");
    let tag = script.headers["etag"].to_str().unwrap();
    let (same, _) = send(&served, "GET", "/page/main.js", &[("if-none-match", tag)], "").await;
    assert_eq!(same.status, 304);
    // The page names its files so that browsers need not ask again.
    let named = text.split('"').find(|part| part.ends_with("/main.js")).unwrap();
    let (lasting, _) = send(&served, "GET", format!("/{named}").leak(), &[], "").await;
    assert!(lasting.headers["cache-control"].to_str().unwrap().contains("immutable"), "{named}");
    let (other, _) = send(&served, "GET", "/page/other-version/main.js", &[], "").await;
    assert_eq!((other.status.as_u16(), &other.headers["cache-control"]), (200, &"no-cache".parse().unwrap()));
    let (gone, text) = send(&served, "GET", "/page/none.js", &[], "").await;
    assert_eq!((gone.status.as_u16(), text.contains("Object Not Found")), (404, true));
}

#[tokio::test]
async fn the_page_has_sessions_and_others_basic_authentication() {
    let served = Served::new().await;
    served.cluster.agree(&Command::RaiseVersion { to: 2 });
    let page = ("x-warren-page", "1");
    let form = "username=watcher&password=secret";
    // Tools that check a login get what they always got.
    let (tool, text) = send(&served, "POST", "/api/login", &[], form).await;
    assert_eq!((text.as_str(), tool.headers.get("set-cookie")), ("\"ok\"", None));
    let (wrong, _) = send(&served, "POST", "/api/login", &[page], "username=watcher&password=x").await;
    // Browsers know no such scheme, so they do not ask for a password themselves.
    assert_eq!((wrong.status.as_u16(), &wrong.headers["www-authenticate"]), (401, &"Warren-Session".parse().unwrap()));
    let (nobody, _) = send(&served, "POST", "/api/login", &[page], "username=nobody&password=secret").await;
    assert_eq!((nobody.status.as_u16(), nobody.headers.get("set-cookie")), (401, None));

    let (begun, _) = send(&served, "POST", "/api/login", &[page], form).await;
    let cookie = begun.headers["set-cookie"].to_str().unwrap();
    assert!(cookie.ends_with("; Path=/; HttpOnly; SameSite=Strict"), "{cookie}");
    let cookie = ("cookie", cookie.split(';').next().unwrap());
    let (_, me) = send(&served, "GET", "/api/whoami", &[page, cookie], "").await;
    assert_eq!(serde_json::from_str::<Value>(&me).unwrap()["name"], "watcher");
    let (forged, _) = send(&served, "GET", "/api/whoami", &[cookie], "").await;
    assert_eq!(forged.status, 401);
    assert!(forged.headers["www-authenticate"].to_str().unwrap().starts_with("Basic"));
    // A session may do what its user may.
    let (refused, _) = send(&served, "DELETE", "/api/users/nobody", &[page, cookie], "").await;
    assert_eq!(refused.status, 401);
    // What signs sessions is not among the parameters that people see.
    let parameters = served.get("boss", "/api/parameters").await.unwrap();
    let definitions = served.get("boss", "/api/definitions").await.unwrap();
    assert!(!format!("{parameters}{definitions}").contains("session"));

    let (ended, _) = send(&served, "DELETE", "/api/login", &[page, cookie], "").await;
    assert_eq!(ended.status, 204);
    let (after, _) = send(&served, "GET", "/api/whoami", &[page, cookie], "").await;
    assert_eq!(after.status, 401);
}

#[tokio::test]
async fn a_policy_says_what_it_would_change_and_changes_nothing() {
    let served = Served::new().await;
    served.queue("orders");
    let login = ("authorization", "Basic Ym9zczpzZWNyZXQ=");
    let policy = r#"{"pattern": "^orders$", "definition": {"max-length": 5}}"#;
    let (_, told) = send(&served, "POST", "/api/policies/%2F/short/diff", &[login], policy).await;
    let told: Value = serde_json::from_str(&told).unwrap();
    assert_eq!((&told["added"], &told["queues"][0]["queue"]), (&json!(["short in vhost /"]), &"orders".into()));
    assert_eq!(served.get("boss", "/api/policies").await.unwrap()["policies"], json!([]));
    let unwell = served.get("boss", "/api/unwell").await.unwrap();
    assert_eq!((&unwell["queues"]["behind"]["count"], &unwell["links"]), (&0.into(), &json!([])));
}

/// Who asks for a node's answer over TLS gets it on the same port.
#[tokio::test]
async fn the_api_is_encrypted_for_those_who_want_it() {
    let folder = tempfile::tempdir().unwrap();
    let (certificate, key) = (folder.path().join("certificate"), folder.path().join("key"));
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let files = warren_tls::ServerFiles { certificate: certificate.clone(), key, clients: None };
    let server = Arc::new(warren_tls::Server::new(files).unwrap());
    let served = Served::with(Some(super::Encryption { server, admits_plain: false })).await;
    let ask = |authorities| {
        let target = Target {
            node: format!("https://localhost:{}", served.address.port()),
            authorities,
            username: "watcher".to_owned(),
            password: "secret".into(),
        };
        tokio::task::spawn_blocking(move || Client::new(target).get::<Value>("/api/whoami", &[]))
    };
    assert_eq!(ask(Some(certificate)).await.unwrap().unwrap()["name"], "watcher");
    let stranger = ask(None).await.unwrap().unwrap_err().to_string();
    assert!(stranger.starts_with("no response from https://localhost"), "{stranger}");
    assert_eq!(served.get("watcher", "/api/whoami").await.unwrap()["name"], "watcher", "this machine may do without");
}

#[tokio::test]
async fn other_machines_get_what_does_no_harm_without_tls() {
    use axum::extract::{ConnectInfo, Request};
    use axum::http::header::{HOST, LOCATION};
    use tower::ServiceExt;

    let cluster = Arc::new(FakeCluster::new());
    let api = super::routes::router(super::Api::new(cluster as Arc<dyn super::Cluster>, Trust::everybody()));
    let from = super::Caller::plain(([10, 0, 0, 9], 5000).into());
    for (path, is_exposed, status) in [
        ("/", false, 200),
        ("/", true, 307),
        ("/health", true, 200),
        ("/health/live", true, 200),
        ("/metrics", true, 403),
        ("/api/overview", true, 403),
        ("/api/overview", false, 401),
    ] {
        let mut request = Request::builder().uri(path).header(HOST, "warren-1:15672").body(String::new()).unwrap();
        request.extensions_mut().insert(ConnectInfo(super::Caller { is_exposed, ..from }));
        let response = api.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), status, "{path}");
        if status == 307 {
            assert_eq!(response.headers()[LOCATION], "https://warren-1:15672/");
        }
    }
}

/// Nodes pass on what users ask them over the connections that they have for each other.
#[tokio::test]
async fn nodes_answer_each_other_beside_their_own_protocol() {
    use axum::http::Request;
    use tonic::body::Body;
    use tower::ServiceExt;

    let served = Served::new().await;
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "a secret ".repeat(9)).unwrap();
    for trust in [Trust::everybody(), Trust::read(&secret, false).unwrap()] {
        let management = Management::new(Arc::clone(&served.cluster) as Arc<dyn super::Cluster>, trust.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tonic::transport::Server::builder().add_routes(management.for_nodes());
        tokio::spawn(server.serve_with_incoming(warren_trust::connections(listener, trust.clone())));
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
        let channel = channel.connect_with_connector_lazy(warren_trust::dialer(&trust));
        for (path, login, status) in [
            ("/api/local/exchanges", "Basic d2F0Y2hlcjpzZWNyZXQ=", 200),
            ("/api/local/exchanges", "Basic d2F0Y2hlcjp3cm9uZw==", 401),
            // Everything else is for the other listener: this is how older nodes answer, too.
            ("/api/overview", "Basic d2F0Y2hlcjpzZWNyZXQ=", 0),
        ] {
            let request = Request::builder().uri(path).header("authorization", login).body(Body::empty()).unwrap();
            let answer = channel.clone().oneshot(request).await.unwrap();
            let is_of_grpc = answer.headers().contains_key("grpc-status");
            assert_eq!(if is_of_grpc { 0 } else { answer.status().as_u16() }, status, "{path}");
        }
    }
}

#[tokio::test]
async fn who_guesses_passwords_has_to_wait() {
    let served = Served::new().await;
    let login = |password: String| {
        let target = Target {
            node: format!("http://{}", served.address),
            authorities: None,
            username: "boss".to_owned(),
            password: password.as_str().into(),
        };
        tokio::task::spawn_blocking(move || Client::new(target).get::<Value>("/api/whoami", &[]))
    };
    for nth in 0..10 {
        assert_eq!(status_of(login(format!("guess {nth}")).await.unwrap()), 401);
    }
    let error = login("one more".to_owned()).await.unwrap().unwrap_err();
    assert_eq!(error.status(), Some(429));
    assert!(error.to_string().starts_with("too many failed logins from this address"), "{error}");
    // Others at this address go on.
    served.get("watcher", "/api/whoami").await.unwrap();
}

//! Users, queues, policies and nodes.

use super::*;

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
async fn queues_include_the_report_of_their_leader() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    served.queue("other");
    let status = QueueStatus { ready: 5, unacked: 2, bytes: 700, consumers: 1, ..fake::status(queue) };
    served.cluster.set_statuses(vec![status]);
    let response =
        served.ask("watcher", |client| client.get::<Value>("/api/queues", &[("name", "orders")])).await.unwrap();
    let expected = json!([{
        "name": "orders", "vhost": "/", "id": queue.0, "mode": "mirror", "leader": "here", "mirrors": [],
        "in_sync": ["here"], "epoch": 1, "state": "running", "why": "", "ready": 5, "unacked": 2,
        "consumers": 1, "bytes": 700, "rates": {"publish": 0.0, "deliver": 0.0, "settle": 0.0},
    }]);
    assert_eq!(only(&response[0], &expected[0]), expected[0]);
    assert_eq!(
        (&response[0]["messages"], &response[0]["messages_unacknowledged"]),
        (&json!(7), &json!(2)),
        "as RabbitMQ says it"
    );
    let all = served.get("watcher", "/api/queues").await.unwrap();
    assert_eq!(all[1]["why"], "its leader here is taking over");
}

#[tokio::test]
async fn an_unknown_node_in_a_policy_is_reported_at_the_queue() {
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
    assert_eq!(
        error.to_string(),
        "unknown action 'dance', expected sync, cancel_sync, elect, acknowledge, restart, hand_over, add_replica or delete_replica"
    );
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
    assert_eq!(applied, json!({"revision": 1, "policies": 1, "changed": true, "removed": []}));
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
async fn a_policy_diff_changes_nothing() {
    let served = Served::new().await;
    served.queue("orders");
    let login = ("authorization", "Basic Ym9zczpzZWNyZXQ=");
    let policy = r#"{"pattern": "^orders$", "definition": {"max-length": 5}}"#;
    let (_, response) = send(&served, "POST", "/api/policies/%2F/short/diff", &[login], policy).await;
    let response: Value = serde_json::from_str(&response).unwrap();
    assert_eq!((&response["added"], &response["queues"][0]["queue"]), (&json!(["short in vhost /"]), &"orders".into()));
    assert_eq!(served.get("boss", "/api/policies").await.unwrap()["policies"], json!([]));
    let unwell = served.get("boss", "/api/unwell").await.unwrap();
    assert_eq!((&unwell["queues"]["behind"]["count"], &unwell["links"]), (&0.into(), &json!([])));
}

//! Health checks.

use super::*;

#[tokio::test]
async fn health_reports_why_the_node_does_not_serve() {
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

/// Reading a large data directory takes a while. The process must not be killed meanwhile.
#[tokio::test]
async fn a_starting_node_is_live_and_reports_its_progress() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (waits, waits_for) = watch::channel(None);
    tokio::spawn(crate::starting("node-1".to_owned(), waits_for, listener, None));
    let cluster = Arc::new(FakeCluster::new());
    let served = Served { metrics: services(&cluster).metrics, cluster, address };
    assert_eq!(served.get("", "/health/live").await.unwrap()["status"], "ok");
    for path in ["/health", "/health/ready", "/api/nodes"] {
        let error = served.get("", path).await.unwrap_err();
        let response = (error.status(), error.to_string());
        assert_eq!(response, (Some(503), "node-1 is starting: reading its data directory".to_owned()));
    }
    waits.send_replace(Some("no space".to_owned()));
    let error = served.get("", "/health").await.unwrap_err();
    assert_eq!(error.to_string(), "node-1 cannot read its data directory yet: no space");
}

/// All endpoints report the same outage while too few nodes are up.
#[tokio::test]
async fn an_outage_is_reported_everywhere() {
    let served = Served::new().await;
    let queue = served.queue("orders");
    let status = QueueStatus { leading: false, ready: 5, ..fake::status(queue) };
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

/// Load balancers send no clients to a primary that is cut off, because another node may lead.
#[tokio::test]
async fn a_node_without_a_lease_is_not_a_primary() {
    let served = Served::new().await;
    served.get("", "/health/primary").await.unwrap();
    assert_eq!(status_of(served.get("", "/health/primary?vhost=typo").await), 404);
    served.cluster.set_lease_left(0);
    assert_eq!(status_of(served.get("", "/health/primary").await), 503);
    served.get("", "/health").await.unwrap();
}

/// Load balancers send no clients to a drained site.
#[tokio::test]
async fn no_node_of_a_drained_site_is_a_primary() {
    let served = Served::new().await;
    let body = json!({"file": "sites.toml", "text": include_str!("../../../../../deploy/sites.toml")});
    served.ask("boss", move |client| client.post::<Value>("/api/policies", &body)).await.unwrap();
    served.ask("boss", |client| client.put::<()>("/api/sites/drain", &())).await.unwrap();
    let drained = served.get("", "/health/primary").await.unwrap_err();
    assert_eq!(drained.status(), Some(503));
    assert!(drained.to_string().contains("connect to site 'berlin'"), "{drained}");
    served.get("", "/health").await.unwrap();
    served.ask("boss", |client| client.delete::<()>("/api/sites/drain", &[])).await.unwrap();
    served.get("", "/health/primary").await.unwrap();
}

/// The management page would take that for the end of its session.
#[tokio::test]
async fn a_node_without_a_catalog_is_unavailable_and_rejects_no_login() {
    let served = Served::without_users(None).await;
    served.cluster.set_health(false);
    assert_eq!(status_of(served.get("boss", "/api/whoami").await), 503);
    let (answer, body) = send(&served, "GET", "/api/whoami", &[("x-warren-page", "1")], "").await;
    assert_eq!(answer.status, 503);
    assert!(body.contains("no user is known here yet: 2 of 3 nodes are down"), "{body}");
}

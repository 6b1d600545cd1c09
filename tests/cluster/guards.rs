//! Limits at the edge of a running node: trusted proxies, login throttling, request bodies, readiness,
//! and what a deleted vhost leaves behind.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use warren_tests::processes::{Cluster, Node, TIMEOUT, eventually, warren};

const GUEST: &str = "guest:guest";

/// Sends a request to node 1 and returns the status. Each line of `headers` ends with CRLF.
fn send(cluster: &Cluster, request: &str, login: &str, headers: &str, body: &str) -> u16 {
    let mut stream = TcpStream::connect(cluster.setting(Node(1), "http", "listen")).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let login = STANDARD.encode(login);
    let length = if body.is_empty() { String::new() } else { format!("content-length: {}\r\n", body.len()) };
    let text = format!("{request} HTTP/1.1\r\nhost: x\r\nauthorization: Basic {login}\r\n{headers}{length}\r\n{body}");
    stream.write_all(text.as_bytes()).unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).parse().unwrap()
}

fn change(cluster: &Cluster, request: &str, body: &str) {
    let status = send(cluster, request, GUEST, "content-type: application/json\r\n", body);
    assert!(status < 300, "{request}: {status}");
}

#[test]
fn requests_are_limited_and_a_deleted_vhost_leaves_nothing() {
    let cluster = Cluster::start_with(1, &["--set", r#"http.trusted-proxies=["127.0.0.0/8"]"#]);
    clients_of_a_trusted_proxy_have_their_own_addresses(&cluster);
    oversized_bodies_are_rejected_before_they_are_sent(&cluster);
    a_recreated_vhost_is_empty(&cluster);
}

fn clients_of_a_trusted_proxy_have_their_own_addresses(cluster: &Cluster) {
    let from = |client: &str, request: &str, login: &str| {
        send(cluster, request, login, &format!("x-forwarded-for: 127.0.0.1, {client}\r\n"), "")
    };
    change(cluster, "PUT /api/users/app", r#"{"password": "correct", "tags": "administrator"}"#);
    assert_eq!(from("192.0.2.1", "GET /api/whoami", GUEST), 401, "guest is a loopback-only user");
    assert_eq!(from("192.0.2.1", "PUT /api/vhosts/audited", "app:correct"), 201);
    eventually("audited", || {
        let log = fs::read_to_string(cluster.node_path(Node(1)).join("log")).unwrap();
        let is_audited = log.lines().any(|line| line.contains("/audited") && line.contains("client=192.0.2.1"));
        if is_audited { Ok(()) } else { Err(log) }
    });
    let mut attempts = 0..;
    eventually("throttled", || {
        let mut guess = || from("192.0.2.2", "GET /api/whoami", &format!("app:{:?}", attempts.next()));
        // On a slow machine the throttling may end between two requests.
        match (guess(), from("192.0.2.3", "GET /api/whoami", "app:correct")) {
            (429, 200) if from("192.0.2.2", "GET /api/whoami", "app:correct") == 429 => Ok(()),
            statuses => Err(format!("{statuses:?}")),
        }
    });
}

fn oversized_bodies_are_rejected_before_they_are_sent(cluster: &Cluster) {
    for request in ["POST /api/definitions", "PUT /api/vhosts/v", "GET /health", "GET /metrics", "POST /unknown"] {
        for login in [GUEST, "unknown:user"] {
            assert_eq!(send(cluster, request, login, "content-length: 10000000000\r\n", ""), 413, "{request}");
        }
    }
    assert_eq!(send(cluster, "POST /api/login", GUEST, "content-length: 100000\r\n", ""), 413);
    // A restore is a stream of any length, so this request gets as far as authentication.
    let restore = "POST /api/queues/v/q/restore";
    assert_eq!(send(cluster, restore, "unknown:user", "content-length: 10000000000\r\n", ""), 401);
}

fn a_recreated_vhost_is_empty(cluster: &Cluster) {
    let policy = r#"{"pattern": ".*", "definition": {"message-ttl": 1}}"#;
    let message = r#"{"properties": {}, "routing_key": "k", "payload": "", "payload_encoding": "string"}"#;
    let published = || {
        let exchange = cluster.json(Node(1), "/api/exchanges/tenant/amq.topic").unwrap();
        exchange["message_stats"]["publish_in"].as_u64().unwrap_or(0)
    };
    change(cluster, "PUT /api/vhosts/tenant", "{}");
    change(cluster, "PUT /api/policies/tenant/p", policy);
    change(cluster, "PUT /api/operator-policies/tenant/p", policy);
    change(cluster, "POST /api/exchanges/tenant/amq.topic/publish", message);
    assert_eq!(published(), 1);
    change(cluster, "DELETE /api/vhosts/tenant", "");
    change(cluster, "PUT /api/vhosts/tenant", "{}");
    for path in ["/api/policies/tenant", "/api/operator-policies/tenant"] {
        assert_eq!(cluster.json(Node(1), path), Ok(json!([])), "{path}");
    }
    assert_eq!(published(), 0);
}

/// A rolling update must stop at a node that cannot join, but the same node starts a stopped cluster.
#[test]
fn an_isolated_node_is_not_ready_while_the_others_run() {
    let cluster = Cluster::start(3);
    let secret = cluster.node_path(Node(3)).join("wrong-secret");
    fs::write(&secret, warren(&["secret"]).stdout).unwrap();
    cluster.kill(Node(3));
    let mut isolated = cluster.server(Node(3)).env("WARREN_CLUSTER__SECRET_FILE", &secret).spawn().unwrap();
    let is_waiting = || cluster.get(Node(3), "/health").is_err_and(|text| text.contains("node-1"));
    eventually("waiting", || if is_waiting() { Ok(()) } else { Err("starting".to_owned()) });
    // The node checks its peers twice per second.
    let since = std::time::Instant::now();
    eventually("observed", || {
        assert!(cluster.get(Node(3), "/health/ready").is_err());
        if since.elapsed().as_secs() >= 2 { Ok(()) } else { Err("not ready".to_owned()) }
    });
    cluster.kill(Node(1));
    cluster.kill(Node(2));
    eventually("ready", || cluster.get(Node(3), "/health/ready"));
    cluster.kill(Node(3));
    isolated.wait().unwrap();
}

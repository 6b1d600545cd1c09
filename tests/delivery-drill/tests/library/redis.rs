//! The inbox in Redis, with failovers, Sentinel, Redis Cluster and TLS.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::SeqCst};
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use warren_client::{Delivery, RedisInbox};
use warren_delivery_drill::port;
use warren_delivery_drill::process::Process;
use warren_tests::processes::TIMEOUT;

use crate::support::{broker, deliveries, eventually};

struct Server {
    process: Process,
    port: u16,
    _directory: TempDir,
}

impl Server {
    /// Starts a server with these configuration lines and arguments, and waits until it listens.
    async fn start(configuration: &str, arguments: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = port::free().unwrap();
        let file = directory.path().join("redis.conf");
        std::fs::write(&file, format!("bind 127.0.0.1\nport {port}\n{configuration}\n")).unwrap();
        let mut command = Command::new("redis-server");
        command.arg(file).args(arguments).current_dir(directory.path());
        let mut process = Process::new("redis", command, directory.path().join("log"));
        process.keep_running().unwrap();
        eventually("a Redis server", async || TcpStream::connect(("127.0.0.1", port)).await.ok()).await;
        Self { process, port, _directory: directory }
    }

    /// A primary and its synchronized replica.
    async fn pair() -> (Self, Self) {
        let primary = Self::start("repl-diskless-sync-delay 0", &[]).await;
        let replica = Self::start(&format!("replicaof 127.0.0.1 {}", primary.port), &[]).await;
        replica.until("info replication", "master_link_status:up").await;
        (primary, replica)
    }

    fn uri(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    fn run(&self, command: &str) -> String {
        let output = Command::new("redis-cli").args(["-u", &self.uri()]).args(command.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    async fn until(&self, command: &str, text: &str) {
        eventually(text, async || {
            tokio::time::sleep(Duration::from_millis(100)).await;
            self.run(command).contains(text).then_some(())
        })
        .await;
    }
}

async fn messages(count: usize) -> Vec<Delivery> {
    let (_cluster, broker) = broker(&[]).await;
    let ids = Vec::from_iter((0..count).map(|id| id.to_string()));
    deliveries(&broker, &Vec::from_iter(ids.iter().map(String::as_str))).await
}

/// Whether the inbox runs the work for the message.
async fn is_new(inbox: &RedisInbox, message: &Delivery) -> bool {
    let has_run = AtomicBool::new(false);
    let once = inbox.once(message, async {
        has_run.store(true, SeqCst);
        Ok(())
    });
    tokio::time::timeout(TIMEOUT, once).await.expect("the inbox finds the primary").unwrap();
    has_run.into_inner()
}

async fn assert_handled_once(inbox: &RedisInbox, messages: &[Delivery]) {
    for message in messages {
        assert!(is_new(inbox, message).await && !is_new(inbox, message).await, "{message:?}");
    }
}

/// A managed service moves its endpoint to the new primary, and leaves existing connections open.
#[tokio::test]
async fn the_inbox_reconnects_when_its_primary_is_demoted() {
    let messages = messages(2).await;
    let (old, new) = Server::pair().await;
    let endpoint = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let uri = format!("redis://{}", endpoint.local_addr().unwrap());
    let primary = Arc::new(AtomicU16::new(old.port));
    let target = Arc::clone(&primary);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = endpoint.accept().await {
            let mut server = TcpStream::connect(("127.0.0.1", target.load(SeqCst))).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    let inbox = RedisInbox::connect(&uri, "test").await.unwrap();
    assert_handled_once(&inbox, &messages[..1]).await;
    new.until("get warren.inbox:test:0", "e3b0").await;
    new.run("replicaof no one");
    old.run(&format!("replicaof 127.0.0.1 {}", new.port));
    primary.store(new.port, SeqCst);
    assert_handled_once(&inbox, &messages[1..]).await;

    let error = RedisInbox::connect(&old.uri(), "test").await.unwrap_err();
    assert_eq!(error.code(), Some("READONLY"), "{error}");
}

#[tokio::test]
async fn sentinel_names_the_new_primary() {
    let messages = messages(2).await;
    let (mut primary, replica) = Server::pair().await;
    let monitor = format!("sentinel monitor inbox 127.0.0.1 {} 1\nsentinel failover-timeout inbox 5000", primary.port);
    let sentinel = Server::start(&monitor, &["--sentinel"]).await;
    sentinel.until("sentinel replicas inbox", "master-link-status\nok").await;
    let inbox = RedisInbox::connect_sentinel(&[sentinel.uri()], "redis://inbox/2", "test").await.unwrap();
    assert_handled_once(&inbox, &messages[..1]).await;
    let recorded = primary.run("-n 2 get warren.inbox:test:0");
    assert_eq!(recorded.trim().len(), 64, "a fingerprint in the database that the URI names");
    replica.until("-n 2 get warren.inbox:test:0", &recorded).await;

    primary.process.kill(Duration::ZERO);
    sentinel.run("sentinel set inbox down-after-milliseconds 1500");
    assert_handled_once(&inbox, &messages[1..]).await;
    assert!(!is_new(&inbox, &messages[0]).await);
    assert!(RedisInbox::connect_sentinel(&[sentinel.uri()], "redis://unknown", "test").await.is_err());
}

#[tokio::test]
async fn a_cluster_is_followed_when_slots_move() {
    let messages = messages(20).await;
    let mut nodes = Vec::new();
    let mut buses = Vec::new();
    for slots in ["0 8191", "8192 16383"] {
        let bus = port::free().unwrap();
        let node = Server::start(&format!("cluster-enabled yes\ncluster-port {bus}"), &[]).await;
        node.run(&format!("cluster addslotsrange {slots}"));
        nodes.push(node);
        buses.push(bus);
    }
    nodes[0].run(&format!("cluster meet 127.0.0.1 {} {}", nodes[1].port, buses[1]));
    for node in &nodes {
        node.until("cluster info", "cluster_state:ok").await;
    }
    // The node answers MOVED for the keys of the other one.
    let by_one_node = RedisInbox::connect(&nodes[0].uri(), "test").await.unwrap();
    assert_handled_once(&by_one_node, &messages[..10]).await;
    let inbox = RedisInbox::connect_cluster(&[nodes[0].uri(), nodes[1].uri()], "test").await.unwrap();
    for message in &messages[..10] {
        assert!(!is_new(&inbox, message).await);
    }

    let ids = [0, 1].map(|node| nodes[node].run("cluster myid").trim().to_owned());
    let mut moved = 0;
    for id in 10..20 {
        let slot: u16 = nodes[0].run(&format!("cluster keyslot warren.inbox:test:{id}")).trim().parse().unwrap();
        if slot < 8192 {
            for (node, step, peer) in [(1, "importing", 0), (0, "migrating", 1), (1, "node", 1), (0, "node", 1)] {
                nodes[node].run(&format!("cluster setslot {slot} {step} {}", ids[peer]));
            }
            assert!(nodes[0].run(&format!("get warren.inbox:test:{id}")).contains("MOVED"));
            moved += 1;
        }
    }
    assert!(moved > 0);
    assert_handled_once(&inbox, &messages[10..]).await;
}

/// The root certificates come from the environment, so the test runs itself again with `SSL_CERT_FILE`.
#[tokio::test]
async fn tls_verifies_the_server() {
    const URI: &str = "WARREN_TEST_REDISS_URI";
    if let Ok(uri) = std::env::var(URI) {
        RedisInbox::connect(&uri, "test").await.unwrap();
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let certificate = directory.path().join("certificate.pem");
    let key = directory.path().join("key.pem");
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(&certificate, identity.cert.pem()).unwrap();
    std::fs::write(&key, identity.signing_key.serialize_pem()).unwrap();
    let tls_port = port::free().unwrap();
    let tls = format!("tls-port {tls_port}\ntls-auth-clients no\ntls-cert-file {certificate:?}\ntls-key-file {key:?}");
    let server = Server::start(&tls, &[]).await;
    server.until("ping", "PONG").await;
    let uri = format!("rediss://127.0.0.1:{tls_port}");

    let untrusted = RedisInbox::connect(&uri, "test").await.unwrap_err();
    assert!(untrusted.to_string().contains("certificate"), "{untrusted}");
    let mut trusting = Command::new(std::env::current_exe().unwrap());
    trusting.args(["--exact", "redis::tls_verifies_the_server"]).env(URI, &uri).env("SSL_CERT_FILE", &certificate);
    let output = trusting.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(server.run("exists warren.inbox:test:").trim(), "1", "the trial claim of `connect`");
}

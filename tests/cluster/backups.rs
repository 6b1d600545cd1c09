//! Backups of running clusters, as the manual describes them in "Backup", and `warren doctor`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use lapin::options::{
    BasicAckOptions, BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions, ExchangeDeclareOptions,
    QueueBindOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, ExchangeKind};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use warren_tests::processes::{Cluster, Node, eventually, warren};

async fn channel(uri: &str) -> Channel {
    let connection = Connection::connect(uri, ConnectionProperties::default()).await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    channel.confirm_select(ConfirmSelectOptions::default()).await.unwrap();
    channel
}

async fn declare(channel: &Channel, queue: &str, arguments: &[(&'static str, AMQPValue)]) {
    let options = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    channel.queue_declare(queue.into(), options, table(arguments)).await.unwrap();
}

fn table(fields: &[(&'static str, AMQPValue)]) -> FieldTable {
    let mut table = FieldTable::default();
    for (name, value) in fields {
        table.insert((*name).into(), value.clone());
    }
    table
}

/// Publishes a message, and waits until it is confirmed. False if it is not.
async fn publish(channel: &Channel, (exchange, key): (&str, &str), body: &str, properties: BasicProperties) -> bool {
    let options = BasicPublishOptions::default();
    match channel.basic_publish(exchange.into(), key.into(), options, body.as_bytes(), properties).await {
        Ok(sent) => sent.await.is_ok_and(|confirmed| confirmed.is_ack()),
        Err(_) => false,
    }
}

/// Empties a queue, and returns each body with its redelivered flag.
async fn drain(channel: &Channel, queue: &str) -> Vec<(String, bool)> {
    let mut found = Vec::new();
    while let Some(message) = channel.basic_get(queue.into(), BasicGetOptions { no_ack: true }).await.unwrap() {
        found.push((String::from_utf8(message.delivery.data.clone()).unwrap(), message.delivery.redelivered));
    }
    found
}

/// A publisher of numbers to the queue `in`, and workers that move them to `out`, each on its own node.
struct Load {
    stop: Arc<AtomicBool>,
    /// All numbers below this one are confirmed.
    confirmed: Arc<AtomicU64>,
    /// How many were moved.
    moved: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<()>>,
}

const WORKERS: usize = 3;

impl Load {
    fn start(runtime: &Runtime, cluster: &Cluster) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let confirmed = Arc::<AtomicU64>::default();
        let moved = Arc::<AtomicU64>::default();
        let first = runtime.block_on(channel(&cluster.amqp(Node(1))));
        runtime.block_on(async {
            declare(&first, "in", &[]).await;
            declare(&first, "out", &[]).await;
        });
        let mut tasks = Vec::new();
        let stopped = Arc::clone(&stop);
        let count = Arc::clone(&confirmed);
        tasks.push(runtime.spawn(async move {
            while !stopped.load(Relaxed) {
                let number = count.load(Relaxed);
                assert!(publish(&first, ("", "in"), &number.to_string(), BasicProperties::default()).await);
                count.store(number + 1, Relaxed);
            }
        }));
        for worker in 0..WORKERS {
            let stopped = Arc::clone(&stop);
            let count = Arc::clone(&moved);
            let uri = cluster.amqp(Node(worker + 1));
            tasks.push(runtime.spawn(async move {
                let channel = channel(&uri).await;
                while !stopped.load(Relaxed) {
                    let Some(message) = channel.basic_get("in".into(), BasicGetOptions::default()).await.unwrap()
                    else {
                        tokio::task::yield_now().await;
                        continue;
                    };
                    let body = String::from_utf8(message.delivery.data.clone()).unwrap();
                    assert!(publish(&channel, ("", "out"), &body, BasicProperties::default()).await);
                    message.ack(BasicAckOptions::default()).await.unwrap();
                    count.fetch_add(1, Relaxed);
                }
            }));
        }
        Self { stop, confirmed, moved, tasks }
    }

    /// Waits until `by` more messages are confirmed and moved.
    fn await_progress(&self, by: u64) {
        let now = || [&self.confirmed, &self.moved].map(|count| count.load(Relaxed));
        let before = now();
        eventually("more messages", || {
            let now = now();
            if std::iter::zip(now, before).all(|(now, before)| now >= before + by) {
                Ok(())
            } else {
                Err(format!("{now:?}"))
            }
        });
    }

    fn stop(self, runtime: &Runtime) -> u64 {
        self.stop.store(true, Relaxed);
        runtime.block_on(async {
            for task in self.tasks {
                task.await.unwrap();
            }
        });
        self.confirmed.load(Relaxed)
    }
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Messages move between two queues during the backup. Every message that was confirmed earlier is in one of them, and
/// the restore reports the first missing offset.
#[test]
fn a_backup_under_load_restores_a_cluster_that_has_lost_all_disks() {
    let cluster = Cluster::start(3);
    let runtime = Runtime::new().unwrap();
    let backups = tempfile::tempdir().unwrap();
    let backup = |node| cluster.cli(node, &["backup", "--json", text(backups.path())]);
    let load = Load::start(&runtime, &cluster);
    load.await_progress(200);
    assert!(backup(Node(1)).status.success());
    load.await_progress(200);
    let confirmed = load.confirmed.load(Relaxed);
    let saved = backup(Node(2));
    assert!(saved.status.success(), "{saved:?}");
    load.await_progress(100);
    let published = load.stop(&runtime);

    assert!(cluster.down());
    for node in 1..=3 {
        std::fs::remove_dir_all(cluster.node_path(Node(node)).join("data")).unwrap();
    }
    cluster.up(&[]);
    let restored = cluster.cli(Node(3), &["restore", "--json", text(backups.path())]);
    assert!(restored.status.success(), "{restored:?}");
    let report = json(&restored);
    let (in_, out) = runtime.block_on(async {
        let channel = channel(&cluster.amqp(Node(1))).await;
        (drain(&channel, "in").await, drain(&channel, "out").await)
    });
    assert_eq!(in_.len() + out.len(), json(&saved)["messages"], "{report}");
    let numbers =
        |found: &[(String, bool)]| found.iter().map(|(body, _)| body.parse().unwrap()).collect::<BTreeSet<u64>>();
    let left = numbers(&in_);
    let moved = numbers(&out);
    let all = &left | &moved;
    let missing: Vec<u64> = (0..confirmed).filter(|number| !all.contains(number)).collect();
    assert_eq!(missing, Vec::<u64>::new(), "of {confirmed} that were confirmed before the backup");
    // Each worker may have published one message without acknowledging the original.
    assert!((&left & &moved).len() <= WORKERS, "{:?}", &left & &moved);
    // With a single publisher, its sequence numbers equal the queue's offsets.
    let next = report["queues"][0]["next"].as_u64().unwrap();
    assert_eq!(report["queues"][0]["name"], "in");
    assert!((confirmed..published).contains(&next), "{next} of {confirmed} to {published}");
    assert_eq!(
        all.iter().filter(|number| **number >= next).count(),
        0,
        "messages that are reported as missing were restored"
    );
}

/// The second cluster has a queue of that name already.
#[test]
fn messages_are_restored_unchanged_and_only_once() {
    let source = Cluster::start(1);
    let target = Cluster::start(1);
    let runtime = Runtime::new().unwrap();
    let backups = tempfile::tempdir().unwrap();
    let file = backups.path().join("shop.tar");
    let priorities = [("x-max-priority", AMQPValue::ShortShortUInt(5))];
    let properties = |priority| {
        let headers = table(&[("kind", AMQPValue::LongString("book".into()))]);
        BasicProperties::default().with_priority(priority).with_headers(headers).with_correlation_id("c".into())
    };
    runtime.block_on(async {
        let channel = channel(&source.amqp(Node(1))).await;
        declare(&channel, "orders", &priorities).await;
        declare(&channel, "events", &[("x-queue-type", AMQPValue::LongString("stream".into()))]).await;
        let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
        channel.exchange_declare("shop".into(), ExchangeKind::Topic, durable, FieldTable::default()).await.unwrap();
        let delayed = ExchangeKind::Custom("x-delayed-message".into());
        let direct = table(&[("x-delayed-type", AMQPValue::LongString("direct".into()))]);
        channel.exchange_declare("later".into(), delayed, durable, direct).await.unwrap();
        let bind = QueueBindOptions::default();
        channel.queue_bind("orders".into(), "shop".into(), "new.#".into(), bind, FieldTable::default()).await.unwrap();
        for (body, priority) in [("a", 1), ("b", 5), ("c", 1)] {
            assert!(publish(&channel, ("shop", "new.order"), body, properties(priority)).await);
        }
        for body in ["1", "2", "3"] {
            assert!(publish(&channel, ("", "events"), body, BasicProperties::default()).await);
        }
        let headers = table(&[("x-delay", AMQPValue::LongInt(3_600_000))]);
        assert!(publish(&channel, ("later", "x"), "d", BasicProperties::default().with_headers(headers)).await);
    });
    let due = |cluster: &Cluster| {
        let scheduled = cluster.json(Node(1), "/api/exchanges/%2F/later/scheduled").unwrap();
        scheduled["messages"][0]["due"].as_u64()
    };
    let was_due = due(&source).unwrap();
    let saved = source.cli(Node(1), &["backup", text(&file), "--vhost", "/"]);
    assert!(saved.status.success(), "{saved:?}");
    assert!(warren(&["restore", "--check", text(&file)]).status.success());

    let restore = |more: &[&str]| {
        let report = target.cli(Node(1), &[&["restore", "--json", text(&file)], more].concat());
        assert!(report.status.success(), "{report:?}");
        let queues = json(&report)["queues"].as_array().unwrap().clone();
        let sum = |key: &str| queues.iter().map(|queue| queue[key].as_u64().unwrap()).sum::<u64>();
        (sum("restored"), sum("known"))
    };
    let ready = |queue: &str| target.queue(Node(1), queue).unwrap()["ready"].as_u64();
    assert_eq!(restore(&["--queue", "orders"]), (3, 0));
    assert_eq!(restore(&[]), (4, 3));
    assert_eq!((ready("orders"), ready("events")), (Some(3), Some(3)));
    assert!(due(&target).unwrap().abs_diff(was_due) < 5_000);
    let found = runtime.block_on(async {
        let channel = channel(&target.amqp(Node(1))).await;
        let mut found = Vec::new();
        while let Some(message) = channel.basic_get("orders".into(), BasicGetOptions { no_ack: true }).await.unwrap() {
            let delivery = &message.delivery;
            assert_eq!((delivery.exchange.as_str(), delivery.routing_key.as_str()), ("shop", "new.order"));
            assert!(delivery.redelivered, "it may have been delivered after the backup");
            let priority = delivery.properties.priority().unwrap();
            assert_eq!(delivery.properties, properties(priority));
            found.push(String::from_utf8(delivery.data.clone()).unwrap());
        }
        found
    });
    assert_eq!(found, ["b", "a", "c"]);
    // Restoring consumed messages requires `--again`.
    assert_eq!(restore(&["--queue", "orders"]), (0, 3));
    assert_eq!(restore(&["--queue", "orders", "--again"]), (3, 0));
    assert_eq!(ready("orders"), Some(3));
}

#[test]
fn invalid_backups_and_restores_are_rejected() {
    let cluster = Cluster::start(1);
    let directory = tempfile::tempdir().unwrap();
    let destination = directory.path().join("backup");
    let refused = |args: &[&str], status: i32, why: &str| {
        let output = cluster.cli(Node(1), args);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(status) && stderr.contains(why), "{args:?}: {output:?}");
    };
    refused(&["backup", text(&destination), "--queue", "nothing"], 1, "no queue 'nothing' in vhost '/'");
    refused(&["backup", text(&destination), "--vhost", "v"], 1, "v");
    refused(&["restore", text(&destination)], 1, "backup.json is missing");
    refused(&["restore", text(&directory.path().join("none.tar"))], 1, "No such file");
    assert!(cluster.cli(Node(1), &["backup", text(&destination)]).status.success());
    refused(&["restore", text(&destination), "--queue", "nothing"], 1, "does not contain queue 'nothing' in vhost '/'");
    refused(&["backup", text(&destination), "--vhost", "/"], 1, "use another directory for vhost '/'");
    assert!(cluster.down());
    refused(&["backup", text(&destination)], 3, "no response from");
}

#[test]
fn doctor_checks_ports_peers_and_clocks() {
    let cluster = Cluster::start(3);
    let config = cluster.node_path(Node(1)).join("config.toml");
    let examine = |more: &[&str]| {
        let output = warren(&[&["doctor", "--json", "--config", text(&config)], more].concat());
        json(&output).as_array().unwrap().clone()
    };
    let about = |findings: &[Value], about: &str| {
        let found = findings.iter().filter(|finding| finding["about"] == about);
        found.map(|finding| (finding["grade"].to_string(), finding["says"].to_string())).collect::<Vec<_>>()
    };
    // The probes have short timeouts, and a delayed response looks like clock skew.
    eventually("a running node with two healthy peers", || {
        let found = examine(&[]);
        let ports = about(&found, "ports");
        let is_running = ports.len() == 1 && ports[0].1.contains("node-1 is running and listens on its ");
        let peers = about(&found, "peers").iter().filter(|(_, detail)| detail.contains("accepts this node")).count();
        let clocks = about(&found, "clock").iter().filter(|(grade, _)| grade == "\"ok\"").count();
        if is_running && peers == 2 && clocks == 2 { Ok(()) } else { Err(format!("{found:?}")) }
    });

    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "x".repeat(40)).unwrap();
    let setting = format!("cluster.secret-file={}", text(&secret));
    let peers = about(&examine(&["--set", &setting]), "peers");
    assert!(
        peers.iter().all(|(grade, detail)| grade == "\"problem\"" && detail.contains("rejects this node")),
        "{peers:?}"
    );
}

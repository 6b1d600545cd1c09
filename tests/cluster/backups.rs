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

/// Takes everything out of a queue: bodies, and whether they may have been delivered before.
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
        let (stop, confirmed, moved) =
            (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default(), Arc::<AtomicU64>::default());
        let first = runtime.block_on(channel(&cluster.amqp(Node(1))));
        runtime.block_on(async {
            declare(&first, "in", &[]).await;
            declare(&first, "out", &[]).await;
        });
        let mut tasks = Vec::new();
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&confirmed));
        tasks.push(runtime.spawn(async move {
            while !stopped.load(Relaxed) {
                let number = count.load(Relaxed);
                assert!(publish(&first, ("", "in"), &number.to_string(), BasicProperties::default()).await);
                count.store(number + 1, Relaxed);
            }
        }));
        for worker in 0..WORKERS {
            let (stopped, count, uri) = (Arc::clone(&stop), Arc::clone(&moved), cluster.amqp(Node(worker + 1)));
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

    /// Waits until so many more numbers are confirmed and moved.
    fn go_on(&self, by: u64) {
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

/// Messages go from queue to queue while the backup is made. Each that was confirmed before is in one of
/// them, and what came later is told by number.
#[test]
fn a_backup_under_load_brings_a_cluster_back_that_has_lost_all_disks() {
    let cluster = Cluster::start(3);
    let runtime = Runtime::new().unwrap();
    let kept = tempfile::tempdir().unwrap();
    let backup = |node| cluster.ask(node, &["backup", "--json", text(kept.path())]);
    let load = Load::start(&runtime, &cluster);
    load.go_on(200);
    assert!(backup(Node(1)).status.success());
    load.go_on(200);
    let confirmed = load.confirmed.load(Relaxed);
    let saved = backup(Node(2));
    assert!(saved.status.success(), "{saved:?}");
    load.go_on(100);
    let published = load.stop(&runtime);

    assert!(cluster.down());
    for node in 1..=3 {
        std::fs::remove_dir_all(cluster.node_path(Node(node)).join("data")).unwrap();
    }
    cluster.up(&[]);
    let restored = cluster.ask(Node(3), &["restore", "--json", text(kept.path())]);
    assert!(restored.status.success(), "{restored:?}");
    let told = json(&restored);
    let (in_, out) = runtime.block_on(async {
        let channel = channel(&cluster.amqp(Node(1))).await;
        (drain(&channel, "in").await, drain(&channel, "out").await)
    });
    assert_eq!(in_.len() + out.len(), json(&saved)["messages"], "{told}");
    let numbers =
        |found: &[(String, bool)]| found.iter().map(|(body, _)| body.parse().unwrap()).collect::<BTreeSet<u64>>();
    let (left, moved) = (numbers(&in_), numbers(&out));
    let all = &left | &moved;
    let missing: Vec<u64> = (0..confirmed).filter(|number| !all.contains(number)).collect();
    assert_eq!(missing, Vec::<u64>::new(), "of {confirmed} that were confirmed before the backup");
    // A worker had put it into one queue, and not yet taken it out of the other.
    assert!((&left & &moved).len() <= WORKERS, "{:?}", &left & &moved);
    // The only publisher's numbers are those of the queue.
    let next = told["queues"][0]["next"].as_u64().unwrap();
    assert_eq!(told["queues"][0]["name"], "in");
    assert!((confirmed..published).contains(&next), "{next} of {confirmed} to {published}");
    assert_eq!(all.iter().filter(|number| **number >= next).count(), 0, "what is said to be missing is");
}

/// The second cluster has a queue of that name already.
#[test]
fn messages_come_back_as_they_were_and_only_once() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let runtime = Runtime::new().unwrap();
    let kept = tempfile::tempdir().unwrap();
    let file = kept.path().join("shop.tar");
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
        let waits = cluster.json(Node(1), "/api/exchanges/%2F/later/scheduled").unwrap();
        waits["messages"][0]["due"].as_u64()
    };
    let was_due = due(&source).unwrap();
    let saved = source.ask(Node(1), &["backup", text(&file), "--vhost", "/"]);
    assert!(saved.status.success(), "{saved:?}");
    assert!(warren(&["restore", "--check", text(&file)]).status.success());

    let restore = |more: &[&str]| {
        let told = target.ask(Node(1), &[&["restore", "--json", text(&file)], more].concat());
        assert!(told.status.success(), "{told:?}");
        let queues = json(&told)["queues"].as_array().unwrap().clone();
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
            assert!(delivery.redelivered, "somebody may have had it after the backup");
            let priority = delivery.properties.priority().unwrap();
            assert_eq!(delivery.properties, properties(priority));
            found.push(String::from_utf8(delivery.data.clone()).unwrap());
        }
        found
    });
    assert_eq!(found, ["b", "a", "c"]);
    // They are consumed. Who wants them once more has to say so.
    assert_eq!(restore(&["--queue", "orders"]), (0, 3));
    assert_eq!(restore(&["--queue", "orders", "--again"]), (3, 0));
    assert_eq!(ready("orders"), Some(3));
}

#[test]
fn what_cannot_be_done_is_said_and_changes_nothing() {
    let cluster = Cluster::start(1);
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path().join("backup");
    let refused = |args: &[&str], status: i32, why: &str| {
        let output = cluster.ask(Node(1), args);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.code() == Some(status) && said.contains(why), "{args:?}: {output:?}");
    };
    refused(&["backup", text(&place), "--queue", "nothing"], 1, "no queue 'nothing' in vhost '/'");
    refused(&["backup", text(&place), "--vhost", "v"], 1, "v");
    refused(&["restore", text(&place)], 1, "backup.json is missing");
    refused(&["restore", text(&folder.path().join("none.tar"))], 1, "No such file");
    assert!(cluster.ask(Node(1), &["backup", text(&place)]).status.success());
    refused(&["restore", text(&place), "--queue", "nothing"], 1, "does not contain queue 'nothing' in vhost '/'");
    refused(&["backup", text(&place), "--vhost", "/"], 1, "use another directory for vhost '/'");
    assert!(cluster.down());
    refused(&["backup", text(&place)], 3, "no response from");
}

#[test]
fn a_doctor_sees_whether_the_nodes_can_work_together() {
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
    let found = examine(&[]);
    let ports = about(&found, "ports");
    assert!(ports.len() == 1 && ports[0].1.contains("node-1 is running and listens on its "), "{ports:?}");
    assert_eq!(
        about(&found, "peers").iter().filter(|(_, says)| says.contains("accepts this node")).count(),
        2,
        "{found:?}"
    );
    assert_eq!(about(&found, "clock").iter().filter(|(grade, _)| grade == "\"ok\"").count(), 2, "{found:?}");

    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "x".repeat(40)).unwrap();
    let setting = format!("cluster.secret-file={}", text(&secret));
    let peers = about(&examine(&["--set", &setting]), "peers");
    assert!(
        peers.iter().all(|(grade, says)| grade == "\"problem\"" && says.contains("rejects this node")),
        "{peers:?}"
    );
}

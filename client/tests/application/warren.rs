//! Features that require Warren: outcome notices and prepared messages.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use warren_client::prepared::PreparedSender;
use warren_client::{Broker, Decision, Delivery, Message, Notice, Outcome, Running, Sqlite, Topology};
use warren_tests::processes::Cluster;

const TIMEOUT: Duration = Duration::from_secs(60);

fn listen(broker: &Broker, queue: &str) -> (Running, mpsc::UnboundedReceiver<Delivery>) {
    let (to, got) = mpsc::unbounded_channel();
    let running = broker.consumer(queue).run(move |delivery| {
        let sent = to.send(delivery);
        async move { Ok(sent?) }
    });
    (running, got)
}

async fn next(got: &mut mpsc::UnboundedReceiver<Delivery>) -> Delivery {
    timeout(TIMEOUT, got.recv()).await.expect("a message arrives").unwrap()
}

#[tokio::test]
async fn a_publisher_is_notified_of_the_outcome() {
    let node = Cluster::start(1).kill_on_drop();
    let broker = Broker::connect(&node.uris()).await.unwrap();
    broker.declare(&Topology::new().queue("orders").queue("outcomes")).await.unwrap();
    let (_running, mut notices) = listen(&broker, "outcomes");
    let notice = |id: &str, outcome| Notice { message_id: id.to_owned(), outcome, queue: "orders".to_owned() };

    let expires = Message::to_queue("orders").id("1").expires_after(Duration::ZERO).notify("outcomes");
    broker.send(expires).await.unwrap();
    assert_eq!(next(&mut notices).await.notice(), Some(notice("1", Outcome::Expired)));

    let waits = Message::to_queue("orders").id("2").check_after(Duration::from_millis(50), "outcomes");
    broker.send(waits).await.unwrap();
    assert_eq!(next(&mut notices).await.notice(), Some(notice("2", Outcome::Waiting)));
    let (_running, mut orders) = listen(&broker, "orders");
    assert_eq!(next(&mut orders).await.notice(), None);
    assert_eq!(next(&mut notices).await.notice(), Some(notice("2", Outcome::Acknowledged)));
}

/// A node with a staging queue whose messages go to the queue `packing`.
async fn with_staging_queue() -> (Cluster, Broker) {
    let policy = r#"
        [[policy]]
        name = "prepared orders"
        pattern = "^prepared\\.orders$"
        apply-to = "queues"
        prepared = { exchange = "orders", check-queue = "orders.checks", interval = "1s", checks = 15, end = "hold" }
    "#;
    let node = Cluster::start_with_policies(1, policy).kill_on_drop();
    let broker = Broker::connect(&node.uris()).await.unwrap();
    let topology = Topology::new().exchange("orders", "topic").queue("packing").bind("packing", "orders", "order.*");
    broker.declare(&topology.queue("prepared.orders").queue("orders.checks")).await.unwrap();
    (node, broker)
}

#[tokio::test]
async fn the_library_answers_for_each_attempt() {
    let (_node, broker) = with_staging_queue().await;
    let directory = tempfile::tempdir().unwrap();
    let database = Sqlite::open(directory.path().join("shop.db")).await.unwrap();
    let sender = PreparedSender::open(broker.clone(), database.clone(), "prepared.orders").await.unwrap();
    for body in ["rolled back", "committed"] {
        let mut transaction = database.pool().begin().await.unwrap();
        drop(sender.prepare(&mut transaction, Message::to("orders", "order.new").id("7").body(body)).await.unwrap());
        if body == "committed" {
            transaction.commit().await.unwrap();
        }
    }
    let _checks = sender.answer_checks("orders.checks");
    let (_running, mut packing) = listen(&broker, "packing");
    assert_eq!(next(&mut packing).await.body, "committed");
    assert!(packing.is_empty());
}

#[tokio::test]
async fn a_prepared_message_is_published_only_on_commit() {
    let (_node, broker) = with_staging_queue().await;
    let (_running, mut packing) = listen(&broker, "packing");
    let prepare = async |id: &str| {
        let message = Message::to("orders", "order.new").id(id).body("two apples");
        broker.prepare("prepared.orders", message).await.unwrap()
    };

    prepare("rolled back").await.rollback().await.unwrap();
    prepare("committed").await.commit().await.unwrap();
    let order = next(&mut packing).await;
    assert_eq!((order.message_id(), order.routing_key.as_str()), ("committed", "order.new"));
    assert_eq!((&order.exchange[..], &order.body[..]), ("orders", &b"two apples"[..]));

    // Processes that die before they have decided.
    for id in ["not done", "done"] {
        drop(prepare(id).await);
    }
    let (asked, mut check_backs) = mpsc::unbounded_channel();
    let checks = broker.answer_checks("orders.checks", "prepared.orders", move |order| {
        let is_first = order.header("x-check") == Some(&1.into());
        let decision = match order.message_id() {
            "done" if is_first => Decision::Later,
            "done" => Decision::Commit,
            _ => Decision::Rollback,
        };
        asked.send(order.message_id().to_owned()).unwrap();
        async move { Ok(decision) }
    });
    assert_eq!(next(&mut packing).await.message_id(), "done");
    checks.stop().await;
    let mut asked = Vec::new();
    check_backs.recv_many(&mut asked, 10).await;
    asked.sort();
    assert_eq!(asked, ["done", "done", "not done"]);
    assert!(packing.is_empty());
}

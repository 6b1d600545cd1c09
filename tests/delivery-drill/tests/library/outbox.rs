//! Outboxes and inboxes in SQLite.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use warren_client::inbox::Inbox;
use warren_client::outbox::{Outbox, Retries, Row, Status, Store, UnsafeSetup};
use warren_client::{Backoff, Broker, Message, Sqlite, Topology, prepared};
use warren_delivery_drill::process::Process;

use crate::support::{Received, broker, deliveries, eventually};

pub(crate) async fn database() -> (TempDir, Sqlite) {
    let directory = tempfile::tempdir().unwrap();
    let database = Sqlite::open(directory.path().join("shop.db")).await.unwrap();
    (directory, database)
}

pub(crate) async fn save(database: &Sqlite, outbox: &Outbox<Sqlite>, message: Message) {
    let mut transaction = database.pool().begin().await.unwrap();
    outbox.save(&mut transaction, &message).await.unwrap();
    transaction.commit().await.unwrap();
}

/// SQLite gives the number of a row that was rolled back to the next one.
#[tokio::test]
async fn only_committed_messages_are_sent() {
    let (_cluster, broker) = broker(&["outbox.committed"]).await;
    let (_directory, database) = database().await;
    let outbox = Outbox::open(broker.clone(), database.clone(), "committed").await.unwrap();
    let message = |text: String| Message::to_queue("outbox.committed").body(text);
    for number in 0..50 {
        let mut transaction = database.pool().begin().await.unwrap();
        outbox.save(&mut transaction, &message(format!("not {number}"))).await.unwrap();
        transaction.rollback().await.unwrap();
        save(&database, &outbox, message(number.to_string())).await;
    }
    let mut received = Received::from(&broker, "outbox.committed");
    let mut missing: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    while !missing.is_empty() {
        let body = String::from_utf8(received.next().await.body.to_vec()).unwrap();
        assert!(!body.starts_with("not"), "'{body}' was rolled back");
        missing.retain(|wanted| *wanted != body);
    }
    eventually("an empty outbox", async || outbox.count().await.unwrap().is_empty().then_some(())).await;
    outbox.stop().await;
}

#[tokio::test]
async fn an_outbox_ignores_the_rows_of_other_outboxes() {
    let (_cluster, broker) = broker(&["outbox.own"]).await;
    let (_directory, database) = database().await;
    let outbox = Outbox::open(broker.clone(), database.clone(), "own").await.unwrap();
    let mut transaction = database.pool().begin().await.unwrap();
    outbox.save(&mut transaction, &Message::to_queue("outbox.own")).await.unwrap();
    transaction.rollback().await.unwrap();
    // This row of the outbox "shop" gets the number of the row that was rolled back.
    insert_pending(&database, "foreign").await;
    save(&database, &outbox, Message::to_queue("outbox.own").id("own")).await;
    assert_eq!(Received::from(&broker, "outbox.own").next().await.message_id(), "own");
    outbox.stop().await;
    let foreign = database.list("shop", Status::Sending, 10).await.unwrap();
    assert_eq!(Vec::from_iter(foreign.iter().map(|row| (row.number, row.attempts))), [(1, 0)]);
}

#[tokio::test]
async fn the_tables_of_an_earlier_release_still_work() {
    let (_cluster, broker) = broker(&["released", "released.again"]).await;
    let (_directory, database) = database().await;
    sqlx::raw_sql(include_str!("../../../../client/tests/release-0.2.0.sql")).execute(database.pool()).await.unwrap();
    let outbox = Outbox::open(broker.clone(), database.clone(), "ledger").await.unwrap();
    let mut received = Received::from(&broker, "released");
    let first = received.next().await;
    assert_eq!((&first.body[..], first.header("tenant")), (&b"\"tea\""[..], Some(&"acme".into())));
    while received.next().await.message_id() != "3056000268615686312" {}
    eventually("an empty outbox", async || outbox.count().await.unwrap().is_empty().then_some(())).await;
    outbox.stop().await;

    broker.send(Message::to_queue("released.again").id("known").body("an entry")).await.unwrap();
    let known = Received::from(&broker, "released.again").next().await;
    let inbox = Inbox::open(database.clone(), "packing").await.unwrap();
    assert!(!inbox.admit(&mut database.pool().begin().await.unwrap(), &known).await.unwrap());
}

#[tokio::test]
async fn an_empty_name_is_refused() {
    let (_directory, database) = database().await;
    assert!(Outbox::open(Broker::recording(), database, "").await.unwrap_err().is::<UnsafeSetup>());
}

#[tokio::test]
async fn a_copy_of_a_database_has_its_own_id_and_the_committed_attempts() {
    use prepared::Store as _;

    let (directory, original) = database().await;
    let id = original.identify().await.unwrap();
    let mut transaction = original.pool().begin().await.unwrap();
    original.record(&mut transaction, "committed", 1).await.unwrap();
    transaction.commit().await.unwrap();
    assert!(!original.has_committed("rolled back", 1).await.unwrap());
    let file = directory.path().join("copy.db");
    sqlx::query("vacuum into $1").bind(file.to_str()).execute(original.pool()).await.unwrap();

    let copy = Sqlite::open(file).await.unwrap();
    assert_ne!(copy.identify().await.unwrap(), id);
    assert_eq!(original.identify().await.unwrap(), id);
    assert!(copy.has_record("committed").await.unwrap());
    assert!(!copy.has_record("rolled back").await.unwrap());
}

#[tokio::test]
async fn an_inbox_requires_a_transaction() {
    let (_cluster, broker) = broker(&[]).await;
    let (_directory, database) = database().await;
    let inbox = Inbox::open(database.clone(), "orders").await.unwrap();
    let message = &deliveries(&broker, &["1"]).await[0];
    let mut connection = database.pool().acquire().await.unwrap();
    let error = inbox.admit(&mut connection, message).await.unwrap_err();
    assert!(error.to_string().contains("in a transaction"), "{error}");
    for _ in 0..2 {
        sqlx::raw_sql("begin immediate").execute(&mut *connection).await.unwrap();
        assert!(inbox.admit(&mut connection, message).await.unwrap());
        sqlx::raw_sql("rollback").execute(&mut *connection).await.unwrap();
    }
}

#[tokio::test]
async fn without_a_queue_a_message_waits_for_an_operator() {
    let (_cluster, broker) = broker(&[]).await;
    let (_directory, database) = database().await;
    let delay = Duration::from_millis(10);
    let retries = Retries { attempts: 3, backoff: Backoff { first: delay, longest: delay } };
    let outbox = Outbox::open_with(broker.clone(), database.clone(), "unroutable", retries).await.unwrap();
    save(&database, &outbox, Message::to_queue("outbox.late")).await;
    let given_up = eventually("a message without a queue", async || {
        outbox.list(Status::Unroutable, 10).await.unwrap().pop().filter(|row| row.attempts >= 3)
    });
    let given_up = given_up.await;
    assert_eq!((given_up.attempts, given_up.routing_key.as_str()), (3, "outbox.late"));

    broker.declare(&Topology::new().queue("outbox.late")).await.unwrap();
    assert_eq!(outbox.redrive(Status::Unroutable).await.unwrap(), 1);
    assert_eq!(Received::from(&broker, "outbox.late").next().await.body.len(), 0);
    outbox.stop().await;
}

/// A process that only relays.
fn relay(broker: &str, directory: &Path) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_warren-delivery-drill"));
    let file = directory.join("shop.db");
    command
        .args(["produce", "--rate", "0", "--broker", broker, "--database"])
        .arg(format!("sqlite:{}", file.display()));
    let mut relay = Process::new("relay", command, directory.join("log"));
    relay.keep_running().unwrap();
    relay
}

/// Inserts a pending row, as if its process had been killed after the commit.
async fn insert_pending(database: &Sqlite, id: &str) {
    let row = Row {
        number: 0,
        exchange: String::new(),
        routing_key: "outbox.relayed".to_owned(),
        properties: format!(r#"{{"message_id": "{id}"}}"#),
        body: "left".into(),
        attempts: 0,
        status: Status::Sending,
        next_attempt: 0,
        reason: None,
    };
    let mut connection = database.pool().acquire().await.unwrap();
    database.insert(&mut connection, "shop", &row).await.unwrap();
}

#[tokio::test]
async fn another_process_takes_the_relay_over() {
    let (cluster, broker) = broker(&["outbox.relayed"]).await;
    let (directory, database) = database().await;
    database.create().await.unwrap();
    let mut received = Received::from(&broker, "outbox.relayed");
    let mut first = relay(&cluster.uris(), directory.path());
    insert_pending(&database, "one").await;
    assert_eq!(received.next().await.message_id(), "one");
    let _second = relay(&cluster.uris(), directory.path());
    first.kill(Duration::ZERO);
    insert_pending(&database, "two").await;
    while received.next().await.message_id() != "two" {}
}

#[tokio::test]
async fn a_different_body_with_a_known_id_is_parked() {
    let (_cluster, broker) = broker(&["inbox.orders"]).await;
    let (_directory, database) = database().await;
    let inbox = Inbox::open(database.clone(), "orders").await.unwrap();
    let _running = broker.consumer("inbox.orders").run(move |order| {
        let inbox = inbox.clone();
        let database = database.clone();
        async move {
            let mut transaction = database.pool().begin().await?;
            inbox.admit(&mut transaction, &order).await?;
            Ok(transaction.commit().await?)
        }
    });
    let send = async |broker: &Broker, body: &'static str| {
        broker.send(Message::to_queue("inbox.orders").id("17").body(body)).await.unwrap();
    };
    send(&broker, "an order").await;
    send(&broker, "an order").await;
    send(&broker, "another order").await;
    let parked = eventually("a parking queue", async || {
        broker.declare(&Topology::new().queue("inbox.orders.parked")).await.ok()
    });
    parked.await;
    let parked = Received::from(&broker, "inbox.orders.parked").next().await;
    assert_eq!(&parked.body[..], b"another order");
    assert!(parked.header("x-failure").unwrap().as_str().unwrap().contains("'17' and another body"), "{parked:?}");
}

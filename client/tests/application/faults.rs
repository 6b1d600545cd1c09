//! Ten common defects of hand-written messaging code. Each test rules out one, with its own broker and database.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use sqlx::SqlitePool;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use warren_client::inbox::Inbox;
use warren_client::outbox::{Outbox, Retries, Row, Status, Store};
use warren_client::{Broker, Delivery, Message, Running, SendError, Sqlite, Topology};
use warren_tests::processes::Cluster;

/// How long a test waits for something to happen, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An application with a broker, a database and an outbox.
struct Shop {
    broker: Broker,
    database: Sqlite,
    outbox: Outbox<Sqlite>,
    // Dropped last.
    _directory: tempfile::TempDir,
    node: Cluster,
}

impl Shop {
    async fn open(topology: Topology) -> Self {
        Self::open_with(topology, Retries::default()).await
    }

    async fn open_with(topology: Topology, retries: Retries) -> Self {
        let node = Cluster::start(1).kill_on_drop();
        let broker = Broker::connect(&node.uris()).await.unwrap();
        broker.declare(&topology).await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let database = Sqlite::open(directory.path().join("shop.db")).await.unwrap();
        let outbox = Outbox::open_with(broker.clone(), database.clone(), "shop", retries).await.unwrap();
        sqlx::raw_sql("create table orders (id integer)").execute(database.pool()).await.unwrap();
        Self { broker, database, outbox, _directory: directory, node }
    }

    fn pool(&self) -> &SqlitePool {
        self.database.pool()
    }

    /// Saves messages in one transaction.
    async fn save(&self, messages: &[Message]) {
        let mut transaction = self.pool().begin().await.unwrap();
        for message in messages {
            self.outbox.save(&mut transaction, message).await.unwrap();
        }
        transaction.commit().await.unwrap();
    }

    /// Consumes a queue into a channel.
    fn listen(&self, queue: &str) -> (Running, mpsc::UnboundedReceiver<Delivery>) {
        let (to, got) = mpsc::unbounded_channel();
        let running = self.broker.consumer(queue).run(move |delivery| {
            let sent = to.send(delivery);
            async move { Ok(sent?) }
        });
        (running, got)
    }

    /// Waits until the outbox has these message counts per status.
    async fn wait_for_counts(&self, counts: &[(Status, i64)]) {
        let counts = BTreeMap::from_iter(counts.iter().copied());
        until("the outbox settles", async || self.outbox.count().await.unwrap() == counts).await;
    }
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

async fn next(got: &mut mpsc::UnboundedReceiver<Delivery>) -> Delivery {
    timeout(TIMEOUT, got.recv()).await.expect("a message arrives").unwrap()
}

/// Defect: the message and the business data use separate connections, so only one of them may be committed.
#[tokio::test]
async fn a_message_is_sent_if_and_only_if_the_business_data_is_committed() {
    let shop = Shop::open(Topology::new().queue("orders")).await;
    for (order, is_committed) in [(1, false), (2, true)] {
        let mut transaction = shop.pool().begin().await.unwrap();
        sqlx::query("insert into orders values ($1)").bind(order).execute(&mut *transaction).await.unwrap();
        let message = Message::to_queue("orders").json(&order).unwrap();
        shop.outbox.save(&mut transaction, &message).await.unwrap();
        if is_committed {
            transaction.commit().await.unwrap();
        } else {
            transaction.rollback().await.unwrap();
        }
    }
    let (_running, mut got) = shop.listen("orders");
    assert_eq!(next(&mut got).await.json::<i64>().unwrap(), 2);
    let orders: Vec<i64> = sqlx::query_scalar("select id from orders").fetch_all(shop.pool()).await.unwrap();
    assert_eq!(orders, [2]);
    // There is nothing left that could still be sent.
    shop.wait_for_counts(&[]).await;
    // On a busy machine it may have been sent twice, but nothing else was sent.
    while let Ok(again) = got.try_recv() {
        assert_eq!(again.json::<i64>().unwrap(), 2);
    }
}

/// Defect: the first message to an exchange determines whether all later ones use confirms. Reliable messages after a
/// rapid one are resent repeatedly, and then fail.
#[tokio::test]
async fn each_message_has_its_own_kind() {
    let shop = Shop::open(Topology::new().queue("orders")).await;
    let message = |text: &'static str| Message::to_queue("orders").body(text);
    shop.broker.send(message("rapid").rapid()).await.unwrap();
    shop.save(&[message("reliable")]).await;
    shop.wait_for_counts(&[]).await;
    shop.broker.send(message("last")).await.unwrap();
    let (_running, mut got) = shop.listen("orders");
    for body in ["rapid", "reliable", "last"] {
        assert_eq!(next(&mut got).await.body, body);
    }
}

/// Defect: an unroutable message is confirmed, marked as sent, and lost.
#[tokio::test]
async fn a_message_without_a_queue_is_kept_and_found() {
    let retries = Retries { attempts: 1, ..Retries::default() };
    let shop = Shop::open_with(Topology::new().exchange("orders", "topic"), retries).await;
    let message = Message::to("orders", "order.created").body("new");
    assert!(matches!(shop.broker.send(message.clone()).await, Err(SendError::Unroutable)));
    shop.save(&[message]).await;
    shop.wait_for_counts(&[(Status::Unroutable, 1)]).await;
    let kept = shop.outbox.list(Status::Unroutable, 10).await.unwrap();
    assert_eq!(kept[0].reason.as_deref(), Some("no queue is bound for the message"));
    assert!(!shop.outbox.discard(kept[0].number + 1).await.unwrap());

    shop.broker.declare(&Topology::new().queue("packing").bind("packing", "orders", "order.#")).await.unwrap();
    assert_eq!(shop.outbox.redrive(Status::Unroutable).await.unwrap(), 1);
    let (_running, mut got) = shop.listen("packing");
    assert_eq!(next(&mut got).await.body, "new");
    shop.wait_for_counts(&[]).await;
}

/// Defect: a rejected message is retried only after a minute.
#[tokio::test]
async fn a_refused_message_is_tried_again_within_seconds() {
    let full = Topology::new().queue("orders").argument("x-max-length", 1).argument("x-overflow", "reject-publish");
    let shop = Shop::open(full).await;
    shop.broker.send(Message::to_queue("orders").body("first")).await.unwrap();
    shop.save(&[Message::to_queue("orders").body("second")]).await;
    let retry = || sqlx::query_as("select attempts, next_attempt from warren_outbox where attempts > 0");
    until("a retry is scheduled", async || retry().fetch_optional(shop.pool()).await.unwrap().is_some()).await;
    assert!(shop.broker.stats().refused > 0);
    // The delay starts at a second, and doubles.
    let (attempts, due): (u32, i64) = retry().fetch_one(shop.pool()).await.unwrap();
    let delay = i128::from(due) - i128::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    assert!(delay <= 1_000 << attempts, "{delay} ms after {attempts} attempts");
    let (_running, mut got) = shop.listen("orders");
    assert_eq!(next(&mut got).await.body, "first");
    assert_eq!(next(&mut got).await.body, "second");
}

/// Defect: batches are sent without confirms.
#[tokio::test]
async fn a_batch_is_as_reliable_as_its_messages() {
    let full = Topology::new().queue("full").argument("x-max-length", 0).argument("x-overflow", "reject-publish");
    let shop = Shop::open(full.queue("orders")).await;
    let batch = ["orders", "nobody", "full", "orders"].map(|queue| Message::to_queue(queue).body("sent"));
    let results = shop.broker.send_all(batch).await;
    assert!(
        matches!(results[..], [Ok(()), Err(SendError::Unroutable), Err(SendError::Refused), Ok(())]),
        "{results:?}"
    );

    let saved = Vec::from_iter((0..500_u32).map(|number| Message::to_queue("orders").json(&number).unwrap()));
    shop.save(&saved).await;
    let (_running, mut got) = shop.listen("orders");
    for _ in 0..2 {
        assert_eq!(next(&mut got).await.body, "sent");
    }
    // They have no order: the relay sends those whose transaction has outlasted the fast path.
    let mut missing = BTreeSet::from_iter(0..500);
    while !missing.is_empty() {
        assert!(missing.remove(&next(&mut got).await.json::<u32>().unwrap()));
    }
}

/// Defect: the table limits messages to 4,000 characters, and `#` separates ids.
#[tokio::test]
async fn large_bodies_and_odd_ids_arrive_as_they_are() {
    let shop = Shop::open(Topology::new().queue("orders")).await;
    let body = Bytes::from_iter((0..2_000_000_u32).map(|place| place.to_le_bytes()[0]));
    let message = Message::to_queue("orders").id("order#17#é").header("note", "a#b").body(body.clone());
    shop.save(&[message]).await;
    let (_running, mut got) = shop.listen("orders");
    let arrived = next(&mut got).await;
    assert_eq!((arrived.message_id(), arrived.header("note")), ("order#17#é", Some(&"a#b".into())));
    assert!(arrived.body == body);
}

/// Defect: a job repeatedly scans the whole table, including finished messages.
#[tokio::test]
async fn due_messages_are_found_by_an_index() {
    let shop = Shop::open(Topology::new()).await;
    // The query of an idle relay.
    let sql = "explain query plan select 1 from warren_outbox where outbox = 'shop' and status = 0 \
                    and next_attempt <= 1 limit 1";
    let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(shop.pool()).await.unwrap();
    let steps = Vec::from_iter(plan.into_iter().map(|(.., step)| step));
    assert_eq!(steps.len(), 1, "the query needs a sort step: {steps:?}");
    assert!(steps[0].starts_with("SEARCH warren_outbox USING COVERING INDEX warren_outbox_due"), "{steps:?}");
}

/// Defect: a message fails permanently after three attempts, a minute apart.
#[test]
fn retries_last_for_hours_and_have_jitter() {
    let Retries { attempts, backoff } = Retries::default();
    let waits = Vec::from_iter((1..attempts.unsigned_abs()).map(|failed| backoff.after(failed)));
    assert!(waits[0] <= Duration::from_secs(1), "the first retry is prompt: {waits:?}");
    assert!(waits.iter().sum::<Duration>() > Duration::from_secs(12 * 3600), "an outage may take a night: {waits:?}");
    let many = BTreeSet::from_iter((0..100).map(|_| backoff.after(10)));
    assert!(many.len() > 50, "delays have jitter: {many:?}");
}

/// Defect: electing the process that sends orphaned messages requires a registry and a second database.
#[tokio::test]
async fn one_process_is_elected_to_send_orphaned_messages() {
    let shop = Shop::open(Topology::new().queue("orders")).await;
    let other = Broker::connect(&shop.node.uris()).await.unwrap();
    let other = Outbox::open(other, shop.database.clone(), "shop").await.unwrap();
    let (_running, mut got) = shop.listen("orders");
    // Simulates a process that crashes right after its commit.
    let insert_orphan = async |body: &'static str| {
        let row = Row {
            number: 0,
            exchange: String::new(),
            routing_key: "orders".to_owned(),
            properties: "{}".to_owned(),
            body: body.into(),
            attempts: 0,
            status: Status::Sending,
            next_attempt: 0,
            reason: None,
        };
        let mut connection = shop.pool().acquire().await.unwrap();
        shop.database.insert(&mut connection, "shop", &row).await.unwrap();
    };
    insert_orphan("one").await;
    assert_eq!(next(&mut got).await.body, "one");
    shop.wait_for_counts(&[]).await;
    // Whichever process was elected, the remaining one continues.
    shop.outbox.clone().stop().await;
    insert_orphan("two").await;
    assert_eq!(next(&mut got).await.body, "two");
    other.stop().await;
}

/// Defect: resent messages are handled twice, unless each consumer deduplicates them.
#[tokio::test]
async fn a_duplicate_message_is_handled_once() {
    let once = Topology::new().queue("once").takes_once(Duration::from_secs(3600));
    let shop = Shop::open(once.queue("orders")).await;
    let inbox = Inbox::open(shop.database.clone(), "packing").await.unwrap();
    let pool = shop.pool().clone();
    let running = shop.broker.consumer("orders").run(move |order| {
        let inbox = inbox.clone();
        let pool = pool.clone();
        async move {
            let mut transaction = pool.begin().await?;
            if inbox.admit(&mut transaction, &order).await? {
                let id: i64 = order.decode()?;
                sqlx::query("insert into orders values ($1)").bind(id).execute(&mut *transaction).await?;
            }
            Ok(transaction.commit().await?)
        }
    });
    let order = |id: i64| Message::to_queue("orders").json(&id).unwrap();
    let twice = order(1);
    let sent = shop.broker.send_all([twice.clone(), twice, order(2)]).await;
    assert!(sent.iter().all(Result::is_ok), "{sent:?}");
    let orders = async || sqlx::query_scalar("select id from orders").fetch_all(shop.pool()).await.unwrap();
    until("the last one is handled", async || orders().await.contains(&2_i64)).await;
    assert_eq!(orders().await, [1, 2]);
    running.stop().await;

    // Alternatively, the queue deduplicates.
    let (_running, mut got) = shop.listen("once");
    for key in ["a", "a", "b"] {
        shop.broker.send(Message::to_queue("once").idempotency_key(key)).await.unwrap();
    }
    assert_eq!((next(&mut got).await.message_id(), next(&mut got).await.message_id()), ("a", "b"));
}

//! Ten faults that home-made message components tend to have. Each test shows that one of them is not
//! here, with a broker and a database of its own.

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
    _folder: tempfile::TempDir,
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
        let folder = tempfile::tempdir().unwrap();
        let database = Sqlite::open(folder.path().join("shop.db")).await.unwrap();
        let outbox = Outbox::open_with(broker.clone(), database.clone(), "shop", retries).await.unwrap();
        sqlx::raw_sql("create table orders (id integer)").execute(database.pool()).await.unwrap();
        Self { broker, database, outbox, _folder: folder, node }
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

    /// What comes to a queue.
    fn listen(&self, queue: &str) -> (Running, mpsc::UnboundedReceiver<Delivery>) {
        let (to, got) = mpsc::unbounded_channel();
        let running = self.broker.consumer(queue).run(move |delivery| {
            let sent = to.send(delivery);
            async move { Ok(sent?) }
        });
        (running, got)
    }

    /// Waits until the outbox has so many messages of each status.
    async fn has(&self, counts: &[(Status, i64)]) {
        let counts = BTreeMap::from_iter(counts.iter().copied());
        until("the outbox settles", async || self.outbox.count().await.unwrap() == counts).await;
    }
}

async fn until(what: &str, mut look: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !look().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("in vain: {what}"));
}

async fn next(got: &mut mpsc::UnboundedReceiver<Delivery>) -> Delivery {
    timeout(TIMEOUT, got.recv()).await.expect("a message comes").unwrap()
}

/// The message was written by another connection than the business data, so that one of them could
/// be there without the other.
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
    shop.has(&[]).await;
    // On a busy machine it may have been sent twice, but nothing else was sent.
    while let Ok(again) = got.try_recv() {
        assert_eq!(again.json::<i64>().unwrap(), 2);
    }
}

/// The first message to an exchange decided for all later ones whether confirms were heard. Reliable
/// messages after a rapid one were sent again and again, and then counted as failed.
#[tokio::test]
async fn each_message_has_its_own_kind() {
    let shop = Shop::open(Topology::new().queue("orders")).await;
    let message = |text: &'static str| Message::to_queue("orders").body(text);
    shop.broker.send(message("rapid").rapid()).await.unwrap();
    shop.save(&[message("reliable")]).await;
    shop.has(&[]).await;
    shop.broker.send(message("last")).await.unwrap();
    let (_running, mut got) = shop.listen("orders");
    for body in ["rapid", "reliable", "last"] {
        assert_eq!(next(&mut got).await.body, body);
    }
}

/// A message without a queue is confirmed, too. It was marked as sent, and lost.
#[tokio::test]
async fn a_message_without_a_queue_is_kept_and_found() {
    let retries = Retries { attempts: 1, ..Retries::default() };
    let shop = Shop::open_with(Topology::new().exchange("orders", "topic"), retries).await;
    let message = Message::to("orders", "order.created").body("new");
    assert!(matches!(shop.broker.send(message.clone()).await, Err(SendError::Unroutable)));
    shop.save(&[message]).await;
    shop.has(&[(Status::Unroutable, 1)]).await;
    let kept = shop.outbox.list(Status::Unroutable, 10).await.unwrap();
    assert_eq!(kept[0].reason.as_deref(), Some("no queue is bound for the message"));
    assert!(!shop.outbox.discard(kept[0].number + 1).await.unwrap());

    shop.broker.declare(&Topology::new().queue("packing").bind("packing", "orders", "order.#")).await.unwrap();
    assert_eq!(shop.outbox.redrive(Status::Unroutable).await.unwrap(), 1);
    let (_running, mut got) = shop.listen("packing");
    assert_eq!(next(&mut got).await.body, "new");
    shop.has(&[]).await;
}

/// A message that the broker refused waited a full minute.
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

/// Messages of a batch were sent without confirms.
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
    for number in 0..500 {
        assert_eq!(next(&mut got).await.json::<u32>().unwrap(), number);
    }
}

/// The table had room for 4,000 characters of a message, and ids were joined with `#`.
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

/// One job looked through the whole table, over and over, also at messages that had ended.
#[tokio::test]
async fn what_is_due_is_found_by_an_index() {
    let shop = Shop::open(Topology::new()).await;
    // The question that the relay asks.
    let question = "explain query plan select * from warren_outbox where outbox = 'shop' and status = 0 \
                    and next_attempt <= 1 order by next_attempt limit 1000";
    let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(question).fetch_all(shop.pool()).await.unwrap();
    let steps = Vec::from_iter(plan.into_iter().map(|(.., step)| step));
    assert_eq!(steps.len(), 1, "sorted by hand: {steps:?}");
    assert!(steps[0].starts_with("SEARCH warren_outbox USING INDEX warren_outbox_due"), "{steps:?}");
}

/// A message was tried three times, a minute apart, and then failed for good.
#[test]
fn attempts_go_on_for_long_and_spread_out() {
    let Retries { attempts, backoff } = Retries::default();
    let waits = Vec::from_iter((1..attempts.unsigned_abs()).map(|failed| backoff.after(failed)));
    assert!(waits[0] <= Duration::from_secs(1), "the first comes soon: {waits:?}");
    assert!(waits.iter().sum::<Duration>() > Duration::from_secs(12 * 3600), "an outage may take a night: {waits:?}");
    let many = BTreeSet::from_iter((0..100).map(|_| backoff.after(10)));
    assert!(many.len() > 50, "they do not all come back at the same time: {many:?}");
}

/// A registry and a second database were needed to decide which process sends what another one has
/// left behind.
#[tokio::test]
async fn one_process_is_elected_to_send_what_is_left() {
    let shop = Shop::open(Topology::new().queue("orders")).await;
    let other = Broker::connect(&shop.node.uris()).await.unwrap();
    let other = Outbox::open(other, shop.database.clone(), "shop").await.unwrap();
    let (_running, mut got) = shop.listen("orders");
    // As a process leaves it that dies right after its commit.
    let leave = async |body: &'static str| {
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
    leave("one").await;
    assert_eq!(next(&mut got).await.body, "one");
    shop.has(&[]).await;
    // Whichever of the two has sent it: the other one goes on alone.
    shop.outbox.clone().stop().await;
    leave("two").await;
    assert_eq!(next(&mut got).await.body, "two");
    other.stop().await;
}

/// Messages that were sent again were handled again, unless each consumer saw to that itself.
#[tokio::test]
async fn a_message_that_comes_twice_is_handled_once() {
    let once = Topology::new().queue("once").takes_once(Duration::from_secs(3600));
    let shop = Shop::open(once.queue("orders")).await;
    let inbox = Inbox::open(shop.database.clone(), "packing").await.unwrap();
    let pool = shop.pool().clone();
    let running = shop.broker.consumer("orders").run(move |order| {
        let (inbox, pool) = (inbox.clone(), pool.clone());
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

    // Or the queue sees to it.
    let (_running, mut got) = shop.listen("once");
    for key in ["a", "a", "b"] {
        shop.broker.send(Message::to_queue("once").idempotency_key(key)).await.unwrap();
    }
    assert_eq!((next(&mut got).await.message_id(), next(&mut got).await.message_id()), ("a", "b"));
}

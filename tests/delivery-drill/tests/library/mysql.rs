//! Outboxes and inboxes in MariaDB, at its default isolation level REPEATABLE READ.

use std::time::Duration;

use sqlx::mysql::MySqlPoolOptions;
use sqlx::{Executor, MySqlPool};
use tokio::time::timeout;
use warren_client::inbox::{Inbox, Store};
use warren_client::outbox::{Outbox, Retries, Status};
use warren_client::{Backoff, Broker, Failure, Message, MySql, Topology};
use warren_delivery_drill::mariadb;
use warren_tests::processes::TIMEOUT;

use crate::support::{Received, broker, deliveries, eventually};

/// The cases share a server, which takes longer to start than they take to run.
#[tokio::test]
async fn mariadb() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, url) = mariadb::start(directory.path()).unwrap();
    let (_cluster, broker) = broker(&["mysql.orders"]).await;
    let database = MySql::new(eventually("MariaDB", async || MySqlPool::connect(&url).await.ok()).await);
    // The first outbox upgrades these.
    database.pool().execute(include_str!("../../../../client/tests/release-0.4.0/mysql.sql")).await.unwrap();
    an_open_transaction_does_not_block_the_outbox(&broker, &database).await;
    assert!(warren_client::outbox::Store::has_groups(&database).await.unwrap());
    ids_are_compared_exactly(&broker, &database).await;
    a_duplicate_is_found_that_is_newer_than_the_snapshot(&broker, &database).await;
    old_ids_are_forgotten_while_a_consumer_is_working(&database).await;
    errors_are_classified(&database).await;
    unsafe_setups_are_rejected(&database, &url).await;
}

async fn an_open_transaction_does_not_block_the_outbox(broker: &Broker, database: &MySql) {
    let retries = Retries { attempts: 1, backoff: Backoff { first: Duration::ZERO, longest: Duration::ZERO } };
    let outbox = Outbox::open_with(broker.clone(), database.clone(), "mysql", retries).await.unwrap();
    let order = |id: &str| Message::to_queue("mysql.orders").id(id);
    let mut open = database.pool().begin().await.unwrap();
    outbox.save(&mut open, &order("rolled back")).await.unwrap();

    let mut transaction = database.pool().begin().await.unwrap();
    for _ in 0..20 {
        outbox.save(&mut transaction, &order("committed")).await.unwrap();
    }
    outbox.save(&mut transaction, &Message::to_queue("mysql.late").id("é 📦").body(vec![0xff; 100_000])).await.unwrap();
    outbox.save(&mut transaction, &Message::to_queue("mysql.never")).await.unwrap();
    transaction.commit().await.unwrap();
    let has = async |counts: &[(Status, i64)]| outbox.count().await.unwrap().into_iter().eq(counts.iter().copied());
    eventually("two unroutable messages", async || has(&[(Status::Unroutable, 2)]).await.then_some(())).await;
    let never = outbox.list(Status::Unroutable, 10).await.unwrap().pop().unwrap();
    assert_eq!(never.routing_key, "mysql.never");
    assert!(outbox.discard(never.number).await.unwrap());
    broker.declare(&Topology::new().queue("mysql.late")).await.unwrap();
    assert_eq!(outbox.redrive(Status::Unroutable).await.unwrap(), 1);
    let late = Received::from(broker, "mysql.late").next().await;
    assert_eq!((late.message_id(), &late.body[..]), ("é 📦", &[0xff; 100_000][..]));
    eventually("an empty outbox", async || has(&[]).await.then_some(())).await;

    open.rollback().await.unwrap();
    outbox.stop().await;
    broker.send(order("last")).await.unwrap();
    let mut received = Received::from(broker, "mysql.orders");
    assert_eq!(received.next().await.message_id(), "committed");
    while let id = received.next().await.message_id().to_owned()
        && id != "last"
    {
        assert_eq!(id, "committed");
    }
}

async fn ids_are_compared_exactly(broker: &Broker, database: &MySql) {
    let longest = ["1", "2"].map(|last| "x".repeat(254) + last);
    let messages = deliveries(broker, &["a", "A", "á", "a ", "📦", "📮", &longest[0], &longest[1]]).await;
    for is_new in [true, false] {
        for consumer in ["exact", "EXACT"] {
            let inbox = Inbox::open(database.clone(), consumer).await.unwrap();
            let mut transaction = database.pool().begin().await.unwrap();
            for message in &messages {
                assert_eq!(inbox.admit(&mut transaction, message).await.unwrap(), is_new, "{message:?}");
            }
            transaction.commit().await.unwrap();
        }
    }
    let inbox = Inbox::open(database.clone(), &"é".repeat(128)).await.unwrap();
    let error = inbox.admit(&mut database.pool().begin().await.unwrap(), &messages[0]).await.unwrap_err();
    assert!(error.to_string().ends_with("has 256 bytes; the limit with MySQL is 255"), "{error}");
}

async fn a_duplicate_is_found_that_is_newer_than_the_snapshot(broker: &Broker, database: &MySql) {
    let message = &deliveries(broker, &["1"]).await[0];
    let inbox = Inbox::open(database.clone(), "late").await.unwrap();
    let mut second = database.pool().acquire().await.unwrap();
    let error = inbox.admit(&mut second, message).await.unwrap_err();
    assert!(error.to_string().contains("in a transaction"), "{error}");
    second.execute("begin; select count(*) from warren_inbox").await.unwrap();

    let mut first = database.pool().begin().await.unwrap();
    assert!(inbox.admit(&mut first, message).await.unwrap());
    first.commit().await.unwrap();
    assert!(!inbox.admit(&mut second, message).await.unwrap());
    second.execute("commit").await.unwrap();
}

async fn old_ids_are_forgotten_while_a_consumer_is_working(database: &MySql) {
    let mut transaction = database.pool().begin().await.unwrap();
    for id in 0..250 {
        database.admit(&mut transaction, "old", &id.to_string(), b"", 1).await.unwrap();
    }
    transaction.commit().await.unwrap();
    let mut working = database.pool().begin().await.unwrap();
    database.admit(&mut working, "old", "in progress", b"", 3).await.unwrap();
    assert_eq!(timeout(TIMEOUT, database.forget("old", 2)).await.unwrap().unwrap(), 250);
    working.commit().await.unwrap();
    assert_eq!(database.forget("old", 4).await.unwrap(), 1);
}

async fn errors_are_classified(database: &MySql) {
    let failure = async |sql: &'static str| {
        Failure::from(database.pool().acquire().await.unwrap().detach().execute(sql).await.unwrap_err())
    };
    let mut holder = database.pool().begin().await.unwrap();
    holder.execute("select * from warren_inbox for update").await.unwrap();
    let locked = failure("set innodb_lock_wait_timeout = 0; delete from warren_inbox").await;
    assert!(matches!(locked, Failure::Unavailable(_)), "{locked:?}");
    holder.rollback().await.unwrap();
    let incomplete = failure("insert into warren_inbox (consumer) values ('x')").await;
    assert!(matches!(incomplete, Failure::Later(_)), "{incomplete:?}");
}

async fn unsafe_setups_are_rejected(database: &MySql, url: &str) {
    let dirty = MySqlPoolOptions::new().after_connect(|connection, _| {
        Box::pin(async {
            connection.execute("set session transaction isolation level read uncommitted").await.map(drop)
        })
    });
    let error = MySql::new(dirty.connect(url).await.unwrap()).create().await.unwrap_err();
    assert!(error.to_string().contains("READ UNCOMMITTED"), "{error}");
    for change in [
        "truncate warren_inbox; alter table warren_inbox modify message_id varchar(100) not null",
        "alter table warren_inbox modify message_id varbinary(255) not null, engine = MyISAM",
    ] {
        database.pool().execute(change).await.unwrap();
        let error = database.create().await.unwrap_err();
        assert!(error.to_string().contains("must be InnoDB tables"), "{error}");
    }
}

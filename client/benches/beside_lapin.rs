//! Compares the library's send rate with a plain `lapin` loop, and the outbox's rate with plain database commits. The
//! two sides alternate, and the median ratio is reported.
//!
//! `cargo bench --package warren-client --features postgres,sqlite --bench beside_lapin -- URI [DATABASE] [KIND…]`
//!
//! Both have one connection, the same bodies, the same number of unconfirmed messages, and
//! persistent messages where they are confirmed. A database is `postgres://…`; without one it is an
//! SQLite file in the temporary directory.

#![allow(missing_docs)]

use std::error::Error;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures_util::{StreamExt, TryStreamExt, stream};
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};
use tokio::task::JoinSet;
use warren_client::outbox::{Outbox, Store};
use warren_client::{Broker, Message, Postgres, Sqlite};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const ROUNDS: usize = 9;
const MESSAGES: u32 = 50_000;
const COMMITS: u32 = 4_000;
/// The number of concurrent transactions.
const TASKS: u32 = 8;
/// The maximum number of unconfirmed messages.
const WINDOW: usize = 1000;
const BODY: [u8; 200] = [b'x'; 200];
const QUEUE: &str = "warren-client-bench";

#[tokio::main]
async fn main() -> Outcome<()> {
    // Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let url_with = |scheme: &str| arguments.iter().find(|argument| argument.starts_with(scheme)).cloned();
    let kinds: Vec<&String> = arguments.iter().filter(|argument| !argument.contains("://")).collect();
    let is_wanted = |kind: &str| kinds.is_empty() || kinds.iter().any(|wanted| *wanted == kind);
    let uri = url_with("amqp").unwrap_or_else(|| "amqp://guest:guest@localhost".to_owned());

    let connection = Connection::connect(&uri, ConnectionProperties::default()).await?;
    let broker = Broker::to(&uri).window(WINDOW).connect().await?;
    for kind in [Kind::Rapid, Kind::Confirmed, Kind::Batch] {
        for (other, with_ids) in
            [("lapin", false), ("lapin with ids", true)].into_iter().filter(|_| is_wanted(kind.name()))
        {
            let mut rates = Vec::new();
            for round in 0..=ROUNDS {
                let pair =
                    alternate(round, with_warren(&broker, &connection, kind), with_lapin(&connection, kind, with_ids));
                rates.push(pair.await?);
            }
            report(kind.name(), other, rates);
        }
    }
    if is_wanted("reliable") {
        recreate_queue(&connection).await?;
        match url_with("postgres") {
            Some(url) => reliable(&broker, Postgres::new(sqlx::PgPool::connect(&url).await?)).await?,
            None => {
                let directory = tempfile::tempdir()?;
                reliable(&broker, Sqlite::open(directory.path().join("bench.db")).await?).await?;
            }
        }
    }
    connection.create_channel().await?.queue_delete(QUEUE.into(), QueueDeleteOptions::default()).await?;
    broker.close().await;
    Ok(())
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Rapid,
    Confirmed,
    Batch,
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Rapid => "rapid",
            Self::Confirmed => "confirmed",
            Self::Batch => "batch",
        }
    }
}

/// Runs both sides in sequence, alternating the order between rounds.
async fn alternate<T>(
    round: usize,
    ours: impl Future<Output = Outcome<T>>,
    theirs: impl Future<Output = Outcome<T>>,
) -> Outcome<(T, T)> {
    if round.is_multiple_of(2) {
        let theirs = theirs.await?;
        Ok((ours.await?, theirs))
    } else {
        Ok((ours.await?, theirs.await?))
    }
}

/// Prints the median ratio with its rates, and the range of ratios. The first round is a warm-up and is ignored.
fn report(kind: &str, other: &str, rates: Vec<(f64, f64)>) {
    let mut rates = Vec::from_iter(rates.into_iter().skip(1));
    rates.sort_by(|(a, b), (c, d)| (a / b).total_cmp(&(c / d)));
    let ratio = |place: usize| rates[place].0 / rates[place].1;
    let median = rates.len() / 2;
    let last = rates.len() - 1;
    let (rate, baseline) = rates[median];
    println!(
        "{kind:<12} {rate:>8.0}/s   {other:<15} {baseline:>8.0}/s   ratio {:.2} ({:.2} to {:.2})",
        ratio(median),
        ratio(0),
        ratio(last)
    );
}

fn rate(count: u32, since: Instant) -> f64 {
    f64::from(count) / since.elapsed().as_secs_f64()
}

/// Recreates the queue, and returns a new channel.
async fn recreate_queue(connection: &Connection) -> Outcome<Channel> {
    let channel = connection.create_channel().await?;
    channel.queue_delete(QUEUE.into(), QueueDeleteOptions::default()).await?;
    let options = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    channel.queue_declare(QUEUE.into(), options, FieldTable::default()).await?;
    Ok(channel)
}

/// Waits until the queue has `count` messages.
async fn wait_for_length(channel: &Channel, count: u32) -> Outcome<()> {
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    while channel.queue_declare(QUEUE.into(), passive, FieldTable::default()).await?.message_count() < count {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// `with_ids` gives each message an id and a timestamp, as the library does.
async fn with_lapin(connection: &Connection, kind: Kind, with_ids: bool) -> Outcome<f64> {
    let channel = recreate_queue(connection).await?;
    let is_confirmed = kind != Kind::Rapid;
    if is_confirmed {
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
    }
    let options = BasicPublishOptions { mandatory: is_confirmed, ..BasicPublishOptions::default() };
    let properties = BasicProperties::default().with_delivery_mode(if is_confirmed { 2 } else { 1 });
    let since = Instant::now();
    // Many at a time: `lapin` is much slower if each publish is waited for before the next one.
    let sends = stream::iter(0..MESSAGES).map(async |_| {
        let mut properties = properties.clone();
        if with_ids {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
            properties = properties.with_message_id(uuid::Uuid::now_v7().to_string().into()).with_timestamp(now);
        }
        let sent = channel.basic_publish("".into(), QUEUE.into(), options, &BODY, properties).await?;
        if is_confirmed { sent.await.map(drop) } else { Ok(()) }
    });
    sends.buffered(WINDOW).try_for_each(async |()| Ok(())).await?;
    if !is_confirmed {
        wait_for_length(&channel, MESSAGES).await?;
    }
    Ok(rate(MESSAGES, since))
}

async fn with_warren(broker: &Broker, connection: &Connection, kind: Kind) -> Outcome<f64> {
    let channel = recreate_queue(connection).await?;
    let message = || Message::to_queue(QUEUE).body(&BODY[..]);
    let since = Instant::now();
    match kind {
        Kind::Rapid => {
            for _ in 0..MESSAGES {
                broker.send(message().rapid()).await?;
            }
            wait_for_length(&channel, MESSAGES).await?;
        }
        Kind::Confirmed => {
            let sends = stream::iter(0..MESSAGES).map(|_| broker.send(message()));
            sends.buffered(WINDOW).try_for_each(async |()| Ok(())).await?;
        }
        Kind::Batch => {
            for result in broker.send_all((0..MESSAGES).map(|_| message())).await {
                result?;
            }
        }
    }
    Ok(rate(MESSAGES, since))
}

/// A database with a table for orders.
trait Orders: Store + Clone {
    async fn create_table(&self) -> Outcome<()>;

    /// Commits an order, with a message if there is an outbox.
    fn order(&self, outbox: Option<&Outbox<Self>>, group: Option<u32>) -> impl Future<Output = Outcome<()>> + Send
    where
        Self: Sized;
}

macro_rules! orders {
    ($database:ty) => {
        impl Orders for $database {
            async fn create_table(&self) -> Outcome<()> {
                sqlx::raw_sql("create table bench_orders (id integer)").execute(self.pool()).await?;
                Ok(())
            }

            async fn order(&self, outbox: Option<&Outbox<Self>>, group: Option<u32>) -> Outcome<()> {
                let mut transaction = self.pool().begin().await?;
                sqlx::query("insert into bench_orders values (17)").execute(&mut *transaction).await?;
                if let Some(outbox) = outbox {
                    let message =
                        group.iter().fold(Message::to_queue(QUEUE), |message, group| message.group(group.to_string()));
                    outbox.save(&mut transaction, &message.body(&BODY[..])).await?;
                }
                Ok(transaction.commit().await?)
            }
        }
    };
}

orders!(Postgres);
orders!(Sqlite);

async fn reliable<D: Orders>(broker: &Broker, database: D) -> Outcome<()> {
    database.create_table().await?;
    let outbox = Outbox::open(broker.clone(), database.clone(), "bench").await?;
    let mut rates = Vec::new();
    for round in 0..=ROUNDS {
        rates.push(alternate(round, sent(&database, &outbox, 0), commits(&database, None, 0)).await?);
    }
    report("reliable", "commits alone", rates);
    // A stopped outbox writes rows, but never reads or deletes them.
    let stopped = Outbox::open(broker.clone(), database.clone(), "stopped").await?;
    stopped.clone().stop().await;
    let mut rates = Vec::new();
    for round in 0..=ROUNDS {
        rates.push(alternate(round, sent(&database, &outbox, 0), commits(&database, Some(&stopped), 0)).await?);
    }
    report("reliable", "both rows alone", rates);
    for (name, groups) in [("1,000 groups", 1000), ("one group", 1)] {
        let mut rates = Vec::new();
        for round in 0..=ROUNDS {
            rates.push(alternate(round, sent(&database, &outbox, groups), sent(&database, &outbox, 0)).await?);
        }
        report(name, "no groups", rates);
    }
    outbox.stop().await;
    Ok(())
}

/// Business transactions with messages, until these are all confirmed.
async fn sent<D: Orders>(database: &D, outbox: &Outbox<D>, groups: u32) -> Outcome<f64> {
    let since = Instant::now();
    commits(database, Some(outbox), groups).await?;
    while !outbox.count().await?.is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(rate(COMMITS, since))
}

/// Runs business transactions concurrently, with messages spread over `groups` groups.
async fn commits<D: Orders>(database: &D, outbox: Option<&Outbox<D>>, groups: u32) -> Outcome<f64> {
    let since = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let database = database.clone();
        let outbox = outbox.cloned();
        tasks.spawn(async move {
            for order in 0..COMMITS / TASKS {
                database.order(outbox.as_ref(), (order * TASKS + task).checked_rem(groups)).await?;
            }
            Outcome::Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(rate(COMMITS, since))
}

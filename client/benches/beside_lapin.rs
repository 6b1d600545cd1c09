//! How fast messages are sent, beside the loop that one writes with `lapin`; and how fast an outbox
//! is, beside the commits of its database alone. Both take turns, and the middle ratio counts.
//!
//! `cargo bench --package warren-client --features postgres,sqlite --bench beside_lapin -- URI [DATABASE] [KIND…]`
//!
//! Both have one connection, the same bodies, the same number of unconfirmed messages, and
//! persistent messages where they are confirmed. A database is `postgres://…`; without one it is an
//! SQLite file in the folder for temporary files.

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
/// Transactions at the same time.
const TASKS: u32 = 8;
/// Unconfirmed messages at most.
const WINDOW: usize = 1000;
const BODY: [u8; 200] = [b'x'; 200];
const QUEUE: &str = "warren-client-bench";

#[tokio::main]
async fn main() -> Outcome<()> {
    // Cargo adds `--bench`.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let said = |scheme: &str| arguments.iter().find(|argument| argument.starts_with(scheme)).cloned();
    let kinds: Vec<&String> = arguments.iter().filter(|argument| !argument.contains("://")).collect();
    let is_wanted = |kind: &str| kinds.is_empty() || kinds.iter().any(|wanted| *wanted == kind);
    let uri = said("amqp").unwrap_or_else(|| "amqp://guest:guest@localhost".to_owned());

    let connection = Connection::connect(&uri, ConnectionProperties::default()).await?;
    let broker = Broker::to(&uri).window(WINDOW).connect().await?;
    for kind in [Kind::Rapid, Kind::Confirmed, Kind::Batch] {
        for (other, with_ids) in
            [("lapin", false), ("lapin with ids", true)].into_iter().filter(|_| is_wanted(kind.name()))
        {
            let mut rates = Vec::new();
            for round in 0..=ROUNDS {
                let pair =
                    in_turn(round, with_warren(&broker, &connection, kind), with_lapin(&connection, kind, with_ids));
                rates.push(pair.await?);
            }
            say(kind.name(), other, rates);
        }
    }
    if is_wanted("reliable") {
        anew(&connection).await?;
        match said("postgres") {
            Some(url) => reliable(&broker, Postgres::new(sqlx::PgPool::connect(&url).await?)).await?,
            None => {
                let folder = tempfile::tempdir()?;
                reliable(&broker, Sqlite::open(folder.path().join("bench.db")).await?).await?;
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

/// One after the other; who is first changes with every round.
async fn in_turn<T>(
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

/// Prints the middle of the ratios with its rates, and the lowest and highest ratio. The first round
/// does not count: it warms both up.
fn say(kind: &str, other: &str, rates: Vec<(f64, f64)>) {
    let mut rates = Vec::from_iter(rates.into_iter().skip(1));
    rates.sort_by(|(a, b), (c, d)| (a / b).total_cmp(&(c / d)));
    let ratio = |place: usize| rates[place].0 / rates[place].1;
    let (middle, last) = (rates.len() / 2, rates.len() - 1);
    let (rate, beside) = rates[middle];
    println!(
        "{kind:<12} {rate:>8.0}/s   {other:<15} {beside:>8.0}/s   ratio {:.2} ({:.2} to {:.2})",
        ratio(middle),
        ratio(0),
        ratio(last)
    );
}

fn rate(count: u32, since: Instant) -> f64 {
    f64::from(count) / since.elapsed().as_secs_f64()
}

/// A channel, and the queue anew.
async fn anew(connection: &Connection) -> Outcome<Channel> {
    let channel = connection.create_channel().await?;
    channel.queue_delete(QUEUE.into(), QueueDeleteOptions::default()).await?;
    let options = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    channel.queue_declare(QUEUE.into(), options, FieldTable::default()).await?;
    Ok(channel)
}

/// Waits until so many messages are in the queue.
async fn arrived(channel: &Channel, count: u32) -> Outcome<()> {
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    while channel.queue_declare(QUEUE.into(), passive, FieldTable::default()).await?.message_count() < count {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// `with_ids` gives each message an id and a timestamp, as the library does.
async fn with_lapin(connection: &Connection, kind: Kind, with_ids: bool) -> Outcome<f64> {
    let channel = anew(connection).await?;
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
        arrived(&channel, MESSAGES).await?;
    }
    Ok(rate(MESSAGES, since))
}

async fn with_warren(broker: &Broker, connection: &Connection, kind: Kind) -> Outcome<f64> {
    let channel = anew(connection).await?;
    let message = || Message::to_queue(QUEUE).body(&BODY[..]);
    let since = Instant::now();
    match kind {
        Kind::Rapid => {
            for _ in 0..MESSAGES {
                broker.send(message().rapid()).await?;
            }
            arrived(&channel, MESSAGES).await?;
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
    async fn make(&self) -> Outcome<()>;

    /// Commits an order, with a message if there is an outbox.
    fn order(&self, outbox: Option<&Outbox<Self>>, group: Option<u32>) -> impl Future<Output = Outcome<()>> + Send
    where
        Self: Sized;
}

macro_rules! orders {
    ($database:ty) => {
        impl Orders for $database {
            async fn make(&self) -> Outcome<()> {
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
    database.make().await?;
    let outbox = Outbox::open(broker.clone(), database.clone(), "bench").await?;
    let mut rates = Vec::new();
    for round in 0..=ROUNDS {
        rates.push(in_turn(round, sent(&database, &outbox, 0), commits(&database, None, 0)).await?);
    }
    say("reliable", "commits alone", rates);
    // A stopped outbox writes its rows, and nobody reads or deletes them.
    let stopped = Outbox::open(broker.clone(), database.clone(), "stopped").await?;
    stopped.clone().stop().await;
    let mut rates = Vec::new();
    for round in 0..=ROUNDS {
        rates.push(in_turn(round, sent(&database, &outbox, 0), commits(&database, Some(&stopped), 0)).await?);
    }
    say("reliable", "both rows alone", rates);
    for (name, groups) in [("1,000 groups", 1000), ("one group", 1)] {
        let mut rates = Vec::new();
        for round in 0..=ROUNDS {
            rates.push(in_turn(round, sent(&database, &outbox, groups), sent(&database, &outbox, 0)).await?);
        }
        say(name, "no groups", rates);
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

/// Business transactions of several tasks, with messages in so many groups.
async fn commits<D: Orders>(database: &D, outbox: Option<&Outbox<D>>, groups: u32) -> Outcome<f64> {
    let since = Instant::now();
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let (database, outbox) = (database.clone(), outbox.cloned());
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

//! Takes orders: a row and a message that belong together. Now and then an order is rolled back, or
//! its process forgets the message that it has prepared.

use std::time::Duration;

use rand::Rng;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use warren_client::outbox::Outbox;
use warren_client::prepared::PreparedSender;
use warren_client::{Broker, Message};

use crate::hear;
use crate::shop::{
    EXCHANGE, Error, OUTCOMES, PREPARED, RECORDED, RECORDED_QUESTIONS, STANDALONE, Shop, UNWANTED, Way, topology,
};

/// One of so many orders is rolled back.
const ROLLED_BACK: u32 = 8;
/// One of so many prepared messages is forgotten.
const FORGOTTEN: u32 = 20;
/// One of so many checked orders goes where nobody reads it, until it expires.
const IGNORED: u32 = 10;
const EXPIRES: Duration = Duration::from_secs(1);
/// So soon a checked order should be consumed.
const IN_TIME: Duration = Duration::from_millis(500);
/// How long there is at most between two steps, for the process to be killed there.
const BETWEEN: Duration = Duration::from_millis(10);

/// The number of groups of a way, and the distance between the numbers of their first orders.
const GROUPS: i64 = 4;
const GROUP_SIZE: i64 = 1_000_000_000;

const LAST_BEFORE: &str = "select id from orders where way = $1 and id < $2 order by id desc limit 1";
const TAKE: &str = "insert into orders (way, id, is_taken) values ($1, $2, true)";
const ROLLBACK: &str = "insert into journal (what, way, id) values ('rolled back', $1, $2)";

/// Runs until it is killed. At the rate 0 it only sends what others have left behind, and answers.
pub(crate) async fn run<S: Shop>(shop: S, broker: &str, rate: u32) -> Result<(), Error> {
    let broker = Broker::to(broker).name("produce").connect().await?;
    broker.declare(&topology()).await?;
    let outbox = Outbox::open(broker.clone(), shop.clone(), "shop").await?;
    let _hearing = hear::run(&shop, &broker);
    let sender = PreparedSender::open(broker.clone(), shop.clone(), RECORDED).await?;
    let _checks = sender.answer_checks(RECORDED_QUESTIONS);
    let till = Till { shop, broker, outbox, sender };
    let mut tasks = JoinSet::new();
    if rate > 0 {
        for way in Way::ALL {
            let pace = Duration::from_secs(1) * Way::ALL.len() as u32 / rate;
            tasks.spawn(till.clone().take_orders(way, pace));
        }
    }
    while let Some(ended) = tasks.join_next().await {
        ended?;
    }
    std::future::pending().await
}

/// Where orders are taken.
#[derive(Clone)]
struct Till<S> {
    shop: S,
    broker: Broker,
    outbox: Outbox<S>,
    sender: PreparedSender<S>,
}

/// Takes its time.
async fn think() {
    let time = rand::rng().random_range(Duration::ZERO..BETWEEN);
    tokio::time::sleep(time).await;
}

fn one_of(many: u32) -> bool {
    rand::rng().random_ratio(1, many)
}

impl<S: Shop> Till<S> {
    async fn take_orders(self, way: Way, pace: Duration) {
        let mut pace = tokio::time::interval(pace);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            pace.tick().await;
            let id = rand::rng().random_range(0..i64::MAX);
            let taken = match way {
                Way::Prepared | Way::Recorded => self.prepare(way, id).await,
                Way::Grouped | Way::Inserted => self.continue_group(way, id % GROUPS).await,
                Way::Outbox | Way::Checked | Way::Redis => self.save(way, id).await,
            };
            if let Err(error) = taken {
                tracing::info!(%error, way = way.name(), "an order was not taken");
            }
        }
    }

    /// Takes the next order of a group. It fails if another producer is faster.
    async fn continue_group(&self, way: Way, group: i64) -> Result<(), Error> {
        let first = (way as i64 * GROUPS + group) * GROUP_SIZE;
        let last = self.shop.find(LAST_BEFORE, way, first + GROUP_SIZE).await?.filter(|last| *last >= first);
        self.save(way, last.map_or(first, |last| last + 1)).await
    }

    /// The row and the message in one transaction.
    async fn save(&self, way: Way, id: i64) -> Result<(), Error> {
        let message = |queue: String| Message::to(EXCHANGE, queue).id(id.to_string()).json(&id);
        let message = match way {
            Way::Checked if one_of(IGNORED) => {
                message(UNWANTED.to_owned())?.expires_after(EXPIRES).check_after(IN_TIME, OUTCOMES)
            }
            Way::Checked => message(way.queue())?.check_after(IN_TIME, OUTCOMES),
            Way::Grouped => message(way.queue())?.group((id / GROUP_SIZE).to_string()),
            _ => message(way.queue())?,
        };
        let mut transaction = self.shop.begin().await?;
        S::write(&mut transaction, TAKE, way, id).await?;
        if way == Way::Inserted {
            let (key, group) = (way.queue(), id / GROUP_SIZE);
            let insert = format!(
                r#"insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt)
                   values ('{STANDALONE}', '{EXCHANGE}', '{key}', '{group}', '{{"message_id": "{id}"}}', '{id}', 0)"#
            );
            S::execute(&mut transaction, insert).await?;
        } else {
            self.outbox.save(&mut transaction, &message).await?;
        }
        think().await;
        if one_of(ROLLED_BACK) {
            transaction.rollback().await?;
            self.note_rollback(way, id).await
        } else {
            Ok(transaction.commit().await?)
        }
    }

    /// The message at the broker first, then the row, and then the word to the broker. An error
    /// anywhere leaves it to the broker to ask: after a failed commit nobody knows what holds.
    async fn prepare(&self, way: Way, id: i64) -> Result<(), Error> {
        let message = Message::to(EXCHANGE, way.queue()).id(id.to_string()).json(&id)?;
        // Begun first, so that undecided messages do not pile up while the database is down.
        let mut transaction = self.shop.begin().await?;
        let prepared = match way {
            Way::Recorded => self.sender.prepare(&mut transaction, message).await?,
            _ => self.broker.prepare(PREPARED, message).await?,
        };
        think().await;
        S::write(&mut transaction, TAKE, way, id).await?;
        think().await;
        let is_rolled_back = one_of(ROLLED_BACK);
        if is_rolled_back {
            transaction.rollback().await?;
            self.note_rollback(way, id).await?;
        } else {
            transaction.commit().await?;
        }
        think().await;
        if one_of(FORGOTTEN) {
            return Ok(());
        }
        let decided = if is_rolled_back { prepared.rollback().await } else { prepared.commit().await };
        Ok(decided?)
    }

    async fn note_rollback(&self, way: Way, id: i64) -> Result<(), Error> {
        let mut connection = self.shop.pool().acquire().await?;
        S::write(&mut connection, ROLLBACK, way, id).await?;
        Ok(())
    }
}

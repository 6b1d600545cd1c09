//! The producer, which writes a row and a message per order. It rolls some orders back, and leaves some prepared
//! messages undecided.

use std::time::Duration;

use rand::Rng;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use warren_client::outbox::Outbox;
use warren_client::prepared::PreparedSender;
use warren_client::{Broker, Message};

use crate::callbacks;
use crate::shop::{
    EXCHANGE, Error, OUTCOMES, PREPARED, RECORDED, RECORDED_CHECKS, STANDALONE, Shop, UNWANTED, Variant, topology,
};

/// One in this many orders is rolled back.
const ROLL_BACK_ONE_IN: u32 = 8;
/// One in this many prepared messages gets no decision.
const ABANDON_ONE_IN: u32 = 20;
/// One in this many checked orders expires in a queue without consumers.
const EXPIRE_ONE_IN: u32 = 10;
const TTL: Duration = Duration::from_secs(1);
/// The time within which a checked order should be consumed.
const CHECK_AFTER: Duration = Duration::from_millis(500);
/// The maximum pause between two steps, which lets kills land between them.
const MAX_PAUSE: Duration = Duration::from_millis(10);

/// The number of groups of a variant, and the distance between the numbers of their first orders.
const GROUPS: i64 = 4;
const GROUP_SIZE: i64 = 1_000_000_000;

const LAST_BEFORE: &str = "select id from orders where variant = $1 and id < $2 order by id desc limit 1";
const TAKE: &str = "insert into orders (variant, id, is_taken) values ($1, $2, true)";
const ROLLBACK: &str = "insert into journal (what, variant, id) values ('rolled back', $1, $2)";

/// Runs until it is killed. At rate 0, it only relays pending rows and answers check-backs.
pub(crate) async fn run<S: Shop>(shop: S, broker: &str, rate: u32) -> Result<(), Error> {
    let broker = Broker::to(broker).name("produce").connect().await?;
    broker.declare(&topology()).await?;
    let outbox = Outbox::open(broker.clone(), shop.clone(), "shop").await?;
    let _callbacks = callbacks::run(&shop, &broker);
    let sender = PreparedSender::open(broker.clone(), shop.clone(), RECORDED).await?;
    let _checks = sender.answer_checks(RECORDED_CHECKS);
    let producer = Producer { shop, broker, outbox, sender };
    let mut tasks = JoinSet::new();
    if rate > 0 {
        for variant in Variant::ALL {
            let pace = Duration::from_secs(1) * Variant::ALL.len() as u32 / rate;
            tasks.spawn(producer.clone().take_orders(variant, pace));
        }
    }
    while let Some(ended) = tasks.join_next().await {
        ended?;
    }
    std::future::pending().await
}

#[derive(Clone)]
struct Producer<S> {
    shop: S,
    broker: Broker,
    outbox: Outbox<S>,
    sender: PreparedSender<S>,
}

async fn random_pause() {
    let time = rand::rng().random_range(Duration::ZERO..MAX_PAUSE);
    tokio::time::sleep(time).await;
}

fn one_in(denominator: u32) -> bool {
    rand::rng().random_ratio(1, denominator)
}

impl<S: Shop> Producer<S> {
    async fn take_orders(self, variant: Variant, pace: Duration) {
        let mut pace = tokio::time::interval(pace);
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            pace.tick().await;
            let id = rand::rng().random_range(0..i64::MAX);
            let taken = match variant {
                Variant::Prepared | Variant::Recorded => self.prepare(variant, id).await,
                Variant::Grouped | Variant::Inserted => self.continue_group(variant, id % GROUPS).await,
                Variant::Outbox | Variant::Checked | Variant::Redis => self.save(variant, id).await,
            };
            if let Err(error) = taken {
                tracing::info!(%error, variant = variant.name(), "an order was not taken");
            }
        }
    }

    /// Takes the next order of a group. It fails if another producer is faster.
    async fn continue_group(&self, variant: Variant, group: i64) -> Result<(), Error> {
        let first = (variant as i64 * GROUPS + group) * GROUP_SIZE;
        let last = self.shop.find(LAST_BEFORE, variant, first + GROUP_SIZE).await?.filter(|last| *last >= first);
        self.save(variant, last.map_or(first, |last| last + 1)).await
    }

    /// Saves the row and the message in one transaction.
    async fn save(&self, variant: Variant, id: i64) -> Result<(), Error> {
        let message = |queue: String| Message::to(EXCHANGE, queue).id(id.to_string()).json(&id);
        let message = match variant {
            Variant::Checked if one_in(EXPIRE_ONE_IN) => {
                message(UNWANTED.to_owned())?.expires_after(TTL).check_after(CHECK_AFTER, OUTCOMES)
            }
            Variant::Checked => message(variant.queue())?.check_after(CHECK_AFTER, OUTCOMES),
            Variant::Grouped => message(variant.queue())?.group((id / GROUP_SIZE).to_string()),
            _ => message(variant.queue())?,
        };
        let mut transaction = self.shop.begin().await?;
        S::write(&mut transaction, TAKE, variant, id).await?;
        if variant == Variant::Inserted {
            let key = variant.queue();
            let group = id / GROUP_SIZE;
            let insert = format!(
                r#"insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt)
                   values ('{STANDALONE}', '{EXCHANGE}', '{key}', '{group}', '{{"message_id": "{id}"}}', '{id}', 0)"#
            );
            S::execute(&mut transaction, insert).await?;
        } else {
            self.outbox.save(&mut transaction, &message).await?;
        }
        random_pause().await;
        if one_in(ROLL_BACK_ONE_IN) {
            transaction.rollback().await?;
            self.record_rollback(variant, id).await
        } else {
            Ok(transaction.commit().await?)
        }
    }

    /// Prepares the message, commits the row, and sends the decision. After any error, the broker's check-back decides,
    /// because the outcome of a failed commit is unknown.
    async fn prepare(&self, variant: Variant, id: i64) -> Result<(), Error> {
        let message = Message::to(EXCHANGE, variant.queue()).id(id.to_string()).json(&id)?;
        // Begun first, so that undecided messages do not pile up while the database is down.
        let mut transaction = self.shop.begin().await?;
        let prepared = match variant {
            Variant::Recorded => self.sender.prepare(&mut transaction, message).await?,
            _ => self.broker.prepare(PREPARED, message).await?,
        };
        random_pause().await;
        S::write(&mut transaction, TAKE, variant, id).await?;
        random_pause().await;
        let is_rolled_back = one_in(ROLL_BACK_ONE_IN);
        if is_rolled_back {
            transaction.rollback().await?;
            self.record_rollback(variant, id).await?;
        } else {
            transaction.commit().await?;
        }
        random_pause().await;
        if one_in(ABANDON_ONE_IN) {
            return Ok(());
        }
        let decided = if is_rolled_back { prepared.rollback().await } else { prepared.commit().await };
        Ok(decided?)
    }

    async fn record_rollback(&self, variant: Variant, id: i64) -> Result<(), Error> {
        let mut connection = self.shop.pool().acquire().await?;
        S::write(&mut connection, ROLLBACK, variant, id).await?;
        Ok(())
    }
}

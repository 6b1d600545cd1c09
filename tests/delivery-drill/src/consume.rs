//! Acts on orders: one effect for each. Sometimes it fails on purpose, before or after the commit, so
//! that messages come again.

use std::time::Duration;

use rand::Rng;
use warren_client::inbox::Inbox;
use warren_client::{Backoff, Broker, Consumer, Delivery, Failure, RedisInbox};

use crate::shop::{Error, Shop, Way, topology};

/// One of so many attempts fails before the commit, and one after it.
const FAILS: u32 = 20;
/// So often that no order is put aside because of that.
const ATTEMPTS: u32 = 100;
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_secs(1) };
/// How long others wait for what a killed consumer was at.
const LEASE: Duration = Duration::from_secs(2);
/// The consumer refuses checked orders whose numbers this divides.
const REFUSED: i64 = 10;

const EFFECT: &str = "insert into journal (what, way, id) values ('effect', $1, $2)";
const REPEAT: &str = "insert into journal (what, way, id) values ('repeat', $1, $2)";
/// Finds an order that was taken and has had no effect yet.
const OPEN: &str = "select id from orders where way = $1 and id = $2 \
                    and not exists (select 1 from charges where charges.id = orders.id)";
const OVERTAKEN: &str = "insert into journal (what, way, id) values ('overtaken', $1, $2)";
const CHARGE: &str = "insert into charges (way, id) values ($1, $2) on conflict do nothing";

/// Runs until it is killed.
pub(crate) async fn run<S: Shop>(shop: S, broker: &str, redis: &str) -> Result<(), Error> {
    let broker = Broker::to(broker).name("consume").connect().await?;
    broker.declare(&topology()).await?;
    let inbox = Inbox::open(shop.clone(), "effects").await?;
    let charged = RedisInbox::connect(redis, "effects").await?.lease(LEASE);
    let consumer = |way: Way| broker.consumer(way.queue()).concurrency(4).attempts(ATTEMPTS, BACKOFF);
    let with_inbox = |way: Way, consumer: Consumer| {
        let (shop, inbox) = (shop.clone(), inbox.clone());
        consumer.run(move |order| {
            let (shop, inbox) = (shop.clone(), inbox.clone());
            async move { act(&shop, &inbox, way, &order).await }
        })
    };
    let _plain = [Way::Outbox, Way::Prepared, Way::Grouped, Way::Inserted, Way::Recorded]
        .map(|way| with_inbox(way, consumer(way)));
    let _checked = with_inbox(Way::Checked, consumer(Way::Checked).reject());
    let _redis = consumer(Way::Redis).run(move |order| {
        let (shop, charged) = (shop.clone(), charged.clone());
        async move { charged.once(&order, charge(&shop, &order)).await }
    });
    std::future::pending().await
}

fn may_fail(when: &str) -> Result<(), Failure> {
    match rand::rng().random_ratio(1, FAILS) {
        true => Err(Failure::Later(format!("on purpose, {when} the commit"))),
        false => Ok(()),
    }
}

/// The inbox is in the transaction, so nothing can come between.
async fn act<S: Shop>(shop: &S, inbox: &Inbox<S>, way: Way, order: &Delivery) -> Result<(), Failure> {
    let id: i64 = order.json()?;
    if way == Way::Checked && id % REFUSED == 0 {
        return Err(Failure::never("there is no such article"));
    }
    let overtaken = if way.has_groups() { shop.find(OPEN, way, id - 1).await? } else { None };
    let mut transaction = shop.begin().await?;
    let is_new = inbox.admit(&mut transaction, order).await?;
    if way.has_groups() {
        S::write(&mut transaction, CHARGE, way, id).await?;
    }
    if let Some(earlier) = overtaken {
        S::write(&mut transaction, OVERTAKEN, way, earlier).await?;
    }
    S::write(&mut transaction, if is_new { EFFECT } else { REPEAT }, way, id).await?;
    may_fail("before")?;
    transaction.commit().await?;
    may_fail("after")
}

/// Redis may take an order for new that was charged. The database is right, so it has a key.
async fn charge<S: Shop>(shop: &S, order: &Delivery) -> Result<(), Failure> {
    let id: i64 = order.json()?;
    let mut transaction = shop.begin().await?;
    let is_new = S::write(&mut transaction, CHARGE, Way::Redis, id).await? == 1;
    S::write(&mut transaction, if is_new { EFFECT } else { REPEAT }, Way::Redis, id).await?;
    may_fail("before")?;
    transaction.commit().await?;
    may_fail("after")
}

//! The consumer, which applies one effect per order. It injects failures before and after the commit to cause
//! redeliveries.

use std::time::Duration;

use rand::Rng;
use warren_client::inbox::Inbox;
use warren_client::{Backoff, Broker, Consumer, Delivery, Failure, RedisInbox};

use crate::shop::{Error, Shop, Variant, topology};

/// One in this many attempts fails before the commit, and as many fail after it.
const FAIL_ONE_IN: u32 = 20;
/// High enough that injected failures never park an order.
const ATTEMPTS: u32 = 100;
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(10), longest: Duration::from_secs(1) };
/// How long a killed consumer's claim blocks other consumers.
const LEASE: Duration = Duration::from_secs(2);
/// The consumer rejects checked orders whose ID is a multiple of this number.
const REJECT_ONE_IN: i64 = 10;

const EFFECT: &str = "insert into journal (what, variant, id) values ('effect', $1, $2)";
const REPEAT: &str = "insert into journal (what, variant, id) values ('repeat', $1, $2)";
/// Finds an order that was taken and has had no effect yet.
const OPEN: &str = "select id from orders where variant = $1 and id = $2 \
                    and not exists (select 1 from charges where charges.id = orders.id)";
const OVERTAKEN: &str = "insert into journal (what, variant, id) values ('overtaken', $1, $2)";
const CHARGE: &str = "insert into charges (variant, id) values ($1, $2) on conflict do nothing";

/// Runs until it is killed.
pub(crate) async fn run<S: Shop>(shop: S, broker: &str, redis: &str) -> Result<(), Error> {
    let broker = Broker::to(broker).name("consume").connect().await?;
    broker.declare(&topology()).await?;
    let inbox = Inbox::open(shop.clone(), "effects").await?;
    let charged = RedisInbox::connect(redis, "effects").await?.lease(LEASE);
    let consumer = |variant: Variant| broker.consumer(variant.queue()).concurrency(4).attempts(ATTEMPTS, BACKOFF);
    let with_inbox = |variant: Variant, consumer: Consumer| {
        let shop = shop.clone();
        let inbox = inbox.clone();
        consumer.run(move |order| {
            let shop = shop.clone();
            let inbox = inbox.clone();
            async move { handle(&shop, &inbox, variant, &order).await }
        })
    };
    let _plain = [Variant::Outbox, Variant::Prepared, Variant::Grouped, Variant::Inserted, Variant::Recorded]
        .map(|variant| with_inbox(variant, consumer(variant)));
    let _checked = with_inbox(Variant::Checked, consumer(Variant::Checked).reject());
    let _redis = consumer(Variant::Redis).run(move |order| {
        let shop = shop.clone();
        let charged = charged.clone();
        async move { charged.once(&order, charge(&shop, &order)).await }
    });
    std::future::pending().await
}

fn may_fail(when: &str) -> Result<(), Failure> {
    match rand::rng().random_ratio(1, FAIL_ONE_IN) {
        true => Err(Failure::Later(format!("injected failure {when} the commit"))),
        false => Ok(()),
    }
}

/// The inbox entry and the effect commit atomically.
async fn handle<S: Shop>(shop: &S, inbox: &Inbox<S>, variant: Variant, order: &Delivery) -> Result<(), Failure> {
    let id: i64 = order.json()?;
    if variant == Variant::Checked && id % REJECT_ONE_IN == 0 {
        return Err(Failure::never("there is no such article"));
    }
    let overtaken = if variant.has_groups() { shop.find(OPEN, variant, id - 1).await? } else { None };
    let mut transaction = shop.begin().await?;
    let is_new = inbox.admit(&mut transaction, order).await?;
    if variant.has_groups() {
        S::write(&mut transaction, CHARGE, variant, id).await?;
    }
    if let Some(earlier) = overtaken {
        S::write(&mut transaction, OVERTAKEN, variant, earlier).await?;
    }
    S::write(&mut transaction, if is_new { EFFECT } else { REPEAT }, variant, id).await?;
    may_fail("before")?;
    transaction.commit().await?;
    may_fail("after")
}

/// Redis can report a charged order as new, so a unique key in the database decides.
async fn charge<S: Shop>(shop: &S, order: &Delivery) -> Result<(), Failure> {
    let id: i64 = order.json()?;
    let mut transaction = shop.begin().await?;
    let is_new = S::write(&mut transaction, CHARGE, Variant::Redis, id).await? == 1;
    S::write(&mut transaction, if is_new { EFFECT } else { REPEAT }, Variant::Redis, id).await?;
    may_fail("before")?;
    transaction.commit().await?;
    may_fail("after")
}

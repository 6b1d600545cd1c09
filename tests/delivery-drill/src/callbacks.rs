//! The producer's handlers for check-backs of prepared orders, and for notifications about checked orders.

use warren_client::{Broker, Decision, Delivery, Failure, Outcome, Running};

use crate::shop::{OUTCOMES, PREPARED, PREPARED_CHECKS, Shop, Variant};

const ASKED: &str = "insert into journal (what, variant, id) values ('asked', $1, $2)";
const CONSUMED: &str = "insert into journal (what, variant, id) values ('consumed', $1, $2)";
const NOT_CONSUMED: &str = "insert into journal (what, variant, id) values ('not consumed', $1, $2)";
const TAKEN: &str = "select id from orders where variant = $1 and id = $2 and is_taken";
/// Waits for a concurrent insert of the order, or else prevents any later one.
const TOMBSTONE: &str = "insert into orders (variant, id, is_taken) values ($1, $2, false) on conflict do nothing";

/// The broker repeats every open check-back each second, so they accumulate while the database is down.
const CHECK_HANDLERS: usize = 4;

/// Starts the handlers, which run until the result is dropped.
pub(crate) fn run<S: Shop>(shop: &S, broker: &Broker) -> (Vec<Running>, Running) {
    let answering = |_| {
        let shop = shop.clone();
        broker.answer_checks(PREPARED_CHECKS, PREPARED, move |check| {
            let shop = shop.clone();
            async move { decide(&shop, &check).await }
        })
    };
    let listening = {
        let shop = shop.clone();
        broker.consumer(OUTCOMES).concurrency(4).run(move |notice| {
            let shop = shop.clone();
            async move { record_notice(&shop, &notice).await }
        })
    };
    ((0..CHECK_HANDLERS).map(answering).collect(), listening)
}

async fn decide<S: Shop>(shop: &S, check: &Delivery) -> Result<Decision, Failure> {
    let order: i64 = check.json()?;
    let mut transaction = shop.begin().await?;
    S::write(&mut transaction, TOMBSTONE, Variant::Prepared, order).await?;
    S::write(&mut transaction, ASKED, Variant::Prepared, order).await?;
    transaction.commit().await?;
    Ok(if shop.find(TAKEN, Variant::Prepared, order).await?.is_some() { Decision::Commit } else { Decision::Rollback })
}

async fn record_notice<S: Shop>(shop: &S, delivery: &Delivery) -> Result<(), Failure> {
    let notice = delivery.notice().ok_or_else(|| Failure::never("the message is not a notice"))?;
    let statement = match notice.outcome {
        Outcome::Waiting => ASKED,
        Outcome::Acknowledged => CONSUMED,
        _ => NOT_CONSUMED,
    };
    let mut connection = shop.pool().acquire().await?;
    S::write(&mut connection, statement, Variant::Checked, notice.message_id.parse()?).await?;
    Ok(())
}

//! What the broker asks and tells producers: whether an order was taken, whose message somebody has
//! prepared; and what became of checked ones.

use warren_client::{Broker, Decision, Delivery, Failure, Outcome, Running};

use crate::shop::{OUTCOMES, PREPARED, QUESTIONS, Shop, Way};

const ASKED: &str = "insert into journal (what, way, id) values ('asked', $1, $2)";
const CONSUMED: &str = "insert into journal (what, way, id) values ('consumed', $1, $2)";
const NOT_CONSUMED: &str = "insert into journal (what, way, id) values ('not consumed', $1, $2)";
const TAKEN: &str = "select id from orders where way = $1 and id = $2 and is_taken";
/// Waits for a transaction that is about to take the order. If there is none, there never will be.
const NEVER: &str = "insert into orders (way, id, is_taken) values ($1, $2, false) on conflict do nothing";

/// The broker repeats every open check-back each second, so they accumulate while the database is down.
const ANSWERERS: usize = 4;

/// Answers and listens until it is dropped.
pub(crate) fn run<S: Shop>(shop: &S, broker: &Broker) -> (Vec<Running>, Running) {
    let answering = |_| {
        let shop = shop.clone();
        broker.answer_checks(QUESTIONS, PREPARED, move |question| {
            let shop = shop.clone();
            async move { decide(&shop, &question).await }
        })
    };
    let listening = {
        let shop = shop.clone();
        broker.consumer(OUTCOMES).concurrency(4).run(move |notice| {
            let shop = shop.clone();
            async move { note(&shop, &notice).await }
        })
    };
    ((0..ANSWERERS).map(answering).collect(), listening)
}

async fn decide<S: Shop>(shop: &S, question: &Delivery) -> Result<Decision, Failure> {
    let order: i64 = question.json()?;
    let mut transaction = shop.begin().await?;
    S::write(&mut transaction, NEVER, Way::Prepared, order).await?;
    S::write(&mut transaction, ASKED, Way::Prepared, order).await?;
    transaction.commit().await?;
    Ok(if shop.find(TAKEN, Way::Prepared, order).await?.is_some() { Decision::Commit } else { Decision::Rollback })
}

async fn note<S: Shop>(shop: &S, delivery: &Delivery) -> Result<(), Failure> {
    let notice = delivery.notice().ok_or_else(|| Failure::never("it is no notice"))?;
    let statement = match notice.outcome {
        Outcome::Waiting => ASKED,
        Outcome::Acknowledged => CONSUMED,
        _ => NOT_CONSUMED,
    };
    let mut connection = shop.pool().acquire().await?;
    S::write(&mut connection, statement, Way::Checked, notice.message_id.parse()?).await?;
    Ok(())
}

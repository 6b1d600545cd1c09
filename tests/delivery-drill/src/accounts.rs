//! What the tables say in the end.

use serde::Serialize;

use crate::shop::{Shop, Way};

/// Orders of a kind that are named at most.
const NAMED: usize = 10;

/// The orders of one way.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Account {
    pub(crate) way: &'static str,
    pub(crate) committed: i64,
    pub(crate) rolled_back: i64,
    pub(crate) effects: i64,
    /// Without an effect, and the publisher knows it.
    pub(crate) not_consumed: i64,
    /// Committed without an effect, and nobody knows it.
    pub(crate) missing: usize,
    /// With several effects.
    pub(crate) doubled: usize,
    /// With an effect, but never committed.
    pub(crate) unfounded: usize,
    /// A later order of their group took effect first.
    pub(crate) overtaken: usize,
    /// How often the broker has asked whether an order was committed, or told that it still waits.
    pub(crate) check_backs: i64,
    /// Orders that came again after their effect.
    pub(crate) repeats: i64,
}

const COMMITTED: &str = "select count(*) from orders where way = $1 and is_taken";
const ROLLED_BACK: &str = "select count(*) from (select id from journal where way = $1 and what = 'rolled back' \
                           union select id from orders where way = $1 and not is_taken) as gone";
const EFFECTS: &str = "select count(*) from journal where way = $1 and what = 'effect'";
const NOT_CONSUMED: &str = "select count(distinct id) from journal where way = $1 and what = 'not consumed'";
const CHECK_BACKS: &str = "select count(*) from journal where way = $1 and what = 'asked'";
const REPEATS: &str = "select count(*) from journal where way = $1 and what = 'repeat'";

const MISSING: &str = "select id from orders where way = $1 and is_taken except \
                       select id from journal where way = $1 and what in ('effect', 'not consumed')";
const DOUBLED: &str = "select id from journal where way = $1 and what = 'effect' group by id having count(*) > 1";
const UNFOUNDED: &str = "select id from journal where way = $1 and what = 'effect' except \
                         select id from orders where way = $1 and is_taken";
const OVERTAKEN: &str = "select distinct id from journal where way = $1 and what = 'overtaken'";
const UNTOLD: &str = "select id from journal where way = $1 and way = 'checked' and what = 'effect' except \
                      select id from journal where way = $1 and what = 'consumed'";
const MISINFORMED: &str = "select id from journal where way = $1 and what = 'effect' intersect \
                           select id from journal where way = $1 and what = 'not consumed'";

impl Account {
    /// Compares the tables. What is wrong is added to the faults; nothing is if every committed order
    /// has one effect or is known to have none, and no other has any.
    pub(crate) async fn read<S: Shop>(shop: &S, way: Way, faults: &mut Vec<String>) -> Result<Self, sqlx::Error> {
        let count = async |query| Ok::<i64, sqlx::Error>(shop.numbers(query, way).await?.into_iter().sum());
        let mut wrong = async |query, what: &str| {
            let orders = shop.numbers(query, way).await?;
            if !orders.is_empty() {
                let first = &orders[..orders.len().min(NAMED)];
                faults.push(format!("{} {} orders {what}, such as {first:?}", orders.len(), way.name()));
            }
            Ok::<usize, sqlx::Error>(orders.len())
        };
        let account = Self {
            way: way.name(),
            committed: count(COMMITTED).await?,
            rolled_back: count(ROLLED_BACK).await?,
            effects: count(EFFECTS).await?,
            not_consumed: count(NOT_CONSUMED).await?,
            missing: wrong(MISSING, "were committed and have no effect").await?,
            doubled: wrong(DOUBLED, "have more than one effect").await?,
            unfounded: wrong(UNFOUNDED, "have an effect and were never committed").await?,
            overtaken: wrong(OVERTAKEN, "were overtaken in their group").await?,
            check_backs: count(CHECK_BACKS).await?,
            repeats: count(REPEATS).await?,
        };
        wrong(UNTOLD, "were consumed, and their publisher was not told").await?;
        wrong(MISINFORMED, "were consumed, and their publisher was told otherwise").await?;
        Ok(account)
    }

    /// All of them, and what is wrong.
    pub(crate) async fn read_all<S: Shop>(shop: &S) -> Result<(Vec<Self>, Vec<String>), sqlx::Error> {
        let (mut accounts, mut faults) = (Vec::new(), Vec::new());
        for way in Way::ALL {
            accounts.push(Self::read(shop, way, &mut faults).await?);
        }
        Ok((accounts, faults))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_client::Sqlite;

    use super::*;

    #[tokio::test]
    async fn every_kind_of_fault_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let shop = Sqlite::open(folder.path().join("shop.db")).await.unwrap();
        shop.make_tables().await.unwrap();
        let write = async |statement, orders: &[i64]| {
            let mut connection = shop.pool().acquire().await.unwrap();
            for order in orders {
                Sqlite::write(&mut connection, statement, Way::Checked, *order).await.unwrap();
            }
        };
        let take = "insert into orders (way, id, is_taken) values ($1, $2, true)";
        let effect = "insert into journal (what, way, id) values ('effect', $1, $2)";
        let consumed = "insert into journal (what, way, id) values ('consumed', $1, $2)";
        let not_consumed = "insert into journal (what, way, id) values ('not consumed', $1, $2)";
        write(take, &[1, 2]).await;
        write(effect, &[1]).await;
        write(consumed, &[1]).await;
        write(not_consumed, &[2, 2]).await;
        let (accounts, faults) = Account::read_all(&shop).await.unwrap();
        assert_eq!(faults, [""; 0]);
        let good = Account { way: "checked", committed: 2, effects: 1, not_consumed: 1, ..Account::default() };
        assert_eq!(accounts[2], good);
        assert_eq!(accounts[0], Account { way: "outbox", ..Account::default() });

        write("insert into orders (way, id, is_taken) values ($1, $2, false)", &[6]).await;
        write(take, &[3, 4, 5]).await;
        write(effect, &[4, 4, 5, 6]).await;
        write(consumed, &[4, 6]).await;
        write(not_consumed, &[4]).await;
        let (accounts, faults) = Account::read_all(&shop).await.unwrap();
        let wrong = [
            "1 checked orders were committed and have no effect, such as [3]",
            "1 checked orders have more than one effect, such as [4]",
            "1 checked orders have an effect and were never committed, such as [6]",
            "1 checked orders were consumed, and their publisher was not told, such as [5]",
            "1 checked orders were consumed, and their publisher was told otherwise, such as [4]",
        ];
        assert_eq!(faults, wrong);
        assert_eq!((accounts[2].missing, accounts[2].doubled, accounts[2].unfounded), (1, 1, 1));
        assert_eq!(accounts[2].rolled_back, 1);
    }
}

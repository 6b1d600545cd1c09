//! Reconciles the shop's tables at the end of a drill.

use serde::Serialize;

use crate::shop::{Shop, Variant};

/// The maximum number of orders that one fault lists.
const MAX_EXAMPLES: usize = 10;

/// The orders of one variant.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Account {
    #[serde(rename = "way")]
    pub(crate) variant: &'static str,
    pub(crate) committed: i64,
    pub(crate) rolled_back: i64,
    pub(crate) effects: i64,
    /// Orders without an effect, whose publisher was notified.
    pub(crate) not_consumed: i64,
    /// Committed orders without an effect or a notification.
    pub(crate) missing: usize,
    /// With several effects.
    pub(crate) doubled: usize,
    /// With an effect, but never committed.
    pub(crate) unfounded: usize,
    /// A later order of their group took effect first.
    pub(crate) overtaken: usize,
    /// Check-backs for prepared orders, and `waiting` notifications for checked ones.
    pub(crate) check_backs: i64,
    /// Redeliveries of orders that had already taken effect.
    pub(crate) repeats: i64,
}

const COMMITTED: &str = "select count(*) from orders where variant = $1 and is_taken";
const ROLLED_BACK: &str = "select count(*) from (select id from journal where variant = $1 and what = 'rolled back' \
                           union select id from orders where variant = $1 and not is_taken) as gone";
const EFFECTS: &str = "select count(*) from journal where variant = $1 and what = 'effect'";
const NOT_CONSUMED: &str = "select count(distinct id) from journal where variant = $1 and what = 'not consumed'";
const CHECK_BACKS: &str = "select count(*) from journal where variant = $1 and what = 'asked'";
const REPEATS: &str = "select count(*) from journal where variant = $1 and what = 'repeat'";

const MISSING: &str = "select id from orders where variant = $1 and is_taken except \
                       select id from journal where variant = $1 and what in ('effect', 'not consumed')";
const DOUBLED: &str = "select id from journal where variant = $1 and what = 'effect' group by id having count(*) > 1";
const UNFOUNDED: &str = "select id from journal where variant = $1 and what = 'effect' except \
                         select id from orders where variant = $1 and is_taken";
const OVERTAKEN: &str = "select distinct id from journal where variant = $1 and what = 'overtaken'";
const UNNOTIFIED: &str = "select id from journal where variant = $1 and variant = 'checked' and what = 'effect' except \
                      select id from journal where variant = $1 and what = 'consumed'";
const MISINFORMED: &str = "select id from journal where variant = $1 and what = 'effect' intersect \
                           select id from journal where variant = $1 and what = 'not consumed'";

impl Account {
    /// Compares the tables, and appends violations to `faults`. Each committed order must have exactly one effect, or
    /// be reported as not consumed. Other orders must have no effect.
    pub(crate) async fn read<S: Shop>(
        shop: &S,
        variant: Variant,
        faults: &mut Vec<String>,
    ) -> Result<Self, sqlx::Error> {
        let count = async |query| Ok::<i64, sqlx::Error>(shop.numbers(query, variant).await?.into_iter().sum());
        let mut violations = async |query, what: &str| {
            let orders = shop.numbers(query, variant).await?;
            if !orders.is_empty() {
                let first = &orders[..orders.len().min(MAX_EXAMPLES)];
                faults.push(format!("{} {} orders {what}, such as {first:?}", orders.len(), variant.name()));
            }
            Ok::<usize, sqlx::Error>(orders.len())
        };
        let account = Self {
            variant: variant.name(),
            committed: count(COMMITTED).await?,
            rolled_back: count(ROLLED_BACK).await?,
            effects: count(EFFECTS).await?,
            not_consumed: count(NOT_CONSUMED).await?,
            missing: violations(MISSING, "were committed and have no effect").await?,
            doubled: violations(DOUBLED, "have more than one effect").await?,
            unfounded: violations(UNFOUNDED, "have an effect and were never committed").await?,
            overtaken: violations(OVERTAKEN, "were overtaken in their group").await?,
            check_backs: count(CHECK_BACKS).await?,
            repeats: count(REPEATS).await?,
        };
        violations(UNNOTIFIED, "were consumed, and their publisher was not notified").await?;
        violations(MISINFORMED, "were consumed, but reported as not consumed").await?;
        Ok(account)
    }

    /// The accounts of all variants, and their violations.
    pub(crate) async fn read_all<S: Shop>(shop: &S) -> Result<(Vec<Self>, Vec<String>), sqlx::Error> {
        let mut accounts = Vec::new();
        let mut faults = Vec::new();
        for variant in Variant::ALL {
            accounts.push(Self::read(shop, variant, &mut faults).await?);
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
        let directory = tempfile::tempdir().unwrap();
        let shop = Sqlite::open(directory.path().join("shop.db")).await.unwrap();
        shop.create_tables().await.unwrap();
        let write = async |statement, orders: &[i64]| {
            let mut connection = shop.pool().acquire().await.unwrap();
            for order in orders {
                Sqlite::write(&mut connection, statement, Variant::Checked, *order).await.unwrap();
            }
        };
        let take = "insert into orders (variant, id, is_taken) values ($1, $2, true)";
        let effect = "insert into journal (what, variant, id) values ('effect', $1, $2)";
        let consumed = "insert into journal (what, variant, id) values ('consumed', $1, $2)";
        let not_consumed = "insert into journal (what, variant, id) values ('not consumed', $1, $2)";
        write(take, &[1, 2]).await;
        write(effect, &[1]).await;
        write(consumed, &[1]).await;
        write(not_consumed, &[2, 2]).await;
        let (accounts, faults) = Account::read_all(&shop).await.unwrap();
        assert_eq!(faults, [""; 0]);
        let good = Account { variant: "checked", committed: 2, effects: 1, not_consumed: 1, ..Account::default() };
        assert_eq!(accounts[2], good);
        assert_eq!(accounts[0], Account { variant: "outbox", ..Account::default() });

        write("insert into orders (variant, id, is_taken) values ($1, $2, false)", &[6]).await;
        write(take, &[3, 4, 5]).await;
        write(effect, &[4, 4, 5, 6]).await;
        write(consumed, &[4, 6]).await;
        write(not_consumed, &[4]).await;
        let (accounts, faults) = Account::read_all(&shop).await.unwrap();
        let violations = [
            "1 checked orders were committed and have no effect, such as [3]",
            "1 checked orders have more than one effect, such as [4]",
            "1 checked orders have an effect and were never committed, such as [6]",
            "1 checked orders were consumed, and their publisher was not notified, such as [5]",
            "1 checked orders were consumed, but reported as not consumed, such as [4]",
        ];
        assert_eq!(faults, violations);
        assert_eq!((accounts[2].missing, accounts[2].doubled, accounts[2].unfounded), (1, 1, 1));
        assert_eq!(accounts[2].rolled_back, 1);
    }
}

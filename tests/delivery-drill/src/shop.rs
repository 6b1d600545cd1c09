//! The shop's schema and topology, for all supported databases.

use std::future::Future;

use serde::Serialize;
use sqlx::{AssertSqlSafe, Database, Pool, Row, Transaction};
use warren_client::{MySql, Postgres, Sqlite, Topology, inbox, outbox, prepared};

/// Any error of the drill.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// How an order is published and deduplicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Variant {
    /// An outbox sends it; the inbox is in the consumer's transaction.
    Outbox,
    /// The broker holds it until the order is committed, and checks back if the decision is missing.
    Prepared,
    /// From an outbox; the publisher is notified of the outcome.
    Checked,
    /// From an outbox; the inbox is in Redis.
    Redis,
    /// From an outbox, in groups.
    Grouped,
    /// In groups, from a plain `INSERT` and the standalone relay.
    Inserted,
    /// Prepared; the library answers the broker.
    Recorded,
}

impl Variant {
    pub(crate) const ALL: [Self; 7] =
        [Self::Outbox, Self::Prepared, Self::Checked, Self::Redis, Self::Grouped, Self::Inserted, Self::Recorded];

    /// The name in the tables and the report.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Outbox => "outbox",
            Self::Prepared => "prepared",
            Self::Checked => "checked",
            Self::Redis => "redis",
            Self::Grouped => "grouped",
            Self::Inserted => "inserted",
            Self::Recorded => "recorded",
        }
    }

    /// Whether its orders belong to groups. The orders of a group have consecutive numbers.
    pub(crate) const fn has_groups(self) -> bool {
        matches!(self, Self::Grouped | Self::Inserted)
    }

    /// The queue of its orders, and their routing key.
    pub(crate) fn queue(self) -> String {
        format!("orders.{}", self.name())
    }
}

/// The exchange that orders are published to.
pub(crate) const EXCHANGE: &str = "shop";
/// A queue without a consumer.
pub(crate) const UNWANTED: &str = "orders.unwanted";
/// The queue for notifications about checked orders.
pub(crate) const OUTCOMES: &str = "outcomes";
/// The queues for prepared orders and their check-backs.
pub(crate) const PREPARED: &str = "prepared";
pub(crate) const PREPARED_CHECKS: &str = "prepared.questions";
/// The same for recorded orders.
pub(crate) const RECORDED: &str = "recorded";
pub(crate) const RECORDED_CHECKS: &str = "recorded.questions";
/// The outbox that the standalone relay serves.
pub(crate) const STANDALONE: &str = "standalone";
/// The broker checks back every second, and never decides a prepared message itself.
pub(crate) const POLICIES: &str = r#"
[[policy]]
name = "prepared orders"
pattern = "^prepared$"
apply-to = "queues"
prepared = { exchange = "shop", check-queue = "prepared.questions", interval = "1s", checks = 1000, end = "hold" }

[[policy]]
name = "recorded orders"
pattern = "^recorded$"
apply-to = "queues"
prepared = { exchange = "shop", check-queue = "recorded.questions", interval = "1s", checks = 1000, end = "hold" }

[[policy]]
name = "groups"
pattern = '^orders\.(grouped|inserted)$'
message-groups = true
"#;

/// The shop's exchange, queues and bindings.
pub(crate) fn topology() -> Topology {
    let topology = Topology::new().exchange(EXCHANGE, "direct").queue(OUTCOMES).queue(PREPARED).queue(PREPARED_CHECKS);
    let topology = topology.queue(RECORDED).queue(RECORDED_CHECKS);
    let queues = Variant::ALL.map(Variant::queue).into_iter().chain([UNWANTED.to_owned()]);
    queues.fold(topology, |topology, queue| topology.queue(&queue).bind(&queue, EXCHANGE, &queue))
}

/// `orders` holds committed orders, and tombstones for aborted ones. `journal` has no key, so that it records
/// duplicates.
const TABLES: [&str; 3] = [
    "create table if not exists orders (id bigint primary key, variant text not null, is_taken boolean not null)",
    "create table if not exists journal (what text not null, variant text not null, id bigint not null)",
    "create table if not exists charges (id bigint primary key, variant text not null)",
];

/// A database with the shop's tables.
pub(crate) trait Shop:
    outbox::Store<Connection = <<Self as Shop>::Sql as Database>::Connection>
    + inbox::Store<Connection = <<Self as Shop>::Sql as Database>::Connection>
    + prepared::Store<Connection = <<Self as Shop>::Sql as Database>::Connection>
    + Clone
{
    /// The sqlx driver.
    type Sql: Database;

    /// The connection pool.
    fn pool(&self) -> &Pool<Self::Sql>;

    /// Runs a statement with a variant as `$1` and the number of an order as `$2`. Returns how many rows
    /// it has changed.
    fn write(
        connection: &mut <Self::Sql as Database>::Connection,
        statement: &'static str,
        variant: Variant,
        order: i64,
    ) -> impl Future<Output = Result<u64, sqlx::Error>> + Send;

    /// Runs a statement that has no parameters.
    fn execute(
        connection: &mut <Self::Sql as Database>::Connection,
        statement: String,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// The first number that a query finds for a variant as `$1` and a number as `$2`.
    fn find(
        &self,
        query: &'static str,
        variant: Variant,
        number: i64,
    ) -> impl Future<Output = Result<Option<i64>, sqlx::Error>> + Send;

    /// The numbers that a query finds for a variant, which is `$1`.
    fn numbers(
        &self,
        query: &'static str,
        variant: Variant,
    ) -> impl Future<Output = Result<Vec<i64>, sqlx::Error>> + Send;

    /// Creates missing tables.
    fn create_tables(&self) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// Begins a transaction.
    fn begin(&self) -> impl Future<Output = Result<Transaction<'static, Self::Sql>, sqlx::Error>> + Send {
        self.pool().begin()
    }
}

/// Translates a statement for MySQL, whose parameters are positional. The variant is a constant, so it
/// becomes a literal.
fn for_mysql(statement: &str, variant: Variant) -> AssertSqlSafe<String> {
    let statement = statement.replace("$1", &format!("'{}'", variant.name())).replace("$2", "?");
    AssertSqlSafe(match statement.strip_suffix(" on conflict do nothing") {
        Some(insert) => insert.replacen("insert", "insert ignore", 1),
        None => statement,
    })
}

/// `$query` builds a statement whose `$1` is bound to the variant.
macro_rules! shop {
    ($store:ty, $sql:ty, $query:expr) => {
        impl Shop for $store {
            type Sql = $sql;

            fn pool(&self) -> &Pool<$sql> {
                self.pool()
            }

            async fn write(
                connection: &mut <$sql as Database>::Connection,
                statement: &'static str,
                variant: Variant,
                order: i64,
            ) -> Result<u64, sqlx::Error> {
                let done = $query(statement, variant).bind(order).execute(connection).await?;
                Ok(done.rows_affected())
            }

            async fn execute(
                connection: &mut <$sql as Database>::Connection,
                statement: String,
            ) -> Result<(), sqlx::Error> {
                sqlx::query(AssertSqlSafe(statement)).persistent(false).execute(connection).await.map(drop)
            }

            async fn find(
                &self,
                query: &'static str,
                variant: Variant,
                number: i64,
            ) -> Result<Option<i64>, sqlx::Error> {
                $query(query, variant)
                    .bind(number)
                    .fetch_optional(self.pool())
                    .await?
                    .map(|row| row.try_get(0))
                    .transpose()
            }

            async fn numbers(&self, query: &'static str, variant: Variant) -> Result<Vec<i64>, sqlx::Error> {
                $query(query, variant).fetch_all(self.pool()).await?.iter().map(|row| row.try_get(0)).collect()
            }

            async fn create_tables(&self) -> Result<(), sqlx::Error> {
                let mut connection = self.pool().acquire().await?;
                for table in TABLES {
                    sqlx::query(table).execute(&mut *connection).await?;
                }
                Ok(())
            }
        }
    };
}

shop!(MySql, sqlx::MySql, |statement, variant| sqlx::query(for_mysql(statement, variant)));
shop!(Postgres, sqlx::Postgres, |statement: &'static str, variant: Variant| sqlx::query(statement)
    .bind(variant.name()));
shop!(Sqlite, sqlx::Sqlite, |statement: &'static str, variant: Variant| sqlx::query(statement).bind(variant.name()));

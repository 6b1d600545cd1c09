//! A small shop, in any of the databases: its orders are announced in several ways.

use std::future::Future;

use serde::Serialize;
use sqlx::{AssertSqlSafe, Database, Pool, Row, Transaction};
use warren_client::{MySql, Postgres, Sqlite, Topology, inbox, outbox, prepared};

/// Anything that may go wrong.
pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// How an order's message gets out, and how its consumer acts once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Way {
    /// An outbox sends it; the inbox is in the consumer's transaction.
    Outbox,
    /// The broker keeps it until the order is committed, and asks if nobody says.
    Prepared,
    /// From an outbox, with a later check: the publisher hears what became of it.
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

impl Way {
    pub(crate) const ALL: [Self; 7] =
        [Self::Outbox, Self::Prepared, Self::Checked, Self::Redis, Self::Grouped, Self::Inserted, Self::Recorded];

    /// As the tables store it.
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
/// Orders that nobody wants: a queue without a consumer.
pub(crate) const UNWANTED: &str = "orders.unwanted";
/// What became of checked orders.
pub(crate) const OUTCOMES: &str = "outcomes";
/// Prepared orders, and the broker's questions about them.
pub(crate) const PREPARED: &str = "prepared";
pub(crate) const QUESTIONS: &str = "prepared.questions";
/// The same for recorded orders.
pub(crate) const RECORDED: &str = "recorded";
pub(crate) const RECORDED_QUESTIONS: &str = "recorded.questions";
/// The outbox that the standalone relay serves.
pub(crate) const STANDALONE: &str = "standalone";
/// Has the broker ask often, and never decide by itself.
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

/// What the shop needs of the broker.
pub(crate) fn topology() -> Topology {
    let topology = Topology::new().exchange(EXCHANGE, "direct").queue(OUTCOMES).queue(PREPARED).queue(QUESTIONS);
    let topology = topology.queue(RECORDED).queue(RECORDED_QUESTIONS);
    let queues = Way::ALL.map(Way::queue).into_iter().chain([UNWANTED.to_owned()]);
    queues.fold(topology, |topology, queue| topology.queue(&queue).bind(&queue, EXCHANGE, &queue))
}

/// `orders` has those that were taken, and the numbers of those that never will be. `journal` has no
/// key on purpose: it must show what is done twice.
const TABLES: [&str; 3] = [
    "create table if not exists orders (id bigint primary key, way text not null, is_taken boolean not null)",
    "create table if not exists journal (what text not null, way text not null, id bigint not null)",
    "create table if not exists charges (id bigint primary key, way text not null)",
];

/// A database with the shop's tables.
pub(crate) trait Shop:
    outbox::Store<Connection = <<Self as Shop>::Sql as Database>::Connection>
    + inbox::Store<Connection = <<Self as Shop>::Sql as Database>::Connection>
    + prepared::Store<Connection = <<Self as Shop>::Sql as Database>::Connection>
    + Clone
{
    /// Which one.
    type Sql: Database;

    /// Its connections.
    fn pool(&self) -> &Pool<Self::Sql>;

    /// Runs a statement with a way as `$1` and the number of an order as `$2`. Returns how many rows
    /// it has changed.
    fn write(
        connection: &mut <Self::Sql as Database>::Connection,
        statement: &'static str,
        way: Way,
        order: i64,
    ) -> impl Future<Output = Result<u64, sqlx::Error>> + Send;

    /// Runs a statement that has no parameters.
    fn execute(
        connection: &mut <Self::Sql as Database>::Connection,
        statement: String,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// The first number that a query finds for a way as `$1` and a number as `$2`.
    fn find(
        &self,
        query: &'static str,
        way: Way,
        number: i64,
    ) -> impl Future<Output = Result<Option<i64>, sqlx::Error>> + Send;

    /// The numbers that a query finds for a way, which is `$1`.
    fn numbers(&self, query: &'static str, way: Way) -> impl Future<Output = Result<Vec<i64>, sqlx::Error>> + Send;

    /// Makes the tables where they are missing.
    fn make_tables(&self) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// Begins a transaction.
    fn begin(&self) -> impl Future<Output = Result<Transaction<'static, Self::Sql>, sqlx::Error>> + Send {
        self.pool().begin()
    }
}

/// Translates a statement for MySQL, whose parameters are positional. The way is a constant, so it
/// becomes a literal.
fn for_mysql(statement: &str, way: Way) -> AssertSqlSafe<String> {
    let statement = statement.replace("$1", &format!("'{}'", way.name())).replace("$2", "?");
    AssertSqlSafe(match statement.strip_suffix(" on conflict do nothing") {
        Some(insert) => insert.replacen("insert", "insert ignore", 1),
        None => statement,
    })
}

/// `$query` builds a statement whose `$1` is bound to the way.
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
                way: Way,
                order: i64,
            ) -> Result<u64, sqlx::Error> {
                let done = $query(statement, way).bind(order).execute(connection).await?;
                Ok(done.rows_affected())
            }

            async fn execute(
                connection: &mut <$sql as Database>::Connection,
                statement: String,
            ) -> Result<(), sqlx::Error> {
                sqlx::query(AssertSqlSafe(statement)).persistent(false).execute(connection).await.map(drop)
            }

            async fn find(&self, query: &'static str, way: Way, number: i64) -> Result<Option<i64>, sqlx::Error> {
                $query(query, way).bind(number).fetch_optional(self.pool()).await?.map(|row| row.try_get(0)).transpose()
            }

            async fn numbers(&self, query: &'static str, way: Way) -> Result<Vec<i64>, sqlx::Error> {
                $query(query, way).fetch_all(self.pool()).await?.iter().map(|row| row.try_get(0)).collect()
            }

            async fn make_tables(&self) -> Result<(), sqlx::Error> {
                let mut connection = self.pool().acquire().await?;
                for table in TABLES {
                    sqlx::query(table).execute(&mut *connection).await?;
                }
                Ok(())
            }
        }
    };
}

shop!(MySql, sqlx::MySql, |statement, way| sqlx::query(for_mysql(statement, way)));
shop!(Postgres, sqlx::Postgres, |statement: &'static str, way: Way| sqlx::query(statement).bind(way.name()));
shop!(Sqlite, sqlx::Sqlite, |statement: &'static str, way: Way| sqlx::query(statement).bind(way.name()));

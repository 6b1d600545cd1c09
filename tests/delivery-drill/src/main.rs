//! Tests the guarantee of `warren-client` under crashes: every committed row has exactly one effect, and there are no
//! other effects. `drill` runs a small shop, whose processes are the subcommands `produce` and `consume`.
//! docs/applications/delivery.md explains its report. The directory `faults` adds replicas, poolers and frozen relays.

mod accounts;
mod callbacks;
mod consume;
mod drill;
mod kills;
mod postgres;
mod produce;
mod proxy;
mod redis;
mod report;
mod shop;

use std::process::ExitCode;

use clap::Parser;
use sqlx::postgres::PgConnectOptions;
use sqlx::{MySqlPool, PgPool};

use crate::shop::Error;

#[derive(Debug, Parser)]
#[command(about)]
enum Command {
    /// Take orders: rows and messages in common transactions.
    Produce {
        #[command(flatten)]
        shop: Endpoints,
        /// Orders a second; 0: only send what others have left behind.
        #[arg(long)]
        rate: u32,
    },
    /// Act once on each order.
    Consume {
        #[command(flatten)]
        shop: Endpoints,
        /// redis://…
        #[arg(long)]
        redis: String,
    },
    /// Run producers, consumers, brokers, a database and Redis, kill them at random, and compare the
    /// accounts. It fails if they do not balance.
    Drill(drill::Args),
}

/// The shop's database and broker.
#[derive(Debug, clap::Args)]
struct Endpoints {
    /// postgres://…, mysql://… or sqlite:FILE
    #[arg(long)]
    database: String,
    /// AMQP URIs, separated by commas.
    #[arg(long)]
    broker: String,
}

/// One of the databases.
enum Database {
    MySql(warren_client::MySql),
    Postgres(warren_client::Postgres),
    Sqlite(warren_client::Sqlite),
}

/// Connects lazily, because the server may still be starting.
async fn open(url: &str) -> Result<Database, Error> {
    Ok(match url.strip_prefix("sqlite:") {
        Some(file) => Database::Sqlite(warren_client::Sqlite::open(file).await?),
        None if url.starts_with("mysql:") => Database::MySql(warren_client::MySql::new(MySqlPool::connect_lazy(url)?)),
        None => {
            // PgBouncer rejects this startup parameter.
            let options = url.parse::<PgConnectOptions>()?.extra_float_digits(None);
            Database::Postgres(warren_client::Postgres::new(PgPool::connect_lazy_with(options)))
        }
    })
}

#[tokio::main]
async fn main() -> ExitCode {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env();
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_env_filter(filter.unwrap_or_else(|_| "info,sqlx=warn".into()))
        .init();
    match run(Command::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Result<bool, Error> {
    match command {
        Command::Drill(args) => tokio::select! {
            outcome = drill::run(&args) => return outcome,
            // Returning runs the destructors, which remove all processes and directories.
            _ = tokio::signal::ctrl_c() => return Err("interrupted".into()),
        },
        Command::Produce { shop: Endpoints { database, broker }, rate } => match open(&database).await? {
            Database::MySql(shop) => produce::run(shop, &broker, rate).await?,
            Database::Postgres(shop) => produce::run(shop, &broker, rate).await?,
            Database::Sqlite(shop) => produce::run(shop, &broker, rate).await?,
        },
        Command::Consume { shop: Endpoints { database, broker }, redis } => match open(&database).await? {
            Database::MySql(shop) => consume::run(shop, &broker, &redis).await?,
            Database::Postgres(shop) => consume::run(shop, &broker, &redis).await?,
            Database::Sqlite(shop) => consume::run(shop, &broker, &redis).await?,
        },
    }
    Ok(true)
}

//! Runs the shop, kills its parts, and compares the accounts.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rand::Rng;
use tokio::time::timeout;
use warren_delivery_drill::mariadb;
use warren_delivery_drill::part::Part;
use warren_tests::processes::{Cluster, Node};

use crate::accounts::Account;
use crate::kills::{Kill, Kills};
use crate::postgres::Postgres;
use crate::proxy::Proxy;
use crate::report::Report;
use crate::shop::{Error, POLICIES, STANDALONE, Shop, Way};
use crate::{Database, open, redis};

const NODES: usize = 3;
/// Producers, and as many consumers.
const PAIRS: usize = 2;
/// Orders a second of each producer.
const RATE: u32 = 100;
/// How long to wait for the first effects, and for what is under way in the end.
const TIMEOUT: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_secs(5);
const GLANCE: Duration = Duration::from_millis(50);
/// So often in a row all queues must be found empty: messages move while they are looked at.
const EMPTY: u32 = 3;

/// How to run the drill.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How long parts are killed, such as 30s or 3m.
    #[arg(long, default_value = "30s", value_parser = time)]
    time: Duration,
    /// Chooses what is killed and when. [default: any]
    #[arg(long)]
    seed: Option<u64>,
    /// The broker's program.
    #[arg(long, env = "WARREN")]
    warren: PathBuf,
    /// Where the shop keeps its tables.
    #[arg(long, value_enum, default_value = "postgres")]
    database: Kind,
    /// Also cut some database connections during COMMIT.
    #[arg(long)]
    cut_commits: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Kind {
    /// A server of the drill's own, which is killed, too.
    Postgres,
    /// The same with MariaDB.
    Mariadb,
    /// A file.
    Sqlite,
}

fn time(text: &str) -> anyhow::Result<Duration> {
    let (number, seconds) = text.strip_suffix('m').map_or((text.trim_end_matches('s'), 1), |minutes| (minutes, 60));
    let number: u64 =
        number.parse().map_err(|_| anyhow::anyhow!("expected a number followed by s or m, such as 30s"))?;
    Ok(Duration::from_secs(number * seconds))
}

/// True if the accounts balance.
pub(crate) async fn run(args: &Args) -> Result<bool, Error> {
    let mut cluster = Cluster::start_program(args.warren.clone(), NODES, POLICIES);
    let folder = Path::new(cluster.path());
    let outcome = match args.database {
        Kind::Postgres => {
            let Postgres { server, url, folder: mut data } = Postgres::start(folder.join("postgres.log"))?;
            let outcome = run_with_database(args, &cluster, vec![server], &url).await;
            data.disable_cleanup(!matches!(outcome, Ok(true)));
            outcome
        }
        Kind::Mariadb => {
            let (server, url) = mariadb::start(folder)?;
            run_with_database(args, &cluster, vec![server], &url).await
        }
        Kind::Sqlite => {
            run_with_database(args, &cluster, Vec::new(), &format!("sqlite:{}/shop.db", folder.display())).await
        }
    };
    if !matches!(outcome, Ok(true)) {
        cluster.keep_files();
        eprintln!("logs: {}", cluster.path());
    }
    outcome
}

async fn run_with_database(args: &Args, cluster: &Cluster, mut parts: Vec<Part>, url: &str) -> Result<bool, Error> {
    let proxy = if args.cut_commits { Some(Proxy::start(url).await?) } else { None };
    let folder = Path::new(cluster.path());
    let (redis, redis_url) = redis::start(folder)?;
    parts.push(redis);
    // The nodes restart as child processes, so that they are killed and supervised like all others.
    if !cluster.down() {
        return Err("the new cluster did not stop cleanly".into());
    }
    for node in (1..=NODES).map(Node) {
        let mut part = Part::new("node", cluster.server(node), cluster.node_path(node).join("log"));
        part.keep_running()?;
        parts.push(part);
    }
    let run = Run { cluster, folder, url, proxy, redis: &redis_url, uris: cluster.uris() };
    match open(url).await? {
        Database::MySql(shop) => run.drill(args, "mariadb", shop, parts).await,
        Database::Postgres(shop) => run.drill(args, "postgres", shop, parts).await,
        Database::Sqlite(shop) => run.drill(args, "sqlite", shop, parts).await,
    }
}

/// One run: where everything is.
struct Run<'a> {
    cluster: &'a Cluster,
    folder: &'a Path,
    url: &'a str,
    /// Producers and consumers reach the database through it.
    proxy: Option<Proxy>,
    redis: &'a str,
    uris: String,
}

impl Run<'_> {
    async fn drill<S: Shop>(
        &self,
        args: &Args,
        database: &'static str,
        shop: S,
        mut parts: Vec<Part>,
    ) -> Result<bool, Error> {
        let seed = args.seed.unwrap_or_else(|| rand::rng().random_range(0..1_000_000));
        eprintln!("{database}, {} s, seed {seed}", args.time.as_secs());
        until(&mut parts, "the shop's tables", async || Ok(shop.make_tables().await.map(|()| true)?)).await?;
        for number in 1..=PAIRS {
            parts.push(self.part("consumer", number, &["--redis", self.redis])?);
            parts.push(self.part("producer", number, &["--rate", &RATE.to_string()])?);
        }
        parts.push(self.relay()?);
        for way in Way::ALL {
            let effect = "select id from journal where way = $1 and what = 'effect' limit 1";
            let what = format!("a first effect of {} orders", way.name());
            until(&mut parts, &what, async || Ok(!shop.numbers(effect, way).await?.is_empty())).await?;
        }

        if let Some(proxy) = &self.proxy {
            until(&mut parts, "a cut commit of each kind", async || Ok(proxy.cuts().after_commit > 0)).await?;
        }

        let mut report = Report::new(database, seed, args.time);
        kill(&mut parts, &mut report).await?;
        report.cuts = self.proxy.as_ref().map(Proxy::stop_cutting);
        let began = Instant::now();
        let settled = self.settle(&shop, &mut parts).await;
        report.settled_after = began.elapsed().as_secs_f64();
        (report.accounts, report.faults) = Account::read_all(&shop).await?;
        report.faults.extend(settled.err().map(|error| error.to_string()));
        report.faults.extend(self.cluster.panics());
        println!("{}", if args.json { serde_json::to_string_pretty(&report)? } else { report.to_string() });
        Ok(report.faults.is_empty())
    }

    /// Lets end what is under way. Nothing new comes, and nothing is killed any more.
    async fn settle<S: Shop>(&self, shop: &S, parts: &mut Vec<Part>) -> Result<(), Error> {
        parts.retain(|part| part.kind != "producer");
        // Without a rate it sends what others have left, and answers the broker.
        parts.push(self.part("producer", 0, &["--rate", "0"])?);
        let unsent = "select number from warren_outbox where status = 0 and $1 <> '' limit 1";
        until(parts, "an empty outbox", async || Ok(shop.numbers(unsent, Way::Outbox).await?.is_empty())).await?;
        let mut empty = 0;
        until(parts, "an end of all messages", async || {
            empty = if self.are_queues_empty()? { empty + 1 } else { 0 };
            Ok(empty >= EMPTY)
        })
        .await
    }

    /// A process of this same program.
    fn part(&self, kind: &'static str, number: usize, options: &[&str]) -> Result<Part, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        let name = if kind == "producer" { "produce" } else { "consume" };
        let database = self.proxy.as_ref().map_or(self.url, |proxy| &proxy.url);
        command.args([name, "--database", database, "--broker", &self.uris]).args(options);
        Ok(Part::new(kind, command, self.folder.join(format!("{kind}-{number}.log"))))
    }

    /// The standalone relay, which is built beside this program.
    fn relay(&self) -> Result<Part, Error> {
        let mut command = Command::new(std::env::current_exe()?.with_file_name("warren-relay"));
        let database = self.proxy.as_ref().map_or(self.url, |proxy| &proxy.url);
        command.args([
            "--database",
            database,
            "--broker",
            &self.uris,
            "--outbox",
            STANDALONE,
            "--listen",
            "127.0.0.1:0",
        ]);
        Ok(Part::new("relay", command, self.folder.join("relay.log")))
    }

    /// Whether all messages of all queues were acknowledged.
    fn are_queues_empty(&self) -> Result<bool, Error> {
        let output = self.cluster.ask(Node(1), &["queues", "--json"]);
        let queues: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let queues = queues.as_array().ok_or("no list of queues")?;
        let is_busy =
            |queue: &&serde_json::Value| queue["ready"] != 0 || queue["unacked"] != 0 || queue["state"] != "running";
        let busy = Vec::from_iter(queues.iter().filter(is_busy).map(|queue| queue["name"].to_string()));
        tracing::debug!(?busy, "queues");
        Ok(busy.is_empty())
    }
}

/// Keeps parts running until this is true. Errors count as not yet.
async fn until(
    parts: &mut [Part],
    what: &str,
    mut look: impl AsyncFnMut() -> Result<bool, Error>,
) -> Result<(), Error> {
    let began = Instant::now();
    loop {
        for part in &mut *parts {
            part.keep_running()?;
        }
        // It may wait for a part that has to be started first.
        let found = timeout(LOOK, look()).await.unwrap_or_else(|late| Err(late.into()));
        if matches!(found, Ok(true)) {
            tracing::debug!("there is {what} after {:.1} s", began.elapsed().as_secs_f64());
            return Ok(());
        }
        if began.elapsed() > TIMEOUT {
            let why = found.err().map(|error| format!(": {error}")).unwrap_or_default();
            return Err(format!("there was not {what} within {} s{why}", TIMEOUT.as_secs()).into());
        }
        tokio::time::sleep(GLANCE).await;
    }
}

/// Kills parts for as long as the report says.
async fn kill(parts: &mut [Part], report: &mut Report) -> Result<(), Error> {
    let kinds = Vec::from_iter(parts.iter().map(|part| part.kind));
    let end = Instant::now() + Duration::from_secs(report.seconds);
    let mut next = Instant::now();
    for Kill { place, down, pause } in Kills::new(report.seed, &kinds) {
        while Instant::now() < next {
            if Instant::now() >= end {
                return Ok(());
            }
            for part in &mut *parts {
                part.keep_running()?;
            }
            tokio::time::sleep(GLANCE).await;
        }
        if parts[place].is_running() {
            parts[place].kill(down);
            *report.killed.entry(parts[place].kind).or_default() += 1;
        }
        next = Instant::now() + pause;
    }
    Ok(())
}

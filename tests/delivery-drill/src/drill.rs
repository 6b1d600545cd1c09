//! Runs the shop, kills its processes, and reconciles the accounts.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rand::Rng;
use tokio::time::timeout;
use warren_delivery_drill::mariadb;
use warren_delivery_drill::process::Process;
use warren_tests::processes::{Cluster, Node};

use crate::accounts::Account;
use crate::kills::{Kill, Kills};
use crate::postgres::Postgres;
use crate::proxy::Proxy;
use crate::report::Report;
use crate::shop::{Error, POLICIES, STANDALONE, Shop, Variant};
use crate::{Database, open, redis};

const NODES: usize = 3;
/// The number of producers, and of consumers.
const PAIRS: usize = 2;
/// Orders per second and producer.
const RATE: u32 = 100;
/// The timeout for the first effects, and for draining the messages in flight at the end.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// All queues must be empty in this many consecutive polls, because a listing is not an atomic snapshot.
const EMPTY_POLLS: u32 = 3;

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
    let directory = Path::new(cluster.path());
    let outcome = match args.database {
        Kind::Postgres => {
            let Postgres { server, url, directory: mut data } = Postgres::start(directory.join("postgres.log"))?;
            let outcome = run_with_database(args, &cluster, vec![server], &url).await;
            data.disable_cleanup(!matches!(outcome, Ok(true)));
            outcome
        }
        Kind::Mariadb => {
            let (server, url) = mariadb::start(directory)?;
            run_with_database(args, &cluster, vec![server], &url).await
        }
        Kind::Sqlite => {
            run_with_database(args, &cluster, Vec::new(), &format!("sqlite:{}/shop.db", directory.display())).await
        }
    };
    if !matches!(outcome, Ok(true)) {
        cluster.keep_files();
        eprintln!("logs: {}", cluster.path());
    }
    outcome
}

async fn run_with_database(
    args: &Args,
    cluster: &Cluster,
    mut processes: Vec<Process>,
    url: &str,
) -> Result<bool, Error> {
    let proxy = if args.cut_commits { Some(Proxy::start(url).await?) } else { None };
    let directory = Path::new(cluster.path());
    let (redis, redis_url) = redis::start(directory)?;
    processes.push(redis);
    // The nodes restart as child processes, so that they are killed and supervised like all others.
    if !cluster.down() {
        return Err("the new cluster did not stop cleanly".into());
    }
    for node in (1..=NODES).map(Node) {
        let mut process = Process::new("node", cluster.server(node), cluster.node_path(node).join("log"));
        process.keep_running()?;
        processes.push(process);
    }
    let run = Run { cluster, directory, url, proxy, redis: &redis_url, uris: cluster.uris() };
    match open(url).await? {
        Database::MySql(shop) => run.drill(args, "mariadb", shop, processes).await,
        Database::Postgres(shop) => run.drill(args, "postgres", shop, processes).await,
        Database::Sqlite(shop) => run.drill(args, "sqlite", shop, processes).await,
    }
}

/// The directory and the endpoints of one run.
struct Run<'a> {
    cluster: &'a Cluster,
    directory: &'a Path,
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
        mut processes: Vec<Process>,
    ) -> Result<bool, Error> {
        let seed = args.seed.unwrap_or_else(|| rand::rng().random_range(0..1_000_000));
        eprintln!("{database}, {} s, seed {seed}", args.time.as_secs());
        until(&mut processes, "the shop's tables", async || Ok(shop.create_tables().await.map(|()| true)?)).await?;
        for number in 1..=PAIRS {
            processes.push(self.process("consumer", number, &["--redis", self.redis])?);
            processes.push(self.process("producer", number, &["--rate", &RATE.to_string()])?);
        }
        processes.push(self.relay()?);
        for variant in Variant::ALL {
            let effect = "select id from journal where variant = $1 and what = 'effect' limit 1";
            let what = format!("a first effect of {} orders", variant.name());
            until(&mut processes, &what, async || Ok(!shop.numbers(effect, variant).await?.is_empty())).await?;
        }

        if let Some(proxy) = &self.proxy {
            until(&mut processes, "a cut commit of each kind", async || Ok(proxy.cuts().after_commit > 0)).await?;
        }

        let mut report = Report::new(database, seed, args.time);
        kill(&mut processes, &mut report).await?;
        report.cuts = self.proxy.as_ref().map(Proxy::stop_cutting);
        let began = Instant::now();
        let settled = self.settle(&shop, &mut processes).await;
        report.settled_after = began.elapsed().as_secs_f64();
        (report.accounts, report.faults) = Account::read_all(&shop).await?;
        report.faults.extend(settled.err().map(|error| error.to_string()));
        report.faults.extend(self.cluster.panics());
        println!("{}", if args.json { serde_json::to_string_pretty(&report)? } else { report.to_string() });
        Ok(report.faults.is_empty())
    }

    /// Stops new orders, and waits until all messages in flight are consumed.
    async fn settle<S: Shop>(&self, shop: &S, processes: &mut Vec<Process>) -> Result<(), Error> {
        processes.retain(|process| process.kind != "producer");
        // At rate 0, a producer only relays pending rows and answers check-backs.
        processes.push(self.process("producer", 0, &["--rate", "0"])?);
        let unsent = "select number from warren_outbox where status = 0 and $1 <> '' limit 1";
        until(processes, "an empty outbox", async || Ok(shop.numbers(unsent, Variant::Outbox).await?.is_empty()))
            .await?;
        let mut empty = 0;
        until(processes, "empty queues", async || {
            empty = if self.are_queues_empty()? { empty + 1 } else { 0 };
            Ok(empty >= EMPTY_POLLS)
        })
        .await
    }

    /// A producer or a consumer, which is a subcommand of this binary.
    fn process(&self, kind: &'static str, number: usize, options: &[&str]) -> Result<Process, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        let name = if kind == "producer" { "produce" } else { "consume" };
        let database = self.proxy.as_ref().map_or(self.url, |proxy| &proxy.url);
        command.args([name, "--database", database, "--broker", &self.uris]).args(options);
        Ok(Process::new(kind, command, self.directory.join(format!("{kind}-{number}.log"))))
    }

    /// The standalone relay, which is built beside this program.
    fn relay(&self) -> Result<Process, Error> {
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
        Ok(Process::new("relay", command, self.directory.join("relay.log")))
    }

    /// Whether all messages of all queues were acknowledged.
    fn are_queues_empty(&self) -> Result<bool, Error> {
        let output = self.cluster.cli(Node(1), &["queues", "--json"]);
        let queues: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let queues = queues.as_array().ok_or("no list of queues")?;
        let is_busy =
            |queue: &&serde_json::Value| queue["ready"] != 0 || queue["unacked"] != 0 || queue["state"] != "running";
        let busy = Vec::from_iter(queues.iter().filter(is_busy).map(|queue| queue["name"].to_string()));
        tracing::debug!(?busy, "queues");
        Ok(busy.is_empty())
    }
}

/// Supervises the processes until the condition holds. Errors are retried.
async fn until(
    processes: &mut [Process],
    what: &str,
    mut poll: impl AsyncFnMut() -> Result<bool, Error>,
) -> Result<(), Error> {
    let began = Instant::now();
    loop {
        for process in &mut *processes {
            process.keep_running()?;
        }
        // The condition can block on a process that this loop must restart first.
        let found = timeout(POLL_TIMEOUT, poll()).await.unwrap_or_else(|late| Err(late.into()));
        if matches!(found, Ok(true)) {
            tracing::debug!("waited {:.1} s for {what}", began.elapsed().as_secs_f64());
            return Ok(());
        }
        if began.elapsed() > TIMEOUT {
            let why = found.err().map(|error| format!(": {error}")).unwrap_or_default();
            return Err(format!("timed out after {} s waiting for {what}{why}", TIMEOUT.as_secs()).into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Kills processes for the duration of the drill.
async fn kill(processes: &mut [Process], report: &mut Report) -> Result<(), Error> {
    let kinds = Vec::from_iter(processes.iter().map(|process| process.kind));
    let end = Instant::now() + Duration::from_secs(report.seconds);
    let mut next = Instant::now();
    for Kill { index, down, pause } in Kills::new(report.seed, &kinds) {
        while Instant::now() < next {
            if Instant::now() >= end {
                return Ok(());
            }
            for process in &mut *processes {
                process.keep_running()?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if processes[index].is_running() {
            processes[index].kill(down);
            *report.killed.entry(processes[index].kind).or_default() += 1;
        }
        next = Instant::now() + pause;
    }
    Ok(())
}

//! A standalone relay for the outbox table of docs/applications/outbox.md. It is the outbox of `warren-client`, without an application.

mod monitor;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{CommandFactory, Parser};
use sqlx::postgres::PgConnectOptions;
use sqlx::{MySqlPool, PgPool};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use warren_client::outbox::{DatabaseError as Error, Health, Outbox, Retries, Store, UnsafeSetup};
use warren_client::{Broker, ConnectError, MySql, Postgres, Sqlite, inbox};

use crate::monitor::Report;

/// The interval between attempts to start, and between reports.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest interval between cleanups of the inbox.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
/// How long the relay waits for confirms when it stops. Unconfirmed messages stay in the table.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The release, followed by the commit in parentheses if that is known.
static VERSION: LazyLock<String> = LazyLock::new(|| match option_env!("WARREN_COMMIT") {
    None | Some("") => env!("CARGO_PKG_VERSION").to_owned(),
    Some(commit) => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
});

/// Sends the messages that applications insert into the table warren_outbox.
///
/// It creates the tables if they are missing. Several relays may serve one outbox; one sends, and the others stand by.
#[derive(Debug, Parser)]
#[command(version = VERSION.as_str())]
struct Options {
    /// The database: postgres://…, mysql://… or sqlite:FILE
    #[arg(long, env = "WARREN_RELAY_DATABASE", value_name = "URL", hide_env_values = true)]
    database: String,
    /// The AMQP URIs of the broker's nodes, separated by commas
    #[arg(long, env = "WARREN_RELAY_BROKER", value_name = "URIS", hide_env_values = true)]
    broker: String,
    /// The value of the column outbox in the rows to send
    #[arg(long, env = "WARREN_RELAY_OUTBOX", value_name = "NAME")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    outbox: String,
    /// The address for GET /health and GET /metrics
    #[arg(long, env = "WARREN_RELAY_LISTEN", value_name = "ADDRESS", default_value = "127.0.0.1:15693")]
    listen: SocketAddr,
    /// How often a refused message is tried. Outages do not count
    #[arg(long, env = "WARREN_RELAY_ATTEMPTS", value_name = "N", default_value_t = Retries::default().attempts)]
    #[arg(value_parser = clap::value_parser!(i32).range(1..))]
    attempts: i32,
    /// The health check fails if a message has waited for longer than this
    #[arg(long, env = "WARREN_RELAY_MAX_AGE", value_name = "SECONDS", default_value_t = Health::MAX_AGE.as_secs())]
    max_age: u64,
    /// Delete the IDs of all consumers from warren_inbox when they are older than this. By default, they are kept
    #[arg(long, env = "WARREN_RELAY_INBOX_RETENTION", value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    inbox_retention: Option<u64>,
}

#[tokio::main]
async fn main() -> ExitCode {
    // For the packages.
    if std::env::args_os().skip(1).eq(["--manual"]) {
        let written = clap_mangen::Man::new(Options::command()).render(&mut std::io::stdout());
        return if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let options = Options::parse();
    let filter = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| "info,sqlx=warn,sqlx::query=error".into());
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(is_terminal).with_env_filter(filter).init();
    match run(&options).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: &Options) -> Result<(), Error> {
    let url = options.database.as_str();
    let invalid = |error| format!("--database: {error}");
    match url.split_once(':') {
        Some(("postgres" | "postgresql", _)) => {
            // PgBouncer rejects this startup parameter.
            let server = url.parse::<PgConnectOptions>().map_err(invalid)?.extra_float_digits(None);
            relay(options, Postgres::new(PgPool::connect_lazy_with(server))).await
        }
        Some(("mysql" | "mariadb", _)) => {
            relay(options, MySql::new(MySqlPool::connect_lazy(url).map_err(invalid)?)).await
        }
        Some(("sqlite", file)) => {
            relay(options, Sqlite::open(file.strip_prefix("//").unwrap_or(file)).await.map_err(invalid)?).await
        }
        _ => Err("--database must start with postgres://, mysql:// or sqlite:".into()),
    }
}

/// Runs until a signal stops the process.
async fn relay<S: Store + inbox::Store + Clone>(options: &Options, store: S) -> Result<(), Error> {
    let listener =
        TcpListener::bind(options.listen).await.map_err(|error| format!("--listen {}: {error}", options.listen))?;
    tracing::info!("health and metrics are at http://{}", listener.local_addr()?);
    let (report, reports) = watch::channel(Report::failure("the relay is starting"));
    tokio::spawn(monitor::serve(listener, options.outbox.clone(), reports));
    let stop = stop_signal()?;
    tokio::pin!(stop);
    // Without the box, the type of `main`'s future would exceed the compiler's nesting limit.
    let opening = Box::pin(open(options, store.clone(), &report));
    let (broker, outbox) = tokio::select! {
        opened = opening => opened?,
        () = &mut stop => return Ok(()),
    };
    tracing::info!(outbox = options.outbox, "the relay is running");
    if let Some(seconds) = options.inbox_retention {
        tokio::spawn(clean_inbox(store, Duration::from_secs(seconds)));
    }
    let max_age = Duration::from_secs(options.max_age);
    let observe = async {
        loop {
            let current = match outbox.health().await {
                Ok(health) => Report { problem: health.problem(max_age), health: Some(health), stats: broker.stats() },
                Err(error) => {
                    Report { stats: broker.stats(), ..Report::failure(format!("cannot use the database: {error}")) }
                }
            };
            report.send_replace(current);
            sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        _ = observe => {}
        () = stop => {}
    }
    if timeout(STOP_TIMEOUT, outbox.stop()).await.is_err() {
        tracing::warn!("stopping with unconfirmed messages; they will be sent again");
    }
    Ok(())
}

/// Waits until the broker and the database are available.
async fn open<S: Store + Clone>(
    options: &Options,
    store: S,
    report: &watch::Sender<Report>,
) -> Result<(Broker, Outbox<S>), Error> {
    let retries = Retries { attempts: options.attempts, ..Retries::default() };
    loop {
        let problem = match Broker::to(&options.broker).name(format!("relay {}", options.outbox)).connect().await {
            Ok(broker) => match Outbox::open_with(broker.clone(), store.clone(), &options.outbox, retries).await {
                Ok(outbox) => return Ok((broker, outbox)),
                Err(error) if error.is::<UnsafeSetup>() => return Err(error),
                Err(error) => format!("cannot use the database: {error}"),
            },
            Err(ConnectError::Connection(error)) => format!("cannot connect to the broker: {error}"),
            Err(error) => return Err(format!("--broker: {error}").into()),
        };
        let previous = report.send_replace(Report::failure(&problem));
        if previous.problem.as_ref() != Some(&problem) {
            tracing::warn!("{problem}");
        }
        sleep(INTERVAL).await;
    }
}

/// Runs until the process exits.
async fn clean_inbox(store: impl inbox::Store, retention: Duration) {
    loop {
        if let Err(error) = inbox::forget_all_older_than(&store, retention).await {
            tracing::warn!("cannot clean up the inbox: {error}");
        }
        sleep(retention.min(CLEANUP_INTERVAL)).await;
    }
}

fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

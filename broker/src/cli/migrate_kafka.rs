//! `warren migrate kafka://…`: copies a running Kafka cluster to this one.

use std::cell::RefCell;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::runtime::Builder;
use warren_amqp::uri::Uri;
use warren_migrate::MigrateError;
use warren_migrate::kafka::{Address, Event, Migration, Pattern, Selection, Status};
use warren_types::plural;

use super::client::{Client, Target};
use super::{CliError, output};

/// The minimum time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The options that apply only to Kafka.
#[derive(Debug, clap::Args)]
#[group(id = "kafka")]
pub(super) struct Args {
    /// From Kafka: this cluster's Kafka listener, `kafka://user:password@host:9092/vhost`. `@FILE` reads it from a
    /// file. [default: the listener of --node, with the same credentials]
    #[arg(long, value_name = "URI", value_parser = super::client::text_or_file)]
    to: Option<String>,
    /// From Kafka: copy only the topics whose whole name matches.
    #[arg(long, value_name = "REGEX")]
    topics: Option<Pattern>,
    /// From Kafka: leave out the topics whose whole name matches.
    #[arg(long, value_name = "REGEX")]
    exclude_topics: Option<Pattern>,
    /// From Kafka: copy only the offsets of the groups whose whole ID matches.
    #[arg(long, value_name = "REGEX")]
    groups: Option<Pattern>,
    /// From Kafka: leave out the groups whose whole ID matches.
    #[arg(long, value_name = "REGEX")]
    exclude_groups: Option<Pattern>,
    /// From Kafka: wait until its producers and consumers have stopped, copy the rest, verify the result, and exit.
    /// Without this option, the command follows Kafka until it is interrupted.
    #[arg(long)]
    cut_over: bool,
    /// From Kafka: compare only this many offsets at the end of each partition. [default: all]
    #[arg(long, value_name = "COUNT", requires = "cut_over")]
    verify_last: Option<u64>,
}

impl Args {
    /// Whether any of the options is set.
    pub(super) fn is_used(&self) -> bool {
        let patterns = [&self.topics, &self.exclude_topics, &self.groups, &self.exclude_groups];
        self.cut_over || self.to.is_some() || patterns.into_iter().any(Option::is_some)
    }
}

pub(super) fn run(from: &str, args: &Args, jobs: usize, target: &Target) -> Result<ExitCode, CliError> {
    let address = |text: &str, role: &str| {
        text.parse::<Address>().map_err(|error| CliError::Usage(format!("invalid address of the {role}: {error}")))
    };
    let migration = Migration {
        from: address(from, "source")?,
        to: args.to.as_deref().map_or_else(|| listener_of(target), |to| address(to, "target"))?,
        topics: Selection { include: args.topics.clone(), exclude: args.exclude_topics.clone() },
        groups: Selection { include: args.groups.clone(), exclude: args.exclude_groups.clone() },
        jobs,
        cut_over: args.cut_over,
        verify_last: args.verify_last,
    };
    output::say(&format!("copying {} to {}", migration.from, migration.to))?;
    let shown = RefCell::new(None::<(Instant, String)>);
    let report = |event: Event<'_>| match event {
        // A closed output must not end the migration, and the summary reports it.
        Event::Notice(notice) => _ = output::say(notice),
        Event::Progress(status) => {
            let line = progress(status);
            let mut shown = shown.borrow_mut();
            if shown.as_ref().is_none_or(|(at, last)| at.elapsed() >= PROGRESS_INTERVAL && *last != line) {
                output::complain(&line);
                *shown = Some((Instant::now(), line));
            }
        }
    };
    let runtime = Builder::new_current_thread().enable_all().build();
    let ended =
        runtime.map_err(|error| CliError::Node(format!("cannot start the runtime: {error}")))?.block_on(async {
            tokio::select! {
                status = migration.run(&report) => status.map(Some).map_err(|error| MigrateError::from(error).into()),
                signal = tokio::signal::ctrl_c() => signal.map(|()| None).map_err(CliError::signals),
            }
        });
    let Some(status) = ended? else {
        output::say("interrupted; run the command again to resume")?;
        return Ok(ExitCode::FAILURE);
    };
    let extent = args.verify_last.map_or_else(|| "all records".to_owned(), |last| format!("the last {last} offsets"));
    output::say(&format!("verified {}, comparing {extent}", totals(&status)))?;
    if !status.failures.is_empty() {
        return Err(CliError::Failed(format!("the migration is incomplete:\n{}", status.failures.join("\n"))));
    }
    output::say("the migration is complete: start the applications on Warren")?;
    Ok(ExitCode::SUCCESS)
}

/// The Kafka listener of the node that the HTTP address refers to.
fn listener_of(target: &Target) -> Result<Address, CliError> {
    let overview: Value = Client::new(target).get("/api/overview", &[])?;
    let name = |node: &Value| node.as_str().and_then(|name| name.rsplit('@').next()).map(str::to_owned);
    let mut listeners = overview["listeners"].as_array().into_iter().flatten();
    let listener = listeners.find(|it| it["protocol"] == "kafka" && name(&it["node"]) == name(&overview["node"]));
    let rest = target.node.split_once("://").map_or(target.node.as_str(), |(_, rest)| rest);
    let node = format!("amqp://{}", rest.split('/').next().unwrap_or_default()).parse::<Uri>().ok();
    // Credentials for HTTPS must not be sent without TLS.
    let node = node.filter(|_| !target.node.starts_with("https://"));
    let Some((node, port)) = node.zip(listener.and_then(|listener| listener["port"].as_u64())) else {
        return Err(CliError::Usage("the node reports no Kafka listener, or uses TLS: use --to".to_owned()));
    };
    let authority = format!("{}:{port}", node.authority.rsplit_once(':').map_or("", |(host, _)| host));
    let username = target.username.clone();
    let password = target.password().expose().to_owned();
    Ok(Uri { authority, username, password, vhost: String::new(), ..node }.into())
}

fn totals(status: &Status) -> String {
    let Status { topics, partitions, groups, .. } = status;
    format!("{}, {}, {}", plural(topics, "topic"), plural(partitions, "partition"), plural(groups, "group"))
}

fn progress(status: &Status) -> String {
    let Status { records, bytes, lag, verified, failures, waiting, .. } = status;
    let copied = format!("copied {} ({})", plural(records, "record"), output::bytes(*bytes));
    let mut parts = vec![format!("{}: {copied}, lag {lag}", totals(status))];
    parts.extend((*verified > 0).then(|| format!("{} verified", plural(verified, "partition"))));
    parts.extend((!failures.is_empty()).then(|| format!("{} not migrated", failures.len())));
    parts.extend(waiting.iter().map(|reason| format!("waiting: {reason}")));
    parts.join("; ")
}

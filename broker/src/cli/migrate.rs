//! `warren migrate`: moves everything from a running RabbitMQ to this cluster. `migrate_kafka` handles Kafka.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use warren_amqp::uri::Uri;
use warren_http_client as client;
use warren_http_client::model::ClusterView;
use warren_migrate::{
    self as migrate, Definitions, Import, Journal, Move, Problems, Progress, QueueCount, Task, Verdict,
};
use warren_types::plural;

use super::client::{Client, Target, text_or_file, uri};
use super::definitions::print_notes;
use super::removal::{Consent, Item};
use super::{CliError, migrate_kafka, output};

/// Migrates RabbitMQ's definitions and messages, or Kafka's topics, records and offsets. It can be stopped at any time,
/// and resumes when it is run again.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The URL of RabbitMQ's management API (`http://user:password@host:15672`, or HTTPS), an exported
    /// definitions file, or Kafka's address (`kafka://user:password@host:9092`, or `kafkas://` for TLS). `@FILE`
    /// reads the URL from a file.
    #[arg(value_parser = text_or_file)]
    from: String,
    /// RabbitMQ's AMQP URI, `amqp://user:password@host:5672`. [default: the host and user of the management API]
    #[arg(long, value_name = "URI", value_parser = uri)]
    from_amqp: Option<Uri>,
    /// This cluster's AMQP URI. [default: the AMQP address of --node, with the same credentials]
    #[arg(long, value_name = "URI", value_parser = uri)]
    to_amqp: Option<Uri>,
    /// The file that records progress, so that an interrupted migration from RabbitMQ can resume.
    #[arg(long, value_name = "FILE", default_value = JOURNAL)]
    journal: PathBuf,
    /// The policy file that RabbitMQ's policies are converted to. Review it, then apply it.
    #[arg(long, value_name = "FILE", default_value = POLICY_FILE)]
    policy_file: PathBuf,
    /// Migrate definitions only, and leave the messages in RabbitMQ.
    #[arg(long)]
    no_messages: bool,
    /// Number of queues or partitions to move in parallel.
    #[arg(long, value_name = "COUNT", default_value_t = 8)]
    jobs: usize,
    /// Maximum unacknowledged messages per queue of RabbitMQ.
    #[arg(long, value_name = "COUNT", default_value_t = PREFETCH)]
    prefetch: u16,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    kafka: migrate_kafka::Args,
    #[command(flatten)]
    target: Target,
}

impl Args {
    /// Whether an option that applies only to RabbitMQ differs from its default.
    fn has_rabbitmq_options(&self) -> bool {
        let defaults = (Path::new(JOURNAL), Path::new(POLICY_FILE), PREFETCH);
        self.from_amqp.is_some()
            || self.to_amqp.is_some()
            || self.no_messages
            || (self.journal.as_path(), self.policy_file.as_path(), self.prefetch) != defaults
    }
}

const JOURNAL: &str = "warren-migrate.json";
const POLICY_FILE: &str = "warren-migrate-policy.toml";
const PREFETCH: u16 = 1000;
/// How often the progress is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
/// How often the journal records how far streams have been copied.
const JOURNAL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let usage = |problem: &str| Err(CliError::Usage(problem.to_owned()));
    match migrate::kafka::Address::has_scheme(&args.from) {
        true if args.has_rabbitmq_options() => usage(
            "--from-amqp, --to-amqp, --journal, --policy-file, --no-messages and --prefetch apply only to RabbitMQ",
        ),
        true => migrate_kafka::run(&args.from, &args.kafka, args.jobs, &args.target),
        false if args.kafka.is_used() => usage("--to, --cut-over and the selection of topics and groups need kafka://"),
        false => from_rabbitmq(args),
    }
}

fn from_rabbitmq(args: &Args) -> Result<ExitCode, CliError> {
    let client = Client::new(&args.target);
    let (all, from) = source(args)?;
    let definitions: Definitions = serde_json::from_value(all.clone()).map_err(|error| {
        CliError::Usage(format!("{}: not a RabbitMQ definitions file: {error}", without_credentials(&args.from)))
    })?;
    let to = target(args, &client)?;
    let runtime = Runtime::new().map_err(|error| CliError::Node(format!("cannot start the runtime: {error}")))?;
    let mut problems = Problems::default();

    output::say(&format!(
        "RabbitMQ {}: {}, {}, {}, {}, {}",
        definitions.rabbit_version.as_deref().unwrap_or("of unknown version"),
        plural(definitions.vhosts.len(), "vhost"),
        plural(definitions.users.len(), "user"),
        plural(definitions.exchanges.len(), "exchange"),
        plural(definitions.queues.len(), "queue"),
        plural(definitions.bindings.len(), "binding")
    ))?;
    let import = Import { client: &client, administrator: &args.target.username, definitions: &all };
    let mut policy_problems = Problems::default();
    let policy_text = migrate::policy_file(&definitions, &mut policy_problems);
    args.consent.confirm_overwrite(|| {
        let names = import.would_overwrite()?.into_iter().chain(replaced_policy_file(args, &policy_text));
        Ok(names.map(Item::new).collect())
    })?;
    let mut notes = Vec::new();
    for step in [Import::create_objects, Import::set_parameters] {
        let imported = step(&import, &mut problems)?;
        output::overwrote(imported.overwritten)?;
        notes.extend(imported.notes);
    }
    print_notes(&notes)?;
    write_policies(args, &policy_text)?;
    [problems, policy_problems].iter().try_for_each(print_problems)?;
    output::say("definitions are imported")?;
    let ended = match from.filter(|_| !args.no_messages) {
        Some(from) => messages(args, &runtime, &definitions, from, to)?,
        None => ExitCode::SUCCESS,
    };
    let mut problems = Problems::default();
    output::overwrote(import.set_limits(&mut problems)?)?;
    print_problems(&problems)?;
    Ok(ended)
}

fn print_problems(problems: &Problems) -> Result<(), CliError> {
    problems.all().iter().try_for_each(|problem| output::say(&format!("not migrated: {problem}")))
}

/// The definitions, and the broker that has the messages, if it is known.
fn source(args: &Args) -> Result<(Value, Option<Uri>), CliError> {
    if !args.from.contains("://") {
        let path = Path::new(&args.from);
        let text = warren_config::read_text(path)?;
        let definitions = serde_json::from_str(&text)
            .map_err(|error| CliError::Usage(format!("{}: invalid JSON: {error}", path.display())))?;
        return Ok((definitions, args.from_amqp.clone()));
    }
    let wrong =
        || CliError::Usage(format!("{}: expected http://user:password@host:port", without_credentials(&args.from)));
    let (scheme, rest) = args.from.split_once("://").ok_or_else(wrong)?;
    if !["http", "https"].contains(&scheme) {
        return Err(wrong());
    }
    // Parsed as an AMQP URI, which differs only in its scheme and default port.
    let uri: Uri = format!("amqp://{rest}").parse().map_err(|_| wrong())?;
    let target = client::Target {
        node: format!("{scheme}://{}", uri.authority),
        authorities: args.target.authorities.clone(),
        username: uri.username.clone(),
        password: uri.password.as_str().into(),
    };
    let definitions = Client::new(target).get("/api/definitions", &[])?;
    let host = uri.authority.rsplit_once(':').map_or("", |(host, _)| host);
    let amqp = Uri { authority: format!("{host}:5672"), ..uri.clone() };
    Ok((definitions, Some(args.from_amqp.clone().unwrap_or(amqp))))
}

/// An address without user and password.
fn without_credentials(from: &str) -> String {
    match (from.split_once("://"), from.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://{host}"),
        _ => from.to_owned(),
    }
}

fn target(args: &Args, client: &Client) -> Result<Uri, CliError> {
    if let Some(uri) = &args.to_amqp {
        return Ok(uri.clone());
    }
    let view: ClusterView = client.get("/api/nodes", &[])?;
    let node = view.nodes.iter().find(|node| node.name == view.answered_by);
    let amqp = node.map(|node| node.amqp.clone()).filter(|amqp| !amqp.is_empty());
    let amqp = amqp.ok_or_else(|| CliError::Usage("the node reports no AMQP address: use --to-amqp".into()))?;
    let username = args.target.username.clone();
    let password = args.target.password().expose().to_owned();
    Ok(Uri { username, password, ..Uri::guest(&amqp) })
}

/// Names the policy file if it has another content than `text`, such as the operator's edits.
fn replaced_policy_file(args: &Args, text: &str) -> Option<String> {
    let differs = !text.is_empty() && std::fs::read(&args.policy_file).is_ok_and(|old| old != text.as_bytes());
    differs.then(|| format!("the file {}", args.policy_file.display()))
}

fn write_policies(args: &Args, text: &str) -> Result<(), CliError> {
    if text.is_empty() {
        return Ok(());
    }
    let replaced = replaced_policy_file(args, text);
    std::fs::write(&args.policy_file, text).map_err(CliError::file("write", &args.policy_file))?;
    output::overwrote(Vec::from_iter(replaced))?;
    output::say(&format!(
        "wrote policies to {0}: review the file, then run `warren policy apply --merge {0}`",
        args.policy_file.display()
    ))
}

fn messages(
    args: &Args,
    runtime: &Runtime,
    definitions: &Definitions,
    from: Uri,
    to: Uri,
) -> Result<ExitCode, CliError> {
    let queues: Vec<(String, String)> =
        definitions.queues.iter().map(|queue| (queue.vhost.clone(), queue.name.clone())).collect();
    let lengths = |uri: &Uri| runtime.block_on(migrate::lengths(uri, &queues));
    let source = lengths(&from)?;
    let before = lengths(&to)?;
    let mut journal = Journal::open(&args.journal, &from.to_string(), &to.to_string())?;
    if journal.is_resumed() {
        output::say(&format!("resuming from {}", args.journal.display()))?;
    }
    let of =
        |lengths: &BTreeMap<(String, String), u64>, name: &(String, String)| lengths.get(name).copied().unwrap_or(0);
    for name in &queues {
        journal.note(&name.0, &name.1, QueueCount { expected: of(&source, name), before: of(&before, name) });
    }
    journal.save()?;

    // A stream that was just filled may report that it is empty, so all streams are copied.
    let streams = definitions.queues.iter().filter(|queue| queue.is_stream());
    let streams: BTreeSet<_> = streams.map(|queue| (queue.vhost.clone(), queue.name.clone())).collect();
    let task = |name: &(String, String)| {
        let copied = || journal.copied(&name.0, &name.1).unwrap_or_default();
        Task { name: name.clone(), stream: streams.contains(name).then(copied) }
    };
    let tasks = queues.iter().map(task).filter(|task| task.stream.is_some() || of(&source, &task.name) > 0).collect();
    let total: u64 = source.values().sum();
    let progress = Arc::new(Progress::default());
    let stop = CancellationToken::new();
    let bar = bar(total, "messages");
    let job = Move { from: from.clone(), to: to.clone(), jobs: args.jobs, prefetch: args.prefetch };
    let whole = runtime.block_on(async {
        let moving = job.run(tasks, &progress, &stop);
        tokio::pin!(moving);
        let mut ticks = tokio::time::interval(PROGRESS_INTERVAL);
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
        let mut remember = tokio::time::interval(JOURNAL_INTERVAL);
        let mut stopping = false;
        loop {
            tokio::select! {
                whole = &mut moving => break Ok::<_, CliError>(whole),
                _ = ticks.tick() => {
                    bar.set_position(progress.moved());
                    bar.set_message(progress.trouble().unwrap_or_default());
                }
                // If the process is killed, messages copied since the last time are copied again.
                _ = remember.tick(), if !streams.is_empty() => {
                    progress.record(&mut journal);
                    journal.save()?;
                }
                _ = &mut interrupted, if !stopping => {
                    stopping = true;
                    stop.cancel();
                }
            }
        }
    })?;
    bar.finish_and_clear();
    progress.record(&mut journal);
    journal.save()?;
    output::say(&format!(
        "moved {} from {} in this run",
        plural(progress.moved(), "message"),
        plural(progress.queues(), "queue")
    ))?;
    if !whole {
        output::say("interrupted; run the command again to resume")?;
        return Ok(ExitCode::FAILURE);
    }
    let failed = progress.failed();
    for ((vhost, name), error) in &failed {
        output::say(&format!("queue '{name}' in vhost '{vhost}' was not moved: {error}"))?;
    }
    let verdict = Verdict::of(&journal, &queues, &lengths(&from)?, &lengths(&to)?);
    output::say(&format!(
        "{} expected, {} arrived, {} left behind, {} extra (new, or duplicated by an interruption)",
        plural(verdict.expected, "message"),
        verdict.arrived,
        verdict.left,
        verdict.extra
    ))?;
    for ((vhost, name), missing) in &verdict.short {
        output::say(&format!("queue '{name}' in vhost '{vhost}': {missing} fewer than expected"))?;
    }
    Ok(if verdict.is_complete() && failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn bar(length: u64, what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{prefix} {wide_bar} {pos}/{len} {per_sec} {eta} {msg}");
    let bar = ProgressBar::new(length).with_prefix(what);
    match style {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

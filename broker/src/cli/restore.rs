//! `warren restore`: brings a backup's messages and definitions back to a cluster.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use serde::Serialize;
use warren_backup_files::{
    Files, Gap, Manifest, Originals, Past, QueueOutcome, Redirected, Restore, Scope, Shortfalls, Source, Unread,
};
use warren_types::plural;

use super::backup::{as_file, bar, is_standard_stream, moment};
use super::client::{Client, Target};
use super::{CliError, output, parse_time};

const STANDARD_INPUT: &str = "standard input";
const SHORT_LIVED: &str = "existed around that time, but was deleted before the archive had recorded it";

/// Brings messages and definitions of a backup back to a new or existing cluster, and
/// says what is missing. Interrupted, it can be run again: nothing comes back twice.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("selection").args(["vhost", "queue"]).multiple(true))]
pub(super) struct Args {
    /// A directory or .tar file written by `warren backup`, or - for standard input.
    #[arg(required_unless_present = "at", conflicts_with_all = ["at", "from_cluster"])]
    from: Option<PathBuf>,
    /// Restore the state at this time from the node's bucket: a time with its zone, such as 2026-05-04T09:30:00Z, or `latest`.
    #[arg(long, value_name = "TIME", value_parser = parse_point)]
    at: Option<Point>,
    /// The cluster to restore from, if the bucket has several.
    #[arg(long, value_name = "ID")]
    from_cluster: Option<String>,
    /// Restore this virtual host only.
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
    /// Restore this queue or topic only. Its virtual host is / unless --vhost is given.
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Restore into this queue or topic, or without --queue into this virtual host. The original stays unchanged.
    #[arg(long, value_name = "NAME", requires = "selection", conflicts_with = "check", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    into: Option<String>,
    /// Exit with 0 even if the backup lacks messages of the selected queues. Failed requests remain errors.
    #[arg(long)]
    allow_incomplete: bool,
    /// Verify the backup and show its contents without restoring it.
    #[arg(long, conflicts_with_all = ["again", "messages_only"])]
    check: bool,
    /// Restore messages only, without queues, users, policies or other definitions.
    #[arg(long)]
    messages_only: bool,
    /// Also restore messages that an earlier run has already restored, or that their queue still has.
    #[arg(long)]
    again: bool,
    /// Number of queues to restore in parallel.
    #[arg(long, value_name = "COUNT", default_value_t = 8)]
    jobs: usize,
    #[command(flatten)]
    target: Target,
}

/// A time in milliseconds since 1970, or else the restorable point.
#[derive(Clone, Copy, Debug)]
struct Point(Option<u64>);

fn parse_point(text: &str) -> Result<Point, &'static str> {
    match parse_time(text) {
        None if text != "latest" => Err("expected a time with its zone, such as 2026-05-04T09:30:00Z, or `latest`"),
        time => Ok(Point(time)),
    }
}

/// The result of a restore.
#[derive(Debug, Default, Serialize)]
struct Summary {
    /// Whether all selected queues are complete up to the requested time.
    complete: bool,
    /// Notes from the import of definitions.
    definitions: Vec<String>,
    queues: Vec<QueueOutcome>,
    /// The partitions of the selected topic that the cluster has not lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<String>,
    /// The queues that the cluster could not read completely when the backup was taken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unread: Vec<Unread>,
    /// Set in a restore from a bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<Shortfalls>,
}

impl Summary {
    /// Whether this attempt has left out something that the backup may have.
    fn has_failed(&self) -> bool {
        self.queues.iter().any(|queue| queue.error.is_some()) || self.archive.iter().any(|it| it.has_failed)
    }

    /// Whether the backup lacks something. Queues that no policy archived count only if they are selected by name.
    fn has_gaps(&self, scope: &Scope) -> bool {
        let has_shortfalls = |it: &Shortfalls| {
            let lacks_named_queue = scope.queue.is_some() && !it.unarchived.is_empty();
            lacks_named_queue || !(it.errors.is_empty() && it.gaps.is_empty() && it.short_lived.is_empty())
        };
        self.queues.iter().any(|queue| !queue.missing.is_empty())
            || !self.unread.is_empty()
            || self.archive.iter().any(has_shortfalls)
    }
}

fn restore_of<'a>(args: &Args, source: &'a dyn Files, client: Option<&'a Client>, manifest: &Manifest) -> Restore<'a> {
    let number = if args.again { rand::random() } else { manifest.number };
    Restore { source, client, number, originals: Originals::default() }
}

/// A backup whose manifest is reduced to the selected queues.
struct Selection {
    source: Box<dyn Files>,
    manifest: Manifest,
    /// The backup's name in messages.
    origin: String,
    summary: Summary,
}

/// Whether the scope names a virtual host that the backup does not define.
fn lacks_vhost(source: &dyn Files, scope: &Scope) -> Result<bool, CliError> {
    let Some(vhost) = scope.vhost.as_deref() else { return Ok(false) };
    let definitions = source.definitions()?;
    Ok(!definitions["vhosts"].as_array().into_iter().flatten().any(|row| row["name"] == vhost))
}

fn open(args: &Args, client: Option<&Client>, scope: &Scope) -> Result<Selection, CliError> {
    // A copy needs all partitions, and the archive may have messages that an existing partition has lost.
    let client = client.filter(|_| args.into.is_none() && args.from.is_some());
    let select = |source: &dyn Files, manifest: &mut Manifest, origin: &str, hint: Option<String>| {
        let restore = restore_of(args, source, client, manifest);
        let skipped = restore.select(&mut manifest.queues, scope)?;
        let unread = restore.select_unread(std::mem::take(&mut manifest.unread), scope);
        let is_empty = manifest.queues.is_empty() && skipped.is_empty() && unread.is_empty();
        if is_empty && (scope.queue.is_some() || lacks_vhost(source, scope)?) {
            let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
            return Err(CliError::Failed(format!("{origin} does not contain {scope}{hint}")));
        }
        Ok(Summary { skipped, unread, ..Summary::default() })
    };
    if let Some(path) = &args.from {
        let (source, origin) = match is_standard_stream(path) {
            true => (Source::stream(as_file(io::stdin(), STANDARD_INPUT)?, STANDARD_INPUT)?, STANDARD_INPUT.to_owned()),
            false => (Source::open(path)?, path.display().to_string()),
        };
        let mut manifest = source.manifest()?;
        let summary = select(&source, &mut manifest, &origin, None)?;
        return Ok(Selection { source: Box::new(source), manifest, origin, summary });
    }
    let mut past = Past::open(Client::new(&args.target), args.from_cluster.as_deref(), args.at.and_then(|at| at.0))?;
    let mut manifest = past.manifest();
    let origin = format!("the archive of cluster '{}' at {}", manifest.cluster, moment(manifest.time));
    let hint = past.short_lived(scope, &[]).first().map(|queue| format!("{queue} {SHORT_LIVED}"));
    let mut summary = select(&past, &mut manifest, &origin, hint)?;
    let short_lived = past.short_lived(scope, &manifest.queues);
    let shortfalls = summary.archive.insert(Shortfalls { short_lived, ..past.load(&mut manifest.queues, args.jobs) });
    if manifest.queues.is_empty() && summary.skipped.is_empty() && shortfalls.errors.is_empty() {
        shortfalls.errors.push(format!("{origin} has no messages of the selected queues"));
        shortfalls.has_failed = true;
    }
    Ok(Selection { source: Box::new(past), manifest, origin, summary })
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let mut scope = Scope::new(args.vhost.as_ref(), args.queue.as_ref());
    if args.into.is_some() && args.into.as_ref() == args.queue.as_ref().or(args.vhost.as_ref()) {
        return Err(CliError::Usage("--into needs another name than the original's".to_owned()));
    }
    if args.queue.is_some() && args.into.as_ref().is_some_and(|name| name.starts_with("amq.")) {
        return Err(CliError::Usage("--into needs a name without the reserved prefix 'amq.'".to_owned()));
    }
    let client = (!args.check).then(|| Client::new(&args.target));
    let Selection { mut source, mut manifest, origin, mut summary } = open(args, client.as_ref(), &scope)?;
    if let Some(into) = &args.into {
        let redirected = Redirected::new(source, scope, into.clone());
        manifest.queues.iter_mut().for_each(|queue| redirected.rename(queue));
        scope = redirected.scope();
        source = Box::new(redirected);
    }
    let mut restore = restore_of(args, &*source, client.as_ref(), &manifest);
    if !args.again && args.into.is_none() {
        restore.find_originals(&manifest.queues, &scope)?;
    }
    if let Some(client) = client.as_ref().filter(|_| !args.messages_only) {
        summary.definitions = match args.into {
            Some(_) => restore.declare_copy(client, &scope)?,
            None => restore.restore_definitions(client, &scope)?,
        };
    }
    let bar = bar();
    summary.queues = restore.run(&manifest.queues, args.jobs, &|messages| bar.inc(messages));
    bar.finish_and_clear();
    summary.complete = !summary.has_failed() && !summary.has_gaps(&scope);
    let is_accepted = summary.complete || args.allow_incomplete && !summary.has_failed();
    output::show(&summary, |summary| {
        summary.definitions.iter().try_for_each(|says| output::say(says))?;
        if !summary.skipped.is_empty() {
            output::say(&format!("these streams still exist and are left unchanged: {}", summary.skipped.join(", ")))?;
        }
        for Unread { vhost, name, why, earlier } in &summary.unread {
            let lack = earlier.map_or_else(
                || "the backup lacks messages of it".to_owned(),
                |time| format!("the backup has its messages from {}", moment(time)),
            );
            output::say(&format!(
                "queue '{name}' in vhost '{vhost}': {lack}, because it was not read completely: {why}"
            ))?;
        }
        summary.archive.iter().try_for_each(print_shortfalls)?;
        print_outcomes(args, &origin, &summary.queues)?;
        if !is_accepted && !summary.has_failed() {
            output::say("the result is incomplete, as described above; --allow-incomplete accepts that")?;
        }
        Ok(())
    })?;
    Ok(if is_accepted { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_shortfalls(shortfalls: &Shortfalls) -> Result<(), CliError> {
    let Shortfalls { errors, unarchived, gaps, short_lived, earlier_offsets, .. } = shortfalls;
    for queue in short_lived {
        output::say(&format!("{queue} {SHORT_LIVED}"))?;
    }
    for queue in earlier_offsets {
        output::say(&format!(
            "warning: the consumer offsets of {queue} are from five seconds earlier, so its consumers, including \
             transactional ones, process some messages again"
        ))?;
    }
    for queue in unarchived {
        output::say(&format!("warning: {queue} was not archived at that time, so only its definition is available"))?;
    }
    for Gap { vhost, name, from, until, reason } in gaps {
        let from = from.map_or_else(|| "its declaration".to_owned(), moment);
        let until = moment(*until);
        output::say(&format!(
            "queue '{name}' in vhost '{vhost}' may lack the changes from {from} to {until}: {reason}"
        ))?;
    }
    errors.iter().try_for_each(|error| output::say(error))
}

/// Formats a number of messages, which `is_partial` if it lacks those of a failed request.
fn count(messages: u64, is_partial: bool) -> String {
    match (messages, is_partial) {
        (_, false) => messages.to_string(),
        (0, true) => "an unknown number".to_owned(),
        (_, true) => format!("at least {messages}"),
    }
}

fn print_outcomes(args: &Args, origin: &str, done: &[QueueOutcome]) -> Result<(), CliError> {
    let header = ["vhost", "queue", "in the backup", "restored", "already restored", "backup ends at"];
    // Unused queues are omitted.
    let used = done.iter().filter(|back| back.next > 0 || back.problem().is_some());
    let rows = used.map(|back| {
        let QueueOutcome { vhost, name, messages, restored, known, next, time, .. } = back;
        // Numbers count from 0.
        let last = next.checked_sub(1).map_or_else(|| "the beginning".to_owned(), |last| format!("offset {last}"));
        let behind = format!("{last}, {}", moment(*time));
        let [restored, known] = [*restored, *known].map(|messages| count(messages, back.is_count_partial));
        [vhost.clone(), name.clone(), messages.to_string(), restored, known, behind]
    });
    output::table(header, rows)?;
    for back in done {
        if let Some(says) = back.problem() {
            output::say(&format!("queue '{}' in vhost '{}': {says}", back.name, back.vhost))?;
        }
        if back.is_original && back.restored > 0 {
            output::say(&format!(
                "warning: queue '{}' in vhost '{}' has existed since the backup, and got back {} that had left it",
                back.name,
                back.vhost,
                plural(back.restored, "message")
            ))?;
        }
        if back.is_rewound {
            output::say(&format!(
                "warning: stream '{}' in vhost '{}' has messages that are not from the backup, \
                 so groups that had lost their offsets read it from the start",
                back.name, back.vhost
            ))?;
        }
    }
    if done.iter().any(|back| back.is_index_pending) {
        output::say(
            "warning: the Kafka coordinator is unavailable, and gets the restored offsets when it returns. \
             Repeat the restore if this node restarts before that",
        )?;
    }
    let sum = |of: fn(&QueueOutcome) -> u64| done.iter().map(of).sum::<u64>();
    let is_partial = done.iter().any(|back| back.is_count_partial);
    let all = sum(|back| back.messages);
    let present = Some(sum(|back| back.present)).filter(|count| *count > 0);
    let present = present.map(|count| format!("; {count} still in their original queues")).unwrap_or_default();
    output::say(&match args.check {
        true => {
            format!("{origin} contains {} in {}", plural(all, "message"), plural(done.len(), "queue"))
        }
        false => format!(
            "restored {} of {}; {} already restored{present}",
            count(sum(|back| back.restored), is_partial),
            plural(all, "message"),
            count(sum(|back| back.known), is_partial)
        ),
    })
}

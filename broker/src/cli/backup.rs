//! `warren backup`: writes a running cluster's messages and definitions to files.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use chrono::DateTime;
use indicatif::{ProgressBar, ProgressStyle};
use warren_backup_files::{self as backup, BackupError, Scope, Summary, Unread};
use warren_types::plural;

use super::client::{Client, Target};
use super::removal::{Consent, Item};
use super::{CliError, output};

/// How often a backup is repeated while queues fail over or are repaired, and the delay before each attempt.
const RETRIES: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(500);

const STANDARD_OUTPUT: &str = "standard output";

/// Writes messages and definitions to a folder or a file, as they are at one moment,
/// while the cluster serves. `warren restore` brings them back.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The backup directory, a file name that ends in .tar, or - for a tar archive on standard output. If the directory
    /// holds an earlier backup of the same scope, only the changes are written.
    to: PathBuf,
    /// Back up this virtual host only.
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
    /// Back up this queue or topic only. Its virtual host is / unless --vhost is given.
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    target: Target,
}

impl Args {
    fn scope(&self) -> Scope {
        Scope::new(self.vhost.as_ref(), self.queue.as_ref())
    }
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let (summary, destination) = match is_standard_stream(&args.to) {
        true => (save_to_standard_output(args)?, STANDARD_OUTPUT.to_owned()),
        false => (save_to_path(args)?, args.to.display().to_string()),
    };
    let code = if summary.unread.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    output::show(&summary, |Summary { time, queues, messages, written, unchanged, unread }| {
        for Unread { vhost, name, why, earlier } in unread {
            let earlier = earlier.map(|time| format!(". The backup keeps its messages from {}", moment(time)));
            let earlier = earlier.unwrap_or_default();
            output::say(&format!("queue '{name}' in vhost '{vhost}' was not read completely: {why}{earlier}"))?;
        }
        output::say(&format!(
            "backed up {} from {} as of {} to {destination} ({} written, {unchanged} unchanged)",
            plural(messages, "message"),
            plural(queues, "queue"),
            moment(*time),
            plural(written, "file")
        ))
    })?;
    Ok(code)
}

/// Whether the path stands for standard input or output.
pub(super) fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Standard input or output as a file. A terminal is refused, because it would alter the bytes of an archive.
pub(super) fn as_file(stream: impl AsFd, name: &str) -> Result<File, CliError> {
    if stream.as_fd().is_terminal() {
        return Err(CliError::Usage(format!("{name} is a terminal: redirect it, and run a container without --tty")));
    }
    let copy = stream.as_fd().try_clone_to_owned();
    copy.map(File::from).map_err(|error| CliError::Failed(format!("{name}: {error}")))
}

/// Makes a single attempt, because a stream cannot be written again.
fn save_to_standard_output(args: &Args) -> Result<Summary, CliError> {
    output::divert_to_standard_error();
    let target = backup::Target::stream(as_file(io::stdout(), STANDARD_OUTPUT)?, STANDARD_OUTPUT);
    match save(args, target) {
        // The usual text vouches for a previous backup, which a shell's redirection may have truncated.
        Err(CliError::Backup(BackupError::Broken(cause))) => {
            Err(CliError::Failed(format!("the backup is incomplete: {cause}")))
        }
        saved => saved,
    }
}

fn save_to_path(args: &Args) -> Result<Summary, CliError> {
    let attempt = || save(args, backup::Target::open(&args.to, &args.scope())?);
    args.consent.confirm_overwrite(|| Ok(Vec::from_iter(replaced(args))))?;
    let replaced = replaced(args);
    let mut summary = attempt()?;
    output::overwrote(replaced.iter().map(Item::line).collect())?;
    for _ in 0..RETRIES {
        if !summary.should_retry() {
            break;
        }
        std::thread::sleep(RETRY_DELAY);
        summary = attempt()?;
    }
    Ok(summary)
}

/// The earlier backup or other file that this backup replaces. A directory with any other content is refused instead.
fn replaced(args: &Args) -> Option<Item> {
    let path = args.to.display();
    match backup::Source::open(&args.to).and_then(|source| source.manifest()) {
        Ok(before) if args.to.is_file() || before.scope == args.scope() => {
            let item = Item::new(format!("the backup in {path}")).version(before.time.to_string());
            Some(item.detail(format!("cluster '{}', {}, {}", before.cluster, before.scope, moment(before.time))))
        }
        _ => (args.to.is_file() && backup::is_archive(&args.to)).then(|| Item::new(format!("the file {path}"))),
    }
}

fn save(args: &Args, target: backup::Target) -> Result<Summary, CliError> {
    let bar = bar();
    let saved = backup::save(&Client::new(&args.target), args.scope(), target, |messages| bar.set_position(messages));
    bar.finish_and_clear();
    Ok(saved?)
}

/// Shows how many messages have been handled.
pub(super) fn bar() -> ProgressBar {
    let bar = ProgressBar::no_length();
    match ProgressStyle::with_template("{pos} messages, {per_sec}") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// A moment in milliseconds since 1970, for people.
pub(super) fn moment(millis: u64) -> String {
    let time = i64::try_from(millis).ok().and_then(DateTime::from_timestamp_millis);
    time.map_or_else(|| millis.to_string(), |time| time.format("%Y-%m-%d %H:%M:%S UTC").to_string())
}

#[cfg(test)]
mod tests {
    #[test]
    fn moments_are_written_for_people() {
        assert_eq!(super::moment(1_798_009_667_945), "2026-12-23 07:07:47 UTC");
    }
}

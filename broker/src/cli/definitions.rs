//! `warren definitions`: exports and imports everything of a broker except its messages, as a file
//! in RabbitMQ's format.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use serde_json::Value;
use warren_http_client::model::{EXPORT_WARNINGS, ExportWarning, Imported, Remark};
use warren_types::plural;

use super::client::{Ask, ClientError, encode};
use super::removal::{Consent, Item};
use super::{CliError, output};
use crate::text;

/// What to do with definitions.
pub(super) type Args = Ask<Action>;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Action {
    /// Export virtual hosts, users, permissions, parameters, policies, exchanges, queues and bindings as JSON.
    Export {
        /// The output file. [default: standard output]
        file: Option<PathBuf>,
        /// Export this virtual host only.
        #[arg(long, value_name = "NAME")]
        vhost: Option<String>,
    },
    /// Create the objects in a definitions file. Existing users, permissions, policies and parameters of the same names
    /// are overwritten; all other objects are kept. If the file has an error, nothing is imported.
    Import {
        #[command(flatten)]
        from: From,
        /// Skip invalid entries and import the rest.
        #[arg(long)]
        skip_mistakes: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Validate a definitions file against the cluster without importing it.
    Check {
        #[command(flatten)]
        from: From,
    },
}

/// Definitions that are there.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct From {
    /// A file exported by Warren, RabbitMQ or `rabbitmqadmin`; `-` reads standard input.
    file: PathBuf,
    /// Import everything into this virtual host.
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
}

fn path(vhost: Option<&String>) -> String {
    vhost.map_or_else(|| "/api/definitions".to_owned(), |vhost| format!("/api/definitions/{}", encode(vhost)))
}

fn read(file: &Path) -> Result<String, CliError> {
    if file != Path::new("-") {
        return warren_config::read_text(file).map_err(CliError::from);
    }
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text).map_err(CliError::file("read", file))?;
    Ok(text)
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let client = args.client();
    match &args.action {
        Action::Export { file, vhost } => {
            let all: Value = client.get(&path(vhost.as_ref()), &[])?;
            let warnings: Vec<ExportWarning> = serde_json::from_value(all[EXPORT_WARNINGS].clone()).unwrap_or_default();
            for warning in warnings {
                output::complain(&format!("warning: for an import into RabbitMQ: {warning}"));
            }
            let Some(file) = file else { return output::json(&all).map(|()| ExitCode::SUCCESS) };
            let text = serde_json::to_string_pretty(&all).map_err(|error| CliError::Output(error.into()))?;
            std::fs::write(file, text + "\n").map_err(CliError::file("write", file))?;
            output::say(&format!("exported definitions to {}; the file contains password hashes", file.display()))?;
            Ok(ExitCode::SUCCESS)
        }
        Action::Import { from, skip_mistakes, consent } => {
            let text = read(&from.file)?;
            consent.confirm_overwrite(|| {
                let path = format!("{}?check=true", path(from.vhost.as_ref()));
                let trial: Imported = client.post_text(&path, text.clone())?;
                let is_accepted = *skip_mistakes || trial.mistakes.is_empty();
                Ok(trial.overwritten.into_iter().filter(|_| is_accepted).map(Item::new).collect())
            })?;
            let path = format!("{}?skip_mistakes={skip_mistakes}", path(from.vhost.as_ref()));
            let imported: Imported = client.post_text(&path, text).map_err(|error| match error {
                ClientError::Refused { status: 400, reason } => {
                    let of_file = |line| format!("{}:{line}", from.file.display());
                    CliError::Failed(reason.lines().map(of_file).collect::<Vec<_>>().join("\n"))
                }
                other => other.into(),
            })?;
            let done = match imported.changes {
                0 => "no changes: all definitions already exist".to_owned(),
                changes => format!("imported: {}", plural(changes, "change")),
            };
            show(&from.file, imported, "overwrote", &done)
        }
        Action::Check { from } => {
            let path = format!("{}?check=true", path(from.vhost.as_ref()));
            let imported: Imported = client.post_text(&path, read(&from.file)?)?;
            let sound = match imported.mistakes.len() {
                0 => "the file is valid and can be imported".to_owned(),
                mistakes => format!("{}: the file cannot be imported", plural(mistakes, "error")),
            };
            show(&from.file, imported, "would overwrite", &sound)
        }
    }
}

/// Shows the result for a file: one mistake per line, as compilers do.
fn show(file: &Path, imported: Imported, verb: &str, footer: &str) -> Result<ExitCode, CliError> {
    let code = if imported.mistakes.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    output::show(imported, |imported| {
        imported.mistakes.iter().try_for_each(|mistake| output::say(&format!("{}:{mistake}", file.display())))?;
        imported
            .warnings
            .iter()
            .for_each(|warning| output::complain(&format!("warning: {}:{warning}", file.display())));
        print_notes(&imported.notes)?;
        imported.overwritten.iter().try_for_each(|name| output::say(&format!("{verb} {}", text::line(name))))?;
        output::say(footer)
    })?;
    Ok(code)
}

/// Shows notes. If the same one applies to many things, it is shown once.
pub(super) fn print_notes(notes: &[Remark]) -> Result<(), CliError> {
    const MAX_LISTED: usize = 3;
    let mut by_text: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    notes.iter().for_each(|note| by_text.entry(&note.says).or_default().push(&note.path));
    by_text.into_iter().try_for_each(|(says, of)| {
        let more = if of.len() > MAX_LISTED { format!(" and {} more", of.len() - MAX_LISTED) } else { String::new() };
        output::say(&format!("note: {}{more}: {says}", of[..of.len().min(MAX_LISTED)].join(", ")))
    })
}

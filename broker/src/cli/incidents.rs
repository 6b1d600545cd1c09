//! `warren incidents`: lists and acknowledges integrity incidents.

use std::process::ExitCode;

use clap::Subcommand;
use serde::de::IgnoredAny;
use warren_http_client::model::{IncidentRow, IncidentsView};

use super::backup::moment;
use super::client::{Client, Target, encode};
use super::{CliError, output};

/// The subcommands for incidents.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the unacknowledged incidents of all nodes.
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Acknowledge incidents, so that they no longer fail `warren status --strict`.
    Acknowledge {
        /// The IDs, as shown by `warren incidents list`.
        #[arg(value_name = "ID", required_unless_present = "all")]
        ids: Vec<String>,
        /// Acknowledge the incidents of all running nodes.
        #[arg(long, conflicts_with = "ids")]
        all: bool,
        #[command(flatten)]
        target: Target,
    },
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    match &args.action {
        Action::List { target } => output::show(list(&Client::new(target))?, show)?,
        Action::Acknowledge { ids, all: false, target } => {
            let client = Client::new(target);
            ids.iter().try_for_each(|id| acknowledge(&client, id, ""))?;
        }
        Action::Acknowledge { all: true, target, .. } => {
            let client = Client::new(target);
            let view = list(&client)?;
            for IncidentRow { id, node, kind, text, .. } in &view.incidents {
                acknowledge(&client, id, &format!(" ({kind} on {node}: {text})"))?;
            }
            show_gaps(&view)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list(client: &Client) -> Result<IncidentsView, CliError> {
    Ok(client.get("/api/incidents", &[])?)
}

fn acknowledge(client: &Client, id: &str, details: &str) -> Result<(), CliError> {
    client.delete::<IgnoredAny>(&format!("/api/incidents/{}", encode(id)), &[])?;
    output::say(&format!("acknowledged {id}{details}"))
}

fn show(view: IncidentsView) -> Result<(), CliError> {
    if !view.incidents.is_empty() {
        let header = ["id", "node", "kind", "vhost", "queue", "count", "first", "last", "description"];
        output::table(header, view.incidents.iter().cloned().map(row))?;
    }
    show_gaps(&view)
}

/// Explains an empty or incomplete list.
fn show_gaps(IncidentsView { incidents, unanswered }: &IncidentsView) -> Result<(), CliError> {
    if incidents.is_empty() {
        output::say("no unacknowledged incidents")?;
    }
    unanswered.iter().try_for_each(|node| output::say(&format!("{node} did not answer: its incidents are unknown")))
}

fn row(IncidentRow { id, node, kind, vhost, queue, text, count, first_at, last_at }: IncidentRow) -> [String; 9] {
    let [vhost, queue] = [vhost, queue].map(|name| name.unwrap_or_else(|| "-".to_owned()));
    [id, node, kind, vhost, queue, count.to_string(), moment(first_at), moment(last_at), text]
}

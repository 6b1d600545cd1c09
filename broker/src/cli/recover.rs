//! `warren recover`: rebuilds a cluster from one disk after most others are lost.

use std::process::ExitCode;

use warren_catalog::recovery::{Copy, Kept};
use warren_replication::plural;

use super::server::Settings;
use super::{CliError, output};

/// How many of the queues that are in sync are named. The others lose messages, so all of them are named.
const NAMED: usize = 10;

/// On which node's data, with the node stopped.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    settings: Settings,
    /// Perform the recovery. Without this flag, the command only shows what it would do.
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let config = args.settings.load()?;
    let failed = |error: String| CliError::Node(error);
    let options = warren_store::Options::new(&config.node.name);
    let database = warren_store::open(&config.node.data, &options).map_err(|error| failed(error.to_string()))?;
    let recovery = warren_membership::recovery(database).map_err(|error| failed(error.to_string()))?;
    let name = &config.node.name;
    output::say(&format!(
        "{name} will continue as a single-node cluster with {}.",
        plural(recovery.queues.len(), "queue")
    ))?;
    for (copy, says) in [
        (Copy::InSync, "In sync at the last contact with the other nodes; later messages are missing"),
        (Copy::Behind, "Out of sync; many messages may be missing"),
        (Copy::Nothing, "No replica on this node; will be empty"),
    ] {
        let of: Vec<&Kept> = recovery.queues.iter().filter(|queue| queue.copy == copy).collect();
        let limit = if copy == Copy::InSync { NAMED } else { usize::MAX };
        if !of.is_empty() {
            output::say(&format!("{says} ({}): {}", plural(of.len(), "queue"), names(&of, limit)))?;
        }
    }
    if !recovery.others.is_empty() {
        output::say(&format!(
            "{} can rejoin after their data is deleted. That data is not merged: if another node has newer \
             data than {name}, recover that node instead.",
            recovery.others.join(" and ")
        ))?;
    }
    if !args.yes {
        output::say("Nothing has been changed. Stop all nodes, then run this command again with --yes.")?;
        return Ok(ExitCode::SUCCESS);
    }
    let address = config.membership.advertise.unwrap_or_else(|| config.membership.listen.to_string());
    recovery.carry_out(&address).map_err(|error| failed(error.to_string()))?;
    output::say(&format!("Done. Start {name}; `warren queues` reports what may be missing."))?;
    Ok(ExitCode::SUCCESS)
}

fn names(queues: &[&Kept], limit: usize) -> String {
    let mut names: Vec<String> =
        queues.iter().take(limit).map(|queue| format!("{} in {}", queue.name, queue.vhost)).collect();
    if queues.len() > limit {
        names.push("…".to_owned());
    }
    names.join(", ")
}

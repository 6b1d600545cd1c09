//! `warren recover`: rebuilds a cluster from one disk after most others are lost.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use rustix::process::{Gid, Uid};
use warren_catalog::recovery::{Copy, Kept};
use warren_store::Preview;
use warren_types::plural;

use super::server::Settings;
use super::{CliError, output};

/// How many of the queues that are in sync are named. The others lose messages, so all of them are named.
const MAX_LISTED: usize = 10;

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
    let data = &config.node.data;
    let preview = (!args.yes).then(|| Preview::open(data, &options)).transpose();
    let preview = preview.map_err(|error| failed(error.to_string()))?;
    let database = if let Some(preview) = &preview {
        Arc::clone(&preview.database)
    } else {
        become_owner(data).map_err(|error| failed(format!("cannot use {}: {error}", data.display())))?;
        warren_store::open(data, &options).map_err(|error| failed(error.to_string()))?
    };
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
        let limit = if copy == Copy::InSync { MAX_LISTED } else { usize::MAX };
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

/// Makes root continue as the directory's owner, so that the service can read the files that the recovery writes. The
/// store's threads inherit the identity from this one.
fn become_owner(data: &Path) -> std::io::Result<()> {
    let owner = data.metadata()?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        rustix::thread::set_thread_gid(Gid::from_raw(owner.gid()))?;
        rustix::thread::set_thread_uid(Uid::from_raw(owner.uid()))?;
    }
    Ok(())
}

fn names(queues: &[&Kept], limit: usize) -> String {
    let mut names: Vec<String> =
        queues.iter().take(limit).map(|queue| format!("{} in {}", queue.name, queue.vhost)).collect();
    if queues.len() > limit {
        names.push("…".to_owned());
    }
    names.join(", ")
}

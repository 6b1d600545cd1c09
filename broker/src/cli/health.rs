//! `warren health`: the health check of the container image.
//!
//! An engine passes the container's arguments to no health check, and an entry point may set further variables. So the
//! HTTP address comes from the command line and the environment of the node's process.

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use procfs::process::{Process, all_processes};
use serde::Deserialize;
use warren_config::{Config, Secret};

use super::server::{Settings, unicode};
use super::{Cli, CliError, Command, output};
use crate::doctor::local_client;

/// The response of `/health/ready`.
#[derive(Deserialize)]
struct Ready {
    waiting: Option<String>,
}

pub(super) fn run() -> Result<ExitCode, CliError> {
    let client = local_client(&node_config()?, "", Secret::default());
    let Ready { waiting } = client.get("/health/ready", &[]).map_err(failed)?;
    output::say(&waiting.map_or_else(|| "ready".to_owned(), |reason| format!("waiting for other nodes: {reason}")))?;
    Ok(ExitCode::SUCCESS)
}

/// Engines reserve all exit statuses but 0 and 1.
fn failed(error: impl ToString) -> CliError {
    CliError::Failed(error.to_string())
}

fn node_config() -> Result<Config, CliError> {
    let processes = all_processes().map_err(failed)?.flatten();
    let mut nodes = processes.filter_map(|process| Some((settings(&process)?, process)));
    let (settings, process) = nodes.next().ok_or_else(|| failed("no `warren server` runs here as this user"))?;
    if nodes.next().is_some() {
        return Err(failed("several nodes run here; request /health/ready from the one to check"));
    }
    // The paths in the arguments may be relative.
    std::env::set_current_dir(process.cwd().map_err(failed)?).map_err(failed)?;
    settings.load_with(unicode(process.environ().map_err(failed)?).collect())
}

/// The arguments of a process, if it is a node in this container. Containers may share their process IDs, but not mounts.
fn settings(process: &Process) -> Option<Settings> {
    let mounts = |process: &str| Path::new("/proc").join(process).join("ns/mnt").read_link().ok();
    if mounts(&process.pid.to_string()) != mounts("self") || process.exe().ok() != std::env::current_exe().ok() {
        return None;
    }
    match Cli::try_parse_from(process.cmdline().ok()?).ok()?.command {
        Command::Server(args) => Some(args.settings),
        _ => None,
    }
}

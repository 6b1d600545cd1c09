//! `warren cluster status`: shows which nodes run, and the cluster as one of them sees it.

use std::path::PathBuf;
use std::process::ExitCode;

use serde::Serialize;
use warren_http_client::model::ClusterView;
use warren_local_cluster::{Layout, process};

use super::{CliError, note_removed, output};
use crate::cli::client::Client;
use crate::cli::status::show;

/// Which cluster to look at.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The cluster's directory.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
}

/// The nodes' processes, and the cluster as one of them sees it.
#[derive(Serialize)]
struct Found {
    processes: Vec<Process>,
    /// The names of the nodes that the cluster has removed.
    removed: Vec<String>,
    cluster: Option<ClusterView>,
}

#[derive(Serialize)]
struct Process {
    node: String,
    /// `None` if the node is stopped.
    pid: Option<i32>,
    amqp: String,
    http: String,
    log: PathBuf,
}

/// Succeeds if all nodes run.
pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let layout = Layout::inspect(&args.data)?;
    let pids: Vec<_> = layout.nodes.iter().map(process::running).collect();
    let processes = layout.nodes.iter().zip(&pids).map(|(node, pid)| Process {
        node: node.name.clone(),
        pid: pid.map(|pid| pid.as_raw_nonzero().get()),
        amqp: node.config.amqp.listen.to_string(),
        http: node.url(),
        log: node.log_file(),
    });
    let removed = layout.removed.iter().map(|node| node.name.clone()).collect();
    let mut found = Found { processes: processes.collect(), removed, cluster: None };
    if let Some((node, _)) = layout.nodes.iter().zip(&pids).find(|(_, pid)| pid.is_some()) {
        found.cluster = Some(Client::new(node.target()).get("/api/nodes", &[])?);
    }
    output::show(found, |found| {
        let rows = found.processes.into_iter().map(|process| {
            let pid = process.pid.map_or_else(|| "stopped".to_owned(), |pid| pid.to_string());
            [process.node, pid, process.amqp, process.http, process.log.display().to_string()]
        });
        output::table(["node", "pid", "amqp", "http", "log"], rows)?;
        layout.removed.iter().try_for_each(|node| output::say(&note_removed(node)))?;
        found.cluster.map_or(Ok(()), show)
    })?;
    Ok(if pids.iter().all(Option::is_some) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

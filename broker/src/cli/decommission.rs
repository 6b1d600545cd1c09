//! `warren node decommission`: moves everything off running nodes and removes them.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::Value;
use warren_config::{Period, Size};
use warren_http_client::model::{BalanceView, DecommissionRequest, DecommissionRow, DrainView, resolve_node};
use warren_types::plural;

use super::client::{Client, ClientError, encode};
use super::removal::{Consent, Item, field, rows};
use super::{CliError, output};

/// How often the progress is checked, and how often it is printed.
const POLL: Duration = Duration::from_millis(200);
const REPORT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, clap::Args)]
pub(super) struct Args {
    /// The names of the nodes. Name them in one command, so that no replica moves twice.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Limit the bytes per second that each node sends to new replicas, such as 20MiB.
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<Size>,
    /// Time to wait for the removal. It continues after the command has exited.
    #[arg(long, default_value = "10m", value_name = "TIME")]
    timeout: Period,
    /// Cancel the decommissioning and undrain the nodes. Replicas that have moved stay where they are.
    #[arg(long, conflicts_with = "bandwidth")]
    cancel: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(super) fn run(client: &Client, args: &Args) -> Result<ExitCode, CliError> {
    if args.cancel {
        for name in &args.names {
            client.delete::<DrainView>(&format!("/api/nodes/{}/drain", encode(name)), &[])?;
            output::say(&format!("{name} stays in the cluster; run `warren queues rebalance` to move queues back"))?;
        }
        return Ok(ExitCode::SUCCESS);
    }
    let before: BalanceView = client.get("/api/balance", &[])?;
    let known = || before.nodes.iter().map(|node| node.name.as_str());
    let names: Vec<String> =
        args.names.iter().map(|name| resolve_node(known(), name).unwrap_or(name).to_owned()).collect();
    let removal = args.consent.review(|| {
        let mut items: Vec<Item> = names.iter().map(|name| Item::new(format!("node '{name}'"))).collect();
        let queues = rows(client, "/api/queues")?;
        let is_local = |row: &&Value| row["mode"] == "local" && names.iter().any(|name| name == field(row, "leader"));
        // Clients declare such queues all the time, so the question is about all of them.
        let local: Vec<String> = queues
            .iter()
            .filter(is_local)
            .map(|row| format!("{} in {}", field(row, "name"), field(row, "vhost")))
            .collect();
        if !local.is_empty() {
            items.push(Item::new("their exclusive and transient queues").detail(local.join(", ")));
        }
        Ok(items)
    })?;
    let request = DecommissionRequest { nodes: names.clone(), bandwidth: args.bandwidth.map(Size::get) };
    client.post::<()>("/api/balance/decommission", &request)?;
    let deadline = Instant::now() + args.timeout.get();
    let mut reported = None;
    let mut is_emptied = false;
    loop {
        let view: BalanceView = match client.get("/api/balance", &[]) {
            Err(ClientError::Unreachable { .. }) if is_emptied => {
                removal.report()?;
                output::say("the node that answered has stopped; run `warren status` against another node")?;
                return Ok(ExitCode::SUCCESS);
            }
            view => view?,
        };
        let rows: Vec<&DecommissionRow> = view.decommissions.iter().filter(|row| names.contains(&row.node)).collect();
        if rows.is_empty() {
            if view.nodes.iter().all(|node| !names.contains(&node.name)) {
                removal.report()?;
            }
            return conclude(&view, &names);
        }
        is_emptied = rows.iter().all(|row| row.remaining == 0);
        let is_late = Instant::now() >= deadline;
        if is_late || reported.is_none_or(|at: Instant| at.elapsed() >= REPORT) {
            rows.iter().try_for_each(|row| output::say(&progress(row)))?;
            reported = Some(Instant::now());
        }
        if is_late {
            output::say("the decommissioning continues; run the command again to follow it")?;
            return Ok(ExitCode::FAILURE);
        }
        std::thread::sleep(POLL);
    }
}

fn conclude(view: &BalanceView, names: &[String]) -> Result<ExitCode, CliError> {
    let mut code = ExitCode::SUCCESS;
    for name in names {
        if view.nodes.iter().any(|node| node.name == *name) {
            output::say(&format!("the decommissioning of {name} was cancelled"))?;
            code = ExitCode::FAILURE;
        } else {
            output::say(&format!("{name} is removed from the cluster"))?;
        }
    }
    Ok(code)
}

/// Describes the progress of a decommissioning.
pub(super) fn progress(row: &DecommissionRow) -> String {
    let DecommissionRow { node, replicas, remaining, transient, blocked } = row;
    let mut text =
        format!("decommissioning {node}: {remaining} of {} left", plural(replicas.max(remaining), "replica"));
    if *transient > 0 {
        text.push_str(&format!("; {} will be deleted with it", plural(transient, "transient queue")));
    }
    if let Some(reason) = blocked {
        text.push_str(&format!("; blocked: {reason}"));
    }
    text
}

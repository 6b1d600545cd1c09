//! `warren queues rebalance`: spreads replicas and leaders evenly over the nodes.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use warren_config::{Period, Size};
use warren_http_client::model::{BalanceView, MoveRow, QueueRow, RebalanceRequest, RebalanceRow, RebalanceState};
use warren_types::plural;

use super::client::{Client, ClientError, encode};
use super::{CliError, output};

/// How often the progress is checked, and how often it is printed.
const POLL: Duration = Duration::from_millis(200);
const REPORT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Rebalance this virtual host only.
    #[arg(long, alias = "only", value_name = "VHOST")]
    vhost: Option<String>,
    /// Show the planned moves without making them.
    #[arg(long)]
    dry_run: bool,
    /// Time to wait for the moves. They continue after the command has exited.
    #[arg(long, default_value = "30s", value_name = "TIME")]
    timeout: Period,
    /// Limit the bytes per second that each node sends to new replicas, such as 20MiB.
    #[arg(long, value_name = "SIZE", conflicts_with_all = ["dry_run", "leaders_only"])]
    bandwidth: Option<Size>,
    /// Move only leaders, among the existing replicas. This copies no data.
    #[arg(long)]
    leaders_only: bool,
    /// Follow the running rebalance instead of starting one.
    #[arg(long, conflicts_with_all = ["vhost", "dry_run", "bandwidth", "leaders_only", "cancel"])]
    status: bool,
    /// Cancel the running rebalance. Queues whose new replicas are not in sync yet stay on their old nodes.
    #[arg(long, conflicts_with_all = ["vhost", "dry_run", "bandwidth", "leaders_only"])]
    cancel: bool,
}

/// Runs the command. `vhost` is the option of the same name before the subcommand.
pub(super) fn run(client: &Client, args: &Args, vhost: Option<&str>) -> Result<ExitCode, CliError> {
    let vhost = args.vhost.as_deref().or(vhost);
    let deadline = Instant::now() + args.timeout.get();
    if args.cancel {
        client.delete::<()>("/api/balance/rebalance", &[])?;
        output::say("the rebalance is cancelled")?;
        return Ok(ExitCode::SUCCESS);
    }
    if args.status {
        let (rebalance, code) = follow(client, deadline)?;
        output::show(rebalance, |_| Ok(()))?;
        return Ok(code);
    }
    if args.leaders_only {
        return move_leaders(client, vhost, args.dry_run, deadline);
    }
    let planned: Result<Vec<MoveRow>, ClientError> = if args.dry_run {
        client.get("/api/balance/plan", &Vec::from_iter(vhost.map(|vhost| ("vhost", vhost))))
    } else {
        let request = RebalanceRequest { vhost: vhost.map(str::to_owned), bandwidth: args.bandwidth.map(Size::get) };
        client.post("/api/balance/rebalance", &request)
    };
    let moves = match planned {
        Err(error) if args.bandwidth.is_none() && predates_moves(client, &error) => {
            output::say("moving only leaders, because some nodes run an earlier release")?;
            return move_leaders(client, vhost, args.dry_run, deadline);
        }
        Err(error) if args.dry_run && is_forbidden(&error) => return move_leaders(client, vhost, true, deadline),
        planned => planned?,
    };
    output::show(&moves, |moves| show(moves, "replicas and leaders are already balanced"))?;
    if args.dry_run || (moves.is_empty() && !is_running(client)?) {
        return Ok(ExitCode::SUCCESS);
    }
    Ok(follow(client, deadline)?.1)
}

/// Whether the request failed because this node or another one cannot move replicas.
fn predates_moves(client: &Client, error: &ClientError) -> bool {
    match error {
        ClientError::Refused { status: 409, .. } => true,
        ClientError::Refused { status: 404 | 405, .. } => client.get::<BalanceView>("/api/balance", &[]).is_err(),
        _ => false,
    }
}

/// Whether the user lacks the `monitoring` tag. Such a user may still see the planned moves of leaders.
fn is_forbidden(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { status: 401 | 403, .. })
}

fn is_running(client: &Client) -> Result<bool, ClientError> {
    let view: BalanceView = client.get("/api/balance", &[])?;
    Ok(view.rebalance.is_some_and(|rebalance| rebalance.state == RebalanceState::Running))
}

fn show(moves: &[MoveRow], if_none: &str) -> Result<(), CliError> {
    if moves.is_empty() {
        return output::say(if_none);
    }
    let cells = |step: &MoveRow| {
        let to = if step.to == step.from { "-".to_owned() } else { step.to.clone() };
        [
            step.vhost.clone(),
            step.partition.map_or_else(|| step.queue.clone(), |number| format!("{}, partition {number}", step.queue)),
            step.from.clone(),
            to,
            output::names(&step.add),
            output::names(&step.drop),
        ]
    };
    output::table(["vhost", "queue", "leader", "new leader", "add replica", "drop replica"], moves.iter().map(cells))?;
    output::say(&format!(
        "{} and {} to move, about {} to copy",
        plural(moves.iter().map(|step| step.add.len()).sum::<usize>(), "replica"),
        plural(moves.iter().filter(|step| step.to != step.from).count(), "leader"),
        output::bytes(moves.iter().filter_map(|step| step.bytes).sum()),
    ))
}

/// Describes the progress of a rebalance.
pub(super) fn progress(rebalance: &RebalanceRow) -> String {
    let RebalanceRow { done, active, waiting, skipped, .. } = *rebalance;
    let moved = format!("moved {done} of {}", plural(done + active + waiting + skipped, "queue"));
    let skipped = if skipped > 0 { format!(", {skipped} skipped") } else { String::new() };
    match rebalance.state {
        RebalanceState::Running => format!("{moved}, {active} in progress{skipped}"),
        RebalanceState::Completed => format!("{moved}{skipped}"),
        RebalanceState::Cancelled => format!("{moved}; the rebalance was cancelled"),
    }
}

/// Prints the progress until the rebalance ends or the time is up. Only a completed one is a success.
fn follow(client: &Client, deadline: Instant) -> Result<(Option<RebalanceRow>, ExitCode), CliError> {
    let mut reported = Instant::now();
    loop {
        let Some(rebalance) = client.get::<BalanceView>("/api/balance", &[])?.rebalance else {
            output::say("the cluster has not been rebalanced yet")?;
            return Ok((None, ExitCode::SUCCESS));
        };
        let state = rebalance.state;
        let is_late = Instant::now() >= deadline;
        if state != RebalanceState::Running || is_late || reported.elapsed() >= REPORT {
            output::say(&progress(&rebalance))?;
            reported = Instant::now();
        }
        match state {
            RebalanceState::Completed => return Ok((Some(rebalance), ExitCode::SUCCESS)),
            RebalanceState::Running if !is_late => std::thread::sleep(POLL),
            RebalanceState::Running => {
                output::say("the rebalance continues; follow it with `warren queues rebalance --status`")?;
                return Ok((Some(rebalance), ExitCode::FAILURE));
            }
            RebalanceState::Cancelled => return Ok((Some(rebalance), ExitCode::FAILURE)),
        }
    }
}

fn move_leaders(client: &Client, vhost: Option<&str>, dry_run: bool, deadline: Instant) -> Result<ExitCode, CliError> {
    let query = vhost.map(|vhost| format!("?vhost={}", encode(vhost))).unwrap_or_default();
    let path = format!("/api/queues/rebalance{query}");
    let moves: Vec<MoveRow> = if dry_run { client.get(&path, &[])? } else { client.post(&path, &())? };
    output::show(&moves, |moves| show(moves, "leaders are already balanced"))?;
    if dry_run || moves.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    loop {
        let rows: Vec<QueueRow> = client.get("/api/queues", &[])?;
        let left = moves.iter().filter(|step| step.is_pending(&rows)).count();
        if left == 0 || Instant::now() >= deadline {
            output::say(&format!("moved {} of {}", moves.len() - left, plural(moves.len(), "queue")))?;
            return Ok(if left == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        std::thread::sleep(POLL);
    }
}

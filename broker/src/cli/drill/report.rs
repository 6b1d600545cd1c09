//! Prints the reports of drills.

use warren_drill::{Repeated, Report, Spread};

use crate::cli::{CliError, output};

pub(super) fn show_run(report: &Report) -> Result<(), CliError> {
    let optional = |millis: Option<u64>| millis.map_or_else(|| "never".to_owned(), |millis| format!("{millis} ms"));
    let rates = report.confirmed_per_second;
    let rows = [
        ("attempted", report.attempted.to_string()),
        ("confirmed", report.confirmed.to_string()),
        ("rejected", report.refused.to_string()),
        ("delivered", report.delivered.to_string()),
        ("lost (confirmed, never delivered)", report.lost.to_string()),
        ("lost within the policy's limit, and reported", report.lost_as_told.to_string()),
        ("duplicated", report.duplicated.to_string()),
        ("duplicated after a lost connection", report.duplicated_by_reconnect.to_string()),
        ("duplicated after an unclean takeover", report.duplicated_by_takeover.to_string()),
        ("duplicated by a link", report.duplicated_by_link.to_string()),
        ("out of order", report.out_of_order.to_string()),
        ("marked as redelivered", report.redelivered.to_string()),
        ("connections lost on unaffected nodes", report.steady_connections_lost.to_string()),
        ("connections lost on faulted nodes", report.hurt_connections_lost.to_string()),
        ("longest confirm gap", format!("{} ms", report.longest_confirm_gap_ms)),
        ("longest confirm gap on a faulted node", format!("{} ms", report.longest_confirm_gap_of_hurt_client_ms)),
        ("longest delivery gap", format!("{} ms", report.longest_delivery_gap_ms)),
        ("time to sync after the last repair", optional(report.back_in_sync_ms)),
        ("time to sync after the first fault", optional(report.back_in_sync_since_fault_ms)),
        ("confirms/s before the first fault", rates.before.to_string()),
        ("confirms/s during catch-up", rates.catching_up.map_or_else(|| "-".to_owned(), |rate| rate.to_string())),
        ("confirms/s after recovery", rates.after.to_string()),
        ("peak memory of a node", report.most_memory.map_or_else(|| "-".to_owned(), output::bytes)),
    ];
    let led = &report.roles.leader;
    let leads = report.leader.as_deref().unwrap_or("none");
    output::table(
        [&format!("{}: leader {led} before, {leads} after", report.drill), ""],
        rows.map(|(name, value)| [name.to_owned(), value]),
    )?;
    if !report.nodes.is_empty() {
        let rows =
            report.nodes.iter().map(|node| [node.name.clone(), node.replicas.to_string(), node.leaders.to_string()]);
        output::table(["node", "replicas", "leaders"], rows)?;
    }
    for takeover in &report.takeovers {
        output::say(&takeover.says)?;
    }
    for failure in &report.failures {
        output::say(&format!("failed: {failure}"))?;
    }
    if report.passed { output::say("passed") } else { Ok(()) }
}

/// Shows a row per drill, with median and worst of its runs.
pub(super) fn summary(drills: &[Repeated]) -> Result<(), CliError> {
    let figure = |figure: Option<Spread>| {
        figure.map_or_else(|| "-".to_owned(), |figure| format!("{} / {}", figure.median, figure.worst))
    };
    let rows = drills.iter().map(|drill| {
        let outcome = match (&drill.skipped, drill.passed) {
            (Some(_), _) => "skipped",
            (None, true) => "passed",
            (None, false) => "failed",
        };
        [
            drill.drill.clone(),
            outcome.to_owned(),
            drill.runs.len().to_string(),
            drill.sum(|run| run.confirmed).to_string(),
            drill.sum(|run| run.lost).to_string(),
            drill.sum(|run| run.lost_as_told).to_string(),
            drill.sum(|run| run.duplicated).to_string(),
            drill.sum(|run| run.out_of_order).to_string(),
            figure(drill.confirm_gap_ms),
            figure(drill.delivery_gap_ms),
            figure(drill.redundancy_ms),
        ]
    });
    output::say("median / worst of the runs, in milliseconds:")?;
    let header = [
        "drill",
        "outcome",
        "runs",
        "confirmed",
        "lost",
        "allowed loss",
        "duplicated",
        "out of order",
        "confirm gap",
        "delivery gap",
        "time to sync",
    ];
    output::table(header, rows)
}

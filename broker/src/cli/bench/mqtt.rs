//! The measurements that only MQTT has: fan-out, and idle connections.

use std::process::ExitCode;

use warren_load::{FanOut, Fleet, FleetPlan, FleetReport};
use warren_types::plural;

use super::{Args, runtime};
use crate::cli::{CliError, output};

/// Fails if a message was out of order. QoS 0 permits drops.
pub(super) fn fan_out(args: &Args, subscribers: u32) -> Result<ExitCode, CliError> {
    let run = rand::random();
    let plan = FanOut {
        uris: args.uri.clone(),
        topic: format!("{}-{run:08x}", args.queue_prefix),
        subscribers: subscribers as usize,
        size: args.size,
        window: args.window as u64,
        warm_up: args.warm_up.get(),
        measured: args.duration.get(),
        timeout: args.patience.get(),
    };
    let report = runtime()?.block_on(plan.run(run))?;
    output::show(&report, |report| {
        let latency = report.end_to_end_latency;
        output::say(&format!(
            "published {} at {:.0} per second, delivered {} at {:.0} per second\n\
             latency p50 {:.2} ms, p99 {:.2} ms; dropped {}, out of order {}",
            report.published,
            report.publish_rate,
            report.delivered,
            report.deliver_rate,
            latency.p50,
            latency.p99,
            report.dropped,
            report.out_of_order
        ))
    })?;
    Ok(if report.out_of_order == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reports when all clients are connected, and again when they have reconnected. Fails after a timeout.
pub(super) fn idle(args: &Args, clients: u32) -> Result<ExitCode, CliError> {
    let clients = clients as usize;
    let plan = FleetPlan { uris: args.uri.clone(), clients, concurrency: args.window, timeout: args.patience.get() };
    runtime()?.block_on(async {
        let (mut fleet, mut report) = Fleet::connect(plan).await?;
        show(&report)?;
        if report.connected == clients
            && let Some(again) = fleet.reconnect_within(args.duration.get()).await
        {
            show(&again)?;
            report = again;
        }
        Ok(if report.connected == clients { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    })
}

fn show(report: &FleetReport) -> Result<(), CliError> {
    output::show(report, |report| {
        let cause = report.last_error.as_ref().map(|error| format!(" ({error})")).unwrap_or_default();
        output::say(&format!(
            "{} connected after {:.2} s; lost {}, failed attempts {}{cause}",
            plural(report.connected, "client"),
            report.seconds,
            report.lost,
            report.failed
        ))
    })
}

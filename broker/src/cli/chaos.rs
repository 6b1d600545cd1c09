//! `warren drill chaos`: runs random schedules of faults and operations on temporary nodes.

use std::path::PathBuf;
use std::process::ExitCode;

use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use warren_config::{Period, Size};
use warren_drill::chaos::{Chaos, Outcome, Schedule, Topology, Workload};
use warren_local_cluster::{Interrupts, process};

use super::{CliError, output};

/// Which schedules, on which build.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The first seed. [default: a random one]
    #[arg(long, value_name = "N")]
    seed: Option<u32>,
    /// The number of consecutive seeds to run; 0 runs until one fails.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seeds: u32,
    /// The number of faults and operations per seed.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(..=10_000))]
    steps: u32,
    /// One of three-nodes, five-nodes, witness, primary-backup, sites and standby, or single-node for disasters.
    /// [default: chosen by the seed]
    #[arg(long, value_name = "NAME", value_parser = named::<Topology>)]
    topology: Option<Topology>,
    /// Any of queues, idle, large, features, limits, stomp, amqp10, stream, kafka, mqtt and archive, which adds a bucket
    /// and its faults. [default: chosen by the seed]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = named::<Workload>)]
    workloads: Vec<Workload>,
    /// Instead of random steps, inject each partial failure into each role.
    #[arg(long, requires = "topology", conflicts_with_all = ["seeds", "steps", "replay", "upgrade_from"])]
    partial_failures: bool,
    /// Inject faults that lose messages, and compare restores from a bucket with the queues' past contents.
    #[arg(long, conflicts_with_all = ["workloads", "partial_failures", "replay", "upgrade_from"])]
    disasters: bool,
    /// Run the schedule in this file.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "seeds", "steps", "topology", "workloads"])]
    replay: Option<PathBuf>,
    /// Print the first schedule without running it.
    #[arg(long)]
    dry_run: bool,
    /// The build of Warren that the nodes run. [default: this one]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Start the nodes with this earlier release, and upgrade them during the run.
    #[arg(long, value_name = "FILE")]
    upgrade_from: Option<PathBuf>,
    /// The maximum number of further runs to shorten a failing schedule.
    #[arg(long, value_name = "N", default_value_t = 8)]
    shrink: usize,
    /// The resident memory that no node may exceed. Runs with --upgrade-from have no limit.
    #[arg(long, value_name = "SIZE", default_value = "512MiB", conflicts_with = "upgrade_from")]
    memory_limit: Size,
    /// Timeout for the cluster to recover.
    #[arg(long, value_name = "TIME", default_value = "90s")]
    patience: Period,
}

fn named<T: DeserializeOwned>(name: &str) -> Result<T, Error> {
    T::deserialize(StrDeserializer::new(name))
}

impl Args {
    fn schedules(&self) -> Result<Box<dyn Iterator<Item = Schedule> + '_>, CliError> {
        if let Some(file) = &self.replay {
            let text = std::fs::read_to_string(file).map_err(CliError::file("read", file))?;
            return Ok(Box::new(std::iter::once(Schedule::parse(&text)?)));
        }
        let first = self.seed.unwrap_or_else(Schedule::random_seed);
        let upgrades = self.upgrade_from.is_some();
        let generate = move |nth| {
            let seed = first.wrapping_add(nth);
            if self.disasters {
                return Schedule::generate_disasters(seed, self.steps as usize, self.topology);
            }
            Schedule::generate(seed, self.steps as usize, self.topology, &self.workloads, upgrades)
        };
        generate(0).checked()?;
        if self.partial_failures {
            return Ok(Box::new(std::iter::once(generate(0).with_all_partial_failures()?)));
        }
        Ok(Box::new((0..if self.seeds == 0 { u32::MAX } else { self.seeds }).map(generate)))
    }
}

/// Runs the schedules until one fails.
pub(super) fn run(args: &Args) -> Result<ExitCode, CliError> {
    let mut schedules = args.schedules()?;
    if args.dry_run {
        output::show(schedules.next(), |schedule| schedule.map_or(Ok(()), |it| output::say(it.to_toml().trim_end())))?;
        return Ok(ExitCode::SUCCESS);
    }
    let find = |path: &PathBuf| path.canonicalize().map_err(CliError::file("find", path));
    let runtime = super::drill::runtime()?;
    let chaos = Chaos {
        program: args.binary.as_ref().map_or_else(|| Ok(process::program()?), find)?,
        upgrade_from: args.upgrade_from.as_ref().map(find).transpose()?,
        timeout: args.patience.get(),
        shrink_runs: args.shrink,
        memory_limit: args.upgrade_from.is_none().then(|| args.memory_limit.get()),
        runtime: runtime.handle().clone(),
        interrupts: Interrupts::watch().map_err(CliError::signals)?,
        say: output::complain,
    };
    let mut outcomes: Vec<Outcome> = Vec::new();
    for schedule in schedules {
        output::complain(&format!("seed {}: {}", schedule.seed, schedule.topology));
        let outcome = chaos.run(&schedule)?;
        for (what, why) in &outcome.skipped {
            super::drill::report_skipped(&format!("{what} in chaos seed {}", outcome.seed), why);
        }
        if !output::is_for_programs() {
            show(&outcome)?;
        }
        let has_failed = outcome.failure.is_some();
        outcomes.push(outcome);
        if has_failed {
            break;
        }
    }
    output::show(&outcomes, |_| Ok(()))?;
    Ok(if outcomes.iter().all(|it| it.failure.is_none()) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn show(outcome: &Outcome) -> Result<(), CliError> {
    let Outcome { seed, topology, steps, confirmed, seconds, failure, schedule, skipped, .. } = outcome;
    let result = match failure {
        Some(failure) => format!("failed: {failure}"),
        None if skipped.is_empty() => "passed".to_owned(),
        None => format!("passed, but skipped {}", skipped.keys().cloned().collect::<Vec<_>>().join(", ")),
    };
    output::say(&format!("seed {seed}, {topology}: {steps} steps, {confirmed} confirms, {seconds} s: {result}"))?;
    let replay =
        |file: &PathBuf| output::say(&format!("replay it with: warren drill chaos --replay {}", file.display()));
    schedule.as_ref().map_or(Ok(()), replay)
}

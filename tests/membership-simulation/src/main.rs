//! Runs three or five real memberships, with Raft, gossip, leases, probes and the controller, in one thread and in virtual
//! time. docs/internals/PROOF.md describes what is real, what is modelled, and what is checked.
//!
//! - `history.rs`, `generator.rs`: the input of a run, and how a seed draws it
//! - `world.rs`: the main loop and the faults
//! - `safety.rs`, `progress.rs`: the checks
//! - `machine.rs`, `disk.rs`, `kernel/`: the simulated machines and their network
//! - `node.rs`, `links.rs`, `queues.rs`, `clients.rs`: a process, and the models of the parts that are not membership
//! - `runner.rs`, `log.rs`: the processes of the runs, and their output

mod clients;
mod disk;
mod generator;
mod history;
mod kernel;
mod links;
mod log;
mod machine;
mod node;
mod progress;
mod queues;
mod runner;
mod safety;
mod world;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use clap::Parser;

use crate::history::History;
use crate::runner::Report;
use crate::world::World;

/// Simulates the membership of a cluster under faults.
#[derive(Debug, Parser)]
struct Options {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// The number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Starts no further seed after this many minutes.
    #[arg(long)]
    minutes: Option<u64>,
    /// The number of seeds that run at the same time.
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Runs only this seed. If it passes, a second run must have the same packets and the same log.
    #[arg(long, group = "single")]
    seed: Option<u64>,
    /// Runs only the histories in these files.
    #[arg(long, group = "single", num_args = 1..)]
    history: Vec<PathBuf>,
    /// Prints the nodes' log of a single run. RUST_LOG selects its lines.
    #[arg(long, requires = "single")]
    log: bool,
    /// Prints the history in the form that `--history` reads, instead of running it.
    #[arg(long, requires = "single")]
    print: bool,
    /// Prints a failing history without the steps that it does not need.
    #[arg(long, requires = "single")]
    shrink: bool,
    /// Runs the history on the standard input in this process, with its data in this directory.
    #[arg(long, group = "single", hide = true)]
    child: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    let options = Options::parse();
    if let Some(directory) = &options.child {
        return simulate(directory, options.log);
    }
    if let Some(seed) = options.seed {
        return replay(&format!("seed {seed}"), generator::generate(seed), &options);
    }
    if options.history.is_empty() {
        let limit = options.minutes.map_or(Duration::MAX, Duration::from_mins);
        return runner::run_seeds(options.first..options.first.saturating_add(options.seeds), limit, options.jobs);
    }
    for path in &options.history {
        let name = path.display().to_string();
        let history = warren_history::from_text(&std::fs::read_to_string(path)?);
        replay(&name, history.map_err(|error| anyhow!("{name}: {error}"))?, &options)?;
    }
    Ok(())
}

fn replay(name: &str, history: History, options: &Options) -> anyhow::Result<()> {
    if options.print {
        print!("{}", warren_history::to_text(&history));
        return Ok(());
    }
    let report = runner::run(&history, options.log)?;
    // A run of many seeds also fails for a seed that does not repeat, and the seed's replay must reproduce that.
    if options.seed.is_some() && report.failure.is_none() {
        eprintln!("{name} runs a second time");
        let second = runner::run(&history, options.log)?;
        ensure!(second == report, "{name} has failed: a second run has other packets or another log");
    }
    let Report { failure, simulated, changes, .. } = report;
    let Some(failure) = failure else {
        println!("{name} has passed: {} simulated seconds with {changes} changes", simulated.as_secs());
        return Ok(());
    };
    if options.shrink {
        print!("{}", warren_history::to_text(&runner::shrink(history)));
    }
    bail!("{name} has failed: {failure}")
}

fn simulate(directory: &Path, prints_log: bool) -> anyhow::Result<()> {
    let history =
        warren_history::from_text(&std::io::read_to_string(std::io::stdin())?).map_err(|error| anyhow!(error))?;
    // Tokio would catch the panic of a task, but a real node ends with it.
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        std::process::abort();
    }));
    warren_membership::clock::simulate(kernel::thread::moment);
    kernel::thread::set_clock(Duration::ZERO);
    let mut world = World::new(history, directory);
    log::start(prints_log);
    let result = world.run();
    let simulated = kernel::with(|kernel| kernel.now);
    let report = Report {
        failure: result.err().map(|error| format!("{error:#} (at {:.3} s)", simulated.as_secs_f64())),
        simulated,
        changes: world.safety.changes,
        digests: [kernel::with(|kernel| kernel.traffic_digest()), log::digest()],
    };
    println!("{}", serde_json::to_string(&report)?);
    // RocksDB aborts a process that exits while a database is open.
    world.end()
}

//! Runs histories, each in a process of its own, because Tokio and the product have state per process.

use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::generator::generate;
use crate::history::History;

/// Each seed of this many runs twice, to show that it repeats.
const REPEAT_EVERY: u64 = 10;

/// The result of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) failure: Option<String>,
    pub(crate) simulated: Duration,
    /// The acknowledged changes of the catalog.
    pub(crate) changes: u64,
    /// Hashes of all packets, and of the log.
    pub(crate) digests: [u64; 2],
}

/// A directory for the data of one run, which is removed afterwards.
struct Directory(PathBuf);

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs a history in a child process, which prints the nodes' log if `prints_log` is set.
pub(crate) fn run(history: &History, prints_log: bool) -> anyhow::Result<Report> {
    let name = format!("warren-membership-{}-{:?}", std::process::id(), std::thread::current().id());
    let directory = Directory(std::env::temp_dir().join(name));
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("--child").arg(&directory.0).args(prints_log.then_some("--log"));
    command.env(warren_membership::invariant_checks::VARIABLE, "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(if prints_log {
        Stdio::inherit()
    } else {
        Stdio::piped()
    });
    let mut child = command.spawn()?;
    child.stdin.take().context("the child has no input")?.write_all(warren_history::to_text(history).as_bytes())?;
    let output = child.wait_with_output()?;
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
        let failure = format!("the run has ended with {}: {}", output.status, String::from_utf8_lossy(&output.stderr));
        Report { failure: Some(failure), ..Report::default() }
    }))
}

/// Removes the steps and settings that a failing history does not need.
pub(crate) fn shrink(history: History) -> History {
    warren_history::shrink(history, |smaller| run(&smaller, false).ok()?.failure.map(|_| smaller))
}

#[derive(Default)]
struct Totals {
    runs: u64,
    failures: u64,
    simulated: Duration,
    real: Duration,
    changes: u64,
}

fn run_seed(seed: u64, totals: &Mutex<Totals>) -> anyhow::Result<()> {
    let history = generate(seed);
    let started = Instant::now();
    let report = run(&history, false)?;
    let real = started.elapsed();
    let mut failure = report.failure.clone();
    if failure.is_none() && seed.is_multiple_of(REPEAT_EVERY) && run(&history, false)? != report {
        failure = Some("a second run has other packets or another log".to_owned());
    }
    if let Some(failure) = &failure {
        println!(
            "seed {seed} has failed: {failure}\n  replay: make membership-simulation OPTIONS='--seed {seed} --log'"
        );
    }
    let mut totals = totals.lock();
    totals.runs += 1;
    totals.failures += u64::from(failure.is_some());
    totals.simulated += report.simulated;
    totals.real += real;
    totals.changes += report.changes;
    Ok(())
}

/// Runs these seeds on `jobs` threads. It starts no further one after `limit`.
///
/// # Errors
/// A seed has failed.
pub(crate) fn run_seeds(seeds: Range<u64>, limit: Duration, jobs: usize) -> anyhow::Result<()> {
    let started = Instant::now();
    let first = seeds.start;
    let seeds = Mutex::new(seeds.take_while(|_| started.elapsed() < limit));
    let totals = Mutex::default();
    let next_seed = || seeds.lock().next();
    std::thread::scope(|threads| {
        let work = || std::iter::from_fn(next_seed).try_for_each(|seed| run_seed(seed, &totals));
        let workers: Vec<_> = (0..jobs).map(|_| threads.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().ok().context("a thread has panicked")?)
    })?;
    let Totals { runs, failures, simulated, real, changes } = totals.into_inner();
    let speed = simulated.as_secs_f64() / real.as_secs_f64();
    let minutes = simulated.as_secs() / 60;
    println!(
        "{runs} seeds from {first} on: {minutes} simulated minutes with {changes} changes, at {speed:.0} times real time"
    );
    ensure!(failures == 0, "{failures} seeds have failed");
    Ok(())
}

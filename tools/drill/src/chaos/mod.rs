//! The chaos drill: random faults and operations on real processes, with clients of all protocols.
//!
//! - `schedule`: what a seed generates; `topology`: the clusters and their policies
//! - `run`: executes a schedule, with `faults`, `fork`, `partial` and `operations` on a `site`; `relay`: the network between sites
//! - `scenarios`: sequences of faults that test the automatic remedies; `placement`: checks copies and leaders
//! - `archive`: the bucket, its faults, and the restore to a random time
//! - `disasters`: runs whose faults lose messages, with exact restores
//! - `goals`: the effects that operations must have
//! - `workload`: the clients; `ledger`: checks what they saw; `verify`: compares replicas; `checks`: all other checks

mod archive;
mod checks;
mod disasters;
mod faults;
mod fork;
mod goals;
mod ledger;
mod operations;
mod partial;
mod placement;
mod relay;
mod run;
mod scenarios;
mod schedule;
mod site;
mod topology;
mod verify;
mod waiting;
mod workload;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::Serialize;
use tokio::runtime::Handle;
use warren_local_cluster::Interrupts;

use self::run::Run;
pub use self::schedule::Schedule;
pub use self::topology::Topology;
pub use self::workload::Workload;
use crate::{Cluster, DrillError, Evidence, FaultError};

/// How schedules are executed.
#[derive(Clone, Debug)]
pub struct Chaos {
    /// The build under test.
    pub program: PathBuf,
    /// An earlier release that the nodes run until they are upgraded.
    pub upgrade_from: Option<PathBuf>,
    /// How long the cluster may take to recover once the faults have ended.
    pub timeout: Duration,
    /// The maximum number of runs to shorten a failing schedule.
    pub shrink_runs: usize,
    /// The resident memory in bytes that no node may exceed. Nodes get the watermark that this limit implies.
    pub memory_limit: Option<u64>,
    /// The runtime of the clients.
    pub runtime: Handle,
    /// Ends a run early.
    pub interrupts: Interrupts,
    /// Receives the progress.
    pub say: fn(&str),
}

/// The result of one schedule.
#[derive(Debug, Serialize)]
pub struct Outcome {
    /// The schedule's seed.
    pub seed: u32,
    /// The schedule's topology.
    pub topology: Topology,
    /// The number of faults and operations that applied.
    pub steps: usize,
    /// The observed effects of the faults, repairs and operations, site by site.
    pub evidence: Vec<Evidence>,
    /// The faults and checks that could not run, with the reasons.
    pub skipped: BTreeMap<String, String>,
    /// The number of confirmed messages.
    pub confirmed: usize,
    /// The duration of the run, without shortening.
    pub seconds: u64,
    /// The broken guarantee, if the run failed.
    pub failure: Option<String>,
    /// The file with the shortened schedule, if the run failed.
    pub schedule: Option<PathBuf>,
}

impl Chaos {
    /// Executes a schedule on temporary nodes. After a failure, their files are kept.
    ///
    /// # Errors
    /// The nodes cannot be set up, or the user interrupts.
    pub fn run(&self, schedule: &Schedule) -> Result<Outcome, DrillError> {
        let begin = Instant::now();
        let mut run = Run::new(self, schedule)?;
        let failure = failure_of(&mut run)?;
        let mut outcome = Outcome {
            seed: schedule.seed,
            topology: schedule.topology,
            steps: run.applied,
            evidence: run.sites.iter().flat_map(|site| site.evidence.clone()).collect(),
            skipped: run.skipped.clone(),
            confirmed: run.confirmed(),
            seconds: begin.elapsed().as_secs(),
            failure,
            schedule: None,
        };
        let Some(failure) = &outcome.failure else { return Ok(outcome) };
        run.sites.iter().flat_map(site::Site::log_tails).for_each(|tail| (self.say)(&tail));
        (self.say)(&format!("failed: {failure}"));
        run.sites.iter_mut().for_each(|site| site.local.keep());
        run.archive.iter_mut().for_each(|archive| archive.keep(self.say));
        let path = run.sites[0].directory().join("schedule.toml");
        let mut executed = schedule.clone();
        executed.step.truncate(run.executed);
        drop(run);
        let save = |schedule: &Schedule| std::fs::write(&path, schedule.to_toml()).map_err(FaultError::file(&path));
        save(&executed)?;
        executed.shorten(self.shrink_runs, |shorter| {
            (self.say)(&format!("trying {} steps", shorter.step.len()));
            let fails = failure_of(&mut Run::new(self, shorter)?)?.is_some();
            if fails {
                save(shorter)?;
            }
            Ok::<_, DrillError>(fails)
        })?;
        outcome.schedule = Some(path);
        Ok(outcome)
    }
}

/// Executes a run. A step that cannot be carried out fails it too, such as a stop that does not end.
fn failure_of(run: &mut Run<'_>) -> Result<Option<String>, DrillError> {
    match run.execute() {
        Ok(()) => Ok(None),
        Err(error) if error.is_interrupt() => Err(DrillError::Interrupted),
        Err(error) => {
            // A panic is often the cause of a timeout.
            let mut failure = run.sites.iter().flat_map(|site| site.local.bugs()).collect::<Vec<_>>();
            let error = error.to_string();
            if !failure.contains(&error) {
                failure.push(error);
            }
            Ok(Some(failure.join("; ")))
        }
    }
}

//! A process that is killed and started again.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::anyhow;

/// How long a process that ended by itself stays down: what it needs may be down, too.
const REST: Duration = Duration::from_millis(200);

/// A process of the drill. Dropping it kills it.
pub struct Part {
    /// What it is, for the report.
    pub kind: &'static str,
    program: Command,
    log: PathBuf,
    child: Option<Child>,
    rests_until: Instant,
}

impl Part {
    /// A process that does not run yet. What it says is added to the log.
    #[must_use]
    pub fn new(kind: &'static str, program: Command, log: PathBuf) -> Self {
        Self { kind, program, log, child: None, rests_until: Instant::now() }
    }

    /// Whether it runs.
    pub fn is_running(&mut self) -> bool {
        let is_over = self.child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None)));
        if is_over {
            self.child = None;
            self.rests_until = Instant::now() + REST;
        }
        self.child.is_some()
    }

    /// Starts it if it does not run and has rested.
    ///
    /// # Errors
    /// The program or its log.
    pub fn keep_running(&mut self) -> anyhow::Result<()> {
        if self.is_running() || Instant::now() < self.rests_until {
            return Ok(());
        }
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.and_then(|log| Ok((log.try_clone()?, log)));
        let (log, errors) = log.map_err(|error| anyhow!("{}: {error}", self.log.display()))?;
        let started = self.program.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        self.child = Some(started.map_err(|error| anyhow!("cannot run {:?}: {error}", self.program))?);
        Ok(())
    }

    /// Kills it with `kill -9`. It stays down for that long.
    pub fn kill(&mut self, rest: Duration) {
        if let Some(mut child) = self.child.take() {
            // Both fail only if it has ended.
            let _ = child.kill();
            let _ = child.wait();
        }
        self.rests_until = Instant::now() + rest;
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        self.kill(REST);
    }
}

//! A child process that can be killed and restarted.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::anyhow;

/// The delay before a crashed process restarts. Its dependencies may be down too.
const RESTART_DELAY: Duration = Duration::from_millis(200);

/// A process of the drill. Dropping it kills it.
pub struct Process {
    /// The label in the report.
    pub kind: &'static str,
    program: Command,
    log: PathBuf,
    child: Option<Child>,
    restart_at: Instant,
}

impl Process {
    /// Defines a process without starting it. Its output is appended to `log`.
    #[must_use]
    pub fn new(kind: &'static str, program: Command, log: PathBuf) -> Self {
        Self { kind, program, log, child: None, restart_at: Instant::now() }
    }

    /// Whether the process is running.
    pub fn is_running(&mut self) -> bool {
        let has_exited = self.child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None)));
        if has_exited {
            self.child = None;
            self.restart_at = Instant::now() + RESTART_DELAY;
        }
        self.child.is_some()
    }

    /// Starts the process if it is down and its restart delay has passed.
    ///
    /// # Errors
    /// The log cannot be opened, or the program cannot be run.
    pub fn keep_running(&mut self) -> anyhow::Result<()> {
        if self.is_running() || Instant::now() < self.restart_at {
            return Ok(());
        }
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.and_then(|log| Ok((log.try_clone()?, log)));
        let (log, errors) = log.map_err(|error| anyhow!("{}: {error}", self.log.display()))?;
        let started = self.program.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        self.child = Some(started.map_err(|error| anyhow!("cannot run {:?}: {error}", self.program))?);
        Ok(())
    }

    /// Sends SIGKILL, and delays the restart by `downtime`.
    pub fn kill(&mut self, downtime: Duration) {
        if let Some(mut child) = self.child.take() {
            // Both calls fail only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
        self.restart_at = Instant::now() + downtime;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill(RESTART_DELAY);
    }
}

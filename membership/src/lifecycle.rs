//! When this process started, and whether it is on its way out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The stage of this process. Stopping and resigning are both final.
pub(crate) struct Lifecycle {
    started: Instant,
    is_stopping: watch::Sender<bool>,
    is_resigning: AtomicBool,
}

impl Lifecycle {
    /// The lifecycle of a process that starts now.
    pub(crate) fn start() -> Self {
        Self { started: Instant::now(), is_stopping: watch::Sender::new(false), is_resigning: AtomicBool::new(false) }
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    pub(crate) fn begin_stopping(&self) {
        self.is_stopping.send_replace(true);
    }

    /// Whether this process was asked to stop.
    pub(crate) fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    pub(crate) fn begin_resigning(&self) {
        self.is_resigning.store(true, Ordering::Relaxed);
    }

    /// Whether this process runs only in order to leave its cluster.
    pub(crate) fn is_resigning(&self) -> bool {
        self.is_resigning.load(Ordering::Relaxed)
    }
}

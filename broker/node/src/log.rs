//! Feeds the exchange `amq.rabbitmq.log`. The logger puts its lines into a [`LogTap`]; the node
//! publishes them from there while it has a reader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::mpsc;
use warren_broker::monitoring::events::Events;
use warren_config::Level;
use warren_membership::clock;

/// The maximum number of buffered lines. Further ones are dropped.
const WAITING: usize = 4096;
/// How often to check whether the log has a reader.
const LOOK: Duration = Duration::from_millis(250);

/// Changes the process's logger while it runs.
pub trait LogControl: std::fmt::Debug + Send + Sync {
    /// Sets the level of all outputs, for the modules that have no level of their own.
    ///
    /// # Errors
    /// The logger no longer exists.
    fn set_level(&self, level: Level) -> std::io::Result<()>;

    /// Makes the next line go to a new log file, if another program has moved the file.
    fn reopen(&self);
}

/// The end that the logger puts lines into.
#[derive(Clone, Debug)]
pub struct LogTap {
    to: mpsc::Sender<(&'static str, String)>,
    is_open: Arc<AtomicBool>,
}

/// The end that the node takes lines out of.
#[derive(Debug)]
pub struct LogLines {
    pub(super) control: Arc<dyn LogControl>,
    lines: mpsc::Receiver<(&'static str, String)>,
    is_open: Arc<AtomicBool>,
}

impl LogTap {
    /// Both ends of a new tap, which is closed until the node opens it.
    #[must_use]
    pub fn new(control: Arc<dyn LogControl>) -> (Self, LogLines) {
        let (to, lines) = mpsc::channel(WAITING);
        let is_open = Arc::<AtomicBool>::default();
        (Self { to, is_open: Arc::clone(&is_open) }, LogLines { control, lines, is_open })
    }

    /// Adds a line if the log has a reader. `level` is `info`, `warning` or `error`.
    pub fn put(&self, level: &'static str, line: impl FnOnce() -> String) {
        if self.is_open.load(Relaxed) {
            // If there is no room, the line is missing only here; the log itself has it.
            let _ = self.to.try_send((level, line()));
        }
    }
}

/// Publishes the lines to the queues that are bound to the exchange.
pub(super) async fn publish(mut log: LogLines, events: Arc<Events>, node: String) {
    let mut looks = clock::ticks(LOOK);
    loop {
        tokio::select! {
            _ = looks.tick() => log.is_open.store(events.has_log_subscribers(), Relaxed),
            Some((level, line)) = log.lines.recv() => events.log(&node, level, line),
        }
    }
}

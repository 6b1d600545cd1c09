//! Handles the panic of a [supervised](warren_tasks) task: records an incident, and restarts the node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{error, warn};
use warren_broker::monitoring::incidents::{IncidentKind, Incidents};
use warren_broker::process::restart;
use warren_tasks::Panic;

/// The variable that passes [`Restarts`] to the re-executed program, as JSON. Unlike a file, it needs no working disk.
const RESTARTS: &str = "WARREN_PANIC_RESTARTS";
/// A panic that comes this long after the last restart starts a new series.
const SERIES_GAP: Duration = Duration::from_secs(600);
/// The number of restarts in a series that are immediate, and that a [`DISPENSABLE`] task can cause.
const IMMEDIATE_RESTARTS: u32 = 3;
/// The longest pause before the node restarts.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// How long a restart waits for the incident to be stored.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// The tasks without which queues stay safe and available. The cause of their panic may be a message or a definition that
/// reaches every node, so endless restarts would turn the loss of one feature into the loss of the cluster.
const DISPENSABLE: &[&str] = &[
    "archive-alarm",
    "archiver",
    "balancer",
    "bucket-reader",
    "event-publisher",
    "kafka-coordinator",
    "kafka-group",
    "kafka-index",
    "lag-alarm",
    "link",
    "links",
    "log-gzip",
    "log-publisher",
    "metrics",
    "mover",
    "mqtt-follower",
    "mqtt-state",
    "mqtt-sweeper",
    "policy-file",
    "prepared",
    "prepared-coordinator",
    "restore-points",
    "scrubber",
    "standby",
];

/// A series of restarts after panics.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Restarts {
    count: u32,
    last: Option<SystemTime>,
}

impl Restarts {
    fn since_last(self, now: SystemTime) -> Duration {
        self.last.map_or(Duration::MAX, |last| now.duration_since(last).unwrap_or_default())
    }

    /// The series with one more restart.
    fn next(self, now: SystemTime) -> Self {
        let earlier = if self.since_last(now) < SERIES_GAP { self.count } else { 0 };
        Self { count: earlier.saturating_add(1), last: Some(now) }
    }

    /// The remainder of the pause after the last restart.
    fn pause(self, now: SystemTime) -> Duration {
        let Some(doublings) = self.count.checked_sub(IMMEDIATE_RESTARTS + 1) else { return Duration::ZERO };
        let pause = Duration::from_secs(2_u64.saturating_pow(doublings)).min(MAX_PAUSE);
        pause.saturating_sub(self.since_last(now))
    }
}

/// The part of the node's life that decides the consequence of a panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The node restarts.
    Running,
    /// The process exits, because a restart would undo the operator's request.
    Stopping,
    /// The panic is only printed. The node has stopped serving clients, and a task may panic just because its runtime is gone.
    Ended,
}

/// Handles panics until it is dropped.
pub(super) struct Supervisor {
    data: PathBuf,
    incidents: OnceLock<Incidents>,
    restarts: Restarts,
    phase: Mutex<Phase>,
    /// The tasks that have panicked without a restart.
    abandoned: Mutex<BTreeSet<&'static str>>,
}

impl Supervisor {
    /// Starts to supervise the process, whose data directory is `data`.
    pub(super) fn install(data: &Path) -> Arc<Self> {
        let restarts = std::env::var(RESTARTS).ok().and_then(|text| serde_json::from_str(&text).ok());
        let supervisor = Arc::new(Self {
            data: data.to_owned(),
            incidents: OnceLock::new(),
            restarts: restarts.unwrap_or_default(),
            phase: Mutex::new(Phase::Running),
            abandoned: Mutex::default(),
        });
        let installed = Arc::downgrade(&supervisor);
        warren_tasks::on_panic(move |panic| {
            if let Some(supervisor) = installed.upgrade() {
                supervisor.handle(&panic);
            }
        });
        supervisor
    }

    /// Delays the start after repeated panics. The ports are closed meanwhile, so the other nodes take over.
    pub(super) async fn pause(&self) {
        let pause = self.restarts.pause(SystemTime::now());
        if !pause.is_zero() {
            warn!(restarts = self.restarts.count, ?pause, "delaying the start after repeated panics");
            tokio::time::sleep(pause).await;
        }
    }

    /// The node's incidents. They are loaded on first use, because the store's threads start before the node is assembled.
    pub(super) fn incidents(&self) -> &Incidents {
        self.incidents.get_or_init(|| Incidents::load(&self.data))
    }

    pub(super) fn enter(&self, phase: Phase) {
        *self.phase.lock() = phase;
    }

    /// Keeps an incident open for as long as the node runs without a task.
    pub(super) fn report_abandoned(&self) {
        let kind = IncidentKind::ViolatedInvariant;
        let tasks = Vec::from_iter(self.abandoned.lock().iter().copied()).join("`, `");
        if !tasks.is_empty() && !self.incidents().list().iter().any(|incident| incident.kind == kind) {
            let text = format_args!("the node runs without `{tasks}` after repeated panics: restart it");
            self.incidents().report(kind, None, text);
        }
    }

    fn handle(self: &Arc<Self>, panic: &Panic) {
        let phase = *self.phase.lock();
        if phase == Phase::Ended {
            return;
        }
        let is_stopping = phase == Phase::Stopping || restart::is_stop_requested();
        let restarts = self.restarts.next(SystemTime::now());
        if DISPENSABLE.contains(&panic.task) && (is_stopping || restarts.count > IMMEDIATE_RESTARTS) {
            // The node continues, so its usual task stores the incident, and this thread need not wait for the disk.
            let text = format_args!("{panic}; the node continues without it");
            self.incidents().report(IncidentKind::ViolatedInvariant, None, text);
            self.abandoned.lock().insert(panic.task);
            return;
        }
        if is_stopping {
            self.record(format!("{panic}; exiting"));
        } else {
            self.record(format!("{panic}; restarting the node"));
            let error = restart::in_place_with(|program| {
                program.env(RESTARTS, serde_json::to_string(&restarts).unwrap_or_default());
            });
            self.record(format!("cannot restart the node after a panic: {error}; exiting"));
        }
        restart::abort()
    }

    /// Logs and stores an incident on another thread: this one may hold the log's lock, and the disk may have stalled.
    fn record(self: &Arc<Self>, text: String) {
        let (running, ended) = mpsc::channel::<()>();
        let supervisor = Arc::clone(self);
        // Without a thread, the printed panic is the only record.
        let _ = std::thread::Builder::new().spawn(move || {
            let incidents = supervisor.incidents();
            incidents.report(IncidentKind::ViolatedInvariant, None, text);
            if let Err(error) = incidents.save() {
                error!(%error, "cannot store the node's incidents");
            }
            drop(running);
        });
        let _ = ended.recv_timeout(RECORD_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_within_a_series_of_restarts() {
        let now = SystemTime::UNIX_EPOCH + SERIES_GAP;
        let mut restarts = Restarts::default();
        for seconds in [0, 0, 0, 1, 2, 4, 8, 16].into_iter().chain([30; 100]) {
            restarts = restarts.next(now);
            assert_eq!(restarts.pause(now), Duration::from_secs(seconds));
        }
        assert_eq!(restarts.pause(SystemTime::UNIX_EPOCH), MAX_PAUSE, "the clock was set back");
        assert_eq!(restarts.pause(now + MAX_PAUSE), Duration::ZERO, "a later `start_app` inherits the variable");
        assert_eq!(restarts.next(now + SERIES_GAP).count, 1);
    }
}

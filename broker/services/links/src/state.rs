//! A link's status: its state, message counts, rate, lag and last error.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use parking_lot::Mutex;

use super::position::Position;

/// Stands for an unknown value.
const UNKNOWN: u64 = u64::MAX;

/// The state of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Connecting.
    Starting,
    /// Moving messages.
    Running,
    /// A federated queue's link is paused, because no local consumer waits for messages.
    Idle,
    /// The target accepts nothing for now, for this reason.
    Blocked(String),
    /// The last run failed; it will connect again.
    Waiting,
    /// It is done, or failed and does not reconnect.
    Terminated,
}

impl Condition {
    /// The state in one word; RabbitMQ's word where it has one.
    #[must_use]
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Idle => "idle",
            Self::Blocked(_) => "blocked",
            Self::Waiting => "waiting",
            Self::Terminated => "terminated",
        }
    }
}

/// The state of a link's bindings at its upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Binding {
    /// The bindings are up to date, or the link needs none.
    #[default]
    Complete,
    /// They are being made.
    Pending,
    /// They exist, but cannot give the link all of its messages, for this reason.
    Partial(&'static str),
    /// The last attempt to make them failed.
    Failed,
}

/// A link's state, shared between the link and those who query it.
#[derive(Debug)]
pub struct LinkState {
    moved: AtomicU64,
    bytes: AtomicU64,
    refused: AtomicU64,
    unroutable: AtomicU64,
    unconfirmed: AtomicU64,
    ready: AtomicU64,
    /// The position at which to continue reading a stream.
    position: Mutex<Option<Position>>,
    status: Mutex<Status>,
}

#[derive(Debug)]
struct Status {
    condition: Condition,
    binding: Binding,
    buffer: Option<String>,
    since: SystemTime,
    last_error: Option<(String, SystemTime)>,
    /// How many messages had been moved when it occurred.
    moved_before: u64,
    failures: u64,
    /// When the rate was last measured, and how many had been moved by then.
    measured: (Instant, u64),
    rate: f64,
}

/// A link's state at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The link's state.
    pub condition: Condition,
    /// The name of its buffer at the upstream, once it has connected.
    pub buffer: Option<String>,
    /// When the state last changed.
    pub since: SystemTime,
    /// The last error, and when it occurred.
    pub last_error: Option<(String, SystemTime)>,
    /// How many runs failed.
    pub failures: u64,
    /// Messages that were moved to the target.
    pub moved: u64,
    /// The bytes of the message bodies received from the source.
    pub bytes: u64,
    /// Messages that the target refused; they stay in the source.
    pub refused: u64,
    /// Messages that the target dropped, because it routed them to no queue. `moved` includes them.
    pub unroutable: u64,
    /// Messages taken from the source that have not reached the target yet.
    pub unconfirmed: u64,
    /// Messages that the target does not have yet, if known.
    pub lag: Option<u64>,
    /// Messages per second, recently.
    pub rate: f64,
}

impl Default for LinkState {
    fn default() -> Self {
        Self {
            moved: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            unroutable: AtomicU64::new(0),
            unconfirmed: AtomicU64::new(0),
            ready: AtomicU64::new(UNKNOWN),
            position: Mutex::new(None),
            status: Mutex::new(Status {
                condition: Condition::Starting,
                binding: Binding::Complete,
                buffer: None,
                since: SystemTime::now(),
                last_error: None,
                moved_before: 0,
                failures: 0,
                measured: (Instant::now(), 0),
                rate: 0.0,
            }),
        }
    }
}

impl LinkState {
    /// Sets the link's condition.
    pub(super) fn set_condition(&self, condition: Condition) {
        let mut status = self.status.lock();
        if status.condition != condition {
            if matches!(condition, Condition::Starting | Condition::Waiting | Condition::Terminated) {
                // Nothing moves in these states, and `measure` is not called.
                status.rate = 0.0;
                status.measured = (Instant::now(), self.total());
            }
            status.condition = condition;
            status.since = SystemTime::now();
        }
    }

    /// Sets how many messages the source had ready when the link connected; `None` if the source
    /// does not answer.
    pub(super) fn found(&self, ready: Option<u64>) {
        self.ready.store(ready.unwrap_or(UNKNOWN), Ordering::Relaxed);
    }

    /// Records that a run failed.
    pub(super) fn failed(&self, error: String) {
        // The source returns unacknowledged messages to its queue.
        let returned = self.unconfirmed.swap(0, Ordering::Relaxed);
        let ready = self.ready.load(Ordering::Relaxed);
        self.ready.store(ready.saturating_add(returned), Ordering::Relaxed);
        self.note_error(error);
    }

    pub(super) fn found_buffer(&self, name: &str) {
        self.status.lock().buffer = Some(name.to_owned());
    }

    pub(super) fn bound(&self, binding: Binding) {
        self.status.lock().binding = binding;
    }

    pub(super) fn binding(&self) -> Binding {
        self.status.lock().binding
    }

    pub(super) fn failed_to_bind(&self, error: String) {
        self.bound(Binding::Failed);
        self.note_error(error);
    }

    /// Records a failure that the run survives.
    pub(super) fn note_error(&self, error: String) {
        let mut status = self.status.lock();
        status.failures += 1;
        status.last_error = Some((error, SystemTime::now()));
        status.moved_before = self.total();
    }

    /// Why the link moves nothing now: the target blocks it, or it has failed and moved nothing since.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let status = self.status.lock();
        if let Condition::Blocked(reason) = &status.condition {
            return Some(reason.clone());
        }
        let (error, _) = status.last_error.as_ref()?;
        (self.total() == status.moved_before).then(|| error.clone())
    }

    pub(super) fn moved(&self, messages: u64) {
        self.moved.fetch_add(messages, Ordering::Relaxed);
    }

    pub(super) fn reached(&self, position: Position) {
        *self.position.lock() = Some(position);
    }

    pub(super) fn position(&self) -> Option<Position> {
        *self.position.lock()
    }

    /// The offset at which the link continues reading its stream, once it has moved part of one.
    #[must_use]
    pub fn next(&self) -> Option<u64> {
        self.position().map(|position| position.next)
    }

    pub(super) fn add_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn refused(&self, messages: u64) {
        self.refused.fetch_add(messages, Ordering::Relaxed);
    }

    /// Returns the earlier count.
    pub(super) fn add_unroutable(&self, messages: u64) -> u64 {
        self.unroutable.fetch_add(messages, Ordering::Relaxed)
    }

    /// Takes a periodic measurement. Returns whether any message moved since the last one.
    pub(super) fn measure(&self, unconfirmed: u64, ready: Option<u64>) -> bool {
        self.unconfirmed.store(unconfirmed, Ordering::Relaxed);
        self.ready.store(ready.unwrap_or(UNKNOWN), Ordering::Relaxed);
        let moved = self.moved.load(Ordering::Relaxed);
        let mut status = self.status.lock();
        let (at, before) = status.measured;
        let seconds = at.elapsed().as_secs_f64();
        // A moving average over about three seconds.
        let weight = (seconds / 3.0).min(1.0);
        status.rate += weight * (moved.saturating_sub(before) as f64 / seconds.max(1e-3) - status.rate);
        if status.rate < 0.05 {
            status.rate = 0.0;
        }
        status.measured = (Instant::now(), moved);
        moved > before
    }

    /// Messages moved so far.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// The current state.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let status = self.status.lock();
        let ready = self.ready.load(Ordering::Relaxed);
        let unconfirmed = self.unconfirmed.load(Ordering::Relaxed);
        Snapshot {
            condition: status.condition.clone(),
            buffer: status.buffer.clone(),
            since: status.since,
            last_error: status.last_error.clone(),
            failures: status.failures,
            moved: self.moved.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            refused: self.refused.load(Ordering::Relaxed),
            unroutable: self.unroutable.load(Ordering::Relaxed),
            unconfirmed,
            lag: (ready != UNKNOWN).then(|| ready + unconfirmed),
            rate: status.rate,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_waiting_link_reports_its_lag_and_a_zero_rate() {
        let state = LinkState::default();
        state.found(Some(5));
        state.set_condition(Condition::Running);
        state.moved(100);
        std::thread::sleep(Duration::from_millis(50));
        assert!(state.measure(7, Some(10)) && state.snapshot().rate > 0.0);
        assert_eq!(state.snapshot().lag, Some(17));
        state.failed("gone".to_owned());
        state.set_condition(Condition::Waiting);
        let snapshot = state.snapshot();
        assert_eq!((snapshot.lag, snapshot.unconfirmed, snapshot.rate), (Some(17), 0, 0.0));
        state.found(None);
        assert_eq!(state.snapshot().lag, None);
    }

    #[test]
    fn an_error_is_reported_until_messages_move_again() {
        let state = LinkState::default();
        for _ in 0..2 {
            state.moved(1);
            assert_eq!(state.trouble(), None);
            state.failed("gone".to_owned());
            assert_eq!(state.trouble().as_deref(), Some("gone"));
        }
        state.moved(1);
        state.set_condition(Condition::Blocked("full".to_owned()));
        assert_eq!(state.trouble().as_deref(), Some("full"));
        state.set_condition(Condition::Running);
        assert_eq!(state.trouble(), None);
    }
}

//! The effect of resource alarms on one connection. As in RabbitMQ, an alarm blocks only connections that publish.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use warren_broker::alarm::LOW_ON_MEMORY;

/// How often to check whether a blocked client has disconnected.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A change that the client should be notified of, if its protocol can express it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlarmNotice {
    /// The connection is blocked for this reason.
    Blocked(Arc<str>),
    /// The connection is no longer blocked.
    Unblocked,
}

/// The publishes of a connection so far, which determine the alarms that block it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Publishes {
    None,
    /// Only a disk alarm blocks these.
    FreeingMemory,
    Any,
}

pub(super) struct Alarm {
    source: watch::Receiver<Option<Arc<str>>>,
    /// The value of `source` at the last [`Alarm::refresh`]. Reading `source` takes a lock.
    reason: Option<Arc<str>>,
    is_notified: bool,
    pub(super) publishes: Publishes,
    probe_at: Option<Instant>,
}

impl Alarm {
    pub(super) fn new(source: watch::Receiver<Option<Arc<str>>>) -> Self {
        let reason = source.borrow().clone();
        Self { source, reason, is_notified: false, publishes: Publishes::None, probe_at: None }
    }

    pub(super) fn refresh(&mut self) {
        self.reason.clone_from(&self.source.borrow());
    }

    /// Waits until an alarm is raised or cleared. Cancel safe.
    pub(super) async fn changed(&mut self) -> Result<(), watch::error::RecvError> {
        self.source.changed().await.map(|()| self.refresh())
    }

    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.reason.is_some()
    }

    #[inline]
    pub(super) fn blocks(&self) -> bool {
        self.reason.as_deref().is_some_and(|reason| match self.publishes {
            Publishes::None => false,
            Publishes::FreeingMemory => reason != LOW_ON_MEMORY,
            Publishes::Any => true,
        })
    }

    /// When to check a blocked client next. Other events do not postpone that.
    pub(super) fn next_probe(&mut self) -> Option<Instant> {
        self.probe_at = self.blocks().then(|| self.probe_at.unwrap_or_else(|| Instant::now() + PROBE_INTERVAL));
        self.probe_at
    }

    pub(super) fn on_probe(&mut self) {
        self.probe_at = None;
    }

    /// The connection's state, with RabbitMQ's names.
    pub(super) fn state(&self) -> &'static str {
        match (self.is_active(), self.blocks()) {
            (false, _) => "running",
            (true, false) => "blocking",
            (true, true) => "blocked",
        }
    }

    pub(super) fn take_notice(&mut self) -> Option<AlarmNotice> {
        let notice = match &self.reason {
            Some(reason) if self.blocks() && !self.is_notified => AlarmNotice::Blocked(Arc::clone(reason)),
            _ if self.is_notified && !self.blocks() => AlarmNotice::Unblocked,
            _ => return None,
        };
        self.is_notified = !self.is_notified;
        Some(notice)
    }
}

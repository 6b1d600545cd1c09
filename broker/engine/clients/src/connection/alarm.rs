//! The effect of resource alarms on one connection. As in RabbitMQ, an alarm blocks only connections that publish.

use std::sync::Arc;

use tokio::sync::watch;

/// A change that the client should be notified of, if its protocol can express it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlarmNotice {
    /// The connection is blocked for this reason.
    Blocked(Arc<str>),
    /// The connection is no longer blocked.
    Unblocked,
}

pub(super) struct Alarm {
    source: watch::Receiver<Option<Arc<str>>>,
    /// The value of `source` at the last [`Alarm::refresh`]. Reading `source` takes a lock.
    reason: Option<Arc<str>>,
    is_notified: bool,
    pub(super) is_publisher: bool,
}

impl Alarm {
    pub(super) fn new(source: watch::Receiver<Option<Arc<str>>>) -> Self {
        let reason = source.borrow().clone();
        Self { source, reason, is_notified: false, is_publisher: false }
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
        self.is_publisher && self.is_active()
    }

    /// The connection's state, with RabbitMQ's names.
    pub(super) fn state(&self) -> &'static str {
        match (self.is_active(), self.is_publisher) {
            (false, _) => "running",
            (true, false) => "blocking",
            (true, true) => "blocked",
        }
    }

    pub(super) fn take_notice(&mut self) -> Option<AlarmNotice> {
        let notice = match &self.reason {
            Some(reason) if self.is_publisher && !self.is_notified => AlarmNotice::Blocked(Arc::clone(reason)),
            None if self.is_notified => AlarmNotice::Unblocked,
            _ => return None,
        };
        self.is_notified = !self.is_notified;
        Some(notice)
    }
}

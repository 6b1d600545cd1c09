//! The effect of resource alarms and quotas on one connection. As in RabbitMQ, they block only connections that publish.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::ReusableBoxFuture;
use warren_broker::operations::alarm::LOW_ON_MEMORY;

use super::throttle::Throttle;

/// How often to check whether a blocked client has disconnected.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a memory alarm lasts before large open transactions are given up. The alarm blocks their commits, so it might
/// never end otherwise.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);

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

/// The reason for the node's alarm, if there is one.
type Source = watch::Receiver<Option<Arc<str>>>;

/// Returns the source after its next change, or `None` if the node is stopping.
async fn next_change(mut source: Source) -> Option<Source> {
    source.changed().await.ok().map(|()| source)
}

pub(super) struct Alarm {
    source: Source,
    /// The wait outlives a turn, because starting and ending one takes a lock that all connections share.
    change: Option<ReusableBoxFuture<'static, Option<Source>>>,
    /// The value of `source` at the last [`Alarm::refresh`]. Reading `source` takes a lock.
    reason: Option<Arc<str>>,
    is_notified: bool,
    pub(super) publishes: Publishes,
    pub(super) throttle: Throttle,
    /// Whether a client that disconnects is expected to send its publishes again.
    pub(super) retries: bool,
    probe_at: Option<Instant>,
    /// Boxed, because few connections ever have one.
    transaction_deadline: Option<Box<Instant>>,
}

impl Alarm {
    pub(super) fn new(source: Source) -> Self {
        let reason = source.borrow().clone();
        Self {
            change: Some(ReusableBoxFuture::new(next_change(source.clone()))),
            source,
            reason,
            is_notified: false,
            publishes: Publishes::None,
            throttle: Throttle::default(),
            retries: false,
            probe_at: None,
            transaction_deadline: None,
        }
    }

    pub(super) fn refresh(&mut self) {
        if self.source.has_changed().unwrap_or(true) {
            self.reason.clone_from(&self.source.borrow_and_update());
        }
    }

    /// Is ready when an alarm was raised or cleared.
    pub(super) fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(change) = &mut self.change else { return Poll::Pending };
        match ready!(change.poll(cx)) {
            Some(source) => change.set(next_change(source)),
            None => self.change = None,
        }
        self.refresh();
        if self.change.is_some() { Poll::Ready(()) } else { Poll::Pending }
    }

    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.reason.is_some() || self.throttle.is_waiting()
    }

    #[inline]
    pub(super) fn blocks(&self) -> bool {
        self.blocking_alarm().is_some() || self.throttle.is_waiting() && self.publishes != Publishes::None
    }

    #[inline]
    fn blocking_alarm(&self) -> Option<&Arc<str>> {
        self.reason.as_ref().filter(|reason| match self.publishes {
            Publishes::None => false,
            Publishes::FreeingMemory => &***reason != LOW_ON_MEMORY,
            Publishes::Any => true,
        })
    }

    /// When to check a blocked client next. Other events do not postpone that.
    pub(super) fn next_probe(&mut self) -> Option<Instant> {
        // A client that waits only for a rate may publish and leave: its messages pass when their time comes.
        let is_probed = self.blocks() && (self.retries || self.blocking_alarm().is_some() || !self.throttle.will_end());
        self.probe_at = is_probed.then(|| self.probe_at.unwrap_or_else(|| Instant::now() + PROBE_INTERVAL));
        self.probe_at
    }

    /// When to close the connection, because its open transactions may be what keeps a memory alarm raised.
    #[inline]
    pub(super) fn transaction_deadline(&mut self, is_costly: impl FnOnce() -> bool) -> Option<Instant> {
        if self.reason.as_deref() == Some(LOW_ON_MEMORY) && is_costly() {
            return Some(
                **self.transaction_deadline.get_or_insert_with(|| Box::new(Instant::now() + TRANSACTION_TIMEOUT)),
            );
        }
        self.clear_transaction_deadline();
        None
    }

    #[inline]
    pub(super) fn clear_transaction_deadline(&mut self) {
        self.transaction_deadline = None;
    }

    pub(super) fn on_probe(&mut self) {
        self.probe_at = None;
    }

    /// The connection's state, with RabbitMQ's names.
    pub(super) fn state(&self) -> &'static str {
        match (self.is_active(), self.blocks()) {
            (false, _) => "running",
            (true, false) => "blocking",
            (true, true) => self.throttle.state().filter(|_| self.blocking_alarm().is_none()).unwrap_or("blocked"),
        }
    }

    pub(super) fn take_notice(&mut self) -> Option<AlarmNotice> {
        let notice = match self.blocking_alarm().or(self.throttle.notice()) {
            Some(reason) if self.blocks() && !self.is_notified => AlarmNotice::Blocked(Arc::clone(reason)),
            _ if self.is_notified && !self.blocks() => AlarmNotice::Unblocked,
            _ => return None,
        };
        self.is_notified = !self.is_notified;
        Some(notice)
    }
}

//! The state of this node's own lease (§6.7). [`keeper`](super::keeper) renews it.

use std::time::Duration;

use tokio::sync::watch;
use warren_types::Moment;

use crate::clock;

/// The end of a lease that was never granted, or was given up.
const NO_LEASE: Moment = Moment(0);

/// This node's lease. Its end only advances, until the lease is given up permanently.
pub(crate) struct OwnLease {
    start: watch::Sender<Option<Moment>>,
    end: watch::Sender<Moment>,
    is_released: watch::Sender<bool>,
}

impl OwnLease {
    /// The state before the first lease is granted.
    pub(crate) fn none() -> Self {
        Self {
            start: watch::Sender::new(None),
            end: watch::Sender::new(NO_LEASE),
            is_released: watch::Sender::new(false),
        }
    }

    /// When this node requested its latest lease.
    pub(crate) fn start(&self) -> Option<Moment> {
        *self.start.borrow()
    }

    /// When the lease ends; `Moment(0)` if there is none.
    pub(crate) fn end(&self) -> Moment {
        *self.end.borrow()
    }

    pub(crate) fn is_valid(&self) -> bool {
        *self.end.borrow() > clock::now()
    }

    /// The time since the end of the lease; zero while it is valid.
    pub(crate) fn expired_for(&self) -> Duration {
        clock::now().since(self.end())
    }

    /// Whether the lease was given up.
    pub(crate) fn is_released(&self) -> bool {
        *self.is_released.borrow()
    }

    pub(crate) fn watch_start(&self) -> watch::Receiver<Option<Moment>> {
        self.start.subscribe()
    }

    pub(crate) fn watch_end(&self) -> watch::Receiver<Moment> {
        self.end.subscribe()
    }

    pub(super) fn watch_release(&self) -> watch::Receiver<bool> {
        self.is_released.subscribe()
    }

    /// Records a lease that was requested at `start`. Renewals may complete out of order.
    pub(super) fn record_renewal(&self, start: Moment) {
        self.start.send_modify(|latest| *latest = Some(start).max(*latest));
    }

    /// Moves the end to `until`, unless it is later already or the lease was given up.
    pub(super) fn extend_to(&self, until: Moment) {
        self.end.send_if_modified(|end| {
            // Checked while `end` is locked, so that a released lease is never extended.
            let is_longer = until > *end && !self.is_released();
            if is_longer {
                *end = until;
            }
            is_longer
        });
    }

    /// Gives up the lease permanently. Returns `false` if it was already given up.
    pub(crate) fn give_up(&self) -> bool {
        let was_released = self.is_released.send_replace(true);
        self.end.send_replace(NO_LEASE);
        !was_released
    }
}

//! Keeps clients from relying on an outdated catalog (REPLICATION.md §6.7).
//!
//! A change of the catalog is acknowledged once all nodes that hold a lease have applied it. A node without a lease may
//! therefore lack a binding that its client knows of, and would confirm a message that it has not routed to that queue.
//! Operations whose result depends on such knowledge wait for the next lease.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::time::{Instant, timeout_at};
use warren_types::Moment;

use super::Context;
use crate::error::ChannelError;

/// A period in which the node has no lease, as one connection has seen it.
#[derive(Debug)]
pub(super) struct Lapse {
    /// The end of the last lease, which identifies the period.
    expiry: Moment,
    /// When operations stop waiting.
    deadline: Instant,
    /// Whether the current operation has failed in order to be repeated.
    is_awaited: AtomicBool,
}

/// The error of an operation that has waited in vain.
pub(crate) fn no_lease() -> ChannelError {
    ChannelError::CatalogUnavailable("this node cannot reach a majority of the nodes".to_owned())
}

impl Context {
    /// Checks the lease. This must follow the read of the client's input, and precede the refresh of the routes.
    pub(super) fn refresh_lease(&mut self) {
        let expiry = self.broker().expired_lease();
        if expiry != self.lapse.as_ref().map(|lapse| lapse.expiry) {
            let deadline = Instant::now() + self.settings().confirm_timeout;
            self.lapse = expiry.map(|expiry| Box::new(Lapse { expiry, deadline, is_awaited: AtomicBool::new(false) }));
        }
    }

    /// Whether the catalog has every change that was acknowledged before the client sent its input.
    #[inline]
    pub(crate) fn has_lease(&self) -> bool {
        self.lapse.is_none()
    }

    /// Has the current operation repeated after the next lease, provided that it now fails without any effect. Returns
    /// false if the node has a lease, or if the wait for one has timed out.
    pub(crate) fn repeat_with_lease(&self) -> bool {
        let lapse = self.lapse.as_ref().filter(|lapse| Instant::now() < lapse.deadline);
        lapse.inspect(|lapse| lapse.is_awaited.store(true, Relaxed)).is_some()
    }

    /// Fails the current operation unless the node has a lease. See [`Self::repeat_with_lease`].
    pub(crate) fn require_lease(&self) -> Result<(), ChannelError> {
        self.repeat_with_lease();
        if self.has_lease() { Ok(()) } else { Err(no_lease()) }
    }

    /// Has the current operation repeated after the next lease, because it is about to address a queue by an ID that may
    /// belong to a deleted namesake. After the wait has timed out, the operation proceeds and waits at the queue.
    pub(crate) fn await_current_names(&self) -> Result<(), ChannelError> {
        if self.repeat_with_lease() { Err(no_lease()) } else { Ok(()) }
    }

    /// Takes the wait that the current operation has requested, if any.
    pub(crate) fn take_lease_wait(&mut self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let lapse = self.lapse.as_ref().filter(|lapse| lapse.is_awaited.swap(false, Relaxed))?;
        let wait = timeout_at(lapse.deadline, self.broker().next_lease());
        Some(async move { _ = wait.await })
    }
}

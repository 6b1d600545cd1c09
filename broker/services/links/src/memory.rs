//! Shares a pool of the node's memory budget between its links.
//!
//! A run waits for memory before it reads a message, and keeps it until the target has confirmed. Two rules keep a stalled
//! run from starving the others: it moves its messages to disk (`spool.rs`), and the output that its target does not read
//! counts only against the links to the same broker and virtual host.

use std::collections::HashMap;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use warren_amqp_client::Uri;
use warren_memory::{Pool, Reservation};

/// The bytes that a run may hold without a reservation, so that small messages never wait for other links.
pub(super) const FREE_BYTES: usize = 32 << 10;

#[derive(PartialEq, Eq, Hash)]
struct Destination {
    authority: String,
    vhost: String,
}

/// The memory of all links of a node.
pub struct LinkMemory {
    pool: Pool,
    destinations: Mutex<HashMap<Destination, Weak<Pools>>>,
    pub(super) spool_directory: PathBuf,
}

impl LinkMemory {
    /// Links draw on `pool`, and create unnamed files in `spool_directory` when it is exhausted.
    #[must_use]
    pub fn new(pool: Pool, spool_directory: PathBuf) -> Self {
        Self { pool, destinations: Mutex::default(), spool_directory }
    }

    /// For a link outside a node, which is limited only by its window.
    pub(super) fn unlimited() -> Self {
        Self::new(Pool::new(usize::MAX), PathBuf::new())
    }

    /// An empty allowance for a run that publishes to `target`.
    pub(super) fn allowance(&self, target: &Uri) -> Allowance {
        let mut destinations = self.destinations.lock();
        destinations.retain(|_, pools| pools.strong_count() > 0);
        let destination = Destination { authority: target.authority.clone(), vhost: target.vhost.clone() };
        let shared = destinations.entry(destination).or_default();
        let create = || Arc::new(Pools { destination: Pool::new(self.pool.limit() / 2), node: self.pool.clone() });
        let pools = shared.upgrade().unwrap_or_else(create);
        *shared = Arc::downgrade(&pools);
        let held = Reserved { destination: pools.destination.charge(0), node: pools.node.charge(0) };
        Allowance { pools, held, request: Request::None }
    }
}

/// The pools that a run reserves from, in this order.
struct Pools {
    destination: Pool,
    node: Pool,
}

struct Reserved {
    destination: Reservation,
    node: Reservation,
}

enum Request {
    None,
    Waiting(Pin<Box<dyn Future<Output = Reserved> + Send>>),
    Granted { _reserved: Reserved },
}

/// The bytes that a run has in memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// The bytes that will soon be confirmed or spooled.
    pub(super) moving: usize,
    /// Output that the target has stopped reading.
    pub(super) stuck: usize,
}

/// One run's part of the memory.
pub(super) struct Allowance {
    pools: Arc<Pools>,
    held: Reserved,
    request: Request,
}

impl Allowance {
    /// Accounts for memory that is in use, and withdraws any request for more.
    pub(super) fn hold(&mut self, usage: Usage) {
        self.resize(usage);
        self.request = Request::None;
    }

    /// Accounts for `usage`, and returns whether the run may use `more` bytes. Otherwise the request is queued, and the
    /// caller must await [`Self::granted`] and repeat it.
    pub(super) fn request(&mut self, usage: Usage, more: usize) -> bool {
        self.resize(usage);
        let wanted = Usage { moving: usage.moving + more, ..usage };
        let is_granted = wanted.moving + wanted.stuck <= FREE_BYTES
            || matches!(self.request, Request::Granted { .. })
            || !self.is_exhausted();
        if is_granted {
            self.hold(wanted);
        } else if !self.is_waiting() {
            let pools = Arc::clone(&self.pools);
            self.request = Request::Waiting(Box::pin(async move {
                Reserved { destination: pools.destination.reserve(more).await, node: pools.node.reserve(more).await }
            }));
        }
        is_granted
    }

    /// Waits until the queued request is granted, or forever if there is none. Cancel safe.
    pub(super) async fn granted(&mut self) {
        let Request::Waiting(reserving) = &mut self.request else { return std::future::pending().await };
        self.request = Request::Granted { _reserved: reserving.await };
    }

    pub(super) fn is_waiting(&self) -> bool {
        !matches!(self.request, Request::None)
    }

    /// Whether further requests have to wait.
    pub(super) fn is_exhausted(&self) -> bool {
        [&self.pools.destination, &self.pools.node].iter().any(|pool| !pool.has_room() || pool.waiters() > 0)
    }

    fn resize(&mut self, Usage { moving, stuck }: Usage) {
        self.held.destination.resize((moving + stuck).saturating_sub(FREE_BYTES));
        self.held.node.resize(moving.saturating_sub(FREE_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = 8 << 20;

    #[tokio::test]
    async fn a_blocked_destination_delays_only_its_own_large_messages() {
        let memory = LinkMemory::new(Pool::new(4 << 20), PathBuf::new());
        let [mut blocked, mut same, mut other] = ["a", "a", "b"].map(|vhost| memory.allowance(&Uri::local(vhost)));
        let nothing = Usage::default();
        assert!(blocked.request(nothing, LARGE));
        assert!(same.request(nothing, FREE_BYTES));
        assert!(!other.request(nothing, LARGE));

        blocked.hold(Usage { moving: 0, stuck: LARGE });
        other.granted().await;
        assert!(other.request(nothing, LARGE));
        drop(other);
        assert!(!same.request(nothing, LARGE));

        drop(blocked);
        same.granted().await;
        assert!(same.request(nothing, LARGE));
        assert_eq!(memory.pool.used(), LARGE - FREE_BYTES);
    }
}

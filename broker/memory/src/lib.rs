//! The memory budget of a node.
//!
//! A bound per queue or per connection does not bound a node, so everything that holds message bodies draws on one
//! [`Budget`]. The budget is divided by [`Purpose`], because a single pool would deadlock: publishes that have filled it
//! need more memory in order to be replicated. Work may wait only for a pool that is later on a message's path than the
//! pools that it holds, and the last pool of each path is freed by the local disk.

mod pool;

use std::sync::Arc;

pub use pool::{Pool, Reservation};

/// The smallest budget in bytes. Operators set a watermark of 0 to block publishers, which must not stop consumers.
const MIN_BYTES: usize = 64 << 20;

/// The budget is divided into this many equal parts.
const PARTS: usize = 32;

/// What a share of the budget is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Publishes of this node's clients, from their first byte until their confirm.
    Publishes,
    /// The copies of publishes that are on their way to the logs of their queues.
    Copies,
    /// Log entries that are not committed yet.
    Tails,
    /// The store's write buffers and block cache.
    Store,
    /// The buffers of peer connections.
    Peers,
    /// Entries that were read from a log, until their shard has processed them.
    Reads,
    /// Bodies that leaders keep for their next deliveries.
    Caches,
    /// Deliveries on their way from a shard to a connection.
    Deliveries,
    /// Output that clients have not read yet.
    Output,
    /// Links, prepared messages, backups and other services.
    Services,
    /// Uploads to and reads from object storage.
    Archive,
}

impl Purpose {
    /// All purposes, in the order of their declaration.
    pub const ALL: [Self; 11] = [
        Self::Publishes,
        Self::Copies,
        Self::Tails,
        Self::Store,
        Self::Peers,
        Self::Reads,
        Self::Caches,
        Self::Deliveries,
        Self::Output,
        Self::Services,
        Self::Archive,
    ];

    /// Its name in the API and in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Publishes => "publishes",
            Self::Copies => "copies",
            Self::Tails => "tails",
            Self::Store => "store",
            Self::Peers => "peers",
            Self::Reads => "reads",
            Self::Caches => "caches",
            Self::Deliveries => "deliveries",
            Self::Output => "output",
            Self::Services => "services",
            Self::Archive => "archive",
        }
    }

    /// How many of the budget's [`PARTS`] it gets.
    const fn parts(self) -> usize {
        match self {
            Self::Reads | Self::Deliveries => 1,
            Self::Copies | Self::Tails | Self::Output | Self::Services => 2,
            Self::Publishes | Self::Peers | Self::Caches | Self::Archive => 4,
            Self::Store => 6,
        }
    }
}

/// A shared handle to the pools of a node.
#[derive(Clone, Debug)]
pub struct Budget {
    pools: Arc<[Pool; Purpose::ALL.len()]>,
}

impl Budget {
    /// A budget of this many bytes, or of 64 MiB if that is more.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let part = bytes.max(MIN_BYTES) / PARTS;
        Self { pools: Arc::new(Purpose::ALL.map(|purpose| Pool::new(part * purpose.parts()))) }
    }

    /// The share for a purpose.
    #[inline]
    #[must_use]
    pub fn pool(&self, purpose: Purpose) -> &Pool {
        &self.pools[purpose as usize]
    }

    /// The size of all shares together, in bytes.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.pools.iter().map(Pool::limit).sum()
    }
}

impl Default for Budget {
    /// A budget of 2 GiB, for components that run outside a node.
    fn default() -> Self {
        Self::new(2 << 30)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up_to_the_budget() {
        let budget = Budget::new(320 << 20);
        assert_eq!(budget.limit(), 320 << 20);
        for purpose in Purpose::ALL {
            assert_eq!(budget.pool(purpose).limit(), purpose.parts() * (10 << 20));
        }
        assert_eq!(Budget::new(0).limit(), MIN_BYTES);
    }
}

//! The memory that all queues of a shard hold together. [`Settings`](crate::Settings) has the limits.

use std::collections::BTreeSet;

use warren_replication::types::QueueId;

use crate::pacing::Lanes;

/// The sums over all queues of the shard.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// The bytes of bodies that leaders keep for their next deliveries.
    pub(crate) cached: usize,
    /// The queues that may have such bodies.
    pub(crate) caching: BTreeSet<QueueId>,
    /// The queue whose cache was evicted last.
    last_evicted: QueueId,
    /// As of each queue's last turn.
    pub(crate) held: Held,
    pub(crate) lanes: Lanes,
}

/// The memory that queues hold besides their caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    /// Bytes of unapplied entries, and of messages about an epoch that the catalog does not show yet.
    pub(crate) tail: usize,
    /// Bytes of messages that the mover has.
    pub(crate) moving: usize,
    /// Bytes of deliveries that wait for this node's lease.
    pub(crate) parked: usize,
    /// The number of messages that consumers hold.
    pub(crate) unacked: u64,
}

impl Budget {
    /// Replaces one queue's part of the sums.
    #[inline]
    pub(crate) fn update(&mut self, part: &mut Held, new: Held) {
        self.held.tail = self.held.tail - part.tail + new.tail;
        self.held.moving = self.held.moving - part.moving + new.moving;
        self.held.parked = self.held.parked - part.parked + new.parked;
        self.held.unacked = self.held.unacked - part.unacked + new.unacked;
        *part = new;
    }

    /// Chooses the queue that has to drop its cache. The queues take turns.
    pub(crate) fn next_to_evict(&mut self) -> Option<QueueId> {
        let later = self.caching.range(self.last_evicted..).find(|queue| **queue != self.last_evicted);
        self.last_evicted = *later.or(self.caching.first())?;
        self.caching.take(&self.last_evicted)
    }
}

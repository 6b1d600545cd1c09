//! The memory that all queues of a shard hold together. [`Settings`](crate::Settings) has the limits.

use std::collections::BTreeSet;

use warren_types::QueueId;

use crate::pacing::Lanes;

/// The sums over all queues of the shard.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// The bytes of bodies that leaders keep for their next deliveries.
    pub(crate) cached: usize,
    /// The queues that may have such bodies.
    pub(crate) caching: Rotation,
    /// The queues that may have idle sessions of this node's publishers.
    pub(crate) with_idle_sessions: Rotation,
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
    /// The number of this node's sessions that have no unanswered publish.
    pub(crate) idle_sessions: usize,
}

impl Budget {
    /// Replaces one queue's part of the sums.
    #[inline]
    pub(crate) fn update(&mut self, part: &mut Held, new: Held) {
        self.held.tail = self.held.tail - part.tail + new.tail;
        self.held.moving = self.held.moving - part.moving + new.moving;
        self.held.parked = self.held.parked - part.parked + new.parked;
        self.held.unacked = self.held.unacked - part.unacked + new.unacked;
        self.held.idle_sessions = self.held.idle_sessions - part.idle_sessions + new.idle_sessions;
        *part = new;
    }
}

/// Queues that take turns at freeing memory.
#[derive(Debug, Default)]
pub(crate) struct Rotation {
    queues: BTreeSet<QueueId>,
    /// The queue that had the last turn.
    last: QueueId,
}

impl Rotation {
    pub(crate) fn insert(&mut self, queue: QueueId) {
        self.queues.insert(queue);
    }

    pub(crate) fn remove(&mut self, queue: QueueId) {
        self.queues.remove(&queue);
    }

    pub(crate) fn len(&self) -> usize {
        self.queues.len()
    }

    /// Removes and returns the queue whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<QueueId> {
        let later = self.queues.range(self.last..).find(|queue| **queue != self.last);
        self.last = *later.or(self.queues.first())?;
        self.queues.take(&self.last)
    }
}

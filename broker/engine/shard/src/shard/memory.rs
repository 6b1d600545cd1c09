//! Shares the shard's memory among its queues.

use super::Shard;
use crate::local_queue::LocalQueue;
use crate::step::{Effects, MemoryUse};

impl Shard {
    /// The bytes of messages that the shard accounts for, as of its last turn.
    #[must_use]
    pub fn memory_use(&self) -> MemoryUse {
        let held = self.budget.held;
        MemoryUse {
            copies: self.budget.lanes.sent(),
            tails: held.tail,
            caches: self.budget.cached,
            moving: held.moving,
            parked: held.parked,
        }
    }

    /// Gives a turn to the queues whose waiting publishes have room now.
    pub(super) fn resume_publishes(&mut self, effects: &mut Effects) {
        while let Some(lane) = self.budget.lanes.ready(&self.cluster)
            && let Some((queue, bytes)) = self.budget.lanes.call_next(lane)
        {
            self.with_existing(queue, effects, |local, _| {
                local.client_mut().into_iter().for_each(|client| client.pacing.call(lane, bytes));
            });
        }
    }

    /// Suspends idle sessions until they are within their limit.
    pub(super) fn suspend_idle_sessions(&mut self, effects: &mut Effects) {
        // The sessions of all entry nodes may be in the tables of the same replicas.
        let limit = self.cluster.settings.shard_idle_sessions / (self.cluster.links.len() + 1);
        while self.budget.held.idle_sessions > limit
            && let Some(queue) = self.budget.with_idle_sessions.pop()
        {
            self.with_existing(queue, effects, LocalQueue::suspend_idle_sessions);
        }
    }

    /// Evicts caches until they are within their limit. This follows the turn's deliveries, so no read is in vain.
    pub(super) fn evict_caches(&mut self) {
        while self.budget.cached > self.cluster.settings.shard_cache
            && let Some(queue) = self.budget.caching.pop()
        {
            if let Some(local) = self.queues.get_mut(&queue) {
                local.evict_cache(&mut self.budget);
            }
        }
    }
}

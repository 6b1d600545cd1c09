//! Removes the queues that the applied catalog no longer has (§5.6).

use warren_types::QueueId;

use super::Shard;
use crate::local_queue::LocalQueue;
use crate::step::Effects;

impl Shard {
    pub(super) fn is_deleted(&self, queue: QueueId) -> bool {
        let base = queue.base();
        !self.queues.contains_key(&queue) && base < self.next_queue && !self.queues.contains_key(&base)
    }

    pub(super) fn delete(&mut self, queue: QueueId, effects: &mut Effects) {
        self.next_queue = self.next_queue.max(queue.base().next());
        self.delete_partition(queue);
        if let Some(local) = self.queues.remove(&queue) {
            self.timers.cancel(queue, local.timer);
            self.archive_changes.extend(local.has_archive_progress.then_some(queue));
            self.with_turn(queue, effects, |_, turn| local.deleted(turn));
        }
    }

    /// Removes the queues that were created and deleted within the part of the catalog's log that a snapshot has replaced.
    /// Such a queue has only waiting messages and requests here, and no later change of the catalog would release them.
    pub(super) fn delete_skipped(&mut self, next_queue: QueueId, effects: &mut Effects) {
        self.next_queue = self.next_queue.max(next_queue);
        let is_known = |local: &LocalQueue| local.assignment().is_some() || local.copy().is_some();
        let has = |queue: QueueId| self.queues.get(&queue).is_some_and(is_known);
        let mut skipped = self.queues();
        skipped.retain(|queue| queue.base() < next_queue && !has(*queue) && !has(queue.base()));
        for queue in skipped {
            self.delete(queue, effects);
        }
    }
}

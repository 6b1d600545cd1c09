//! Invariants of a shard, which hold between any two turns.

use warren_queue::Queue;
use warren_replication::replica::Replica;
use warren_types::QueueId;

use super::Shard;
use crate::local_queue::LocalQueue;

/// An invariant that does not hold for one of a shard's queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// In the node's replica of the queue.
    #[error("replica of queue {0}: {1}")]
    Replica(QueueId, warren_replication::Violation),
    /// In the leader's state of the queue.
    #[error("leader of queue {0}: {1}")]
    Queue(QueueId, warren_queue::Violation),
}

impl Shard {
    /// Checks each queue's replica, and its state as a queue if it is led here. Sleeping queues stay asleep.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        for (&id, local) in &self.queues {
            if let Some(copy) = local.copy() {
                copy.replica.peek(Replica::check_invariants).map_err(|violation| Violation::Replica(id, violation))?;
            }
            let checked = local.peek_leader(|leader| leader.queue().map(Queue::check_invariants));
            checked.flatten().transpose().map_err(|violation| Violation::Queue(id, violation))?;
        }
        Ok(())
    }
}

/// Stops the shard before it writes or confirms anything that follows from an inconsistent replica. The node then
/// restarts from its disk.
#[expect(clippy::panic, reason = "the effects of this turn must not leave the shard")]
pub(super) fn assert_positions(id: QueueId, local: &LocalQueue) {
    if let Some(Err(violation)) = local.copy().map(|copy| copy.replica.check_positions()) {
        panic!("{}", Violation::Replica(id, violation));
    }
}

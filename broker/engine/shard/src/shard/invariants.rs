//! Invariants of a shard, which hold between any two turns.

use warren_replication::types::QueueId;

use super::Shard;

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
    /// Checks each queue's replica, and its state as a queue if it is led here.
    ///
    /// # Errors
    /// The first invariant that does not hold.
    pub fn check_invariants(&self) -> Result<(), Violation> {
        for (&id, local) in &self.queues {
            if let Some(copy) = local.copy() {
                copy.replica.check_invariants().map_err(|violation| Violation::Replica(id, violation))?;
            }
            if let Some(queue) = local.leader().and_then(|leader| leader.queue()) {
                queue.check_invariants().map_err(|violation| Violation::Queue(id, violation))?;
            }
        }
        Ok(())
    }
}

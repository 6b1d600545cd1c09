//! The archiver's view of a shard (§7.1). None of these calls wakes a queue.

use warren_replication::replica::Replica;
use warren_types::{Epoch, QueueId};

use super::Shard;
use crate::message_index::IndexRequest;
use crate::step::ArchiveProgress;

impl Shard {
    /// The queues whose [`Self::archive_progress`] may have changed since the last call, ascending.
    pub fn take_archive_changes(&mut self) -> Vec<QueueId> {
        std::mem::take(&mut self.archive_changes).into_iter().collect()
    }

    /// `None` unless this process leads the queue, and the queue is archived or has an archive.
    #[must_use]
    pub fn archive_progress(&self, queue: QueueId) -> Option<ArchiveProgress> {
        self.queues.get(&queue)?.archive_progress()
    }

    /// The message index that a queue's new objects get, if any.
    #[must_use]
    pub fn archive_index(&self, queue: QueueId) -> Option<IndexRequest> {
        self.queues.get(&queue)?.archive_index()
    }

    /// Reads a queue's replica. `None` unless this process leads the queue in this epoch.
    pub fn peek_led<R>(&self, queue: QueueId, epoch: Epoch, read: impl FnOnce(&Replica) -> R) -> Option<R> {
        self.queues.get(&queue)?.peek_led(epoch, read)
    }
}

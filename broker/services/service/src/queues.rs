//! Inspection of this node's queue replicas, and the removal of chosen messages.

use warren_broker::monitoring::traces::TraceRecord;
use warren_broker::shard::{Browse, Page, ScheduledMessage, Shards, StreamPositions};
use warren_replication::exit::Exit;
use warren_shard::step::{Listed, QueueStatus, TopGroups};
use warren_types::QueueId;

use crate::BoxFuture;

/// The queue replicas on this node.
pub trait Queues: Send + Sync {
    /// The status of every replica, sorted by queue.
    fn statuses(&self) -> BoxFuture<'_, Vec<QueueStatus>>;

    /// The status of one replica. The request is sent before the future is polled, so several
    /// requests run concurrently.
    fn status(&self, queue: QueueId) -> BoxFuture<'_, Option<QueueStatus>>;

    /// Up to `limit` messages of a delay queue that follow this due time and offset. `None` unless
    /// this node leads the queue.
    fn scheduled(
        &self,
        queue: QueueId,
        after: (u64, u64),
        limit: usize,
    ) -> BoxFuture<'_, Option<Vec<ScheduledMessage>>>;

    /// Up to `limit` of a queue's deepest and oldest message groups. `None` unless this node leads the queue.
    fn top_groups(&self, queue: QueueId, limit: usize) -> BoxFuture<'_, Option<TopGroups>>;

    /// See [`Shards::browse`].
    fn browse(&self, queue: QueueId, browse: Browse) -> BoxFuture<'_, Option<Page>>;

    /// See [`Shards::find`].
    fn find(&self, queue: QueueId, offsets: Vec<u64>) -> BoxFuture<'_, Option<Vec<Listed>>>;

    /// See [`Shards::lock_removals`].
    fn lock_removals(&self, queue: QueueId) -> BoxFuture<'_, tokio::sync::OwnedMutexGuard<()>>;

    /// See [`Shards::remove`].
    fn remove(&self, queue: QueueId, offsets: Vec<u64>, exit: Exit) -> BoxFuture<'_, Vec<u64>>;

    /// The bounds and stored positions of those of these streams that have a replica here.
    fn positions(&self, streams: Vec<QueueId>) -> BoxFuture<'_, Vec<StreamPositions>>;

    /// The trace events that leaders on this node recorded for a `message-id`.
    fn traces(&self, id: &[u8]) -> Vec<TraceRecord>;
}

impl Queues for Shards {
    fn statuses(&self) -> BoxFuture<'_, Vec<QueueStatus>> {
        Box::pin(Self::statuses(self))
    }

    fn status(&self, queue: QueueId) -> BoxFuture<'_, Option<QueueStatus>> {
        Box::pin(Self::status(self, queue))
    }

    fn scheduled(
        &self,
        queue: QueueId,
        after: (u64, u64),
        limit: usize,
    ) -> BoxFuture<'_, Option<Vec<ScheduledMessage>>> {
        Box::pin(Self::scheduled(self, queue, after, limit))
    }

    fn top_groups(&self, queue: QueueId, limit: usize) -> BoxFuture<'_, Option<TopGroups>> {
        Box::pin(Self::top_groups(self, queue, limit))
    }

    fn browse(&self, queue: QueueId, browse: Browse) -> BoxFuture<'_, Option<Page>> {
        Box::pin(Self::browse(self, queue, browse))
    }

    fn find(&self, queue: QueueId, offsets: Vec<u64>) -> BoxFuture<'_, Option<Vec<Listed>>> {
        Box::pin(Self::find(self, queue, offsets))
    }

    fn lock_removals(&self, queue: QueueId) -> BoxFuture<'_, tokio::sync::OwnedMutexGuard<()>> {
        Box::pin(Self::lock_removals(self, queue))
    }

    fn remove(&self, queue: QueueId, offsets: Vec<u64>, exit: Exit) -> BoxFuture<'_, Vec<u64>> {
        Box::pin(Self::remove(self, queue, offsets, exit))
    }

    fn positions(&self, streams: Vec<QueueId>) -> BoxFuture<'_, Vec<StreamPositions>> {
        Box::pin(Self::positions(self, streams))
    }

    fn traces(&self, id: &[u8]) -> Vec<TraceRecord> {
        Self::traces(self).of(id)
    }
}

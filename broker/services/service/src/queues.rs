//! Inspection of this node's queue replicas.

use warren_broker::shard::{ScheduledMessage, Shards, StreamPositions};
use warren_broker::traces::TraceRecord;
use warren_replication::types::QueueId;
use warren_shard::step::{QueueStatus, TopGroups};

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

    fn positions(&self, streams: Vec<QueueId>) -> BoxFuture<'_, Vec<StreamPositions>> {
        Box::pin(Self::positions(self, streams))
    }

    fn traces(&self, id: &[u8]) -> Vec<TraceRecord> {
        Self::traces(self).of(id)
    }
}

//! The archiver's view of its node, which tests replace.

use bytes::Bytes;
use warren_broker::shard::Shards;
use warren_membership::Membership;
use warren_replication::archive::{ArchivedCheckpoint, Change};
use warren_replication::types::{Epoch, Index, NodeId, QueueId};
use warren_shard::step::ArchiveProgress;

/// A node that can hold replicas.
#[derive(Clone, Debug)]
pub(crate) struct DataNode {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) is_alive: bool,
}

/// The methods for queues are those of [`Shards`].
pub(crate) trait Host: Send + Sync + 'static {
    fn changes(&self) -> impl Future<Output = Vec<(QueueId, Option<ArchiveProgress>)>> + Send;
    fn progress(&self, queue: QueueId) -> impl Future<Output = Option<ArchiveProgress>> + Send;
    /// The entries' checksums are verified.
    fn entries(
        &self,
        queue: QueueId,
        epoch: Epoch,
        first: Index,
        max_bytes: usize,
    ) -> impl Future<Output = Option<Vec<Bytes>>> + Send;
    fn checkpoint(
        &self,
        queue: QueueId,
        epoch: Epoch,
    ) -> impl Future<Output = Option<(ArchivedCheckpoint, Bytes)>> + Send;
    fn propose(&self, queue: QueueId, epoch: Epoch, change: Change);

    /// The cluster's time in milliseconds since 1970 (§6.12).
    fn now(&self) -> u64;
    fn has_lease(&self) -> bool;
    fn node(&self) -> NodeId;
    fn data_nodes(&self) -> Vec<DataNode>;

    /// Waits until the catalog is current. Returns `false` if that cannot be confirmed.
    fn catch_up(&self) -> impl Future<Output = bool> + Send;
    /// A value that changes whenever a queue is declared or deleted.
    fn topology(&self) -> (QueueId, usize);
    /// Whether the catalog has assigned this ID, and no longer has the queue.
    fn was_deleted(&self, queue: QueueId) -> bool;
    /// A queue that this node leads, and that a policy archives.
    fn any_archived_queue(&self) -> Option<QueueId>;
    /// Names a queue in an error message.
    fn describe(&self, queue: QueueId) -> String;
}

pub(crate) struct LocalNode {
    pub(crate) shards: Shards,
    pub(crate) membership: Membership,
}

impl Host for LocalNode {
    async fn changes(&self) -> Vec<(QueueId, Option<ArchiveProgress>)> {
        self.shards.archive_changes().await
    }

    async fn progress(&self, queue: QueueId) -> Option<ArchiveProgress> {
        self.shards.archive_progress(queue).await
    }

    async fn entries(&self, queue: QueueId, epoch: Epoch, first: Index, max_bytes: usize) -> Option<Vec<Bytes>> {
        self.shards.archive_entries(queue, epoch, first, max_bytes).await
    }

    async fn checkpoint(&self, queue: QueueId, epoch: Epoch) -> Option<(ArchivedCheckpoint, Bytes)> {
        self.shards.archive_checkpoint(queue, epoch).await
    }

    fn propose(&self, queue: QueueId, epoch: Epoch, change: Change) {
        self.shards.change_archive(queue, epoch, change);
    }

    fn now(&self) -> u64 {
        warren_membership::clock::wall()
    }

    fn has_lease(&self) -> bool {
        self.membership.expired_lease().is_none()
    }

    fn node(&self) -> NodeId {
        self.membership.process().node
    }

    fn data_nodes(&self) -> Vec<DataNode> {
        let live = self.membership.live().borrow().clone();
        let catalog = self.membership.state();
        let nodes = catalog.nodes().filter(|node| !node.only_votes());
        nodes.map(|it| DataNode { id: it.id(), name: it.name.clone(), is_alive: live.contains(&it.process) }).collect()
    }

    async fn catch_up(&self) -> bool {
        self.membership.try_catch_up().await
    }

    fn topology(&self) -> (QueueId, usize) {
        let catalog = self.membership.state();
        (catalog.next_queue(), catalog.queues().len())
    }

    fn was_deleted(&self, queue: QueueId) -> bool {
        self.membership.state().was_deleted(queue)
    }

    fn any_archived_queue(&self) -> Option<QueueId> {
        let (me, catalog) = (self.membership.process(), self.membership.state());
        if !catalog.policies().archives() || catalog.led_by(me.node) == 0 {
            return None;
        }
        let led = catalog.queues().filter(|(_, queue)| queue.assignment.leader == Some(me));
        led.map(|(id, _)| id).find(|id| catalog.archiving(*id).is_some())
    }

    fn describe(&self, id: QueueId) -> String {
        match self.membership.state().queue(id) {
            Some(queue) => format!("queue '{}' in vhost '{}'", queue.name, queue.vhost),
            None => format!("queue {id}"),
        }
    }
}

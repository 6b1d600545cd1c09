//! The archiver's view of its node, which tests replace.

use bytes::Bytes;
use warren_broker::shard::Shards;
use warren_catalog::Capability;
use warren_membership::Membership;
use warren_replication::archive::{ArchivedCheckpoint, Change};
use warren_shard::message_index::IndexBuilder;
use warren_shard::step::ArchiveProgress;
use warren_types::{Epoch, Index, Process, QueueId, WallTime};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterNode {
    /// Its registered process.
    pub(crate) process: Process,
    pub(crate) name: String,
    pub(crate) is_alive: bool,
    pub(crate) is_witness: bool,
}

impl ClusterNode {
    pub(crate) fn serves_queues(&self) -> bool {
        self.is_alive && !self.is_witness
    }
}

/// A summary of the catalog that changes whenever a queue is declared or deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Topology {
    pub(crate) next_queue: QueueId,
    pub(crate) queues: usize,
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
    fn message_index(&self, queue: QueueId) -> impl Future<Output = Option<IndexBuilder>> + Send;
    fn checkpoint(
        &self,
        queue: QueueId,
        epoch: Epoch,
    ) -> impl Future<Output = Option<(ArchivedCheckpoint, Bytes)>> + Send;
    fn propose(&self, queue: QueueId, epoch: Epoch, change: Change);

    /// The cluster's time (§6.12).
    fn now(&self) -> WallTime;
    fn has_lease(&self) -> bool;
    fn process(&self) -> Process;
    fn nodes(&self) -> Vec<ClusterNode>;
    /// Whether all nodes confirm each other's buckets.
    fn supports_handshakes(&self) -> bool;

    /// Waits until the catalog is current. Returns `false` if that cannot be confirmed.
    fn catch_up(&self) -> impl Future<Output = bool> + Send;
    fn topology(&self) -> Topology;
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

    async fn message_index(&self, queue: QueueId) -> Option<IndexBuilder> {
        self.shards.archive_index(queue).await
    }

    async fn checkpoint(&self, queue: QueueId, epoch: Epoch) -> Option<(ArchivedCheckpoint, Bytes)> {
        self.shards.archive_checkpoint(queue, epoch).await
    }

    fn propose(&self, queue: QueueId, epoch: Epoch, change: Change) {
        self.shards.change_archive(queue, epoch, change);
    }

    fn now(&self) -> WallTime {
        WallTime::from_millis(warren_membership::clock::wall())
    }

    fn has_lease(&self) -> bool {
        self.membership.expired_lease().is_none()
    }

    fn process(&self) -> Process {
        self.membership.process()
    }

    fn nodes(&self) -> Vec<ClusterNode> {
        let live = self.membership.live().borrow().clone();
        let catalog = self.membership.state();
        let nodes = catalog.nodes().map(|node| ClusterNode {
            process: node.process,
            name: node.name.clone(),
            is_alive: live.contains(&node.process),
            is_witness: node.only_votes(),
        });
        nodes.collect()
    }

    fn supports_handshakes(&self) -> bool {
        self.membership.state().supports(Capability::BucketHandshakes)
    }

    async fn catch_up(&self) -> bool {
        self.membership.try_catch_up().await
    }

    fn topology(&self) -> Topology {
        let catalog = self.membership.state();
        Topology { next_queue: catalog.next_queue(), queues: catalog.queues().len() }
    }

    fn was_deleted(&self, queue: QueueId) -> bool {
        self.membership.state().was_deleted(queue)
    }

    fn any_archived_queue(&self) -> Option<QueueId> {
        let me = self.membership.process();
        let catalog = self.membership.state();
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

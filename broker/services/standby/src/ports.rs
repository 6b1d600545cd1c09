//! The interfaces through which the service reaches queues and other nodes.

use std::time::Instant;

use warren_broker::shard::Shards;
use warren_broker::storage::backup::Saved;
use warren_service::{BoxFuture, PeerError};
use warren_shard::standby::{Contents, Query, Snapshot, Update};
use warren_types::{NodeId, QueueId};

use crate::report::Report;

/// The logs of the queues that this node leads.
pub trait Replicas: Send + Sync {
    /// See [`Shards::contents`].
    fn contents<'a>(&'a self, queues: &'a [(QueueId, u64)]) -> BoxFuture<'a, Vec<Option<Contents>>>;

    /// See [`Shards::snapshot`].
    fn snapshot(&self, query: Query) -> BoxFuture<'_, Option<Snapshot>>;

    /// See [`Shards::read_live`]. Blocks.
    fn read_live(
        &self,
        queue: QueueId,
        contents: &Contents,
        from: u64,
        budget: &mut usize,
        deadline: Instant,
    ) -> (Vec<Saved>, bool);

    /// See [`Shards::follow`].
    fn follow(&self, queue: QueueId, update: Update);
}

impl Replicas for Shards {
    fn contents<'a>(&'a self, queues: &'a [(QueueId, u64)]) -> BoxFuture<'a, Vec<Option<Contents>>> {
        Box::pin(Self::contents(self, queues))
    }

    fn snapshot(&self, query: Query) -> BoxFuture<'_, Option<Snapshot>> {
        Box::pin(Self::snapshot(self, query))
    }

    fn read_live(
        &self,
        queue: QueueId,
        contents: &Contents,
        from: u64,
        budget: &mut usize,
        deadline: Instant,
    ) -> (Vec<Saved>, bool) {
        Self::read_live(self, queue, contents, from, budget, deadline)
    }

    fn follow(&self, queue: QueueId, update: Update) {
        Self::follow(self, queue, update);
    }
}

/// Requests to the standby service on the nodes of this site, on behalf of one user.
pub trait Peers: Send + Sync {
    /// Calls [`Standby::local_changes`](crate::Standby::local_changes) on another node.
    fn changes(&self, node: NodeId, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, PeerError>>;

    /// Calls [`Standby::report`](crate::Standby::report) on all nodes, including this one. Nodes that do not
    /// answer are left out.
    fn reports(&self) -> BoxFuture<'_, Vec<Report>>;
}

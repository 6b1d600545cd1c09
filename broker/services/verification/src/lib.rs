//! Verification of queues on request: each replica reads its log from disk, and the node that handles the request
//! compares their digests while the queue serves clients.
//!
//! - `request.rs`: the requests to the replicas' nodes
//! - `comparison.rs`: one comparison of a queue's replicas
//! - `difference.rs`: which differences between entries are legitimate
//! - `report.rs`: repeats a comparison until its result is certain, and reports it

mod comparison;
mod difference;
mod report;
mod request;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_catalog::Refusal;
use warren_http_client::model::{VerifiedQueue, VerifyRequest};
use warren_service::{BoxFuture, Cluster, PeerError, node_name};
use warren_types::{NodeId, QueueId};

use comparison::{Placement, Replicas};
pub use request::{LocalReplicas, Reply, Request};

/// Requests to the verification service of other nodes, on behalf of one user.
pub trait Peers: Send + Sync {
    /// Calls [`Verification::inspect`] on a node.
    fn inspect(&self, node: NodeId, request: &Request) -> BoxFuture<'static, Result<Reply, PeerError>>;
}

/// The verification service of one node.
#[derive(Clone)]
pub struct Verification {
    cluster: Arc<dyn Cluster>,
    local: Arc<dyn LocalReplicas>,
}

impl Verification {
    /// Creates the service. It has no background task.
    #[must_use]
    pub fn new(cluster: Arc<dyn Cluster>, local: Arc<dyn LocalReplicas>) -> Self {
        Self { cluster, local }
    }

    /// The queues and partitions that a request selects.
    ///
    /// # Errors
    /// The virtual host or a queue does not exist.
    pub fn select(&self, request: &VerifyRequest) -> Result<Vec<QueueId>, Refusal> {
        let catalog = self.cluster.catalog();
        let vhost = request.vhost.as_deref().or_else(|| request.queues.first().map(|_| "/"));
        vhost.map(|vhost| catalog.vhost(vhost)).transpose()?;
        let mut unknown: BTreeSet<&str> = request.queues.iter().map(String::as_str).collect();
        let names = unknown.clone();
        let mut selected = Vec::new();
        // A lookup by name would not find internal queues.
        for (id, queue) in catalog.queues() {
            if vhost.is_none_or(|vhost| vhost == queue.vhost) && (names.is_empty() || names.contains(&*queue.name)) {
                unknown.remove(&*queue.name);
                selected.push(id);
            }
        }
        unknown.first().zip(vhost).map(|(name, vhost)| catalog.queue_named(vhost, name)).transpose()?;
        Ok(selected)
    }

    /// Answers a request about a replica on this node.
    pub fn inspect(&self, request: Request) -> impl Future<Output = Reply> + Send + use<> {
        let local = Arc::clone(&self.local);
        let cluster = Arc::clone(&self.cluster);
        async move {
            let memory = cluster.reserve_page().await;
            let reading = warren_tasks::spawn_blocking(move || {
                let _memory = memory;
                local.inspect(request)
            });
            reading.await.unwrap_or_else(|error| Reply::Failed(error.to_string()))
        }
    }

    /// Verifies one queue or partition. Returns `None` if it has been deleted.
    pub async fn verify(&self, queue: QueueId, peers: &dyn Peers) -> Option<VerifiedQueue> {
        let outcome = report::verify(&ClusterReplicas { service: self, peers, queue }, queue).await?;
        let catalog = self.cluster.catalog();
        let found = catalog.queue(queue)?;
        let partition = catalog.partition_number(queue);
        let (replicas, differences) = outcome.rows(|node| node_name(&catalog, node));
        let vhost = found.vhost.clone();
        let name = found.name.clone();
        let index = outcome.index.map(|index| index.0);
        Some(VerifiedQueue { vhost, name, partition, index, replicas, differences })
    }
}

/// The replicas of one queue in the running cluster.
struct ClusterReplicas<'a> {
    service: &'a Verification,
    peers: &'a dyn Peers,
    queue: QueueId,
}

impl Replicas for ClusterReplicas<'_> {
    fn placement(&self) -> Option<Placement> {
        let catalog = self.service.cluster.catalog();
        let queue = catalog.queue(self.queue)?;
        Some(Placement::of(&queue.assignment, queue.is_stream()))
    }

    fn inspect(&self, node: NodeId, request: Request) -> BoxFuture<'static, Result<Reply, PeerError>> {
        let cluster = &self.service.cluster;
        if node == cluster.process().node {
            let reply = self.service.inspect(request);
            Box::pin(async { Ok(reply.await) })
        } else if cluster.live().iter().any(|process| process.node == node) {
            self.peers.inspect(node, &request)
        } else {
            Box::pin(async { Err(PeerError::Down) })
        }
    }
}

//! Decides when a node that cannot serve clients must still report ready at `/health/ready`.
//!
//! A StatefulSet creates a pod only when all pods before it are ready. If the first pods waited for a
//! majority, the others would never be created. Every other node that cannot serve is not ready, so
//! that a Service stops routing to it and a broken rollout stops.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use warren_membership::{Discovery, clock};
use warren_service::Cluster;

use super::handle::{Node, Stage};

/// The time between two checks.
const INTERVAL: Duration = Duration::from_millis(500);

/// The state of the cluster, as seen by a node that cannot serve.
#[derive(Clone, Copy, Debug)]
struct Outage {
    /// Whether this process has never served.
    is_starting: bool,
    /// The nodes in the catalog; 0 until this node has a catalog.
    registered: usize,
    /// The configured size of a new cluster.
    expected: usize,
    /// The registered nodes that are alive, including this one.
    alive: usize,
    /// See [`Discovery::silent`].
    silent: usize,
    /// The pods that exist, if the seed is a headless Service.
    pods: Option<usize>,
    /// See [`Discovery::has_enough`].
    has_enough: bool,
}

impl Outage {
    /// Whether the node can only serve after the orchestrator has started more nodes.
    fn awaits_peers(self) -> bool {
        let size = if self.registered == 0 { self.expected } else { self.registered };
        let too_few_run = self.alive + self.silent <= self.registered / 2;
        // Without a list of pods, a node that has served cannot distinguish stopped peers from a partition.
        let more_to_start = self.pods.map_or(self.is_starting && !self.has_enough, |pods| pods < size);
        size > 1 && too_few_run && more_to_start
    }
}

/// Keeps [`Node::awaits_peers`] up to date. Health checks only read the result, so unauthenticated
/// requests cause no lookups or connections.
pub(super) async fn watch(node: Arc<Node>) {
    // Elsewhere a name with several addresses is static, and does not show which nodes exist.
    let in_kubernetes = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    loop {
        let awaits_peers = outage(&node, in_kubernetes).await.is_some_and(Outage::awaits_peers);
        node.awaits_peers.store(awaits_peers, Relaxed);
        clock::tick(INTERVAL).await;
    }
}

/// `None` unless the node is waiting for its cluster, and can send to its seeds.
async fn outage(node: &Node, in_kubernetes: bool) -> Option<Outage> {
    node.outage().and_then(|_| node.membership.waits_for())?;
    let Discovery { silent, listed, has_enough, is_isolated } = node.membership.discover().await;
    if is_isolated {
        return None;
    }
    let nodes = node.membership.nodes();
    Some(Outage {
        is_starting: *node.stage.lock() == Stage::Starting,
        registered: nodes.len(),
        expected: node.config.cluster.size(),
        alive: nodes.iter().filter(|node| node.alive).count(),
        silent,
        has_enough,
        pods: listed.filter(|_| in_kubernetes),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_majority_is_ready_only_while_peers_remain_to_be_started() {
        let first = Outage {
            is_starting: true,
            registered: 3,
            expected: 3,
            alive: 1,
            silent: 0,
            pods: None,
            has_enough: false,
        };
        let new = Outage { registered: 0, alive: 0, ..first };
        let served = Outage { is_starting: false, ..first };
        for (case, outage, expected) in [
            ("cold start", first, true),
            ("cold start, first pod", Outage { pods: Some(1), ..first }, true),
            ("cold start, second of five pods", Outage { registered: 5, alive: 2, pods: Some(2), ..first }, true),
            ("new cluster, second pod", Outage { pods: Some(2), ..new }, true),
            ("the other pods were deleted", Outage { pods: Some(1), ..served }, true),
            ("a majority runs", Outage { alive: 2, ..first }, false),
            ("rolling restart, before the catalog is read", Outage { has_enough: true, ..new }, false),
            ("new single node", Outage { expected: 1, ..new }, false),
            ("rollout with a wrong secret", Outage { silent: 2, ..first }, false),
            ("rollout with a wrong secret and a new disk", Outage { silent: 2, ..new }, false),
            ("rollout with blocked ports", Outage { pods: Some(3), ..first }, false),
            ("majority lost", served, false),
            ("partitioned pod", Outage { pods: Some(3), ..served }, false),
        ] {
            assert_eq!(outage.awaits_peers(), expected, "{case}");
        }
    }
}

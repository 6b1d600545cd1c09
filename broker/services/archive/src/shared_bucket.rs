//! Checks that the nodes use the same bucket, because any replica may have to read what another one has uploaded.
//!
//! URLs do not show that, and neither do old objects, which a copy of the bucket has too. The processes therefore
//! perform a handshake in the bucket:
//!
//! | Key under `CLUSTER/nodes/` | Meaning |
//! | --- | --- |
//! | `A/A` | Process A uses this bucket |
//! | `A/B` | Process B has found `A/A` in its own bucket |
//! | `NODE` | The node has used this bucket. It replaces the handshake until all nodes support that |
//!
//! A process archives only while all live data nodes, and a majority of all nodes, have confirmed its bucket. The
//! majority excludes that two groups of nodes, which never run at the same time, use different buckets.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use warren_bucket::{Bucket, BucketError, keys};
use warren_types::{NodeId, Process};

use crate::host::{ClusterNode, Host};
use crate::job::Context;
use crate::{Activity, CHECK_INTERVAL};

/// A node that has just started needs a few seconds for its handshakes.
const REPORT_AFTER_ATTEMPTS: u32 = 7;

/// The state of one process's handshakes.
pub(crate) struct Handshakes {
    directory: String,
    own: Process,
    /// The keys in `directory` after the last exchange.
    markers: BTreeSet<String>,
    /// Whether all nodes run a release that performs handshakes.
    is_supported: bool,
}

impl Handshakes {
    pub(crate) fn new(cluster: u64, own: Process) -> Self {
        let directory = format!("{}/nodes", keys::cluster_directory(cluster));
        Self { directory, own, markers: BTreeSet::new(), is_supported: true }
    }

    fn node_key(&self, node: NodeId) -> String {
        format!("{}/{node:020}", self.directory)
    }

    fn key(&self, subject: Process, author: Process) -> String {
        format!("{}/{}/{}", self.directory, name(subject), name(author))
    }

    fn has_confirmed(&self, subject: Process, author: Process) -> bool {
        self.markers.contains(&if self.is_supported { self.key(subject, author) } else { self.node_key(author.node) })
    }

    /// The names of the nodes whose missing confirmations prevent archiving.
    fn blocking_nodes<'a>(&self, nodes: &'a [ClusterNode]) -> Vec<&'a str> {
        let missing = nodes.iter().filter(|node| !self.has_confirmed(self.own, node.process));
        let has_majority = 2 * missing.clone().count() < nodes.len();
        missing.filter(|node| node.serves_queues() || !has_majority).map(|node| node.name.as_str()).collect()
    }

    /// Whether this process neither awaits a confirmation nor owes one.
    fn is_complete(&self, nodes: &[ClusterNode]) -> bool {
        let owes = |node: &ClusterNode| node.is_alive && !self.has_confirmed(node.process, self.own);
        self.blocking_nodes(nodes).is_empty() && !nodes.iter().any(owes)
    }

    /// Reads the markers, and writes those of this process that are missing.
    pub(crate) async fn exchange(&mut self, bucket: &Bucket, nodes: &[ClusterNode]) -> Result<(), BucketError> {
        self.markers = bucket.list(&self.directory).await?.into_iter().map(|marker| marker.key).collect();
        let present = nodes.iter().filter(|node| self.markers.contains(&self.key(node.process, node.process)));
        let mut wanted = vec![self.node_key(self.own.node), self.key(self.own, self.own)];
        wanted.extend(present.map(|node| self.key(node.process, self.own)));
        for key in wanted {
            if !self.markers.contains(&key) {
                bucket.put(&key, Bytes::from_static(b"\n")).await?;
                self.markers.insert(key);
            }
        }
        Ok(())
    }

    /// Removes and returns the markers for this node's earlier processes. They may be deleted, because only the
    /// process that a marker confirms depends on it.
    fn take_obsolete(&mut self) -> Vec<String> {
        let of_node = format!("{}/{}-", self.directory, self.own.node);
        let of_process = format!("{}/{}/", self.directory, name(self.own));
        self.markers.extract_if(.., |key| key.starts_with(&of_node) && !key.starts_with(&of_process)).collect()
    }
}

fn name(process: Process) -> String {
    format!("{}-{}-{}", process.node, process.incarnation, process.boot)
}

/// Reports the result to [`Context::set_shared`]. It makes no requests while the handshakes are complete.
pub(crate) async fn watch<H: Host>(context: &Context<H>) {
    let Context { host, bucket, archiver, .. } = context;
    let mut handshakes = Handshakes::new(context.cluster, host.process());
    let mut attempts = 0;
    loop {
        let nodes = host.nodes();
        handshakes.is_supported = host.supports_handshakes();
        context.set_shared(handshakes.blocking_nodes(&nodes).is_empty());
        if handshakes.is_complete(&nodes) {
            attempts = 0;
            archiver.report(Activity::Setup, None);
            if context.may_delete() {
                // After a failure, the next exchange finds the markers again.
                let _ = context.delete(handshakes.take_obsolete()).await;
            }
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        let result = handshakes.exchange(bucket, &nodes).await;
        let blocking = handshakes.blocking_nodes(&nodes).join(", ");
        context.set_shared(blocking.is_empty());
        attempts += 1;
        let error = match result {
            Ok(()) if blocking.is_empty() || attempts < REPORT_AFTER_ATTEMPTS => None,
            Ok(()) => Some(format!(
                "uploads are paused until all nodes use the same bucket: {} is not confirmed by {blocking}",
                bucket.url()
            )),
            Err(error) => Some(error.to_string()),
        };
        archiver.report(Activity::Setup, error);
        if await_change(host, &nodes, context.settings.backoff(attempts)).await && blocking.is_empty() {
            attempts = 0;
        }
    }
}

/// Returns whether the nodes have changed within the timeout.
async fn await_change(host: &impl Host, nodes: &[ClusterNode], timeout: Duration) -> bool {
    let start = Instant::now();
    while start.elapsed() < timeout {
        sleep(timeout.min(CHECK_INTERVAL)).await;
        if host.nodes() != nodes {
            return true;
        }
    }
    false
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_types::{Boot, Incarnation};

    use super::*;

    fn nodes(boots: [u64; 3]) -> Vec<ClusterNode> {
        let node = |(id, boot): (u64, u64)| ClusterNode {
            process: Process { node: NodeId(id), incarnation: Incarnation(1), boot: Boot(boot) },
            name: id.to_string(),
            is_alive: true,
            is_witness: false,
        };
        (1..).zip(boots).map(node).collect()
    }

    /// Runs the first nodes, each with its bucket, and returns the nodes that block each of them.
    async fn blocking(nodes: &[ClusterNode], buckets: &[&Bucket]) -> Vec<String> {
        let mut all: Vec<_> = nodes[..buckets.len()].iter().map(|node| Handshakes::new(1, node.process)).collect();
        for _ in 0..3 {
            for (handshakes, bucket) in all.iter_mut().zip(buckets) {
                handshakes.exchange(bucket, nodes).await.unwrap();
            }
        }
        all.iter().map(|handshakes| handshakes.blocking_nodes(nodes).concat()).collect()
    }

    #[tokio::test]
    async fn a_copy_is_another_bucket_even_if_it_is_kept_current() {
        for boots in [[2, 2, 2], [2, 1, 1]] {
            let old = Bucket::in_memory();
            let new = Bucket::in_memory();
            assert_eq!(blocking(&nodes([1; 3]), &[&old; 3]).await, [""; 3]);
            for _ in 0..3 {
                for object in old.list("").await.unwrap() {
                    new.put(&object.key, Bytes::new()).await.unwrap();
                }
                assert_eq!(blocking(&nodes(boots), &[&new, &old, &old]).await, ["23", "1", "1"]);
            }
            assert_eq!(blocking(&nodes([2, 3, 3]), &[&new; 3]).await, [""; 3]);
        }
    }

    #[tokio::test]
    async fn stopped_nodes_and_witnesses_are_needed_only_for_the_majority() {
        let bucket = Bucket::in_memory();
        let mut nodes = nodes([1; 3]);
        nodes[1].is_witness = true;
        nodes[2].is_alive = false;
        assert_eq!(blocking(&nodes, &[&bucket]).await, ["23"]);
        assert_eq!(blocking(&nodes, &[&bucket; 2]).await, [""; 2]);
    }

    #[tokio::test]
    async fn old_markers_count_only_during_an_upgrade() {
        let bucket = Bucket::in_memory();
        blocking(&nodes([1; 3]), &[&bucket; 3]).await;
        let nodes = nodes([10, 1, 1]);
        let mut restarted = Handshakes::new(1, nodes[0].process);
        restarted.exchange(&bucket, &nodes).await.unwrap();
        let earlier = Process { boot: Boot(1), ..nodes[0].process };
        let obsolete = [earlier, nodes[1].process, nodes[2].process].map(|author| restarted.key(earlier, author));
        assert_eq!(restarted.take_obsolete(), obsolete);
        assert!(!restarted.is_complete(&nodes));
        restarted.is_supported = false;
        assert!(restarted.is_complete(&nodes));
    }
}

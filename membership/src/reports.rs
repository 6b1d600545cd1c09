//! Publishes a node's load, alarms, usage, metrics and weights through gossip, and reads those of the other nodes.

use warren_catalog::balance::Weights;
use warren_types::Process;

use crate::gossip::{ARCHIVE, METRICS};
use crate::{Load, Membership, Usage, balancer};

impl Membership {
    /// Publishes this node's load.
    pub fn set_load(&self, load: Load) {
        let core = self.inner.core.clone();
        self.inner.handle.spawn(async move {
            if let Some(gossip) = core.gossip() {
                gossip.set_load(&load).await;
            }
        });
    }

    /// Publishes this node's alarms; an empty list clears them.
    pub fn set_alarms(&self, alarms: Vec<String>) {
        let core = self.inner.core.clone();
        self.inner.handle.spawn(async move {
            if let Some(gossip) = core.gossip() {
                gossip.set_alarms(&alarms).await;
            }
        });
    }

    /// Publishes how much of their limits this node's clients use.
    pub fn set_usage(&self, usage: Usage) {
        let core = self.inner.core.clone();
        self.inner.handle.spawn(async move {
            if let Some(gossip) = core.gossip() {
                gossip.set_usage(&usage).await;
            }
        });
    }

    /// Publishes this node's encoded metrics. Other nodes read them with [`Membership::metrics_elsewhere`].
    pub fn set_metrics(&self, metrics: String) {
        let core = self.inner.core.clone();
        self.inner.handle.spawn(async move {
            if let Some(gossip) = core.gossip() {
                gossip.set_keyed_report(METRICS, metrics).await;
            }
        });
    }

    /// The latest encoded metrics of the cluster's other processes.
    pub async fn metrics_elsewhere(&self) -> Vec<(Process, String)> {
        let Some(gossip) = self.inner.core.gossip() else { return Vec::new() };
        let mut metrics = gossip.reports(METRICS, self.cluster()).await;
        metrics.retain(|(process, _)| *process != self.process());
        metrics
    }

    /// Publishes this node's encoded progress in archiving.
    pub async fn set_archive_report(&self, report: String) {
        if let Some(gossip) = self.inner.core.gossip() {
            gossip.set_keyed_report(ARCHIVE, report).await;
        }
    }

    /// The latest archive reports of the cluster's processes, including this one and those that exited recently.
    pub async fn archive_reports(&self) -> Vec<(Process, String)> {
        let Some(gossip) = self.inner.core.gossip() else { return Vec::new() };
        gossip.reports(ARCHIVE, self.cluster()).await
    }

    /// Publishes the weights of the queues that this node leads, for rebalancing.
    pub fn set_weights(&self, weights: Weights) {
        let core = self.inner.core.clone();
        self.inner.handle.spawn(async move {
            if let Some(gossip) = core.gossip() {
                gossip.set_weights(&weights).await;
            }
        });
    }

    /// The weights of all queues, as their leaders last published them.
    pub async fn weights(&self) -> Weights {
        balancer::weights(&self.inner.core).await
    }
}

//! The size and traffic of queues, and the load that they put on nodes. Leaders measure these and gossip
//! a summary of bounded size; the catalog stores none of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use warren_types::{NodeId, Process, QueueId};

use crate::State;

/// A summary lists this many of the largest queues, and as many of the busiest.
const LISTED: usize = 48;
/// Differences between nodes below these thresholds are ignored as noise.
pub(super) const NEGLIGIBLE: Weight = Weight { bytes: 16 << 20, rate: 100 };

/// The size and traffic of a queue, or of several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Weight {
    /// Bytes of messages.
    pub bytes: u64,
    /// Publishes and deliveries per second.
    pub rate: u64,
}

impl From<(u64, u64)> for Weight {
    fn from((bytes, rate): (u64, u64)) -> Self {
        Self { bytes, rate }
    }
}

impl From<Weight> for (u64, u64) {
    fn from(weight: Weight) -> Self {
        (weight.bytes, weight.rate)
    }
}

impl AddAssign for Weight {
    fn add_assign(&mut self, other: Self) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.rate = self.rate.saturating_add(other.rate);
    }
}

/// The weights of many queues: the heaviest individually, and the others as a sum.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Weights {
    listed: BTreeMap<QueueId, Weight>,
    /// The number of the other queues, and their total weight.
    others: (u64, Weight),
}

impl Weights {
    /// Summarizes the queues that one node leads.
    #[must_use]
    pub fn summarize(mut queues: Vec<(QueueId, Weight)>) -> Self {
        let mut summary = Self::default();
        let measures: [fn(&Weight) -> u64; 2] = [|weight| weight.bytes, |weight| weight.rate];
        for measure in measures {
            let first = queues.len().saturating_sub(LISTED);
            if first > 0 {
                queues.select_nth_unstable_by_key(first, |(id, weight)| (measure(weight), *id));
            }
            let (heavy, light): (Vec<_>, Vec<_>) = queues.drain(first..).partition(|(_, weight)| measure(weight) > 0);
            summary.listed.extend(heavy);
            queues.extend(light);
        }
        summary.others.0 = queues.len() as u64;
        queues.into_iter().for_each(|(_, weight)| summary.others.1 += weight);
        summary
    }

    /// Adds another node's summary.
    pub fn merge(&mut self, other: Self) {
        self.listed.extend(other.listed);
        self.others.0 = self.others.0.saturating_add(other.others.0);
        self.others.1 += other.others.1;
    }

    /// A queue's weight; the average of the unlisted queues if it is one of them.
    #[must_use]
    pub fn of(&self, queue: QueueId) -> Weight {
        self.listed.get(&queue).copied().unwrap_or_else(|| self.of_unlisted(1))
    }

    fn of_unlisted(&self, queues: u64) -> Weight {
        let (count, total) = self.others;
        let share = |total: u64| (u128::from(total) * u128::from(queues) / u128::from(count.max(1))) as u64;
        Weight { bytes: share(total.bytes), rate: share(total.rate) }
    }
}

/// The load of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// Queues with a replica on the node.
    pub replicas: u64,
    /// Queues that it leads.
    pub leaders: u64,
    /// The estimated weight of the queues with a replica on the node.
    pub weight: Weight,
}

/// For each measure, the largest deviation of a node from the mean, as a fraction of the mean.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Imbalance {
    /// In the number of replicas.
    pub replicas: f64,
    /// In the number of leaders.
    pub leaders: f64,
    /// In bytes of messages.
    pub disk: f64,
    /// In messages per second.
    pub traffic: f64,
}

impl Imbalance {
    /// The largest of the four.
    #[must_use]
    pub fn max(&self) -> f64 {
        self.replicas.max(self.leaders).max(self.disk).max(self.traffic)
    }
}

/// The largest relative deviation from the mean; 0 if no two values differ by more than `negligible`.
fn deviation(values: impl Iterator<Item = u64> + Clone, negligible: u64) -> f64 {
    let (Some(min), Some(max)) = (values.clone().min(), values.clone().max()) else { return 0.0 };
    if max - min <= negligible {
        return 0.0;
    }
    let mean = values.clone().map(|value| value as f64).sum::<f64>() / values.count() as f64;
    (max as f64 - mean).max(mean - min as f64) / mean
}

impl State {
    /// The load of every node. The cost does not depend on the number of queues.
    #[must_use]
    pub fn loads(&self, weights: &Weights) -> BTreeMap<NodeId, NodeLoad> {
        let mut listed: BTreeMap<NodeId, (u64, Weight)> = BTreeMap::new();
        for (id, weight) in &weights.listed {
            for node in self.queue(*id).iter().flat_map(|queue| &queue.assignment.replicas) {
                let sum = listed.entry(*node).or_default();
                sum.0 += 1;
                sum.1 += *weight;
            }
        }
        let load = |node: &NodeId| {
            let replicas = self.hosted_by(*node) as u64;
            let (count, mut weight) = listed.get(node).copied().unwrap_or_default();
            weight += weights.of_unlisted(replicas.saturating_sub(count));
            (*node, NodeLoad { replicas, leaders: self.led_by(*node) as u64, weight })
        };
        self.nodes.keys().map(load).collect()
    }

    /// The imbalance among the nodes that are running and not drained.
    #[must_use]
    pub fn imbalance(&self, loads: &BTreeMap<NodeId, NodeLoad>, live: &BTreeSet<Process>) -> Imbalance {
        let nodes = self.nodes().filter(|node| node.is_willing() && live.contains(&node.process));
        let loads: Vec<&NodeLoad> = nodes.filter_map(|node| loads.get(&node.id())).collect();
        Imbalance {
            replicas: deviation(loads.iter().map(|load| load.replicas), 1),
            leaders: deviation(loads.iter().map(|load| load.leaders), 1),
            disk: deviation(loads.iter().map(|load| load.weight.bytes), NEGLIGIBLE.bytes),
            traffic: deviation(loads.iter().map(|load| load.weight.rate), NEGLIGIBLE.rate),
        }
    }
}

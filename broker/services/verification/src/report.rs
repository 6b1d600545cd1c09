//! Repeats a comparison until its result is certain, and turns it into the rows of the API.

use std::time::Duration;

use warren_http_client::model::{ReplicaDifference, ReplicaVerdict, VerifiedReplica};
use warren_ranges::RangeSet;
use warren_types::plural;
use warren_types::{NodeId, QueueId};

use crate::comparison::{Comparison, Outcome, ReplicaResult, Replicas, Skipped};

/// The most comparisons of one queue, and the delay in which the catalog can show a failover or a rebuild.
const ATTEMPTS: usize = 4;
const DELAY: Duration = Duration::from_millis(250);

/// Compares a queue's replicas. A failover or a rebuild can make them appear different, so a difference counts only if
/// two consecutive comparisons under one unchanged placement find it. Returns `None` if the queue has been deleted.
pub(crate) async fn verify(replicas: &dyn Replicas, queue: QueueId) -> Option<Outcome> {
    let mut outcome = Outcome::default();
    let mut suspected = None;
    for _ in 0..ATTEMPTS {
        let placement = replicas.placement()?;
        Comparison::run(replicas, queue, &placement, &mut outcome).await;
        if outcome.differences.is_empty() {
            return Some(outcome);
        }
        tokio::time::sleep(DELAY).await;
        let found = Some((outcome.differences.keys().copied().collect::<Vec<_>>(), placement.clone()));
        if suspected == found && replicas.placement()? == placement {
            return Some(outcome);
        }
        suspected = found;
    }
    outcome.differences.clear();
    outcome.replicas.values_mut().for_each(|replica| _ = replica.skipped.get_or_insert(Skipped::Changing));
    Some(outcome)
}

impl Outcome {
    pub(crate) fn rows(&self, name: impl Fn(NodeId) -> String) -> (Vec<VerifiedReplica>, Vec<ReplicaDifference>) {
        let replica = |(node, result): (&NodeId, &ReplicaResult)| {
            let (state, reason) = verdict(result, self.differences.keys().any(|pair| pair.contains(node)));
            let repaired = result.repaired.len();
            let damaged = result.damaged.len();
            VerifiedReplica { node: name(*node), state, reason, bytes: result.bytes, repaired, damaged }
        };
        let mut replicas: Vec<_> = self.replicas.iter().map(replica).collect();
        replicas.sort_by(|a, b| a.node.cmp(&b.node));
        let differences = self.differences.iter().map(|(pair, (index, difference))| {
            let mut nodes = pair.map(&name);
            nodes.sort();
            ReplicaDifference { nodes, index: index.0, reason: difference.reason().to_owned() }
        });
        (replicas, differences.collect())
    }
}

fn verdict(result: &ReplicaResult, differs: bool) -> (ReplicaVerdict, String) {
    match &result.skipped {
        _ if !result.damaged.is_empty() => {
            (ReplicaVerdict::Damaged, format!("no other replica has repaired {} yet", entries(&result.damaged)))
        }
        Some(lost @ Skipped::Lost(_)) => (ReplicaVerdict::Damaged, reason(lost)),
        _ if differs => (ReplicaVerdict::Different, "it differs from another replica".to_owned()),
        Some(skipped) => (ReplicaVerdict::NotVerified, reason(skipped)),
        None if !result.repaired.is_empty() => {
            (ReplicaVerdict::Repaired, format!("damage to {}", entries(&result.repaired)))
        }
        None => (ReplicaVerdict::Verified, String::new()),
    }
}

fn entries(indexes: &RangeSet) -> String {
    let first = match indexes.first().unwrap_or(0) {
        0 => "the checkpoint".to_owned(),
        index => format!("entry {index}"),
    };
    if indexes.len() > 1 { format!("{first} and {}", plural(indexes.len() - 1, "later one")) } else { first }
}

fn reason(skipped: &Skipped) -> String {
    match skipped {
        Skipped::Unreachable(error) => format!("the node {error}"),
        Skipped::Unreadable(reason) => format!("the node cannot read it: {reason}"),
        Skipped::Lost(reason) => format!("the node {reason}"),
        Skipped::NoReplica => "the node does not have the replica yet".to_owned(),
        Skipped::NoLeader => "its checksums are valid, but no leader is available for the comparison".to_owned(),
        Skipped::Lagging => "its checksums are valid, but it lags behind the leader".to_owned(),
        Skipped::TooBusy => "its entries match, but the queue changes too fast to compare the live offsets".to_owned(),
        Skipped::Changing => "the queue's leader or replicas kept changing".to_owned(),
    }
}

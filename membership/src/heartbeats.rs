//! The heartbeat of each pair of nodes: one prompt request and response per [`TICK`] (§6.15).
//!
//! Between the catalog's leader and a voter, it is the request that confirms the leases, or any other append. The other
//! pairs use a [probe](crate::health) instead.
//!
//! A node is *steady* if it has seen no fault and no late heartbeat for a while. While all nodes are, the cluster is *quiet*:
//! gossip, probes and Raft add little or nothing to the heartbeats. One node that is not steady restores their full rates.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use warren_types::NodeId;

use crate::config::TICK;

/// The longest silence of a node whose heartbeat is not late.
pub(crate) const MAX_SILENCE: Duration = TICK.saturating_add(Duration::from_millis(100));
/// A node with more peers is never steady, because the number of pairs grows with the square of the cluster's size.
pub(crate) const MAX_PEERS: usize = 6;

/// The kind of request that serves as a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Carrier {
    Append,
    Probe,
}

/// The last heartbeats of this node's pairs. The sender of a request records it when the response has arrived in time, and
/// the receiver records it on arrival.
#[derive(Default)]
pub(crate) struct Heartbeats(Mutex<BTreeMap<NodeId, Last>>);

struct Last {
    any: Instant,
    append: Option<Instant>,
}

impl Heartbeats {
    pub(crate) fn record(&self, peer: NodeId, carrier: Carrier) {
        let now = Instant::now();
        let mut pairs = self.0.lock();
        let last = pairs.entry(peer).or_insert(Last { any: now, append: None });
        last.any = now;
        if carrier == Carrier::Append {
            last.append = Some(now);
        }
    }

    pub(crate) fn forget(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    /// The time since the last heartbeat with a peer; [`Duration::MAX`] if there was none.
    pub(crate) fn silence(&self, peer: NodeId) -> Duration {
        self.0.lock().get(&peer).map_or(Duration::MAX, |last| last.any.elapsed())
    }

    pub(crate) fn is_late(&self, peer: NodeId) -> bool {
        self.silence(peer) > MAX_SILENCE
    }

    /// Whether Raft's appends provide the heartbeat with a peer.
    pub(crate) fn is_carried_by_raft(&self, peer: NodeId) -> bool {
        self.0.lock().get(&peer).and_then(|last| last.append).is_some_and(|at| at.elapsed() <= MAX_SILENCE)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn any_carrier_is_a_heartbeat_but_only_appends_replace_probes() {
        let heartbeats = Heartbeats::default();
        let peer = NodeId(1);
        assert!(heartbeats.is_late(peer));
        heartbeats.record(peer, Carrier::Append);
        advance(TICK).await;
        assert!(heartbeats.is_carried_by_raft(peer));
        heartbeats.record(peer, Carrier::Probe);
        advance(TICK).await;
        assert!(!heartbeats.is_carried_by_raft(peer));
        assert!(!heartbeats.is_late(peer));
        advance(TICK).await;
        assert!(heartbeats.is_late(peer));
    }
}

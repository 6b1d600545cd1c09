//! The reason why a node cannot serve yet. It is logged periodically and available on request.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::BasicNode;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_types::{NodeId, Process};

use crate::core::Core;

/// Shorter waits are not logged.
const LOG_AFTER: Duration = Duration::from_secs(5);
/// The interval at which an unchanged reason is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);
/// The interval at which the reason is recomputed.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why a node has not joined its cluster yet.
#[derive(Default)]
pub(crate) struct Waiting(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    reason: Option<String>,
    /// Why the node cannot send to its seeds.
    obstacle: Option<String>,
    since: Option<Instant>,
    updated: Option<Instant>,
    logged: Option<(Instant, String)>,
}

impl Inner {
    fn explain(&self, reason: String) -> String {
        match &self.obstacle {
            Some(obstacle) => format!("{reason}; {obstacle}"),
            None => reason,
        }
    }
}

impl Waiting {
    /// Sets a network problem, which is appended to later reasons.
    pub(crate) fn set_obstacle(&self, obstacle: Option<String>) {
        self.0.lock().obstacle = obstacle;
    }

    /// Whether it is time to call [`Self::set_reason`] again.
    pub(crate) fn is_due(&self) -> bool {
        let mut inner = self.0.lock();
        let due = inner.updated.is_none_or(|updated| updated.elapsed() >= UPDATE_INTERVAL);
        if due {
            inner.updated = Some(Instant::now());
        }
        due
    }

    /// Sets the reason, and logs it if a log message is due.
    pub(crate) fn set_reason(&self, reason: String) {
        let mut inner = self.0.lock();
        let reason = inner.explain(reason);
        let since = *inner.since.get_or_insert_with(Instant::now);
        let is_new = inner.logged.as_ref().is_none_or(|(at, logged)| at.elapsed() >= LOG_INTERVAL || *logged != reason);
        if is_new && since.elapsed() >= LOG_AFTER {
            tracing::warn!("waiting: {reason}");
            inner.logged = Some((Instant::now(), reason.clone()));
        }
        inner.reason = Some(reason);
    }

    /// Clears the reason.
    pub(crate) fn end(&self) {
        *self.0.lock() = Inner::default();
    }

    fn reason(&self) -> Option<String> {
        self.0.lock().reason.clone()
    }
}

impl Core {
    /// The reason why this node cannot serve yet, as text for operators.
    pub(crate) fn waits_for(&self) -> Option<String> {
        if self.lease.is_valid() || self.lifecycle.is_stopping() {
            return None;
        }
        let majority = || without_majority(self, &self.liveness.live().borrow());
        self.formation.waiting().reason().or_else(majority).or_else(|| self.own_faults()).or_else(|| {
            self.raft()?;
            Some("a catalog leader election is in progress".to_owned())
        })
    }
}

/// Names the voters of the catalog that are missing for a majority. `None` if there is a majority.
#[must_use]
pub(crate) fn without_majority(core: &Core, live: &BTreeSet<Process>) -> Option<String> {
    let metrics = core.raft()?.server_metrics();
    let metrics = metrics.borrow();
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let is_up = |id: u64| live.iter().any(|process| process.node.0 == id);
    let state = core.catalog.state();
    let name = |(id, node): (&u64, &BasicNode)| {
        // The node's name is in the catalog, which may not be known here yet.
        state.node(NodeId(*id)).map_or_else(|| format!("the node at {}", node.addr), |node| node.name.clone())
    };
    let doubtful = core.gossip().map(|gossip| gossip.doubtful(core.peers.cluster())).unwrap_or_default();
    // A node in doubt about its disk runs, but does not vote.
    let missing = membership.nodes().filter(|(id, _)| voters.contains(id));
    let missing = missing.filter(|(id, _)| !is_up(**id) || doubtful.contains_key(&NodeId(**id)));
    let down: Vec<String> =
        missing.map(|(id, node)| doubtful.get(&NodeId(*id)).cloned().unwrap_or_else(|| name((id, node)))).collect();
    missing_for_majority(voters.len(), &down, &doubtful.into_values().collect())
}

/// `down` lists the missing voters, and `doubtful` the running nodes that are still in doubt about their disks.
fn missing_for_majority(voters: usize, down: &[String], doubtful: &BTreeSet<String>) -> Option<String> {
    let up = voters.saturating_sub(down.len());
    let needed = (voters / 2 + 1).saturating_sub(up);
    if voters == 0 || needed == 0 {
        return None;
    }
    let missing = down.len();
    let (doubtful, down): (Vec<String>, Vec<String>) = down.iter().cloned().partition(|name| doubtful.contains(name));
    if down.len() < needed {
        let names = doubtful.join(" and ");
        return Some(format!(
            "{missing} of {voters} nodes cannot vote yet: the data directory of {names} may have been rolled \
             back; run `warren status` there for details"
        ));
    }
    let start = match needed {
        _ if needed == down.len() => down.join(" and "),
        1 => down.join(" or "),
        _ => format!("{needed} of {}", down.join(", ")),
    };
    let are = if missing == 1 { "is" } else { "are" };
    Some(format!("{missing} of {voters} nodes {are} down or unreachable: start {start}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_to_start_are_named() {
        let describe = |voters, down: &[&str]| {
            let down: Vec<String> = down.iter().map(|name| (*name).to_owned()).collect();
            missing_for_majority(voters, &down, &BTreeSet::from(["old".to_owned()]))
        };
        assert_eq!(describe(3, &["b"]), None);
        assert_eq!(describe(3, &["a", "c"]).as_deref(), Some("2 of 3 nodes are down or unreachable: start a or c"));
        assert_eq!(describe(2, &["b"]).as_deref(), Some("1 of 2 nodes is down or unreachable: start b"));
        let four = describe(5, &["a", "b", "c", "d"]);
        assert_eq!(four.as_deref(), Some("4 of 5 nodes are down or unreachable: start 2 of a, b, c, d"));
        assert_eq!(describe(0, &[]), None);
        assert_eq!(describe(3, &["a", "old"]).as_deref(), Some("2 of 3 nodes are down or unreachable: start a"));
        let doubted = describe(2, &["old"]).unwrap_or_default();
        assert!(
            doubted.starts_with("1 of 2 nodes cannot vote yet: the data directory of old may have been rolled back"),
            "{doubted}"
        );
    }
}

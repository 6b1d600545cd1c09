//! What a node is waiting for: logged from time to time, and reported to whoever asks.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::BasicNode;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_replication::types::{NodeId, Process};

use crate::clock;
use crate::core::Core;

/// Shorter waits are not logged.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often the same reason is logged again.
const AGAIN: Duration = Duration::from_secs(30);
/// How often to find out what the node waits for.
const LOOK: Duration = Duration::from_secs(1);

/// What a node waits for that has not joined its cluster yet.
#[derive(Default)]
pub(crate) struct Waiting(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    what: Option<String>,
    since: Option<Instant>,
    looked: Option<Instant>,
    said: Option<(Instant, String)>,
}

impl Waiting {
    /// Whether it is time to call [`Self::say`] again.
    pub(crate) fn is_due(&self) -> bool {
        let mut inner = self.0.lock();
        let due = inner.looked.is_none_or(|looked| looked.elapsed() >= LOOK);
        if due {
            inner.looked = Some(Instant::now());
        }
        due
    }

    /// Sets what the node waits for, and logs it if that is due.
    pub(crate) fn say(&self, what: String) {
        let mut inner = self.0.lock();
        let since = *inner.since.get_or_insert_with(Instant::now);
        let news = inner.said.as_ref().is_none_or(|(at, said)| at.elapsed() >= AGAIN || *said != what);
        if news && since.elapsed() >= PATIENCE {
            tracing::warn!("waiting: {what}");
            inner.said = Some((Instant::now(), what.clone()));
        }
        inner.what = Some(what);
    }

    /// The node no longer waits.
    pub(crate) fn end(&self) {
        *self.0.lock() = Inner::default();
    }

    fn what(&self) -> Option<String> {
        self.0.lock().what.clone()
    }
}

impl Core {
    /// What this node waits for before it can serve, as text for operators.
    pub(crate) fn waits_for(&self) -> Option<String> {
        let leased = *self.lease.borrow() > clock::now();
        if leased || self.is_stopping() {
            return None;
        }
        let majority = || without_majority(self, &self.liveness.live().borrow());
        self.waiting.what().or_else(majority).or_else(|| {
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

/// `down` are the names of the missing voters, `doubtful` those of nodes that run but are still in
/// doubt about their disks.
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
        let said = |voters, down: &[&str]| {
            let down: Vec<String> = down.iter().map(|name| (*name).to_owned()).collect();
            missing_for_majority(voters, &down, &BTreeSet::from(["old".to_owned()]))
        };
        assert_eq!(said(3, &["b"]), None);
        assert_eq!(said(3, &["a", "c"]).as_deref(), Some("2 of 3 nodes are down or unreachable: start a or c"));
        assert_eq!(said(2, &["b"]).as_deref(), Some("1 of 2 nodes is down or unreachable: start b"));
        let four = said(5, &["a", "b", "c", "d"]);
        assert_eq!(four.as_deref(), Some("4 of 5 nodes are down or unreachable: start 2 of a, b, c, d"));
        assert_eq!(said(0, &[]), None);
        assert_eq!(said(3, &["a", "old"]).as_deref(), Some("2 of 3 nodes are down or unreachable: start a"));
        let doubted = said(2, &["old"]).unwrap_or_default();
        assert!(
            doubted.starts_with("1 of 2 nodes cannot vote yet: the data directory of old may have been rolled back"),
            "{doubted}"
        );
    }
}

//! Cluster formation: one node forms a new cluster, and the others join it.
//!
//! Names and addresses suggest a candidate, but they may resolve differently on different machines, so they are not
//! decisive. The candidate requests a promise from every node without a cluster that it sees, and each node promises to
//! only one process. Two clusters can therefore form only from two disjoint sets of `expected-size` nodes.
//!
//! A reset breaks that argument, because the node leaves a cluster that lives on in the others. So a reset node announces
//! its former peers, and no cluster forms until all of them have lost theirs too.
//!
//! Growth breaks it as well: the added nodes may be enough for a second set. The *founders* belong to every set.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use openraft::BasicNode;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout};
use warren_types::{NodeId, Process};

use crate::MembershipError;
use crate::config::MembershipConfig;
use crate::core::Core;
use crate::forks::Forks;
use crate::gossip::{Announcement, Roster};
use crate::join::{adopt_cluster, random_cluster_id};
use crate::raft_leader::Denied;
use crate::service::to_wire;
use crate::waiting::Waiting;

/// How long a promise is valid.
const PROMISE_TTL: Duration = Duration::from_secs(5);
/// The time within which a candidate must collect all promises, so that none has expired.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the first seed once enough other nodes are present.
const FIRST_SEED_TIMEOUT: Duration = Duration::from_secs(3);

/// The state with which a node finds its cluster, and keeps apart from any other.
#[derive(Default)]
pub(crate) struct Formation {
    promise: Mutex<Promise>,
    waiting: Waiting,
    forks: Forks,
}

impl Formation {
    /// The reason why this process has not joined its cluster yet.
    pub(crate) fn waiting(&self) -> &Waiting {
        &self.waiting
    }

    /// The comparisons of this node's history with those of the other nodes.
    pub(crate) fn forks(&self) -> &Forks {
        &self.forks
    }

    /// See [`Promise::give`].
    fn promise(&self, to: Process, own: Process) -> Result<(), Process> {
        self.promise.lock().give(to, own)
    }

    /// See [`Promise::seal`].
    fn seal_promise(&self, own: Process) -> bool {
        self.promise.lock().seal(own)
    }
}

/// The process that this node has allowed to form the cluster, and the time of that promise.
#[derive(Debug, Default)]
struct Promise {
    to: Option<(Process, Instant)>,
    /// This node has all promises and is forming the cluster. This is final.
    sealed: bool,
}

impl Promise {
    /// Promises to `to`, or returns the process that already holds the promise. If two candidates ask each other at the
    /// same time, the lower ID wins.
    fn give(&mut self, to: Process, own: Process) -> Result<(), Process> {
        if let Some((holder, since)) = self.to.filter(|(holder, _)| *holder != to) {
            let yields = holder == own && to < own;
            if self.sealed || (since.elapsed() < PROMISE_TTL && !yields) {
                return Err(holder);
            }
        }
        self.to = Some((to, Instant::now()));
        Ok(())
    }

    /// Makes this node's promise to itself final. Returns `false` if another process holds the promise.
    fn seal(&mut self, own: Process) -> bool {
        self.sealed = self.to.is_some_and(|(holder, _)| holder == own);
        self.sealed
    }
}

/// The result of one attempt to form the cluster.
pub(crate) enum Step {
    /// This node has formed the cluster.
    Formed,
    /// The cluster cannot be formed yet.
    Wait(WaitReason),
}

/// The reason why a node without a cluster is waiting.
pub(crate) enum WaitReason {
    /// Fewer than this number of nodes are present.
    Nodes(usize),
    /// The named node is expected to form the cluster.
    Other(String),
    /// The first seed is not reachable.
    FirstSeed,
    /// A node has refused its promise, or would do so, for the given reason.
    Refused(String),
}

impl WaitReason {
    /// The reason as text for operators.
    pub(crate) async fn text(&self, core: &Core, roster: &Roster) -> String {
        if let Some(name_conflict) = name_conflict(core, roster) {
            return name_conflict;
        }
        let present = nodes(roster);
        match self {
            Self::Nodes(expected) => missing(core, &present, *expected).await,
            Self::Other(name) => format!("{name} will form the cluster"),
            Self::FirstSeed => {
                let seed = core.config.seeds.first().map_or("", String::as_str);
                format!("the first seed, {seed}, forms the cluster and is not reachable")
            }
            Self::Refused(why) => why.clone(),
        }
    }
}

/// Forms the cluster if this node is the candidate and the others agree. `complete` tracks since when enough nodes have
/// been present.
pub(crate) async fn step(
    core: &Arc<Core>,
    roster: &Roster,
    complete: &mut Option<Instant>,
) -> Result<Step, MembershipError> {
    if let Some(why) = surviving_cluster(&core.config, roster) {
        *complete = None;
        return Ok(Step::Wait(WaitReason::Refused(why)));
    }
    let present = nodes(roster);
    let expected = core.config.expected_size;
    let first = if present.len() < expected { FirstSeed::default() } else { first_seed(core, &present).await };
    let expected = expected.max(first.machines);
    if present.len() < expected {
        *complete = None;
        return Ok(Step::Wait(WaitReason::Nodes(expected)));
    }
    let complete = complete.get_or_insert_with(Instant::now);
    // If the first seed does not resolve or never starts, another node must form the cluster. The nodes present must
    // then be a majority of the seeds, so that no second cluster can form.
    let overdue = complete.elapsed() >= FIRST_SEED_TIMEOUT && expected > 1 && expected * 2 > core.config.seeds.len();
    let candidates = present.values().filter(|seen| overdue || first.nodes.contains(&seen.record.process().node));
    let candidates = candidates.filter(|seen| !seen.record.joins_only);
    let Some(chosen) = candidates.min_by_key(|seen| &seen.record.name) else {
        return Ok(Step::Wait(WaitReason::FirstSeed));
    };
    if chosen.record.process() == core.process() {
        return collect_promises(core, roster).await;
    }
    Ok(Step::Wait(WaitReason::Other(chosen.record.name.clone())))
}

/// The nodes without a cluster, each with its latest process.
fn nodes(roster: &Roster) -> BTreeMap<NodeId, &Announcement> {
    let mut seen: Vec<&Announcement> = roster.values().filter(|seen| seen.record.cluster().is_none()).collect();
    seen.sort_by_key(|seen| seen.started);
    seen.into_iter().map(|seen| (seen.record.process().node, seen)).collect()
}

/// Describes a cluster that may still exist, because a founder, or a former peer of a present node, has not been seen
/// without one.
pub(crate) fn surviving_cluster(config: &MembershipConfig, roster: &Roster) -> Option<String> {
    let present = nodes(roster);
    let names: BTreeSet<&str> = present.values().map(|seen| seen.record.name.as_str()).collect();
    let founders = config.founders.iter().map(String::as_str);
    let absent: Vec<&str> = founders.filter(|founder| !names.contains(founder)).collect();
    if !absent.is_empty() {
        return Some(format!(
            "no cluster was found, and a new one needs all nodes in `cluster.founders`: start {}",
            absent.join(" and ")
        ));
    }
    present.values().find_map(|Announcement { record, .. }| {
        let peers = record.former_peers.iter().map(String::as_str);
        let missing: Vec<&str> = peers.filter(|peer| !names.contains(peer)).collect();
        (!missing.is_empty()).then(|| {
            let name = &record.name;
            let missing = missing.join(" and ");
            format!(
                "the former cluster of {name} may still exist on {missing}: start {missing}. If that is impossible, \
                 delete cluster.json in the data directory of {name}, and restart that node"
            )
        })
    })
}

/// What the first seed resolves to.
#[derive(Default)]
struct FirstSeed {
    /// The nodes present that it resolves to.
    nodes: BTreeSet<NodeId>,
    /// The number of machines that it resolves to. The name of a headless service resolves to several.
    machines: usize,
}

async fn first_seed(core: &Core, present: &BTreeMap<NodeId, &Announcement>) -> FirstSeed {
    // A node without seeds forms its cluster alone.
    let Some(seed) = core.config.seeds.first() else {
        return FirstSeed { nodes: [core.node()].into(), machines: 1 };
    };
    let found = lookup_host(seed.as_str()).await;
    let addresses: BTreeSet<SocketAddr> = found.map(Iterator::collect).unwrap_or_default();
    let at = |addr: &SocketAddr| present.iter().find(|(_, seen)| seen.record.catalog == *addr).map(|(node, _)| *node);
    let mut nodes: BTreeSet<NodeId> = addresses.iter().filter_map(at).collect();
    // A machine may resolve its own name to a loopback address, or to its address in another network than its peers'.
    let is_here = |addr: &SocketAddr| {
        addr.port() == core.address().port()
            && (addr.ip().is_loopback() || core.config.listen.ip().is_unspecified() && is_own(core, addr))
    };
    // Nodes may share the loopback range, but no other node can have the port of one that listens on all interfaces.
    let listen = core.config.listen;
    let is_sole_own_seed = |addr: SocketAddr| {
        let is_bound = listen.ip().is_unspecified() && (addr.is_ipv4() || listen.is_ipv6());
        core.config.seeds.len() == 1 && addr.ip().is_loopback() && addr.port() == listen.port() && is_bound
    };
    let is_this_node = match seed.parse::<SocketAddr>() {
        Ok(addr) => is_sole_own_seed(addr),
        Err(_) => addresses.iter().any(is_here),
    };
    if nodes.is_empty() && is_this_node {
        nodes.insert(core.node());
    }
    let same_family = addresses.iter().filter(|addr| addr.is_ipv4() == core.address().is_ipv4());
    let (own, others): (Vec<&SocketAddr>, Vec<&SocketAddr>) = same_family.partition(|addr| is_own(core, addr));
    FirstSeed { nodes, machines: others.len() + usize::from(!own.is_empty()) }
}

/// Whether an address belongs to this machine. Several nodes may share the loopback range, so within that range only
/// this node's own address counts.
fn is_own(core: &Core, addr: &SocketAddr) -> bool {
    *addr == core.address() || (!addr.ip().is_loopback() && UdpSocket::bind((addr.ip(), 0)).is_ok())
}

/// Describes a node that has the same name but a different data directory. Waits two detector intervals, so that a
/// process that was just killed does not count.
fn name_conflict(core: &Core, roster: &Roster) -> Option<String> {
    let other = |seen: &&Announcement| {
        let process = seen.record.process();
        process.node == core.node() && process.incarnation != core.process().incarnation
    };
    let name_conflict = roster.values().find(other)?;
    (core.lifecycle.uptime() > core.config.timing.detector() * 2)
        .then(|| same_name(&core.config.node_name, &name_conflict.record.catalog))
}

/// The message for a node whose name is taken.
fn same_name(name: &str, at: &dyn std::fmt::Display) -> String {
    format!(
        "another node named `{name}` is running at {at}: give each node a unique `node.name`, and restart this \
         node with an empty data directory"
    )
}

/// Describes which nodes are present, how many are expected, and which seeds have not responded.
async fn missing(core: &Core, present: &BTreeMap<NodeId, &Announcement>, expected: usize) -> String {
    let names: Vec<&str> = present.values().map(|seen| seen.record.name.as_str()).collect();
    let mut text = format!(
        "found {} of {expected} nodes ({}); the cluster forms with {expected}",
        present.len(),
        names.join(", ")
    );
    let mut silent = Vec::new();
    for seed in &core.config.seeds {
        match lookup_host(seed.as_str()).await {
            Err(error) => silent.push(format!("{seed} ({error})")),
            Ok(addresses) => {
                let addresses: Vec<SocketAddr> = addresses.collect();
                let is_present = present.values().any(|seen| addresses.contains(&seen.record.catalog));
                if !is_present && !addresses.iter().any(|addr| is_own(core, addr)) {
                    silent.push(seed.clone());
                }
            }
        }
    }
    if !silent.is_empty() {
        text.push_str("; no response from: ");
        text.push_str(&silent.join(", "));
    }
    text
}

/// Requests a promise from every other node, then forms a single-node cluster, which the others join.
async fn collect_promises(core: &Arc<Core>, roster: &Roster) -> Result<Step, MembershipError> {
    let started = Instant::now();
    if core.formation.promise(core.process(), core.process()).is_err() {
        return Ok(Step::Wait(WaitReason::Refused("another node is about to form the cluster".to_owned())));
    }
    for other in roster.values().filter(|seen| seen.record.process() != core.process()) {
        // An older version does not support this request. It forms a cluster only if it is the first seed.
        if other.record.reads == 0 {
            continue;
        }
        let name = &other.record.name;
        if let Err(denied) = request_promise(core, other).await {
            return Ok(Step::Wait(WaitReason::Refused(format!(
                "{name} has not agreed that this node forms the cluster: {denied}"
            ))));
        }
    }
    // This node may have promised to another candidate in the meantime.
    if started.elapsed() > REQUEST_TIMEOUT || !core.formation.seal_promise(core.process()) {
        return Ok(Step::Wait(WaitReason::Refused("another node is about to form the cluster".to_owned())));
    }
    form(core).await.map(|()| Step::Formed)
}

async fn request_promise(core: &Core, other: &Announcement) -> Result<(), Denied> {
    let node = other.record.process().node;
    core.peers.set_gossiped_address(node, other.record.catalog);
    let mut client = core.peers.client(node).map_err(|error| Denied::Unavailable(error.to_string()))?;
    let request = to_wire(core.process(), Some(core.peers.header(node)));
    match timeout(REQUEST_TIMEOUT, client.may_form(request)).await {
        Ok(answer) => Ok(answer.map(drop)?),
        Err(_) => Err(Denied::Unavailable("no response".to_owned())),
    }
}

async fn form(core: &Arc<Core>) -> Result<(), MembershipError> {
    let Some(raft) = core.raft() else { return Err(MembershipError::Stopped) };
    let alone: BTreeMap<_, _> = [(core.node().0, BasicNode::new(core.address()))].into();
    raft.initialize(alone).await.map_err(|error| MembershipError::Catalog(error.to_string()))?;
    let cluster = random_cluster_id();
    tracing::info!(%cluster, "forming the cluster");
    adopt_cluster(core, cluster).await
}

impl Core {
    /// Handles another process's request for a promise.
    pub(crate) fn may_form(&self, process: Process) -> Result<(), Denied> {
        if let Some(cluster) = self.peers.cluster() {
            return Err(Denied::Unavailable(format!("it belongs to cluster {cluster}")));
        }
        // The candidate may run an earlier release, or lack this node's announcement.
        if let Some(why) = self.handles.roster().and_then(|roster| surviving_cluster(&self.config, &roster.borrow())) {
            return Err(Denied::Unavailable(why));
        }
        self.formation.promise(process, self.process()).map_err(|holder| {
            Denied::Unavailable(if holder == self.process() {
                "it is about to form the cluster itself".to_owned()
            } else {
                "it has agreed that another node forms the cluster".to_owned()
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use warren_types::{Boot, Incarnation};

    use super::*;

    fn process(node: u64) -> Process {
        Process { node: NodeId(node), incarnation: Incarnation(node), boot: Boot(1) }
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_is_exclusive_until_it_expires() {
        let mut promise = Promise::default();
        let own = process(9);
        assert_eq!(promise.give(process(1), own), Ok(()));
        assert_eq!(promise.give(process(1), own), Ok(()), "asked again");
        assert_eq!(promise.give(process(2), own), Err(process(1)));
        assert_eq!(promise.give(own, own), Err(process(1)), "the promise also binds the node itself");
        assert!(!promise.seal(own));
        tokio::time::advance(PROMISE_TTL).await;
        assert_eq!(promise.give(process(2), own), Ok(()));
    }

    /// Two nodes that both want to form the cluster ask each other at the same time.
    #[tokio::test(start_paused = true)]
    async fn only_one_of_two_concurrent_candidates_wins() {
        let a = process(1);
        let b = process(2);
        let mut of_a = Promise::default();
        let mut of_b = Promise::default();
        assert_eq!((of_a.give(a, a), of_b.give(b, b)), (Ok(()), Ok(())));
        assert_eq!(of_b.give(a, b), Ok(()));
        assert_eq!(of_a.give(b, a), Err(a));
        assert!(of_a.seal(a) && !of_b.seal(b));
        tokio::time::advance(PROMISE_TTL).await;
        assert_eq!(of_a.give(b, a), Err(a), "it has formed the cluster");
    }
}

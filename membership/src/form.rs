//! How a new cluster is formed: one node forms it, and the others join. Names and addresses suggest
//! which node that is, but they may look different on different machines, so they do not decide.
//! The node that tries asks every node without a cluster that it sees, and each of these promises
//! to one process only. So there could only be two clusters if two sets of `expected-size` nodes
//! had no node in common.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use openraft::BasicNode;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout};
use warren_replication::types::{NodeId, Process};

use crate::MembershipError;
use crate::core::Core;
use crate::gossip::{Roster, Seen};
use crate::join::{belong, draw};
use crate::raft_leader::Denied;
use crate::service::to_wire;

/// How long a promise to one process holds.
const PROMISE: Duration = Duration::from_secs(5);
/// How much of that time the node that forms the cluster may use.
const HASTE: Duration = Duration::from_secs(2);
/// How long the first seed is waited for once enough other nodes are there.
const FIRST_SEED: Duration = Duration::from_secs(3);

/// Which process this node has promised that it may form the cluster, and when.
#[derive(Debug, Default)]
pub(crate) struct Promise {
    to: Option<(Process, Instant)>,
    /// All others have promised to this node, and it forms the cluster. This is final.
    sealed: bool,
}

impl Promise {
    /// Promises to a process, unless another one holds the promise. Of two nodes that ask each other at the
    /// same time, the one with the lower id continues.
    fn give(&mut self, to: Process, own: Process) -> Result<(), Process> {
        if let Some((holder, since)) = self.to.filter(|(holder, _)| *holder != to) {
            let yields = holder == own && to < own;
            if self.sealed || (since.elapsed() < PROMISE && !yields) {
                return Err(holder);
            }
        }
        self.to = Some((to, Instant::now()));
        Ok(())
    }

    /// Whether this node may form the cluster. If so, that is final.
    fn seal(&mut self, own: Process) -> bool {
        self.sealed = self.to.is_some_and(|(holder, _)| holder == own);
        self.sealed
    }
}

/// What a node without a cluster has done.
pub(crate) enum Step {
    /// It has formed the cluster.
    Formed,
    /// It waits for something.
    Wait(Why),
}

/// What a node without a cluster waits for.
pub(crate) enum Why {
    /// This many nodes.
    Nodes(usize),
    /// Another node, which should form the cluster.
    Other(String),
    /// The node that is listed first.
    FirstSeed,
    /// The promise of another node, with the reason why it was refused.
    Word(String),
}

impl Why {
    /// The reason as text for operators.
    pub(crate) async fn text(&self, core: &Core, roster: &Roster) -> String {
        if let Some(twin) = twin(core, roster) {
            return twin;
        }
        let here = nodes(roster);
        match self {
            Self::Nodes(expected) => missing(core, &here, *expected).await,
            Self::Other(name) => format!("{name} will form the cluster"),
            Self::FirstSeed => {
                let seed = core.config.seeds.first().map_or("", String::as_str);
                format!("the first seed, {seed}, forms the cluster and is not reachable")
            }
            Self::Word(why) => why.clone(),
        }
    }
}

/// Forms the cluster if this is the node that should and the others agree. `complete` is the moment
/// since which enough nodes have been there.
pub(crate) async fn step(
    core: &Arc<Core>,
    roster: &Roster,
    complete: &mut Option<Instant>,
) -> Result<Step, MembershipError> {
    let here = nodes(roster);
    let expected = core.config.expected_size;
    let first = if here.len() < expected { FirstSeed::default() } else { first_seed(core, &here).await };
    let expected = expected.max(first.machines);
    if here.len() < expected {
        *complete = None;
        return Ok(Step::Wait(Why::Nodes(expected)));
    }
    let complete = complete.get_or_insert_with(Instant::now);
    // If the first seed cannot be resolved or never comes, another node has to form the cluster. But the
    // nodes that are here must then be a majority of the seeds, so that no second cluster can form.
    let overdue = complete.elapsed() >= FIRST_SEED && expected > 1 && expected * 2 > core.config.seeds.len();
    let candidates = here.values().filter(|seen| overdue || first.nodes.contains(&seen.record.process().node));
    let Some(chosen) = candidates.min_by_key(|seen| &seen.record.name) else {
        return Ok(Step::Wait(Why::FirstSeed));
    };
    if chosen.record.process() == core.process {
        return ask(core, roster).await;
    }
    Ok(Step::Wait(Why::Other(chosen.record.name.clone())))
}

/// The nodes without a cluster, each with its latest process.
fn nodes(roster: &Roster) -> BTreeMap<NodeId, &Seen> {
    let mut seen: Vec<&Seen> = roster.values().filter(|seen| seen.record.cluster().is_none()).collect();
    seen.sort_by_key(|seen| seen.started);
    seen.into_iter().map(|seen| (seen.record.process().node, seen)).collect()
}

/// What the first seed resolves to.
#[derive(Default)]
struct FirstSeed {
    /// Which of the nodes that are here it stands for.
    nodes: BTreeSet<NodeId>,
    /// How many machines it stands for. The name of a headless service resolves to several.
    machines: usize,
}

async fn first_seed(core: &Core, here: &BTreeMap<NodeId, &Seen>) -> FirstSeed {
    // A node without seeds forms its cluster alone.
    let Some(seed) = core.config.seeds.first() else {
        return FirstSeed { nodes: [core.node()].into(), machines: 1 };
    };
    let found = lookup_host(seed.as_str()).await;
    let places: BTreeSet<SocketAddr> = found.map(Iterator::collect).unwrap_or_default();
    let at = |place: &SocketAddr| here.iter().find(|(_, seen)| seen.record.catalog == *place).map(|(node, _)| *node);
    let mut nodes: BTreeSet<NodeId> = places.iter().filter_map(at).collect();
    // Many machines resolve their own name to a loopback address, on which no node listens.
    let loopback = |place: &SocketAddr| place.ip().is_loopback() && place.port() == core.address.port();
    if nodes.is_empty() && seed.parse::<SocketAddr>().is_err() && places.iter().any(loopback) {
        nodes.insert(core.node());
    }
    let kin = places.iter().filter(|place| place.is_ipv4() == core.address.is_ipv4());
    let (own, others): (Vec<&SocketAddr>, Vec<&SocketAddr>) = kin.partition(|place| is_own(core, place));
    FirstSeed { nodes, machines: others.len() + usize::from(!own.is_empty()) }
}

/// Whether an address belongs to this machine. Several nodes may share the loopback range, so there
/// only this node's own address counts.
fn is_own(core: &Core, place: &SocketAddr) -> bool {
    *place == core.address || (!place.ip().is_loopback() && UdpSocket::bind((place.ip(), 0)).is_ok())
}

/// Describes a node that has the same name but another data directory. One that was killed a moment
/// ago does not count.
fn twin(core: &Core, roster: &Roster) -> Option<String> {
    let other = |seen: &&Seen| {
        let process = seen.record.process();
        process.node == core.node() && process.incarnation != core.process.incarnation
    };
    let twin = roster.values().find(other)?;
    (core.since.elapsed() > core.config.timing.detector() * 2).then(|| same_name(core, &twin.record.catalog))
}

/// The message for a node whose name is taken.
pub(crate) fn same_name(core: &Core, at: &dyn std::fmt::Display) -> String {
    format!(
        "another node named `{}` is running at {at}: give each node a unique `node.name`, and restart this \
         node with an empty data directory",
        core.config.node_name
    )
}

/// Says which nodes are here, how many are missing, and which seeds were not heard.
async fn missing(core: &Core, here: &BTreeMap<NodeId, &Seen>, expected: usize) -> String {
    let names: Vec<&str> = here.values().map(|seen| seen.record.name.as_str()).collect();
    let mut text =
        format!("found {} of {expected} nodes ({}); the cluster forms with {expected}", here.len(), names.join(", "));
    let mut silent = Vec::new();
    for seed in &core.config.seeds {
        match lookup_host(seed.as_str()).await {
            Err(error) => silent.push(format!("{seed} ({error})")),
            Ok(places) => {
                let places: Vec<SocketAddr> = places.collect();
                let speaks = here.values().any(|seen| places.contains(&seen.record.catalog));
                if !speaks && !places.iter().any(|place| is_own(core, place)) {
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

/// Asks all other nodes for their promise, then forms the cluster with this node alone. The others
/// join it.
async fn ask(core: &Arc<Core>, roster: &Roster) -> Result<Step, MembershipError> {
    let begun = Instant::now();
    if core.promise.lock().give(core.process, core.process).is_err() {
        return Ok(Step::Wait(Why::Word("another node is about to form the cluster".to_owned())));
    }
    for other in roster.values().filter(|seen| seen.record.process() != core.process) {
        // A node of an older version does not know this request. It forms a cluster only if it is the first
        // seed.
        if other.record.reads == 0 {
            continue;
        }
        let name = &other.record.name;
        if let Err(denied) = ask_one(core, other).await {
            return Ok(Step::Wait(Why::Word(format!(
                "{name} has not agreed that this node forms the cluster: {denied}"
            ))));
        }
    }
    // This node may have promised to another one meanwhile.
    if begun.elapsed() > HASTE || !core.promise.lock().seal(core.process) {
        return Ok(Step::Wait(Why::Word("another node is about to form the cluster".to_owned())));
    }
    form(core).await.map(|()| Step::Formed)
}

async fn ask_one(core: &Core, other: &Seen) -> Result<(), Denied> {
    let node = other.record.process().node;
    core.peers.heard(node, other.record.catalog);
    let mut client = core.peers.client(node).map_err(|error| Denied::Unavailable(error.to_string()))?;
    let question = to_wire(core.process, Some(core.peers.header(node)));
    match timeout(HASTE, client.may_form(question)).await {
        Ok(answer) => Ok(answer.map(drop)?),
        Err(_) => Err(Denied::Unavailable("no response".to_owned())),
    }
}

async fn form(core: &Arc<Core>) -> Result<(), MembershipError> {
    let Some(raft) = core.raft() else { return Err(MembershipError::Stopped) };
    let alone: BTreeMap<_, _> = [(core.node().0, BasicNode::new(core.address))].into();
    raft.initialize(alone).await.map_err(|error| MembershipError::Catalog(error.to_string()))?;
    let cluster = draw();
    tracing::info!(%cluster, "forming the cluster");
    belong(core, cluster).await
}

impl Core {
    /// Whether this node lets another process form the cluster.
    pub(crate) fn may_form(&self, process: Process) -> Result<(), Denied> {
        if let Some(cluster) = self.peers.cluster() {
            return Err(Denied::Unavailable(format!("it belongs to cluster {cluster}")));
        }
        self.promise.lock().give(process, self.process).map_err(|holder| {
            Denied::Unavailable(if holder == self.process {
                "it is about to form the cluster itself".to_owned()
            } else {
                "it has agreed that another node forms the cluster".to_owned()
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use warren_replication::types::{Boot, Incarnation};

    use super::*;

    fn process(node: u64) -> Process {
        Process { node: NodeId(node), incarnation: Incarnation(node), boot: Boot(1) }
    }

    #[tokio::test(start_paused = true)]
    async fn a_promise_holds_for_one_process_until_it_is_over() {
        let mut promise = Promise::default();
        let own = process(9);
        assert_eq!(promise.give(process(1), own), Ok(()));
        assert_eq!(promise.give(process(1), own), Ok(()), "asked again");
        assert_eq!(promise.give(process(2), own), Err(process(1)));
        assert_eq!(promise.give(own, own), Err(process(1)), "it does not go back on it for itself");
        assert!(!promise.seal(own));
        tokio::time::advance(PROMISE).await;
        assert_eq!(promise.give(process(2), own), Ok(()));
    }

    /// Two nodes that both want to form the cluster ask each other at the same time.
    #[tokio::test(start_paused = true)]
    async fn of_two_that_ask_each_other_one_goes_on() {
        let (a, b) = (process(1), process(2));
        let (mut of_a, mut of_b) = (Promise::default(), Promise::default());
        assert_eq!((of_a.give(a, a), of_b.give(b, b)), (Ok(()), Ok(())));
        assert_eq!(of_b.give(a, b), Ok(()));
        assert_eq!(of_a.give(b, a), Err(a));
        assert!(of_a.seal(a) && !of_b.seal(b));
        tokio::time::advance(PROMISE).await;
        assert_eq!(of_a.give(b, a), Err(a), "it has formed the cluster");
    }
}

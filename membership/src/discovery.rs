//! Finds other nodes without the help of gossip. A node without a majority uses this to distinguish
//! peers that have not been started from peers that run but do not communicate with it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;
use warren_sockets::{family, source_towards, supports};

use crate::clock;
use crate::core::Core;
use crate::form::surviving_cluster;
use crate::gossip::Gossip;

/// The timeout for one DNS lookup or connection attempt.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of addresses to probe.
const MAX_PROBES: usize = 32;
/// The interval at which a node that cannot serve resolves its seeds.
const CONTACT_INTERVAL: Duration = Duration::from_secs(1);

/// The result of probing for nodes through DNS and TCP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Discovery {
    /// Other nodes whose membership port accepts connections, but which are missing from gossip. They
    /// have another secret or cluster name, are frozen, or do not receive this node's datagrams.
    pub silent: usize,
    /// The number of addresses of the seed, if there is a single seed and it includes this node.
    pub listed: Option<usize>,
    /// Whether gossip shows enough nodes to form the cluster or to elect its leader, or shows all nodes.
    pub has_enough: bool,
    /// Whether this node cannot send to any other seed, so that starting more nodes does not help.
    pub is_isolated: bool,
}

/// Resolves the seeds, and probes them and the registered nodes that gossip does not show.
pub(crate) async fn discover(core: &Core) -> Discovery {
    let seeds = resolve_seeds(&core.config.seeds).await;
    // A dual-stack node must count once.
    let mut addresses: BTreeSet<SocketAddr> =
        seeds.iter().copied().filter(|address| address.is_ipv4() == core.address().is_ipv4()).collect();
    let listed = (core.config.seeds.len() == 1 && addresses.contains(&core.address())).then_some(addresses.len());
    addresses.extend(core.catalog.state().nodes().filter_map(|node| node.addresses.gossip.parse::<SocketAddr>().ok()));
    addresses.remove(&core.address());
    if let Some(roster) = core.handles.roster() {
        for seen in roster.borrow().values() {
            addresses.remove(&seen.record.catalog);
        }
    }
    let own = core.config.listen;
    let probes: JoinSet<bool> = addresses.into_iter().take(MAX_PROBES).map(|peer| is_listening(peer, own)).collect();
    let silent = probes.join_all().await.into_iter().filter(|is_listening| *is_listening).count();
    Discovery { silent, listed, has_enough: has_enough(core), is_isolated: isolation(core, &seeds).is_some() }
}

fn has_enough(core: &Core) -> bool {
    let Some((gossip, _)) = core.gossip().zip(core.raft()) else { return false };
    let roster = gossip.roster().borrow().clone();
    let expected = core.config.expected_size;
    // This includes the nodes that have lost their disks. They cannot vote, but need not be started either.
    let running: BTreeSet<_> = roster.keys().map(|process| process.node).collect();
    let mut known = core.voters();
    if !known.is_empty() {
        known.extend(core.catalog.state().nodes().map(warren_catalog::Node::id));
        return core.sees_majority() || known.is_subset(&running);
    }
    match roster.values().filter(|seen| seen.record.cluster().is_some()).count() {
        0 if surviving_cluster(&core.config, &roster).is_some() => false,
        // A minority of the seeds also needs the first seed.
        0 => roster.len() >= expected && expected * 2 > core.config.seeds.len(),
        members => members >= expected || running.len() >= expected.max(core.config.seeds.len()),
    }
}

/// Contacts the seeds while this node cannot serve, and records why if it cannot send to any of them.
///
/// Gossip resolves the seeds only once a minute. Nodes that start at the same time, such as the pods of a StatefulSet,
/// usually do so before their names resolve.
pub(crate) async fn contact_seeds(core: &Core, gossip: &Gossip) -> Infallible {
    loop {
        clock::tick(CONTACT_INTERVAL).await;
        if core.waits_for().is_none() {
            core.formation.waiting().set_obstacle(None);
            continue;
        }
        let seeds = resolve_seeds(&core.config.seeds).await;
        core.formation.waiting().set_obstacle(isolation(core, &seeds));
        let known: BTreeSet<SocketAddr> = gossip.roster().borrow().values().map(|seen| seen.record.catalog).collect();
        seeds.difference(&known).take(MAX_PROBES).for_each(|seed| gossip.contact(*seed));
    }
}

async fn resolve_seeds(seeds: &[String]) -> BTreeSet<SocketAddr> {
    let mut addresses = BTreeSet::new();
    for seed in seeds {
        if let Ok(Ok(found)) = timeout(TIMEOUT, lookup_host(seed)).await {
            addresses.extend(found);
        }
    }
    addresses
}

/// The reason why this node cannot send to any seed on another machine, if there are such seeds.
fn isolation(core: &Core, seeds: &BTreeSet<SocketAddr>) -> Option<String> {
    let listen = core.config.listen;
    let is_here = |seed: SocketAddr| {
        seed == core.address() || seed.ip().is_loopback() || source_towards(seed).is_ok_and(|own| own.ip() == seed.ip())
    };
    let obstacle = |seed: &SocketAddr| match source_towards(*seed) {
        _ if !supports(listen, *seed) => Some(format!(
            "the seed {seed} has an {} address, but membership.listen is {listen}; [::]:{} accepts both families",
            family(*seed),
            listen.port()
        )),
        Err(error) => Some(format!("this machine has no {} route to the seed {seed}: {error}", family(*seed))),
        Ok(_) if core.address().ip().is_loopback() && core.config.advertise.is_none() => Some(format!(
            "the seed {seed} is on another machine, but membership.listen is the loopback address {listen}"
        )),
        Ok(_) => None,
    };
    let obstacles: Option<Vec<String>> = seeds.iter().filter(|seed| !is_here(**seed)).map(obstacle).collect();
    obstacles?.into_iter().next()
}

/// Whether a process other than this one, which listens on `own`, accepts connections at `peer`.
async fn is_listening(peer: SocketAddr, own: SocketAddr) -> bool {
    let Ok(Ok(stream)) = timeout(TIMEOUT, TcpStream::connect(peer)).await else { return false };
    // A seed may name this node by an address that it does not advertise.
    let is_local = peer.ip().is_loopback() || stream.local_addr().is_ok_and(|local| local.ip() == peer.ip());
    let is_own = peer == own || is_local && own.ip().is_unspecified() && peer.port() == own.port();
    !is_own
}

//! Resolves the addresses that a node advertises to its peers, and notices when they change.
//!
//! A process announces one address per listener for its whole life, so a change restarts the node.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::{sleep, timeout};
use warren_config::{AddressFamily, ClusterConfig, Config};
use warren_membership::MembershipConfig;
use warren_sockets::{effective, family, is_port_closed, source_towards, supports};

use super::NodeError;
use crate::handle::Node;

/// The interval at which a node checks its advertised names.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for a connection attempt, or for the lookup of a seed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of seeds that are tried to find the peers' network.
const MAX_SEEDS: usize = 5;

/// A `host:port` that the node advertises, and the address that it has announced for it.
pub(super) struct AdvertisedName {
    option: &'static str,
    name: String,
    listen: SocketAddr,
    announced: SocketAddr,
}

/// The advertised addresses that are host names.
pub(super) fn advertised_names(config: &Config, resolved: &MembershipConfig) -> Vec<AdvertisedName> {
    let membership = config.membership.advertise.clone().zip(resolved.advertise).map(|(name, announced)| {
        AdvertisedName { option: "membership.advertise", name, listen: resolved.listen, announced }
    });
    let peer = config.peer.advertise.clone().map(|name| AdvertisedName {
        option: "peer.advertise",
        name,
        listen: effective(config.peer.listen),
        announced: resolved.peer_address,
    });
    membership.into_iter().chain(peer).filter(|it| it.name.parse::<SocketAddr>().is_err()).collect()
}

/// Completes when the peers need another address for this node.
pub(super) async fn changed(node: &Node) -> NodeError {
    let cluster = &node.config.cluster;
    if node.names.is_empty() {
        return std::future::pending().await;
    }
    loop {
        sleep(CHECK_INTERVAL).await;
        // A restart would only disturb the clients of a node without peers.
        if cluster.seeds.is_empty() && node.membership.state().nodes().count() <= 1 {
            continue;
        }
        for name in &node.names {
            let Some(new) = name.replacement(cluster).await else { continue };
            // One lost packet or stale DNS response must not restart the node.
            sleep(PROBE_TIMEOUT).await;
            if name.replacement(cluster).await == Some(new) {
                return NodeError::AddressChanged { name: name.name.clone(), old: name.announced.ip(), new };
            }
        }
    }
}

impl AdvertisedName {
    /// The address that a restart would announce, if the announced one no longer works.
    async fn replacement(&self, cluster: &ClusterConfig) -> Option<IpAddr> {
        let old = self.announced.ip();
        if is_own(old) && !is_local_only(old) {
            return address_in_peer_network(&self.name, old, self.listen, cluster).await;
        }
        let new = resolve(self.option, &self.name, self.listen, cluster).await.ok()?.ip();
        if new == old || is_local_only(new) {
            return None;
        }
        // The name of a NAT gateway may alternate between addresses that all work.
        let still_works =
            !is_own(new) && matches!(timeout(PROBE_TIMEOUT, TcpStream::connect(self.announced)).await, Ok(Ok(_)));
        (!still_works).then_some(new)
    }
}

/// Resolves the advertised address of a listener.
///
/// # Errors
/// The name does not resolve, or the node has seeds and does not listen on the family of the address.
pub(super) async fn resolve(
    option: &'static str,
    address: &str,
    listen: SocketAddr,
    cluster: &ClusterConfig,
) -> Result<SocketAddr, NodeError> {
    let failed = |error| NodeError::Address { option, value: address.to_owned(), error };
    let found = lookup_host(address).await.map_err(failed)?;
    let found = found.min_by_key(|found| rank(*found, listen, cluster.preferred_family));
    let mut found = found.ok_or_else(|| failed(io::Error::new(ErrorKind::NotFound, "no such host")))?;
    // Debian resolves a machine's own name to 127.0.1.1, where no other machine reaches it.
    if is_local_only(found.ip()) && listen.ip().is_unspecified() && address.parse::<SocketAddr>().is_err() {
        found.set_ip(address_towards_seeds(cluster, listen).await.unwrap_or(found.ip()));
    }
    if address.parse::<SocketAddr>().is_err() && !is_local_only(found.ip()) && is_own(found.ip()) {
        found.set_ip(address_in_peer_network(address, found.ip(), listen, cluster).await.unwrap_or(found.ip()));
    }
    if !supports(listen, found) && !cluster.seeds.is_empty() {
        let ip = found.ip();
        let family = family(found);
        let port = listen.port();
        let reason =
            format!("{ip} is an {family} address, but the node listens on {listen}; [::]:{port} accepts both families");
        return Err(failed(io::Error::new(ErrorKind::InvalidInput, reason)));
    }
    Ok(found)
}

/// Orders the addresses of a name, best first. Among equal ones, the resolver's order applies.
fn rank(address: SocketAddr, listen: SocketAddr, preferred: Option<AddressFamily>) -> (bool, bool, bool) {
    let is_other_family = preferred.is_some_and(|family| (family == AddressFamily::Ipv4) != address.is_ipv4());
    (!supports(listen, address), is_local_only(address.ip()), is_other_family)
}

/// Whether other machines cannot use an address. A link-local IPv6 address needs an interface number of the caller.
fn is_local_only(ip: IpAddr) -> bool {
    ip.is_loopback() || matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

/// The local address that leads to the first seed on another network than loopback.
async fn address_towards_seeds(cluster: &ClusterConfig, listen: SocketAddr) -> Option<IpAddr> {
    for seed in &cluster.seeds {
        let found = lookup_host(seed).await.into_iter().flatten();
        let usable = found.filter(|seed| supports(listen, *seed) && !is_local_only(seed.ip()));
        let sources = usable.filter_map(|seed| source_towards(seed).ok());
        if let Some(source) = sources.min_by_key(|source| rank(*source, listen, cluster.preferred_family)) {
            return Some(source.ip());
        }
    }
    None
}

/// Another address of this machine, if a seed responds to it but not to `own`. A container in several networks may
/// resolve its `name` to an address in a network that its peers are not in.
async fn address_in_peer_network(
    name: &str,
    own: IpAddr,
    listen: SocketAddr,
    cluster: &ClusterConfig,
) -> Option<IpAddr> {
    if !listen.ip().is_unspecified() {
        return None;
    }
    let is_seed = cluster.seeds.iter().any(|seed| host(seed) == host(name));
    for seed in cluster.seeds.iter().take(MAX_SEEDS) {
        let is_peer = |at: &SocketAddr| at.is_ipv4() == own.is_ipv4() && !is_local_only(at.ip()) && !is_own(at.ip());
        let Some(peer) = lookup(seed).await.into_iter().find(is_peer) else { continue };
        let Ok(source) = source_towards(peer).map(|source| source.ip()) else { continue };
        if source == own {
            return None;
        }
        // Any other name may select a separate network on purpose, such as one for replication.
        let is_eligible = is_seed || lookup(name).await.iter().any(|at| at.ip() == source);
        if is_eligible && responds(peer, source).await {
            return (!responds(peer, own).await).then_some(source);
        }
    }
    None
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

async fn lookup(name: &str) -> Vec<SocketAddr> {
    timeout(PROBE_TIMEOUT, lookup_host(name)).await.into_iter().flatten().flatten().collect()
}

/// Whether an address belongs to this machine.
fn is_own(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Whether packets from the machine of `peer` arrive at `source`. A refusal proves that too, so its node need not run.
async fn responds(peer: SocketAddr, source: IpAddr) -> bool {
    let connect = async {
        let socket = if source.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.bind((source, 0).into())?;
        socket.connect(peer).await
    };
    let outcome = timeout(PROBE_TIMEOUT, connect).await;
    outcome.is_ok_and(|connected| connected.err().is_none_or(|error| is_port_closed(&error)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_best_address_of_a_name_is_served_reachable_and_of_the_preferred_family() {
        let v4 = "192.0.2.1:1";
        let v6 = "[2001:db8::1]:1";
        let loopback = "127.0.1.1:1";
        let link = "[fe80::1]:1";
        for (found, listen, preferred, expected) in [
            ([v6, v4], "[::]:1", None, v6),
            ([v6, v4], "[::]:1", Some(AddressFamily::Ipv4), v4),
            ([v4, v6], "[::]:1", Some(AddressFamily::Ipv6), v6),
            ([v6, v4], "0.0.0.0:1", Some(AddressFamily::Ipv6), v4),
            ([v4, v6], v6, None, v6),
            ([loopback, v6], "[::]:1", Some(AddressFamily::Ipv4), v6),
            ([link, v4], "[::]:1", Some(AddressFamily::Ipv6), v4),
        ] {
            let best = found.iter().min_by_key(|it| rank(it.parse().unwrap(), listen.parse().unwrap(), preferred));
            assert_eq!(best, Some(&expected), "{found:?} {listen}");
        }
    }
}

//! Resolves the addresses that a node advertises to its peers.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::net::lookup_host;
use warren_config::{AddressFamily, ClusterConfig};
use warren_sockets::{family, source_towards, supports};

use super::NodeError;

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
    let mut found = found.ok_or_else(|| failed(io::Error::new(io::ErrorKind::NotFound, "no such host")))?;
    // Debian resolves a machine's own name to 127.0.1.1, where no other machine reaches it.
    if is_local_only(found.ip()) && listen.ip().is_unspecified() && address.parse::<SocketAddr>().is_err() {
        found.set_ip(address_towards_seeds(cluster, listen).await.unwrap_or(found.ip()));
    }
    if !supports(listen, found) && !cluster.seeds.is_empty() {
        let (ip, family, port) = (found.ip(), family(found), listen.port());
        let reason =
            format!("{ip} is an {family} address, but the node listens on {listen}; [::]:{port} accepts both families");
        return Err(failed(io::Error::new(io::ErrorKind::InvalidInput, reason)));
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_best_address_of_a_name_is_served_reachable_and_of_the_preferred_family() {
        let (v4, v6, loopback, link) = ("192.0.2.1:1", "[2001:db8::1]:1", "127.0.1.1:1", "[fe80::1]:1");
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

//! The addresses of a node that has no peer discovery, but can be joined. Warren has no port mapper: the nodes of a
//! host use the first free ports from the default ones on, and `join_cluster` looks for them there.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;
use warren_config::{AddressFamily, Config, MembershipConfig, PeerConfig};
use warren_sockets::{bind_tcp, bind_udp, source_towards, supports};

/// The number of joinable nodes per host.
const MAX_NODES: u16 = 16;
/// The longest delay of a single node's start by the lookup of its own host.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Keeps nodes that start at the same time from picking the same ports. Abstract sockets, like ports, belong to a
/// network namespace and end with the process.
pub(super) struct Reservation {
    _socket: UnixDatagram,
}

/// The membership ports that a node may pick.
pub(super) fn range() -> Range<u16> {
    let first = MembershipConfig::default().listen.port();
    first..first + MAX_NODES
}

/// The port that [`pick`] has chosen, unless it is the default.
pub(super) fn picked(config: &Config) -> Option<u16> {
    Some(config.membership.listen.port()).filter(|port| config.cluster.joining.picks_ports && *port != range().start)
}

/// Replaces the default ports with free ones, preferably those of the last run. A node without peers that cannot be
/// made reachable starts all the same, on the loopback interface.
pub(super) async fn pick(config: &mut Config, previous: Option<u16>) -> Option<Reservation> {
    if !config.cluster.joining.picks_ports {
        return None;
    }
    let ip = config.membership.listen.ip();
    let mut host = config.membership.advertise.as_ref().and_then(|at| Some(at.rsplit_once(':')?.0.to_owned()));
    let is_single = config.cluster.seeds.is_empty();
    if let Some(name) = host.clone().filter(|_| is_single) {
        let found = timeout(LOOKUP_TIMEOUT, lookup_host(format!("{name}:0"))).await;
        let found: Vec<SocketAddr> = found.ok().and_then(Result::ok).into_iter().flatten().collect();
        if found.is_empty() {
            close(
                config,
                format!("the host in this node's name, {name}, does not resolve; add it to DNS or /etc/hosts"),
            );
            return None;
        }
        // Debian resolves a machine's own name to 127.0.1.1, and there is no seed to derive a better address from.
        if found.iter().all(|address| address.ip().is_loopback()) {
            host = default_host(config).or(host);
        }
    }
    let mut ports = previous.filter(|port| range().contains(port)).into_iter().chain(range());
    let Some((port, reservation)) = ports.find_map(|port| Some((port, reserve(ip, port)?))) else {
        if is_single {
            let Range { start, end } = range();
            close(config, format!("no membership port from {start} to {} is free on {ip}", end - 1));
        }
        return None;
    };
    config.membership.listen.set_port(port);
    config.peer.listen.set_port(peer_port(port));
    config.membership.advertise = host.as_ref().map(|host| format!("{host}:{port}"));
    config.peer.advertise = host.map(|host| format!("{host}:{}", peer_port(port)));
    Some(reservation)
}

fn peer_port(membership_port: u16) -> u16 {
    PeerConfig::default().listen.port() + (membership_port - range().start)
}

fn reserve(ip: IpAddr, port: u16) -> Option<Reservation> {
    let name = UnixAddress::from_abstract_name(format!("warren/ports/{ip}/{port}")).ok()?;
    let socket = UnixDatagram::bind_addr(&name).ok()?;
    let are_free = [port, peer_port(port)].iter().all(|port| bind_tcp((ip, *port).into()).is_ok());
    (are_free && bind_udp((ip, port).into()).is_ok()).then_some(Reservation { _socket: socket })
}

fn close(config: &mut Config, obstacle: String) {
    tracing::warn!("join_cluster will fail to and from this node: {obstacle}");
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    config.peer.listen = any;
    config.peer.advertise = None;
    config.membership.listen = any;
    config.membership.advertise = None;
    config.cluster.joining.picks_ports = false;
    config.cluster.joining.obstacle = Some(obstacle);
}

/// The local address of the default route, as the host of an advertised address. No packet is sent.
fn default_host(config: &Config) -> Option<String> {
    // Only a default route leads to this address, which is reserved for documentation.
    let elsewhere = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1);
    let mut targets = [default_gateway().map(IpAddr::V4), Some(IpAddr::V6(elsewhere))];
    if config.cluster.preferred_family == Some(AddressFamily::Ipv6) {
        targets.reverse();
    }
    let targets = targets.into_iter().flatten().map(|ip| SocketAddr::new(ip, range().start));
    let mut usable = targets.filter(|target| supports(config.membership.listen, *target));
    usable.find_map(|target| match source_towards(target).ok()?.ip() {
        IpAddr::V4(ip) => Some(ip.to_string()),
        IpAddr::V6(ip) => (!ip.is_unicast_link_local()).then(|| format!("[{ip}]")),
    })
}

fn default_gateway() -> Option<Ipv4Addr> {
    let routes = std::fs::read_to_string("/proc/net/route").ok()?;
    let gateway = routes.lines().find_map(|route| match route.split_whitespace().collect::<Vec<_>>()[..] {
        [_, "00000000", gateway, ..] => u32::from_str_radix(gateway, 16).ok().filter(|gateway| *gateway != 0),
        _ => None,
    })?;
    Some(Ipv4Addr::from(gateway.to_ne_bytes()))
}

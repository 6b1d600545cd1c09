//! A network for a drill: each node has its own network namespace, and a bridge joins them. The
//! drill makes and removes all this, and leaves the machine's own network alone. To cut off one
//! direction between two nodes, one of them sends its packets for the other to a hardware address
//! that no device has.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use toml_edit::{Array, DocumentMut, value};
use warren_local_cluster::ClusterError;

use super::command::{output, run};
use super::delay::{self, Delay};
use super::inject::{Check, check};
use super::probes::{Arrival, DATAGRAMS, Probe};
use crate::evidence::Observation;
use crate::{FaultError, Traffic, Unsupported};

/// Where `ip netns` keeps network namespaces.
const NAMESPACES: &str = "/run/netns";
/// How long a probe waits, in addition to the injected delays, before it is repeated.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A hardware address that no device has.
const UNUSED_MAC: &str = "02:00:00:00:00:ff";
/// All nodes use the same ports, since each has its own address.
const AMQP: u16 = 5672;
const HTTP: u16 = 15672;
const PEER: u16 = 5680;
const MEMBERSHIP: u16 = 5681;
/// The lengths of the packets that count as large.
const LARGE: &str = "1281:65535";
/// Linux's default. BBR, which some machines prefer, takes ten seconds to accept that a network has
/// become slow, and sends next to nothing until then.
const CONGESTION_CONTROL: &str = "cubic";

/// The last octet of this machine's own address.
const HOST_OCTET: u8 = 254;

fn host([a, b, c]: [u8; 3], last: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(a, b, c, last))
}

fn node_address(subnet: [u8; 3], index: usize) -> IpAddr {
    host(subnet, u8::try_from(index + 1).unwrap_or(u8::MAX))
}

/// The network of a drill; dropping this value removes it.
pub(super) struct Network {
    /// Prefix of the names of its namespaces and devices.
    name: String,
    /// The first three bytes of all addresses.
    subnet: [u8; 3],
    addresses: Vec<IpAddr>,
    cut: BTreeSet<(usize, usize)>,
    /// Nodes whose packets are dropped or delayed, and the thread that delays them.
    impaired: Vec<(usize, Option<Delay>)>,
    /// The longest delay that has been injected.
    max_delay: Duration,
}

impl Network {
    /// Checks that this machine can create namespaces, and delay or drop packets if required.
    pub(super) fn probe(slow: bool, lossy: bool) -> Result<(), Unsupported> {
        let probe = Self::new(0);
        let name = format!("{}p", probe.name);
        run("ip", &["netns", "add", &name]).map_err(|error| Unsupported::Probe("create a network namespace", error))?;
        let delayed = if slow { delay_packets(&name, Duration::from_millis(1)).map(drop) } else { Ok(()) };
        let lost = if lossy { drop_packets(&name, 1) } else { Ok(()) };
        run("ip", &["netns", "del", &name])?;
        delayed.map_err(|error| Unsupported::Probe("delay packets", error))?;
        lost.map_err(|error| Unsupported::Probe("drop packets", error))
    }

    fn new(nodes: usize) -> Self {
        let number: u16 = rand::random();
        let [third, _] = number.to_be_bytes();
        let subnet = [10, 213, third];
        let addresses = (0..nodes).map(|node| node_address(subnet, node));
        // The names of devices have at most 15 characters.
        Self {
            name: format!("wd{number:04x}"),
            subnet,
            addresses: addresses.collect(),
            cut: BTreeSet::new(),
            impaired: Vec::new(),
            max_delay: Duration::ZERO,
        }
    }

    /// Creates a network for this many nodes.
    ///
    /// # Errors
    /// The system's error.
    pub(super) fn create(nodes: usize) -> Result<Self, FaultError> {
        let network = Self::new(nodes);
        let bridge = network.bridge();
        run("ip", &["link", "add", &bridge, "type", "bridge"])?;
        run("ip", &["link", "set", &bridge, "up"])?;
        network.assign_address(&[], &bridge, host(network.subnet, HOST_OCTET))?;
        for (node, address) in network.addresses.iter().enumerate() {
            let namespace = network.namespace(node);
            let outer = network.end(node);
            let inner = format!("{}i", network.end(node));
            run("ip", &["netns", "add", &namespace])?;
            run("ip", &["link", "add", &outer, "type", "veth", "peer", "name", &inner])?;
            run("ip", &["link", "set", &inner, "netns", &namespace])?;
            run("ip", &["link", "set", &outer, "master", &bridge])?;
            run("ip", &["link", "set", &outer, "up"])?;
            run("ip", &["-n", &namespace, "link", "set", &inner, "name", "eth0"])?;
            run("ip", &["-n", &namespace, "link", "set", "eth0", "up"])?;
            network.assign_address(&["-n", &namespace], "eth0", *address)?;
            run("ip", &["-n", &namespace, "link", "set", "lo", "up"])?;
        }
        Ok(network)
    }

    /// Gives a device its address, and a route to the other nodes.
    fn assign_address(&self, within: &[&str], device: &str, address: IpAddr) -> Result<(), FaultError> {
        let own = format!("{address}/24");
        let subnet = format!("{}/24", host(self.subnet, 0));
        run("ip", &[within, &["addr", "add", &own, "dev", device, "noprefixroute"]].concat())?;
        let route = ["route", "add", &subnet, "dev", device, "congctl", CONGESTION_CONTROL];
        run("ip", &[within, &route].concat())
    }

    fn bridge(&self) -> String {
        format!("{}br", self.name)
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}n{node}", self.name)
    }

    fn end(&self, node: usize) -> String {
        format!("{}v{node}", self.name)
    }

    pub(super) fn addresses(&self) -> &[IpAddr] {
        &self.addresses
    }

    fn address(&self, node: usize) -> String {
        node_address(self.subnet, node).to_string()
    }

    /// The command prefix that runs a program in this node's namespace.
    pub(super) fn prefix(&self, node: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespace(node)].map(str::to_owned).into()
    }

    /// Drops all packets from the first node to the second.
    pub(super) fn cut(&mut self, from: usize, to: usize) -> Result<Check, FaultError> {
        let to_address = self.address(to);
        let namespace = self.namespace(from);
        run(
            "ip",
            &[
                "-n",
                &namespace,
                "neigh",
                "replace",
                &to_address,
                "lladdr",
                UNUSED_MAC,
                "dev",
                "eth0",
                "nud",
                "permanent",
            ],
        )?;
        self.cut.insert((from, to));
        Ok(check(move |local| {
            let Some(Arrival { count, .. }) = local.network()?.send_probe(Some(from), to)? else { return Ok(lost()) };
            let state = format!("{count} of {DATAGRAMS} datagrams arrive, and one from outside does");
            Ok(Observation::of(count == 0, state))
        }))
    }

    /// Delays packets to a node by this time, and drops this percentage of them.
    pub(super) fn impair(&mut self, node: usize, delay: Option<Duration>, loss: u32) -> Result<Check, FaultError> {
        let namespace = self.namespace(node);
        if loss > 0 {
            drop_packets(&namespace, loss)?;
            self.impaired.push((node, None));
        }
        if let Some(delay) = delay {
            self.impaired.push((node, Some(delay_packets(&namespace, delay)?)));
            self.max_delay = self.max_delay.max(delay);
        }
        Ok(check(move |local| {
            // The probe also gives the rules packets to count.
            let arrival = local.network()?.send_probe(None, node)?;
            let rules = list_rules(&namespace)?;
            let dropped = packets(&rules, "DROP");
            let held = packets(&rules, "NFQUEUE");
            let mut is_effect = loss == 0 || dropped > 0;
            let mut state = format!("packets dropped: {dropped}");
            if let Some(delay) = delay {
                let Some(Arrival { latency, .. }) = arrival else { return Ok(lost()) };
                is_effect &= held > 0 && latency >= delay;
                state = format!("a datagram takes {} ms; {state}, delayed: {held}", latency.as_millis());
            }
            Ok(Observation::of(is_effect, state))
        }))
    }

    /// Drops a part of the packets between a node and the others, in both directions. Clients are not affected.
    pub(super) fn block(&mut self, node: usize, traffic: Traffic) -> Result<Check, FaultError> {
        let namespace = self.namespace(node);
        let clients = host(self.subnet, HOST_OCTET).to_string();
        let [peer, membership] = [PEER, MEMBERSHIP].map(|port| port.to_string());
        let to_or_from = |protocol, port| vec!["--protocol", protocol, "--match", "multiport", "--ports", port];
        let (selector, receivers) = match traffic {
            // A connection ends if either direction is blocked.
            Traffic::Replication => (to_or_from("tcp", peer.as_str()), node..node + 1),
            Traffic::Membership => (to_or_from("tcp", membership.as_str()), node..node + 1),
            Traffic::Gossip => (to_or_from("udp", membership.as_str()), 0..self.addresses.len()),
            Traffic::LargePackets => (vec!["--match", "length", "--length", LARGE], 0..self.addresses.len()),
        };
        let address = self.address(node);
        for receiver in receivers {
            let source = if receiver == node { vec!["!", "--source", &clients] } else { vec!["--source", &address] };
            filter(&self.namespace(receiver), &[&source[..], &selector, &["--jump", "DROP"]].concat())?;
            self.impaired.push((receiver, None));
        }
        Ok(check(move |_| {
            let dropped = packets(&list_rules(&namespace)?, "DROP");
            Ok(Observation::of(dropped > 0, format!("packets dropped: {dropped}")))
        }))
    }

    /// Ends all cuts, delays and losses.
    pub(super) fn heal(&mut self) -> Result<Check, FaultError> {
        let mut paths = BTreeSet::new();
        for (from, to) in std::mem::take(&mut self.cut) {
            let address = self.address(to);
            run("ip", &["-n", &self.namespace(from), "neigh", "del", &address, "dev", "eth0"])?;
            paths.insert((Some(from), to));
        }
        for (node, delay) in std::mem::take(&mut self.impaired) {
            run("ip", &["netns", "exec", &self.namespace(node), "iptables", "--flush", "INPUT"])?;
            drop(delay);
            paths.insert((None, node));
        }
        let repaired = paths.len();
        Ok(check(move |local| {
            while let Some(&(from, to)) = paths.first() {
                if local.network()?.send_probe(from, to)?.is_none_or(|arrival| arrival.count < DATAGRAMS) {
                    break;
                }
                paths.pop_first();
            }
            let state = format!("all datagrams arrive on {} of {repaired} repaired paths", repaired - paths.len());
            Ok(Observation::of(paths.is_empty(), state))
        }))
    }

    /// Listens on this address in every namespace.
    pub(super) fn listen_in_all(&self, address: SocketAddr) -> io::Result<Vec<TcpListener>> {
        (0..self.addresses.len()).map(|node| self.open_in(node, move || TcpListener::bind(address))).collect()
    }

    /// Opens a socket in a node's namespace. Any thread can then use it.
    fn open_in<T: Send + 'static>(
        &self,
        node: usize,
        open: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let namespace = self.namespace(node);
        let thread = std::thread::spawn(move || enter(&namespace).and_then(|()| open()));
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Sends a probe to a node, from another node or from outside.
    fn send_probe(&self, from: Option<usize>, to: usize) -> Result<Option<Arrival>, FaultError> {
        let bind = |node: Option<usize>| {
            let Some(node) = node else { return Probe::bind(host(self.subnet, HOST_OCTET)) };
            let address = node_address(self.subnet, node);
            self.open_in(node, move || Probe::bind(address))
        };
        let send = || bind(from)?.send(&bind(Some(to))?, &bind(None)?, self.max_delay + PROBE_TIMEOUT);
        send().map_err(|error| FaultError::Observation("probe the network", error))
    }
}

fn lost() -> Observation {
    Observation::Pending("no datagram from outside reaches the node".to_owned())
}

impl Drop for Network {
    fn drop(&mut self) {
        // If a part was never made, removing it fails, which is fine.
        for node in 0..self.addresses.len() {
            let _ = run("ip", &["netns", "del", &self.namespace(node)]);
            let _ = run("ip", &["link", "del", &self.end(node)]);
        }
        if !self.addresses.is_empty() {
            let _ = run("ip", &["link", "del", &self.bridge()]);
        }
    }
}

/// Moves the calling thread into a network namespace.
pub(super) fn enter(namespace: &str) -> io::Result<()> {
    let file = File::open(Path::new(NAMESPACES).join(namespace))?;
    Ok(move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// The rules for packets that arrive in a namespace, with their counters.
fn list_rules(namespace: &str) -> Result<String, FaultError> {
    output("ip", &["netns", "exec", namespace, "iptables", "--list", "INPUT", "--numeric", "--verbose", "--exact"])
}

/// The number of packets that the newest rule with this target has matched.
fn packets(rules: &str, target: &str) -> u64 {
    let rule = rules.lines().rfind(|rule| rule.split_whitespace().nth(2) == Some(target));
    rule.and_then(|rule| rule.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// Adds a rule for packets that arrive in a namespace.
fn filter(namespace: &str, rule: &[&str]) -> Result<(), FaultError> {
    // Not for packets that a node sends to itself.
    let add = ["netns", "exec", namespace, "iptables", "--append", "INPUT", "!", "--in-interface", "lo"];
    run("ip", &[&add, rule].concat())
}

/// Drops packets where they arrive. If they were dropped where they are sent, the sender would see
/// an error instead of a loss.
fn drop_packets(namespace: &str, percent: u32) -> Result<(), FaultError> {
    let probability = format!("{}", f64::from(percent) / 100.0);
    filter(namespace, &["--match", "statistic", "--mode", "random", "--probability", &probability, "--jump", "DROP"])
}

fn delay_packets(namespace: &str, delay: Duration) -> Result<Delay, FaultError> {
    let delay = Delay::start(namespace, delay)?;
    filter(namespace, &["--jump", "NFQUEUE", "--queue-num", &delay::QUEUE.to_string()])?;
    Ok(delay)
}

/// Makes a node listen on its own address, with all nodes as seeds.
pub(super) fn listen(file: &Path, own: IpAddr, all: &[IpAddr]) -> Result<(), FaultError> {
    let text = std::fs::read_to_string(file).map_err(ClusterError::file("read", file))?;
    let mut config: DocumentMut =
        text.parse().map_err(|error: toml_edit::TomlError| FaultError::file(file)(io::Error::other(error)))?;
    for (section, port) in [("amqp", AMQP), ("http", HTTP), ("peer", PEER), ("membership", MEMBERSHIP)] {
        config[section]["listen"] = value(SocketAddr::new(own, port).to_string());
    }
    // The listeners of the optional protocols keep their ports.
    for listen in config.iter_mut().filter_map(|(_, section)| section.as_table_like_mut()?.get_mut("listen")) {
        if let Some(address) = listen.as_str().and_then(|text| text.parse::<SocketAddr>().ok()) {
            *listen = value(SocketAddr::new(own, address.port()).to_string());
        }
    }
    let seeds: Array = all.iter().map(|address| SocketAddr::new(*address, MEMBERSHIP).to_string()).collect();
    config["cluster"]["seeds"] = value(seeds);
    Ok(std::fs::write(file, config.to_string()).map_err(ClusterError::file("write", file))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_rule_counts() {
        let rules = "Chain INPUT (policy ACCEPT 9 packets, 90 bytes)
            pkts bytes target  prot opt in  out source    destination
               7   700 DROP    0    --  !lo *   0.0.0.0/0 0.0.0.0/0   statistic mode random probability 0.02
             120  9000 NFQUEUE 0    --  !lo *   0.0.0.0/0 0.0.0.0/0   NFQUEUE num 0
               0     0 DROP    0    --  !lo *   0.0.0.0/0 0.0.0.0/0   statistic mode random probability 0.5";
        assert_eq!((packets(rules, "NFQUEUE"), packets(rules, "DROP"), packets("", "DROP")), (120, 0, 0));
    }
}

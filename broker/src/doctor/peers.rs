//! Checks the configured peers: name resolution, reachability, authentication and clock skew.

use std::io::{Error, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use warren_config::{AddressFamily, Config};
use warren_membership::{NodeInfo, ProbeError, probe};
use warren_sockets::{effective, family, source_towards, supports};
use warren_trust::Trust;

use super::Finding;

const NAMES: &str = "names";
const PEERS: &str = "peers";
const CLOCK: &str = "clock";
/// How long a connection may take.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Clocks may differ by this many milliseconds.
const MAX_CLOCK_SKEW_MS: u64 = 1_000;

pub(super) fn check(config: &Config) -> Vec<Finding> {
    let trust = match warren_node::trust(config) {
        Ok(trust) => trust,
        Err(error) => {
            let advice = "generate a secret with `warren secret`; all nodes need the same file";
            return vec![Finding::problem(PEERS, format!("cluster.secret-file: {error}"), advice)];
        }
    };
    let mut findings = Vec::new();
    let own = resolve("membership", &config.membership.advertised()).unwrap_or_default();
    let advertised = [
        ("peer.advertise", &config.peer.advertise),
        ("membership.advertise", &config.membership.advertise),
        ("http.advertise", &config.http.advertise),
    ];
    let advertised = advertised.into_iter().filter_map(|(option, name)| Some((option, name.as_ref()?)));
    findings.extend(advertised.filter_map(|(option, name)| resolve(option, name).err()));
    let mut others = Vec::new();
    for seed in &config.cluster.seeds {
        match resolve("cluster.seeds", seed).and_then(|found| usable(config, seed, found)) {
            Ok(found) => others.extend(found.into_iter().filter(|address| !is_own(*address, &own))),
            Err(finding) => findings.push(finding),
        }
    }
    if findings.is_empty() {
        let names = config.cluster.seeds.len();
        findings.push(Finding::ok(NAMES, format!("all names resolve ({names} in cluster.seeds)")));
    }
    others.sort_unstable();
    others.dedup();
    if others.is_empty() {
        findings.push(Finding::ok(PEERS, "cluster.seeds names no other node: this is a single-node cluster"));
        return findings;
    }
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => others.iter().for_each(|other| findings.extend(check_peer(config, &trust, *other, &runtime))),
        Err(error) => findings.push(Finding::problem(PEERS, format!("not checked: {error}"), "try again")),
    }
    findings
}

fn resolve(option: &str, name: &str) -> Result<Vec<SocketAddr>, Finding> {
    let failed = |error: Error| {
        let advice = "check `getent hosts` and /etc/resolv.conf, or use an IP address";
        Finding::problem(NAMES, format!("{option}: {name} does not resolve: {error}"), advice)
    };
    Ok(name.to_socket_addrs().map_err(failed)?.collect())
}

/// The addresses of a seed that this node can send to. If there are both families, it needs only one.
fn usable(config: &Config, seed: &str, mut found: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, Finding> {
    let listen = effective(config.membership.listen);
    if let Some(first) = found.first().filter(|_| !found.iter().any(|address| supports(listen, *address))) {
        let says =
            format!("cluster.seeds: {seed} has only {} addresses, but membership.listen is {listen}", family(*first));
        return Err(Finding::problem(NAMES, says, "listen on [::], which accepts both families"));
    }
    found.retain(|address| supports(listen, *address));
    let routed = found.iter().filter(|address| source_towards(**address).is_ok());
    let is_preferred = |address: &SocketAddr| {
        config.cluster.preferred_family.is_none_or(|it| (it == AddressFamily::Ipv4) == address.is_ipv4())
    };
    if let Some(best) = routed.min_by_key(|address| !is_preferred(address)).copied() {
        found.retain(|address| address.is_ipv4() == best.is_ipv4());
    }
    Ok(found)
}

/// Whether an address is this node's. Several nodes may share the loopback range.
fn is_own(address: SocketAddr, own: &[SocketAddr]) -> bool {
    own.contains(&address) || !address.ip().is_loopback() && UdpSocket::bind((address.ip(), 0)).is_ok()
}

/// Probes a peer.
fn check_peer(config: &Config, trust: &Trust, at: SocketAddr, runtime: &tokio::runtime::Runtime) -> Vec<Finding> {
    if let Err(error) = TcpStream::connect_timeout(&at, TIMEOUT) {
        return vec![unreachable(at, &error, "cluster.seeds")];
    }
    let NodeInfo { name, cluster, peer, ahead, faults, .. } = match runtime.block_on(probe(&at.to_string(), trust)) {
        Ok(Some(info)) => info,
        Ok(None) => {
            let says = format!("the node at {at} accepts this node; it runs an older version that reports no details");
            return vec![Finding::ok(PEERS, says)];
        }
        Err(ProbeError::Timeout) => {
            let advice = "check whether that node is suspended or overloaded, or a firewall drops its packets";
            return vec![Finding::problem(PEERS, format!("the node at {at} does not respond"), advice)];
        }
        Err(why) => {
            let advice = "all nodes need the same cluster.secret-file, or none; otherwise, check the firewall";
            return vec![Finding::problem(PEERS, format!("the node at {at} rejects this node: {why}"), advice)];
        }
    };
    // Nodes advertise their addresses in this form.
    let reached = peer.parse().map_or(Ok(()), |peer: SocketAddr| {
        let reached = TcpStream::connect_timeout(&peer, TIMEOUT).map(drop);
        reached.map_err(|error| unreachable(peer, &error, &format!("peer.listen of {name}")))
    });
    let met = match reached {
        _ if cluster != config.cluster.name => {
            let says = format!("{name} at {at} belongs to cluster '{cluster}', not '{}'", config.cluster.name);
            Finding::problem(PEERS, says, "correct cluster.name, or remove that node from cluster.seeds")
        }
        Err(finding) => finding,
        Ok(()) => Finding::ok(PEERS, format!("{name} at {at} accepts this node")),
    };
    let advice = "see \"Slow or partly unreachable nodes\" in the troubleshooting guide";
    let faults = faults.into_iter().map(|fault| Finding::warning(PEERS, format!("{name} reports {fault}"), advice));
    [met, clock(&name, ahead)].into_iter().chain(faults).collect()
}

fn unreachable(at: SocketAddr, error: &Error, option: &str) -> Finding {
    // A reset after the handshake comes from a firewall more often than from a node that is just stopping.
    if error.kind() == ErrorKind::ConnectionRefused {
        let says = format!("connection refused at {at} ({option})");
        let advice = "start that node, unless it is meant to join later; if it is running, check the firewall";
        return Finding::warning(PEERS, says, advice);
    }
    let says = format!("{at} ({option}) is unreachable: {error}");
    Finding::problem(PEERS, says, "open this port between the nodes: TCP, and also UDP for membership")
}

fn clock(name: &str, ahead: i64) -> Finding {
    let seconds = ahead.unsigned_abs() as f64 / 1_000.0;
    let direction = if ahead > 0 { "ahead" } else { "behind" };
    let says = format!("the clock of {name} is {seconds:.3} s {direction}");
    match ahead.unsigned_abs() > MAX_CLOCK_SKEW_MS {
        true => {
            let advice = "synchronize all clocks with NTP (chrony, systemd-timesyncd): message expiry depends on them";
            Finding::warning(CLOCK, says, advice)
        }
        false => Finding::ok(CLOCK, says),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpListener;

    use super::super::Grade;
    use super::*;

    fn config(seeds: &[String]) -> Config {
        let mut config = Config::default();
        config.cluster.seeds = seeds.to_vec();
        config
    }

    fn grades(findings: &[Finding]) -> Vec<(&str, Grade)> {
        findings.iter().map(|finding| (finding.about, finding.grade)).collect()
    }

    #[test]
    fn an_unresolvable_seed_is_a_problem_but_a_stopped_one_is_not() {
        let closed_port = TcpListener::bind("127.0.0.9:0").unwrap().local_addr().unwrap().to_string();
        let own = Config::default().membership.listen.to_string();
        let found = check(&config(&[own, closed_port]));
        assert_eq!(grades(&found), [(NAMES, Grade::Ok), (PEERS, Grade::Warning)], "{found:?}");
        // This top-level domain exists nowhere (RFC 2606).
        let found = check(&config(&["nobody.invalid:7200".to_owned()]));
        assert_eq!(found[0].grade, Grade::Problem, "{found:?}");
        assert!(found[0].says.starts_with("cluster.seeds: nobody.invalid:7200 does not resolve"), "{found:?}");
    }

    #[test]
    fn a_reset_connection_is_a_problem() {
        let at = SocketAddr::from(([127, 0, 0, 9], 7200));
        assert_eq!(unreachable(at, &ErrorKind::ConnectionReset.into(), "cluster.seeds").grade, Grade::Problem);
    }

    #[test]
    fn a_silent_peer_is_not_said_to_reject_the_secret() {
        let silent = TcpListener::bind("127.0.0.9:0").unwrap();
        let found = check(&config(&[silent.local_addr().unwrap().to_string()]));
        assert_eq!(grades(&found), [(NAMES, Grade::Ok), (PEERS, Grade::Problem)], "{found:?}");
        assert!(found[1].says.ends_with("does not respond"), "{found:?}");
    }

    #[test]
    fn clocks_may_differ_a_little() {
        assert_eq!(clock("b", -900), Finding::ok(CLOCK, "the clock of b is 0.900 s behind"));
        assert_eq!(clock("b", 61_000).grade, Grade::Warning);
    }
}

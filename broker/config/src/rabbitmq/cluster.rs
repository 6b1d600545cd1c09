//! Maps peer discovery to seeds, and the Erlang cookie to the cluster secret.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use super::classes::PEER_PORTS;
use super::listing::{self, CLASSIC_NODES, Listing, SIZE_HINT, is_long_form};
use super::translation::{Entry, Translation};
use super::{Note, listeners, storage, stream};
use crate::control::SHARED_PORTS;
use crate::error::Origin;
use crate::{ClusterConfig, MembershipConfig, PeerConfig, Place, Secret};

const BACKEND: &str = "cluster_formation.peer_discovery_backend";

/// The nodes that a discovery backend names.
struct Peers {
    /// Membership addresses, in the same order on every node.
    seeds: Vec<String>,
    /// The number of nodes in the cluster, as far as it is known.
    count: usize,
    /// The name under which the peers reach this node.
    host: String,
    /// The distance of this node's ports from the default ones.
    offset: u16,
}

/// Whether the node is meant to have peers.
pub(super) fn is_configured(t: &Translation<'_>) -> bool {
    discovered(t) != Listing::NoPeers
}

/// The nodes that peer discovery names. Other sources than the classic list may name any.
fn discovered(t: &Translation<'_>) -> Listing {
    let is_classic = t.entries.get(BACKEND).is_none_or(|backend| backend.value.contains("classic"));
    if is_classic && !t.is_overridden("cluster.seeds") { listing::classify(t) } else { Listing::Peers }
}

pub(super) fn translate(t: &mut Translation<'_>) {
    let listed = discovered(t);
    let name = t.take("cluster_name");
    if let Some(name) = &name {
        t.set("cluster.display-name", &name.value, name);
    }
    let interface = t.take("distribution.listener.interface").and_then(|entry| listeners::ip_address(t, &entry));
    let backend = t.take(BACKEND);
    let cookie = t.take("-setcookie");
    let hint = t.take(SIZE_HINT).and_then(|entry| t.number::<u8>(&entry));
    let secret = secret(t, cookie);
    if listed == Listing::NoPeers {
        // Federation tells brokers apart by this name, so each single node needs its own.
        let name = name.map(|name| name.value).or_else(|| t.get("node.name"));
        t.set_default("cluster.name", name);
        return single(t, interface, secret);
    }
    // No node can join one without a secret. A node whose data shows peers has lost its secret, and must not start alone.
    let has_peers = t.get::<PathBuf>("node.data").is_some_and(|data| storage::has_peers(&data));
    if listed == Listing::OwnName && secret.is_err() && !has_peers {
        return single(t, interface, secret);
    }
    let backend = backend.unwrap_or_else(|| Entry::new(BACKEND, "classic_config", Origin::Default));
    let cause = t.entries.iter().find(|(key, _)| key.starts_with(CLASSIC_NODES)).map(|(_, entry)| entry.clone());
    let cause = cause.filter(|_| backend.origin == Origin::Default).unwrap_or_else(|| backend.clone());
    let Some(peers) = discover(t, &backend, hint.map_or(1, usize::from)) else { return };
    if !t.is_overridden("cluster.seeds") {
        t.set("cluster.seeds", &peers.seeds, &cause);
        // Two majorities always share a node, so two clusters cannot form.
        t.set("cluster.expected-size", peers.count / 2 + 1, &cause);
    }
    if let Some(size) = t.get::<usize>("cluster.expected-size").filter(|size| *size > 1) {
        t.notes.push(Note::Info(format!(
            "a new cluster forms when {size} nodes run; until then, a node is healthy but serves no clients"
        )));
    }
    listen(t, interface, &peers.host, peers.offset, &cause);
    if let Err(NoSecret { cookie, reason }) = secret {
        return t.refuse(cookie.as_deref().unwrap_or(&cause), reason);
    }
    control_port(t);
}

/// Opens the control port where RabbitMQ's commands reach a node: at the port of Erlang's distribution.
fn control_port(t: &mut Translation<'_>) {
    let keys = ["distribution.listener.port_range.min", "erlang.kernel.inet_dist_listen_min"].map(|key| t.take(key));
    for key in ["distribution.listener.port_range.max", "erlang.kernel.inet_dist_listen_max"] {
        t.take(key).inspect(|entry| t.ignore(entry));
    }
    let entry = keys.into_iter().flatten().next().or_else(|| t.environment.entry("DIST_PORT"));
    let configured = entry.as_ref().and_then(|entry| t.tolerate(|t| t.number::<u16>(entry)));
    if let Some(entry) = entry.filter(|_| configured.is_some()) {
        t.inform(&entry, format!("only rabbitmqctl uses this port; {PEER_PORTS}"));
    }
    let derived = || t.environment.get("NODE_PORT")?.parse::<u16>().ok()?.checked_add(20_000);
    let port = configured.or_else(derived).unwrap_or(SHARED_PORTS.start);
    if let Some(membership) = t.get::<SocketAddr>("membership.listen") {
        t.set_default("control.listen", SocketAddr::new(membership.ip(), port));
    }
}

/// A node without peers to discover. It opens its ports for `join_cluster` only if it has a secret.
fn single(t: &mut Translation<'_>, interface: Option<IpAddr>, secret: Result<(), NoSecret>) {
    if let Some((_, entry)) = t.take_all(CLASSIC_NODES).first() {
        t.inform(entry, "the list names only this node, which starts without peer discovery");
    }
    stream::advertise_own_host(t);
    t.joining.obstacle = match secret {
        Ok(()) if t.get("cluster.admit-without-secret") == Some(true) => {
            Some("cluster.admit-without-secret would admit any node; remove it".to_owned())
        }
        Ok(()) => None,
        Err(NoSecret { cookie, reason }) => {
            if let Some(cookie) = cookie {
                t.joining.has_weak_cookie = true;
                t.warn(&cookie, format!("join_cluster will fail to and from this node: {reason}"));
            }
            Some(reason)
        }
    };
    if t.joining.obstacle.is_some() {
        // Any free port will do, so that several nodes can run on one machine.
        for option in ["peer.listen", "membership.listen"] {
            t.set_default(option, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
        }
        return;
    }
    // Nodes with peer discovery have the default name, and may list this node.
    t.joining.gossip_name = (!t.is_overridden("cluster.name")).then(|| ClusterConfig::default().name);
    let ports = ["peer.listen", "peer.advertise", "membership.listen", "membership.advertise"];
    t.joining.picks_ports = !ports.iter().any(|option| t.is_overridden(option));
    let own = t.environment.node_name();
    let host = own.split_once('@').map_or("", |(_, host)| host);
    let interface = interface.or((host == "localhost").then_some(Ipv4Addr::LOCALHOST.into()));
    listen(t, interface, host, 0, &Entry::new("node name", host, Origin::Default));
    control_port(t);
}

/// Sets the addresses for peers, which reach this node as `host`, at the default ports plus `offset`.
fn listen(t: &mut Translation<'_>, interface: Option<IpAddr>, host: &str, offset: u16, cause: &Entry) {
    let ip = interface.unwrap_or_else(listeners::all_interfaces);
    for (section, port) in [("peer", PeerConfig::default().listen.port()), ("membership", membership_port(0))] {
        t.set_default(&format!("{section}.listen"), SocketAddr::new(ip, port + offset));
    }
    for section in ["peer", "membership", "http"] {
        let listen = t.get::<SocketAddr>(&format!("{section}.listen"));
        if let Some(listen) = listen.filter(|listen| listen.ip().is_unspecified()) {
            t.set(&format!("{section}.advertise"), format!("{host}:{}", listen.port()), cause);
        }
    }
}

fn membership_port(offset: u16) -> u16 {
    MembershipConfig::default().listen.port() + offset
}

fn discover(t: &mut Translation<'_>, backend: &Entry, hint: usize) -> Option<Peers> {
    let own = t.environment.node_name();
    let host = own.split_once('@').map_or("", |(_, host)| host).to_owned();
    let peers = |seeds, host| Some(Peers { seeds, count: hint, host, offset: 0 });
    let seed = |host: &str| format!("{host}:{}", membership_port(0));
    match backend.value.trim_start_matches("rabbit_peer_discovery_") {
        "classic" | "classic_config" | "config" => Some(classic(t, &own)),
        _ if t.is_overridden("cluster.seeds") => peers(Vec::new(), host),
        "dns" => match t.take("cluster_formation.dns.hostname") {
            Some(name) => peers(vec![seed(&name.value)], host),
            None => {
                t.refuse(backend, "expected cluster_formation.dns.hostname as well");
                None
            }
        },
        "k8s" | "kubernetes" => {
            let pods = stateful_set(t, &host, hint);
            if pods.is_none() {
                let reason =
                    format!("expected the node name of a StatefulSet's pod, such as rabbit@NAME-0.SERVICE, not {own}");
                t.refuse(backend, reason);
            }
            peers(pods?.iter().map(|pod| seed(pod)).collect(), host)
        }
        _ => {
            t.refuse(backend, "not supported; use classic_config, dns or k8s, or set WARREN_CLUSTER__SEEDS");
            None
        }
    }
}

/// Warren has no port mapper. Nodes that share a host use consecutive ports, in the order of their names.
fn classic(t: &mut Translation<'_>, own: &str) -> Peers {
    let mut nodes = BTreeSet::new();
    for (_, entry) in t.take_all(CLASSIC_NODES) {
        let parts = entry.value.split_once('@').filter(|(name, host)| !name.is_empty() && !host.is_empty());
        let parts = parts.filter(|_| entry.value.chars().all(|c| c.is_ascii_alphanumeric() || "@-_.:".contains(c)));
        let parts = t.expect(&entry, parts, "a node name such as rabbit@host");
        nodes.extend(parts.map(|(name, host)| (host.to_owned(), name.to_owned())));
    }
    let (name, host) = own.split_once('@').unwrap_or_default();
    let exact = (host.to_owned(), name.to_owned());
    let listed = nodes.get(&exact).or_else(|| nodes.iter().find(|node| node.1 == name && is_long_form(&node.0, host)));
    let own = listed.cloned().unwrap_or(exact);
    nodes.insert(own.clone());
    let offset = |node: &(String, String)| {
        // The distance between the default peer and membership ports limits the nodes per host.
        nodes.iter().filter(|other| other.0 == node.0 && other.1 < node.1).take(99).count() as u16
    };
    let seeds = nodes.iter().map(|node| format!("{}:{}", node.0, membership_port(offset(node)))).collect();
    Peers { seeds, count: nodes.len(), offset: offset(&own), host: own.0 }
}

/// The host names of the first `count` pods of this node's StatefulSet. Like RabbitMQ 4.1, Warren derives them from
/// the node's name instead of asking the Kubernetes API.
fn stateful_set(t: &mut Translation<'_>, host: &str, count: usize) -> Option<Vec<String>> {
    let first = t.take("cluster_formation.k8s.ordinal_start").and_then(|entry| t.number::<u16>(&entry)).unwrap_or(0);
    let suffix = t.take("cluster_formation.k8s.hostname_suffix");
    if let Some(seed) = t.take("cluster_formation.k8s.seed_node") {
        return Some(vec![seed.value.rsplit('@').next()?.to_owned()]);
    }
    let (pod, domain) = host.split_at(host.find('.').unwrap_or(host.len()));
    let domain = suffix.as_ref().filter(|_| domain.is_empty()).map_or(domain, |suffix| &suffix.value);
    let (set, _) = pod.rsplit_once('-').filter(|(_, ordinal)| ordinal.parse::<u16>().is_ok())?;
    let pods = (usize::from(first)..).take(count.max(1)).map(|ordinal| format!("{set}-{ordinal}{domain}"));
    // Through the headless Service, a first pod that has lost its volume rejoins instead of forming a new cluster.
    let service = domain.strip_prefix('.').filter(|_| count <= 1).map(str::to_owned);
    Some(pods.chain(service).collect())
}

/// Why the node has no cluster secret, with the fix.
struct NoSecret {
    /// The cookie, if there is a weak one.
    cookie: Option<Box<Entry>>,
    reason: String,
}

/// Uses the cookie as the secret, unless Warren's own sources provide one.
fn secret(t: &mut Translation<'_>, argument: Option<Entry>) -> Result<(), NoSecret> {
    if t.is_overridden("cluster.secret-file") || t.is_overridden("cluster.secret") {
        return Ok(());
    }
    const FIX: &str = "Give all nodes the same output of `warren secret` as RABBITMQ_ERLANG_COOKIE, or in a file \
                       that WARREN_CLUSTER__SECRET_FILE names";
    let home = t.environment.raw("HOME").map_or_else(|| t.environment.system_path("var/lib/rabbitmq"), PathBuf::from);
    let file = home.join(".erlang.cookie");
    let cookie = match t.environment.entry("ERLANG_COOKIE").or(argument) {
        Some(cookie) => cookie,
        None => match Secret::read(&file) {
            Ok(text) => {
                Entry::new("Erlang cookie", text.expose().trim(), Origin::File(Place { file, line: 1, column: 1 }))
            }
            Err(error) => {
                let reason = format!("a cluster needs a shared secret ({error}). {FIX}");
                return Err(NoSecret { cookie: None, reason });
            }
        },
    };
    let secret = Secret::from(cookie.value.as_str());
    if secret.is_strong() {
        t.notes.push(Note::Info(format!("using the Erlang cookie ({}) as the cluster secret", cookie.origin)));
    } else if t.get("cluster.allow-weak-secret") == Some(true) {
        t.warn(&cookie, "using a weak cookie as the cluster secret; anyone who guesses it can join the cluster");
    } else {
        let reason = format!(
            "the cookie is too weak to protect a cluster, which needs at least 32 random characters. {FIX}. To accept \
             the risk on a private network, set WARREN_CLUSTER__ALLOW_WEAK_SECRET=true"
        );
        return Err(NoSecret { cookie: Some(Box::new(cookie)), reason });
    }
    t.set("cluster.secret", secret, &cookie);
    Ok(())
}

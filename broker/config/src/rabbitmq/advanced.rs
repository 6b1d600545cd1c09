//! Flattens the Erlang terms of advanced.config and rabbitmq.config into the keys of rabbitmq.conf, so that one set
//! of mappers serves both formats.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::erlang::Term;
use super::translation::{Entry, Translation, is_under};
use crate::error::Origin;

/// Paths of the application environment, and the keys that they become. The first match applies.
const RENAMED: &[(&str, &str)] = &[
    ("rabbit.tcp_listeners", "listeners.tcp"),
    ("rabbit.ssl_listeners", "listeners.ssl"),
    ("rabbit.num_tcp_acceptors", "num_acceptors.tcp"),
    ("rabbit.num_ssl_acceptors", "num_acceptors.ssl"),
    ("rabbit.cluster_nodes", CLASSIC_NODES),
    ("rabbit.cluster_formation.peer_discovery_dns", "cluster_formation.dns"),
    ("rabbit.cluster_formation.peer_discovery_k8s", "cluster_formation.k8s"),
    ("rabbit.definitions.local_path", "definitions.local.path"),
    ("rabbit.definitions.url", "definitions.https.url"),
    ("rabbit.log.console.enabled", "log.console"),
    ("rabbit.log.exchange.enabled", "log.exchange"),
    ("rabbit.log.syslog.enabled", "log.syslog"),
    ("rabbit.log.file.file", "log.file"),
    ("rabbit.log.file.size", "log.file.rotation.size"),
    ("rabbit.log.file.count", "log.file.rotation.count"),
    ("rabbit.log.file.date", "log.file.rotation.date"),
    ("rabbit.log.file.compress", "log.file.rotation.compress"),
    ("rabbit.permit_deprecated_features", "deprecated_features.permit"),
    ("rabbit.log.categories", "log"),
    ("rabbit.log_root", "log.dir"),
    ("rabbit.product_name", "product.name"),
    ("rabbit.product_version", "product.version"),
    ("rabbit.quorum_cluster_size", "quorum_queue.initial_cluster_size"),
    ("rabbit", ""),
    ("rabbitmq_management.tcp_config", "management.tcp"),
    ("rabbitmq_management.ssl_config", "management.ssl"),
    ("rabbitmq_prometheus.tcp_config", "prometheus.tcp"),
    ("rabbitmq_prometheus.ssl_config.ssl_opts", "prometheus.ssl"),
    ("rabbitmq_prometheus.ssl_config", "prometheus.ssl"),
    ("rabbitmq_mqtt.tcp_listeners", "mqtt.listeners.tcp"),
    ("rabbitmq_mqtt.ssl_listeners", "mqtt.listeners.ssl"),
    ("rabbitmq_web_mqtt.tcp_config", "web_mqtt.tcp"),
    ("rabbitmq_web_mqtt.ssl_config", "web_mqtt.ssl"),
    ("rabbitmq_stomp.tcp_listeners", "stomp.listeners.tcp"),
    ("rabbitmq_stomp.ssl_listeners", "stomp.listeners.ssl"),
    ("rabbitmq_stomp.default_user.login", "stomp.default_user"),
    ("rabbitmq_stomp.default_user.passcode", "stomp.default_pass"),
    ("rabbitmq_web_stomp.tcp_config", "web_stomp.tcp"),
    ("rabbitmq_web_stomp.ssl_config", "web_stomp.ssl"),
    ("rabbitmq_auth_backend_ldap", "auth_ldap"),
    ("rabbitmq_auth_backend_http", "auth_http"),
    ("rabbitmq_auth_backend_cache", "auth_cache"),
    ("rabbitmq_auth_backend_oauth2", "auth_oauth2"),
    ("rabbitmq_web_dispatch", "http_dispatch"),
    ("kernel.inet_dist_use_interface", "distribution.listener.interface"),
    ("ra", "raft"),
];
/// The keys whose property lists have strings as names. Elsewhere, a pair such as `{"::1", 5672}` is one value.
const NAMED_BY_STRINGS: [&str; 3] = ["cluster_tags", "node_tags", "default_limits"];
const CLASSIC_NODES: &str = "cluster_formation.classic_config.nodes";

/// Applies the value of one key of one application. As in RabbitMQ, it replaces everything that rabbitmq.conf sets
/// below that key. `locate` returns the origin of a path that starts with the application.
pub(super) fn apply(t: &mut Translation<'_>, path: [&str; 2], value: &Term, locate: &dyn Fn(&[String]) -> Origin) {
    let mut path = path.map(str::to_owned).to_vec();
    let replaced = key(&path);
    // The classic node list has its own key in the application environment.
    t.entries.retain(|key, _| !is_under(key, &replaced) || replaced != CLASSIC_NODES && is_under(key, CLASSIC_NODES));
    Flattener { t, locate }.walk(&mut path, value);
}

/// The key of rabbitmq.conf for a path of the application environment.
fn key(path: &[String]) -> String {
    let path = path.iter().map(|segment| segment.replace('.', "\\.")).collect::<Vec<_>>().join(".");
    match RENAMED.iter().find(|(from, _)| is_under(&path, from)) {
        Some((from, to)) => format!("{to}{}", &path[from.len()..]).trim_start_matches('.').to_owned(),
        None => path.strip_prefix("rabbitmq_").map_or_else(|| format!("erlang.{path}"), str::to_owned),
    }
}

struct Flattener<'t, 'a> {
    t: &'t mut Translation<'a>,
    locate: &'t dyn Fn(&[String]) -> Origin,
}

impl Flattener<'_, '_> {
    fn walk(&mut self, path: &mut Vec<String>, term: &Term) {
        let key = key(path);
        if let Some(parts) = special(&key, term) {
            for (suffix, term) in parts {
                self.emit(path, format!("{key}{suffix}"), &term);
            }
            return;
        }
        let has_strings = NAMED_BY_STRINGS.iter().any(|prefix| is_under(&key, prefix));
        let children: Vec<(String, &Term)> = match term {
            Term::Map(pairs) => pairs.iter().map(|(name, value)| (text(name), value)).collect(),
            Term::List(items) => (1..).zip(items).map(|(index, item)| property(index, item, has_strings)).collect(),
            _ => Vec::new(),
        };
        if children.is_empty() {
            self.emit(path, key, term);
        }
        // In a property list the first occurrence of a key counts.
        for (name, child) in children.into_iter().rev() {
            path.push(name);
            self.walk(path, child);
            path.pop();
        }
    }

    fn emit(&mut self, path: &[String], key: String, term: &Term) {
        self.t.insert(Entry { key, value: text(term), term: Some(term.clone()), origin: (self.locate)(path) });
    }
}

/// The name and value of `{name, Value}`. Other list items are named by their position.
fn property(index: usize, item: &Term, has_strings: bool) -> (String, &Term) {
    match item {
        Term::Tuple(pair) => match &pair[..] {
            [Term::Atom(name), value] => (name.clone(), value),
            [Term::Text(name), value] if has_strings => (name.clone(), value),
            _ => (index.to_string(), item),
        },
        _ => (index.to_string(), item),
    }
}

/// A term as a value of rabbitmq.conf.
fn text(term: &Term) -> String {
    match term {
        Term::Atom(text) | Term::Text(text) => text.clone(),
        Term::List(items) if items.is_empty() => String::new(),
        Term::Tuple(parts) => ip_address(parts).unwrap_or_else(|| term.to_string()),
        _ => term.to_string(),
    }
}

fn ip_address(parts: &[Term]) -> Option<String> {
    let number = |part: &Term| if let Term::Integer(number) = part { u16::try_from(*number).ok() } else { None };
    let numbers: Vec<u16> = parts.iter().map(number).collect::<Option<_>>()?;
    if let Ok(segments) = <[u16; 8]>::try_from(&numbers[..]) {
        return Some(Ipv6Addr::from(segments).to_string());
    }
    let bytes: Vec<u8> = numbers.into_iter().map(|number| u8::try_from(number).ok()).collect::<Option<_>>()?;
    Some(Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?).to_string())
}

/// The settings whose term has another structure than their keys. Returns key suffixes and values.
fn special(key: &str, term: &Term) -> Option<Vec<(String, Term)>> {
    let atom = |name: &str| Term::Atom(name.to_owned());
    let one = |suffix: &str, term: Term| Some(vec![(suffix.to_owned(), term)]);
    let numbered = |items: &[Term], value: fn(&Term) -> Term| {
        Some((1..).zip(items).map(|(index, item)| (format!(".{index}"), value(item))).collect())
    };
    match (key.strip_prefix("stomp.").or(key.strip_prefix("mqtt.")).unwrap_or(key), term) {
        ("listeners.tcp" | "listeners.ssl" | "loopback_users", Term::List(items)) if items.is_empty() => {
            one("", atom("none"))
        }
        ("listeners.tcp" | "listeners.ssl", Term::List(items)) => numbered(items, listener),
        ("default_user_tags", Term::List(items)) if items.is_empty() => one(".administrator", atom("false")),
        ("loopback_users" | "default_user_tags", Term::List(items)) => {
            Some(items.iter().map(|item| (format!(".{}", text(item).replace('.', "\\.")), atom("true"))).collect())
        }
        ("default_permissions", Term::List(items)) if items.len() == 3 => {
            Some([".configure", ".write", ".read"].map(str::to_owned).into_iter().zip(items.clone()).collect())
        }
        ("vm_memory_high_watermark" | "disk_free_limit", Term::Tuple(pair)) => match &pair[..] {
            [Term::Atom(kind), limit] => one(&format!(".{}", kind.trim_start_matches("mem_")), limit.clone()),
            _ => None,
        },
        ("vm_memory_high_watermark", _) => one(".relative", term.clone()),
        ("disk_free_limit", _) => one(".absolute", term.clone()),
        (CLASSIC_NODES, Term::Tuple(pair)) => match &pair[..] {
            [Term::List(nodes), _] => numbered(nodes, Term::clone),
            _ => None,
        },
        (CLASSIC_NODES, Term::List(nodes)) => numbered(nodes, Term::clone),
        ("auth_backends" | "http_dispatch.auth_backends", Term::List(items)) if !items.is_empty() => {
            Some((1..).zip(items).flat_map(|(index, item)| backend(index, item)).collect())
        }
        _ => None,
    }
}

/// `Port`, `{Address, Port}` or `{Address, Port, Family}` as `address:port`.
fn listener(item: &Term) -> Term {
    match item {
        Term::Tuple(parts) => match &parts[..] {
            [address, port, ..] if address.name() == Some("auto") => port.clone(),
            [address, port, ..] => Term::Text(format!("{}:{port}", text(address))),
            _ => item.clone(),
        },
        _ => item.clone(),
    }
}

/// `Module` or `{Authentication, Authorization}`.
fn backend(index: usize, item: &Term) -> Vec<(String, Term)> {
    match item {
        Term::Tuple(pair) if pair.len() == 2 => {
            ["authn", "authz"].iter().zip(pair).map(|(role, name)| (format!(".{index}.{role}"), name.clone())).collect()
        }
        _ => vec![(format!(".{index}"), item.clone())],
    }
}

//! Maps the addresses of the AMQP, management and Prometheus listeners.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::translation::{Entry, Translation};

const ANY_IPV4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const ANY_IPV6: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

pub(super) fn translate(t: &mut Translation<'_>) {
    let any = all_interfaces();
    let ip = t.environment.entry("NODE_IP_ADDRESS");
    let port = t.environment.entry("NODE_PORT");
    let variable = port.clone().or_else(|| ip.clone());
    let ip = ip.filter(|ip| ip.value != "auto").and_then(|ip| ip_address(t, &ip)).unwrap_or(any);
    let port = port.and_then(|port| t.number(&port)).unwrap_or(5672);
    // As in RabbitMQ, listeners in a file replace the one of the variables.
    t.set_from("amqp.listen", SocketAddr::new(ip, port), variable.as_ref());
    if let Some(none) = amqp(t, "listeners.tcp", "amqp", any) {
        t.set("amqp.plaintext", false, &none);
    }
    amqp(t, "listeners.ssl", "tls", any);
    t.map("proxy_protocol", "amqp.proxy-protocol", Translation::boolean);
    http(t);
}

/// IPv6 and IPv4, as in RabbitMQ. A machine without IPv6 listens on IPv4 alone.
pub(super) fn all_interfaces() -> IpAddr {
    ANY_IPV6
}

/// Sets `listen` and `also-listen` of a section. Returns the setting that turns the listeners off, if any.
fn amqp(t: &mut Translation<'_>, key: &str, section: &str, any: IpAddr) -> Option<Entry> {
    let listed = t.take_all(key);
    if let Some(entry) = t.take(key) {
        return t.choice(&entry, &[("none", ())]).map(|()| entry);
    }
    let mut addresses: Vec<(SocketAddr, &Entry)> = Vec::new();
    for (_, entry) in &listed {
        let parsed = socket_address(&entry.value, any);
        let parsed = t.expect(entry, parsed, "a port, or an IP address and a port such as 127.0.0.1:5672");
        addresses.extend(parsed.map(|address| (address, entry)));
    }
    // A socket on all interfaces already covers the other addresses with its port.
    let covers = |wide: &SocketAddr, other: &SocketAddr| {
        wide.port() == other.port() && (wide.ip() == ANY_IPV6 || wide.ip() == ANY_IPV4 && other.is_ipv4())
    };
    let mut distinct: Vec<(SocketAddr, &Entry)> = Vec::new();
    for (address, entry) in &addresses {
        let is_covered = addresses.iter().any(|(wide, _)| wide != address && covers(wide, address));
        if !is_covered && distinct.iter().all(|(known, _)| known != address) {
            distinct.push((*address, *entry));
        }
    }
    let ((first, entry), others) = distinct.split_first()?;
    t.set(&format!("{section}.listen"), first, entry);
    t.set(&format!("{section}.also-listen"), others.iter().map(|(address, _)| address).collect::<Vec<_>>(), entry);
    for (index, (_, entry)) in others.iter().enumerate() {
        t.trace(&format!("{section}.also-listen.{index}"), entry);
    }
    None
}

/// Maps the TCP and TLS listeners of a protocol's plugin, whose keys and options share the prefix `protocol`.
pub(super) fn protocol_listeners(t: &mut Translation<'_>, protocol: &str, default_port: u16, is_enabled: bool) {
    let plugin = format!("rabbitmq_{protocol}");
    let tcp = format!("{protocol}.listeners.tcp");
    let listen = format!("{protocol}.listen");
    if is_enabled && !t.has(&tcp) {
        t.set_default(&listen, SocketAddr::new(all_interfaces(), default_port));
    }
    plugin_listener(t, &tcp, &listen, (&plugin, is_enabled));
    plugin_listener(t, &format!("{protocol}.listeners.ssl"), &format!("{protocol}.tls-listen"), (&plugin, is_enabled));
}

/// Sets the address of a plugin's listener, if the plugin is enabled.
fn plugin_listener(t: &mut Translation<'_>, key: &str, option: &str, (plugin, is_enabled): (&str, bool)) {
    let mut listed = t.take_all(key).into_iter().map(|(_, entry)| entry);
    if let Some(entry) = t.take(key) {
        t.choice(&entry, &[("none", ())]);
    } else if let Some(entry) = listed.next() {
        let address = socket_address(&entry.value, all_interfaces());
        match t.expect(&entry, address, "a port, or an IP address and a port such as 127.0.0.1:5552") {
            Some(address) if is_enabled => t.set(option, address, &entry),
            Some(_) => t.warn(&entry, format!("not opened: the plugin {plugin} is not enabled")),
            None => {}
        }
        listed.for_each(|entry| t.warn(&entry, "not opened: the protocol has one address with TLS and one without"));
    }
}

/// `5672`, `127.0.0.1:5672`, `::1:5672` or `[::1]:5672`.
pub(super) fn socket_address(text: &str, any: IpAddr) -> Option<SocketAddr> {
    let Some((host, port)) = text.rsplit_once(':') else { return Some(SocketAddr::new(any, text.parse().ok()?)) };
    Some(SocketAddr::new(parse_ip(host)?, port.parse().ok()?))
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    if text == "localhost" { Some(Ipv4Addr::LOCALHOST.into()) } else { text.trim_matches(['[', ']']).parse().ok() }
}

pub(super) fn ip_address(t: &mut Translation<'_>, entry: &Entry) -> Option<IpAddr> {
    t.expect(entry, parse_ip(&entry.value), "an IP address")
}

fn http(t: &mut Translation<'_>) {
    let mut listen = SocketAddr::new(ANY_IPV6, 15672);
    let is_legacy_tls = super::tls::has_legacy_listener(t);
    let legacy = if is_legacy_tls { None } else { take_address(t, "management.listener", &mut listen) };
    let plain = take_address(t, "management.tcp", &mut listen).or(legacy);
    // With only a TLS listener, RabbitMQ serves no plain HTTP. Warren keeps it for local commands.
    if plain.is_none() && (is_legacy_tls || t.has("management.ssl")) {
        listen.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    t.set_from("http.listen", listen, plain.as_ref());
    // RabbitMQ has no unauthenticated metrics on the management port.
    t.set_default("http.public-metrics", false);
    t.map("prometheus.return_per_object_metrics", "http.per-object-metrics", Translation::boolean);

    let mut metrics = SocketAddr::new(ANY_IPV6, 15692);
    let listener = t.take("prometheus.tcp.listener");
    // Without an address the node would choose one on all interfaces.
    let closed = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    if let Some(entry) = &listener {
        let parsed = if entry.value == "none" { Some(closed) } else { socket_address(&entry.value, metrics.ip()) };
        metrics = t.expect(entry, parsed, "none, or an IP address and a port").unwrap_or(metrics);
    }
    match take_address(t, "prometheus.tcp", &mut metrics).or(listener) {
        Some(entry) => t.set("http.metrics-listen", metrics, &entry),
        None if t.has("prometheus.ssl") => t.set_default("http.metrics-listen", closed),
        None if t.plugins.iter().any(|name| name == "rabbitmq_prometheus") => {
            t.set_default("http.metrics-listen", metrics);
        }
        None => {}
    }
}

/// Applies `PREFIX.ip` and `PREFIX.port`. Returns the setting that errors in the address point at, if either is set.
pub(super) fn take_address(t: &mut Translation<'_>, prefix: &str, address: &mut SocketAddr) -> Option<Entry> {
    let ip = t.take(&format!("{prefix}.ip"));
    let port = t.take(&format!("{prefix}.port"));
    address.set_ip(ip.as_ref().and_then(|ip| ip_address(t, ip)).unwrap_or(address.ip()));
    address.set_port(port.as_ref().and_then(|port| t.number(port)).unwrap_or(address.port()));
    port.or(ip)
}

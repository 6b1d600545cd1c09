//! Maps the keys that RabbitMQ's WebSocket plugins have in common.

use std::net::SocketAddr;

use super::listeners::{all_interfaces, socket_address, take_address};
use super::translation::Translation;

/// Maps the keys below `prefix`, such as `web_stomp`. `ports` are the defaults without and with TLS.
pub(super) fn translate(t: &mut Translation<'_>, prefix: &str, ports: [u16; 2], is_enabled: bool) {
    let key = |name: &str| format!("{prefix}.{name}");
    let option = |name: &str| format!("{}.{name}", prefix.replace('_', "-"));
    // The plugin for AMQP 1.0 says `tls` where the others say `ssl`.
    if prefix == "web_amqp" {
        for (name, entry) in t.take_all(&key("tls")) {
            t.entries.insert(key(&format!("ssl.{name}")), entry);
        }
    }
    for ((transport, name), port) in [("tcp", "listen"), ("ssl", "tls-listen")].into_iter().zip(ports) {
        let is_plain = transport == "tcp";
        let mut address = SocketAddr::new(all_interfaces(), port);
        let mut from = if is_plain { t.take(&key("port")) } else { None };
        if let Some(port) = from.as_ref().and_then(|entry| t.number(entry)) {
            address.set_port(port);
        }
        from = take_address(t, &key(transport), &mut address).or(from);
        let mut is_wanted = from.is_some() || is_plain;
        if let Some(entry) = t.take(&key(&format!("{transport}.listener"))) {
            is_wanted = entry.value != "none";
            let parsed = if is_wanted { socket_address(&entry.value, all_interfaces()) } else { Some(address) };
            address = t.expect(&entry, parsed, "none, or an IP address and a port").unwrap_or(address);
            from = Some(entry);
        }
        if is_enabled && is_wanted {
            t.set_from(&option(name), address, from.as_ref());
        }
    }
    if let Some(entry) = t.take(&key("ssl.certfile")) {
        // Erlang looks for the key in the certificate's file unless `keyfile` is set.
        ["certificate", "key"].into_iter().for_each(|name| t.set(&option(name), entry.path(), &entry));
    }
    for (from, name) in [("ssl.keyfile", "key"), ("ssl.cacertfile", "authorities")] {
        if let Some(entry) = t.take(&key(from)) {
            t.set(&option(name), entry.path(), &entry);
        }
    }
    t.map(&key("ssl.password"), &option("key-password"), Translation::secret);
    // As in RabbitMQ, an empty list allows all origins.
    let origins = t.take_all(&key("allow_origins"));
    if let Some(entry) = t.take(&key("allow_origins")) {
        t.choice(&entry, &[("none", ()), ("", ())]);
    } else if let Some((_, first)) = origins.first() {
        t.set(&option("origins"), origins.iter().map(|(_, entry)| &entry.value).collect::<Vec<_>>(), first);
    }
    t.map_text(&key("ws_path"), &option("path"));
    t.map(&key("proxy_protocol"), &option("proxy-protocol"), Translation::boolean);
    t.map(&key("ws_opts.max_frame_size"), &option("max-frame-size"), Translation::bytes);
}

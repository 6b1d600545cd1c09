//! Maps the ways in which RabbitMQ selects IPv6 between nodes.
//!
//! The ports for peers accept both families in any case. The selection decides which address a node advertises if its
//! name has both.

use std::net::Ipv6Addr;
use std::path::Path;

use super::sources::read_lossy;
use super::translation::{Entry, Translation};
use crate::AddressFamily;

/// Must run before the cluster is translated, which takes `distribution.listener.interface`.
pub(super) fn translate(t: &mut Translation<'_>) {
    let protocol = t.take("-proto_dist");
    if let Some(protocol) = protocol.as_ref().filter(|protocol| protocol.value.ends_with("_tls")) {
        t.warn(protocol, "Erlang's TLS options are not read: nodes use TLS with keys derived from the cluster secret");
    }
    let by_protocol = protocol.is_some_and(|protocol| protocol.value.starts_with("inet6_"));
    let interface = t.entries.get("distribution.listener.interface");
    let by_interface = interface.is_some_and(|ip| ip.value.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok());
    let by_inetrc = inetrc(t).is_some_and(|file| enables_inet6(Path::new(&file)));
    let is_selected = by_protocol || by_interface || by_inetrc;
    t.set_default("cluster.preferred-family", if is_selected { AddressFamily::Ipv6 } else { AddressFamily::Ipv4 });
}

/// The file that configures Erlang's resolver.
fn inetrc(t: &mut Translation<'_>) -> Option<String> {
    let unquoted = |entry: Entry| entry.value.trim_matches(['"', '\'']).to_owned();
    t.take("erlang.kernel.inetrc").map(unquoted).or_else(|| t.environment.raw("ERL_INETRC").map(str::to_owned))
}

/// Whether an inetrc file has `{inet6, true}`. Like Erlang, a node starts without the file if it is unreadable.
fn enables_inet6(file: &Path) -> bool {
    let text = read_lossy(file).unwrap_or_default();
    let code = text.lines().filter_map(|line| line.split('%').next());
    code.flat_map(str::split_whitespace).collect::<String>().contains("{inet6,true}")
}

#[cfg(test)]
mod tests {
    use super::super::testing::load;
    use crate::AddressFamily::{Ipv4, Ipv6};

    const ARGUMENTS: &str = "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS";

    #[test]
    fn each_of_rabbitmqs_settings_selects_ipv6() {
        let inetrc = [("inetrc", "{inet6, true}. % on"), ("off", "% {inet6, true}.")];
        for (conf, variable, expected) in [
            ("", (ARGUMENTS, "-proto_dist inet_tcp"), Ipv4),
            ("", (ARGUMENTS, "-proto_dist inet6_tcp"), Ipv6),
            ("", (ARGUMENTS, "+S 2 -proto_dist inet6_tls"), Ipv6),
            ("", (ARGUMENTS, "-kernel inetrc 'ROOT/etc/rabbitmq/inetrc'"), Ipv6),
            ("", ("ERL_INETRC", "ROOT/etc/rabbitmq/inetrc"), Ipv6),
            ("", ("ERL_INETRC", "ROOT/etc/rabbitmq/off"), Ipv4),
            ("distribution.listener.interface = ::", (ARGUMENTS, ""), Ipv6),
        ] {
            let config = load(&[inetrc[0], inetrc[1], ("rabbitmq.conf", conf)], &[variable]).config;
            assert_eq!(config.cluster.preferred_family, Some(expected), "{conf} {variable:?}");
        }
    }
}

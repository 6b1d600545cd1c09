//! Reads the addresses to listen on, and those of other nodes.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Deserializer, de};

/// Reads an address.
pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    deserializer.deserialize_any(Address)
}

/// Reads an address that may be absent.
pub(super) fn read_if_any<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<SocketAddr>, D::Error> {
    Ok(Option::<Listen>::deserialize(deserializer)?.map(|listen| listen.0))
}

/// Reads a list of addresses.
pub(super) fn read_all<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SocketAddr>, D::Error> {
    Ok(Vec::<Listen>::deserialize(deserializer)?.into_iter().map(|listen| listen.0).collect())
}

/// Reads a `host:port` that may be absent.
pub(super) fn read_peer<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<String>::deserialize(deserializer)?.map(normalize))
}

/// Reads a list of `host:port`.
pub(super) fn read_peers<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Vec::<String>::deserialize(deserializer)?.into_iter().map(normalize).collect())
}

/// Adds or removes the brackets of an IP address, so that a template such as `$(POD_IP):7100` fits both families. The
/// port is mandatory, so the last colon always precedes it.
fn normalize(text: String) -> String {
    let parse = |(host, port): (&str, &str)| {
        Some(SocketAddr::new(without_brackets(host).parse::<IpAddr>().ok()?, port.parse().ok()?))
    };
    text.rsplit_once(':').and_then(parse).map_or(text, |address| address.to_string())
}

pub(super) fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

#[derive(Deserialize)]
struct Listen(#[serde(deserialize_with = "read")] SocketAddr);

struct Address;

/// An error that suggests what to write instead, with the port that was given.
fn wrong<E: de::Error>(found: impl fmt::Display) -> E {
    let found = found.to_string();
    let port = found.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let port = port.map_or_else(|| "PORT".to_owned(), |port| port.to_string());
    E::custom(format!(
        "found `{found}`, expected an IP address and a port: \"0.0.0.0:{port}\" listens on all interfaces, \
         \"127.0.0.1:{port}\" on loopback only"
    ))
}

impl de::Visitor<'_> for Address {
    type Value = SocketAddr;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an IP address and a port, such as \"0.0.0.0:5672\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<SocketAddr, E> {
        let text = text.trim();
        let local = text.strip_prefix("localhost:").and_then(|port| port.parse().ok());
        let local = local.map(|port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        text.parse().ok().or(local).ok_or_else(|| wrong(text))
    }

    fn visit_u64<E: de::Error>(self, port: u64) -> Result<SocketAddr, E> {
        Err(wrong(port))
    }

    fn visit_i64<E: de::Error>(self, port: i64) -> Result<SocketAddr, E> {
        Err(wrong(port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ipv6_addresses_have_brackets() {
        for (written, expected) in [
            ("fd00::5:7100", "[fd00::5]:7100"),
            ("[fd00:0::5]:7100", "[fd00::5]:7100"),
            ("[192.0.2.1]:7100", "192.0.2.1:7100"),
            ("node-1:7100", "node-1:7100"),
            ("fd00::5", "fd00::5"),
        ] {
            assert_eq!(normalize(written.to_owned()), expected);
        }
    }
}

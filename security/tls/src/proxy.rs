//! Selects the proxy of an HTTP request by the conventions of curl and Go. Left to itself, `ureq` sends every request
//! to the first proxy that any variable names.

use std::net::IpAddr;

use ureq::Proxy;
use ureq::http::Uri;

/// The proxy that the environment names for a URL: `https_proxy` or `http_proxy` by its scheme, or else `all_proxy`.
/// Loopback addresses and the hosts in `no_proxy` are reached directly.
#[must_use]
pub fn proxy(url: &str) -> Option<Proxy> {
    let variable = |name: &str| {
        let mut values = [name.to_owned(), name.to_ascii_uppercase()].into_iter().flat_map(std::env::var);
        values.find(|value| !value.trim().is_empty())
    };
    let url: Uri = url.parse().ok()?;
    let host = url.host()?.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let is_secure = url.scheme_str() == Some("https");
    let port = url.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let exceptions = variable("no_proxy").unwrap_or_default().to_ascii_lowercase();
    let mut exceptions = exceptions.split([',', ' ']).chain(["localhost", "127.0.0.0/8", "::1", "0.0.0.0", "::"]);
    if exceptions.any(|entry| covers(entry, &host, port)) {
        return None;
    }
    let named = variable(if is_secure { "https_proxy" } else { "http_proxy" }).or_else(|| variable("all_proxy"))?;
    Proxy::new(named.trim()).ok()
}

/// Whether an entry of `no_proxy` covers a host. An entry is an address, a network, a domain with its subdomains, or a
/// prefix that ends in `*` or a dot. It may have a port.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let has_port = entry.starts_with('[') || entry.matches(':').count() == 1;
    let entry = entry.strip_suffix(&format!(":{port}")).filter(|_| has_port).unwrap_or(entry).trim_matches(['[', ']']);
    let (network, length) = entry.split_once('/').unwrap_or((entry, "128"));
    if let (Ok(network), Ok(length)) = (network.parse::<IpAddr>(), length.parse::<u32>()) {
        return match (network, host.parse::<IpAddr>().map(|host| host.to_canonical())) {
            (IpAddr::V4(a), Ok(IpAddr::V4(b))) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= length.min(32),
            (IpAddr::V6(a), Ok(IpAddr::V6(b))) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= length,
            _ => false,
        };
    }
    if entry.ends_with(['*', '.']) {
        return format!("{host}.").starts_with(entry.trim_end_matches('*'));
    }
    let domain = entry.trim_start_matches(['*', '.']);
    !domain.is_empty() && host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::covers;

    #[test]
    fn exceptions_are_domains_addresses_and_networks() {
        for (entry, covered, other) in [
            ("corp.example", "mq.corp.example", "notcorp.example"),
            ("*.corp.example", "mq.corp.example", "example"),
            ("mq:80", "mq", "mq2"),
            ("10.0.0.0/8", "10.9.8.7", "11.0.0.1"),
            ("10.0.0.1", "10.0.0.1", "10.0.0.11"),
            ("10.*", "10.0.0.1", "110.0.0.1"),
            ("fd00::/8", "fd12::1", "fe80::1"),
            ("[fd00::1]:80", "fd00::1", "fd00::2"),
        ] {
            assert!(covers(entry, covered, 80) && !covers(entry, other, 80), "{entry}");
        }
        assert!(covers("*", "mq", 80) && !covers("", "mq", 80) && !covers("mq:81", "mq", 80));
    }
}

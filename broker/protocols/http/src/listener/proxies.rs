//! Finds the client's address behind trusted reverse proxies (`http.trusted-proxies`). The middleware
//! replaces the request's [`Caller`], so no other code needs to know about proxies.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::HeaderMap;
use axum::middleware::map_request_with_state;
use warren_config::Network;

use crate::error::{ApiError, ApiResult};
use crate::listener;
use crate::listener::{Caller, Encryption};

const FORWARDED_FOR: &str = "x-forwarded-for";

/// The trusted proxies of a node.
#[derive(Clone)]
pub(crate) struct Proxies {
    trusted: Arc<[Network]>,
    /// Whether clients on other machines must use TLS.
    requires_tls: bool,
}

impl Proxies {
    pub(crate) fn new(trusted: &[Network], encryption: Option<&Encryption>) -> Self {
        Self { trusted: trusted.into(), requires_tls: encryption.is_some_and(|encryption| !encryption.admits_plain) }
    }

    /// Adds the middleware to a complete router, so that it runs before all other layers.
    pub(crate) fn in_front_of(&self, router: Router) -> Router {
        router.layer(map_request_with_state(self.clone(), replace_caller))
    }

    /// The client of a request that `peer` has sent.
    fn caller(&self, peer: Caller, headers: &HeaderMap) -> ApiResult<Caller> {
        let client = self.client(peer.address.ip(), headers)?;
        if client == peer.address.ip() {
            return Ok(peer);
        }
        // A proxy on this machine must not let remote clients around the TLS requirement.
        let is_private = peer.is_encrypted || client.is_loopback() || listener::is_secure(headers);
        let is_exposed = peer.is_exposed || self.requires_tls && !is_private;
        Ok(Caller { address: SocketAddr::new(client, 0), is_exposed, ..peer })
    }

    /// The rightmost untrusted hop. Entries to its left are chosen by the client and never read.
    fn client(&self, peer: IpAddr, headers: &HeaderMap) -> ApiResult<IpAddr> {
        let lines = headers.get_all(FORWARDED_FOR).iter().rev();
        let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
        let mut client = peer;
        for entry in entries {
            if !self.trusted.iter().any(|network| network.contains(client)) {
                break;
            }
            // Falling back to the proxy's address could make the client a local one.
            let hop = parse(entry).ok_or_else(|| ApiError::bad_request("X-Forwarded-For must list IP addresses"))?;
            // The loopback address of another machine is not this machine.
            if hop.is_loopback() && !client.to_canonical().is_loopback() {
                break;
            }
            client = hop;
        }
        Ok(client)
    }
}

async fn replace_caller(
    State(proxies): State<Proxies>,
    ConnectInfo(peer): ConnectInfo<Caller>,
    mut request: Request,
) -> ApiResult<Request> {
    let caller = proxies.caller(peer, request.headers())?;
    request.extensions_mut().insert(ConnectInfo(caller));
    Ok(request)
}

/// Parses an address. Some proxies add the client's port.
fn parse(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?;
    let address = text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip()));
    Some(address.ok()?.to_canonical())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn caller(peer: Caller, lines: &[(&'static str, &str)]) -> ApiResult<Caller> {
        let trusted = ["127.0.0.1", "10.0.0.0/24"].map(|network| network.parse::<Network>().unwrap());
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().unwrap());
        }
        Proxies { trusted: trusted.into(), requires_tls: true }.caller(peer, &headers)
    }

    fn peer(address: &str) -> Caller {
        Caller::plain(SocketAddr::new(address.parse().unwrap(), 4000))
    }

    #[test]
    fn the_client_is_the_rightmost_untrusted_hop() {
        let cases: [(&str, &[&str], Option<&str>); 13] = [
            ("192.0.2.9", &["127.0.0.1"], Some("192.0.2.9")),
            ("192.0.2.9", &["invalid"], Some("192.0.2.9")),
            ("10.0.0.1", &[], Some("10.0.0.1")),
            ("10.0.0.1", &["invalid, 127.0.0.1, 192.0.2.1"], Some("192.0.2.1")),
            ("10.0.0.1", &["192.0.2.2", "192.0.2.1,10.0.0.2"], Some("192.0.2.1")),
            ("10.0.0.1", &["10.0.0.3", "10.0.0.2"], Some("10.0.0.3")),
            ("::ffff:10.0.0.1", &["192.0.2.1:5000"], Some("192.0.2.1")),
            ("10.0.0.1", &["[2001:db8::1]:5000"], Some("2001:db8::1")),
            ("10.0.0.1", &["::ffff:127.0.0.1"], Some("10.0.0.1")),
            ("127.0.0.1", &["127.0.0.1, 10.0.0.5"], Some("10.0.0.5")),
            ("127.0.0.1", &["::1"], Some("::1")),
            ("127.0.0.1", &["192.0.2.1, unknown"], None),
            ("127.0.0.1", &[""], None),
        ];
        for (from, lines, expected) in cases {
            let headers: Vec<_> = lines.iter().map(|line| (FORWARDED_FOR, *line)).collect();
            let client = caller(peer(from), &headers).ok().map(|caller| caller.address.ip().to_string());
            assert_eq!(client.as_deref(), expected, "{lines:?} from {from}");
        }
    }

    #[test]
    fn remote_clients_of_a_proxy_need_tls() {
        let remote = (FORWARDED_FOR, "192.0.2.1");
        let https = (listener::FORWARDED_PROTO, "https");
        let is_exposed = |peer, headers: &[(&'static str, &str)]| caller(peer, headers).unwrap().is_exposed;
        assert!(is_exposed(peer("127.0.0.1"), &[remote]));
        assert!(!is_exposed(peer("127.0.0.1"), &[remote, https]));
        assert!(!is_exposed(peer("127.0.0.1"), &[(FORWARDED_FOR, "127.0.0.2")]));
        assert!(!is_exposed(Caller { is_encrypted: true, ..peer("10.0.0.1") }, &[remote]));
        assert!(is_exposed(Caller { is_exposed: true, ..peer("10.0.0.1") }, &[remote, https]));
    }
}

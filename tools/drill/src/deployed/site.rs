//! The API and the AMQP addresses of a deployed cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Handle;
use warren_amqp::uri::{ServerName, TlsOptions, Uri};
use warren_amqp_client::ConnectOptions;
use warren_catalog::VOTES_ONLY;
use warren_config::Secret;
use warren_http_client::model::{ClusterView, NodeRow, QueueRow};
use warren_http_client::{Client, ClientError, Target};

use crate::{Api, FaultError};

/// The timeout of a query. A node itself waits up to 3 s for an unreachable peer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout of a trial of an address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often each address is tried for one query. A load balancer may pass each attempt to another node.
const ATTEMPTS: usize = 3;

/// Where a cluster is reached.
#[derive(Clone, Debug, Default)]
pub struct Address {
    /// HTTP addresses of its nodes, or of a load balancer.
    pub nodes: Vec<String>,
    /// AMQP URIs of its nodes, or of a load balancer. Without any, the addresses that the nodes advertise are used.
    pub uris: Vec<String>,
}

/// The user of a drill. A URI with a user of its own overrides it.
#[derive(Clone, Debug)]
pub struct Login {
    /// The user's name.
    pub username: String,
    /// The user's password.
    pub password: Secret,
    /// The file with the authorities of the nodes' certificates; `None` means those of the system.
    pub authorities: Option<PathBuf>,
    /// The virtual host of the drill's queue.
    pub vhost: String,
}

impl Login {
    fn client(&self, node: &str, timeout: Duration) -> Client {
        let Self { username, password, authorities, .. } = self.clone();
        Client::with_timeout(Target { node: node.to_owned(), authorities, username, password }, timeout)
    }

    fn uri(&self, authority: &str, is_tls: bool) -> Uri {
        let authorities = self.authorities.clone();
        let server_name = ServerName::Host;
        let tls =
            is_tls.then_some(TlsOptions { authorities, identity: None, key_password: None, verify: true, server_name });
        let username = self.username.clone();
        let password = self.password.expose().to_owned();
        Uri { username, password, vhost: self.vhost.clone(), tls, ..Uri::guest(authority) }
    }

    fn complete(&self, text: &str) -> Result<Uri, FaultError> {
        let mut uri = Uri::read(text, &self.vhost).map_err(|error| FaultError::Refused(error.to_string()))?;
        if !text.contains('@') {
            uri.username = self.username.clone();
            uri.password = self.password.expose().to_owned();
        }
        if let Some(tls) = uri.tls.as_mut().filter(|tls| tls.authorities.is_none()) {
            tls.authorities.clone_from(&self.authorities);
        }
        Ok(uri)
    }
}

/// A cluster. The other end of a link may be another broker, of which only AMQP addresses are known.
pub(super) struct Site {
    login: Login,
    /// HTTP addresses, and the index of the last one that answered.
    urls: Vec<HttpAddress>,
    current: AtomicUsize,
    /// The node that answered at each of `urls` when the site was opened.
    answerers: Vec<String>,
    members: Vec<NodeRow>,
    amqp: Vec<AmqpAddress>,
}

struct HttpAddress {
    url: String,
    client: Mutex<Client>,
}

impl HttpAddress {
    fn new(url: &str, login: &Login) -> Self {
        Self { url: url.to_owned(), client: Mutex::new(login.client(url, REQUEST_TIMEOUT)) }
    }
}

struct AmqpAddress {
    /// The node at this address, if that is known.
    node: Option<String>,
    uri: Uri,
}

/// The host of `host:port`, or of a URL.
pub(super) fn host_of(address: &str) -> &str {
    let authority = address.split_once("://").map_or(address, |(_, rest)| rest).split('/').next().unwrap_or_default();
    authority.rsplit_once(':').filter(|(_, port)| !port.contains(']')).map_or(authority, |(host, _)| host)
}

fn is_loopback(address: &str) -> bool {
    let host = host_of(address).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

/// Whether a broker admits a client at this URI now.
pub(super) fn accepts(uri: &Uri, runtime: &Handle) -> bool {
    runtime.block_on(connect(uri)).is_ok_and(|client| runtime.block_on(client.close()).is_ok())
}

pub(super) async fn connect(uri: &Uri) -> Result<warren_amqp_client::Client, warren_amqp_client::ClientError> {
    let options = ConnectOptions { product: "warren drill", name: None, heartbeat: 0, timeout: REQUEST_TIMEOUT };
    warren_amqp_client::Client::connect(uri, &options).await
}

impl Site {
    /// `option` starts the names of the command's options for this site.
    pub(super) fn open(address: &Address, login: &Login, option: &str) -> Result<Self, FaultError> {
        let urls = address.nodes.iter().map(|url| HttpAddress::new(url, login)).collect();
        let mut amqp = Vec::new();
        for text in &address.uris {
            amqp.push(AmqpAddress { node: None, uri: login.complete(text)? });
        }
        let mut site = Self {
            login: login.clone(),
            urls,
            current: AtomicUsize::new(0),
            answerers: Vec::new(),
            members: Vec::new(),
            amqp,
        };
        let Some(given) = address.nodes.first() else { return Ok(site) };
        let views = site.urls.iter().map(|http| http.client.lock().get::<ClusterView>("/api/nodes", &[]));
        let views = views.collect::<Result<Vec<_>, _>>()?;
        let ids = |view: &ClusterView| view.nodes.iter().map(|node| node.id.clone()).collect::<Vec<_>>();
        if views.iter().any(|view| ids(view) != ids(&views[0])) {
            return Err(FaultError::Refused(format!("the addresses of --{option}node belong to different clusters")));
        }
        site.members.clone_from(&views[0].nodes);
        site.answerers = views.iter().map(|view| view.answered_by.clone()).collect();
        // A node's loopback address means another machine here, unless the cluster runs on this one.
        let is_usable = |address: &str| !address.is_empty() && (is_loopback(given) || !is_loopback(address));
        let is_tls = given.starts_with("https:");
        if address.uris.is_empty() {
            site.amqp = site.advertised(is_tls, is_usable).map_err(|why| {
                FaultError::Refused(format!("{why}: give the cluster's AMQP addresses with --{option}uri"))
            })?;
        }
        // Further addresses answer while the nodes behind the given ones are down. An operator who names AMQP addresses
        // cannot reach the advertised ones.
        for node in site.members.iter().filter(|node| address.uris.is_empty() && is_usable(&node.http)) {
            let url = format!("{}://{}", if is_tls { "https" } else { "http" }, node.http);
            let view = || login.client(&url, PROBE_TIMEOUT).get::<ClusterView>("/api/nodes", &[]);
            if !address.nodes.contains(&url) && view().is_ok_and(|view| ids(&view) == ids(&views[0])) {
                site.urls.push(HttpAddress::new(&url, login));
                site.answerers.push(node.name.clone());
            }
        }
        Ok(site)
    }

    /// The AMQP addresses that the nodes advertise. A login that came over TLS is never sent without it.
    fn advertised(&self, is_tls: bool, is_usable: impl Fn(&str) -> bool) -> Result<Vec<AmqpAddress>, String> {
        let overview: Value = self.ask(|client| client.get("/api/overview", &[])).map_err(|error| error.to_string())?;
        let listeners = || overview["listeners"].as_array().into_iter().flatten();
        let mut all = Vec::new();
        // A node that is down makes the cluster degraded, which is reported instead.
        for node in self.members.iter().filter(|node| node.zone != VOTES_ONLY && node.alive) {
            let secure = listeners().find(|it| it["node"] == *node.name && it["protocol"] == "amqp/ssl");
            let address = match secure.filter(|_| is_tls) {
                Some(listener) => format!(
                    "{}:{}",
                    host_of(if node.amqp.is_empty() { &node.http } else { &node.amqp }),
                    listener["port"]
                ),
                None if is_tls => return Err(format!("{} has no TLS listener for AMQP", node.name)),
                None => node.amqp.clone(),
            };
            let connects = |address: &str| {
                let mut resolved = address.to_socket_addrs().into_iter().flatten();
                resolved.any(|address| TcpStream::connect_timeout(&address, PROBE_TIMEOUT).is_ok())
            };
            if !is_usable(&address) || !connects(&address) {
                return Err(format!("{} cannot be reached at {address}", node.name));
            }
            all.push(AmqpAddress { node: Some(node.name.clone()), uri: self.login.uri(&address, is_tls) });
        }
        Ok(all)
    }

    pub(super) fn vhost(&self) -> &str {
        &self.login.vhost
    }

    pub(super) fn require_administrator(&self) -> Result<(), FaultError> {
        let user: Value = self.ask(|client| client.get("/api/whoami", &[]))?;
        match user["tags"].as_array().is_some_and(|tags| tags.contains(&"administrator".into())) {
            true => Ok(()),
            false => Err(FaultError::Refused(format!("user '{}' needs the tag administrator", self.login.username))),
        }
    }

    /// A warning if a fault may take the only address of the API away.
    pub(super) fn warning(&self, view: &ClusterView) -> Option<String> {
        let [HttpAddress { url, .. }] = self.urls.as_slice() else { return None };
        (view.nodes.len() > 1)
            .then(|| format!("warning: only {url} is known; unless it is a load balancer, give --node for each node"))
    }

    /// Whether an address of the API is known.
    pub(super) const fn has_api(&self) -> bool {
        !self.urls.is_empty()
    }

    /// Sends the next requests to another node than these. Waiting for a frozen node would prolong its fault.
    pub(super) fn avoid(&self, nodes: &BTreeSet<&str>) {
        if let Some(index) = self.answerers.iter().position(|node| !nodes.contains(node.as_str())) {
            self.current.store(index, Relaxed);
        }
    }

    /// Whether this node answers at its own address. False if that address is not known.
    pub(super) fn hears_from(&self, node: &str) -> bool {
        let own = self.urls.iter().zip(&self.answerers).find(|(_, answerer)| *answerer == node);
        own.is_some_and(|(http, _)| {
            let view = self.login.client(&http.url, PROBE_TIMEOUT).get::<ClusterView>("/api/nodes", &[]);
            view.is_ok_and(|view| view.answered_by == node)
        })
    }

    /// Sends a request to the address that answered last, and to the others while no node can answer.
    pub(super) fn ask<T>(&self, request: impl Fn(&Client) -> Result<T, ClientError>) -> Result<T, FaultError> {
        let mut last = FaultError::Refused("the other site's API is needed: give --other-node".to_owned());
        let first = self.current.load(Relaxed);
        for index in (first..).take(self.urls.len().max(ATTEMPTS)).filter_map(|nth| nth.checked_rem(self.urls.len())) {
            let url = &self.urls[index].url;
            let mut client = self.urls[index].client.lock();
            match request(&client) {
                Err(error) if error.status().is_none_or(|status| status >= 500) => {
                    // A load balancer keeps a connection on its node, so only a new one can reach another node.
                    *client = self.login.client(url, REQUEST_TIMEOUT);
                    last = error.into();
                }
                answered => {
                    self.current.store(index, Relaxed);
                    return Ok(answered?);
                }
            }
        }
        Err(last)
    }

    /// Like [`Self::ask`], with the timeout of a long operation. It is sent once, to a node that serves.
    pub(super) fn order(&self, path: &str, body: &Value, timeout: Duration) -> Result<(), FaultError> {
        self.view()?;
        let url = self.urls.get(self.current.load(Relaxed)).map_or("", |http| http.url.as_str());
        Ok(self.login.client(url, timeout).post::<Value>(path, body).map(drop)?)
    }

    /// The cluster, as a node of its majority sees it.
    pub(super) fn view(&self) -> Result<ClusterView, FaultError> {
        self.ask(|client| {
            let view: ClusterView = client.get("/api/nodes", &[])?;
            match &view.outage {
                Some(why) => Err(ClientError::Refused {
                    status: 503,
                    reason: format!("{} is unavailable: {why}", view.answered_by),
                }),
                None => Ok(view),
            }
        })
    }

    pub(super) fn queue(&self, name: &str) -> Result<Option<QueueRow>, FaultError> {
        // A node that is cut off would show the queue as down.
        self.view()?;
        let rows: Vec<QueueRow> =
            self.ask(|client| client.get("/api/queues", &[("vhost", self.vhost()), ("name", name)]))?;
        Ok(rows.into_iter().find(|row| row.name == name))
    }

    /// A node, as it was when the site was opened.
    pub(super) fn member(&self, name: &str) -> Option<&NodeRow> {
        self.members.iter().find(|node| node.name == name)
    }

    pub(super) fn is_witness(&self, name: &str) -> bool {
        self.member(name).is_some_and(|node| node.zone == VOTES_ONLY)
    }

    /// The nodes, each with its own AMQP address or else with a shared one.
    pub(super) fn nodes(&self) -> Vec<(String, Uri)> {
        let uri = |node: &NodeRow| self.direct_uri(&node.name).or_else(|| self.uris().into_iter().next());
        self.members.iter().filter_map(|node| Some((node.name.clone(), uri(node)?))).collect()
    }

    pub(super) fn direct_uri(&self, name: &str) -> Option<Uri> {
        self.amqp.iter().find(|address| address.node.as_deref() == Some(name)).map(|address| address.uri.clone())
    }

    pub(super) fn uris(&self) -> Vec<Uri> {
        self.amqp.iter().map(|address| address.uri.clone()).collect()
    }

    /// The AMQP addresses, if their nodes are not known.
    pub(super) fn shared_uris(&self) -> Option<Vec<Uri>> {
        self.amqp.iter().any(|address| address.node.is_none()).then(|| self.uris())
    }

    pub(super) fn serving_uri(&self, runtime: &Handle) -> Option<Uri> {
        self.uris().into_iter().find(|uri| accepts(uri, runtime))
    }

    /// Checks that a client can log in. The error is that of the last address.
    pub(super) fn check_login(&self, runtime: &Handle) -> Result<Uri, FaultError> {
        let mut last = FaultError::Refused("no node serves AMQP clients".to_owned());
        for uri in self.uris().iter().cycle().take(self.amqp.len() * ATTEMPTS) {
            match runtime.block_on(async { connect(uri).await?.close().await }) {
                Ok(()) => return Ok(uri.clone()),
                Err(error) => last = error.into(),
            }
        }
        Err(last)
    }
}

impl Api for Site {
    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, FaultError> {
        self.ask(|client| client.get(path, &[]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_found_in_addresses_and_urls() {
        let hosts = ["a:1", "https://b.example:2/x", "http://c", "[::1]:3", "http://[::2]"].map(host_of);
        assert_eq!(hosts, ["a", "b.example", "c", "[::1]", "[::2]"]);
    }
}

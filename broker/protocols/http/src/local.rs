//! Requests between nodes, for answers about the whole cluster. Each node reports on itself below
//! [`PREFIX`]; the node that handles a request merges the reports, and says which nodes did not
//! answer.
//!
//! The requests repeat the user's login. So they go over the same connections as replication, which
//! nodes encrypt if the cluster has a secret. Only nodes of earlier versions are asked at their HTTP
//! address, as these ask each other.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request};
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt;
use warren_http_client::IDLE_TIMEOUT;
use warren_replication::types::NodeId;
use warren_trust::{Peer, Trust, dialer};

use super::listener::Caller;
use super::{Api, links, queues};

/// Paths with this prefix are for the other nodes.
pub(super) const PREFIX: &str = "/api/local/";

/// How long to wait for another node's response.
const PATIENCE: Duration = Duration::from_secs(3);

/// How many pieces of a streamed answer may wait.
const STREAMED: usize = 16;

/// How much of one answer another node may send ahead. Further answers have room beside it.
const WINDOW: u32 = 1 << 20;

/// The header that every answer of a gRPC server has, and no other answer.
const OF_GRPC: &str = "grpc-status";

/// The error for a node that is down.
pub(super) const DOWN: &str = "is down: start it";

/// The answer of each node; `Err` says why there is none.
pub(super) type Told<T> = BTreeMap<NodeId, Result<T, String>>;

/// The connections to the other nodes, which stay open.
#[derive(Debug)]
pub(super) struct Nodes {
    trust: Trust,
    /// By address.
    channels: Mutex<HashMap<String, Channel>>,
    /// Asks nodes of earlier versions.
    earlier: ureq::Agent,
}

/// Where a node is.
struct Place {
    node: NodeId,
    peer: String,
    http: String,
}

/// Sends a `GET` request for this path to all live nodes at once. `of_this_one` is this node's
/// answer.
pub(super) async fn ask_all<T: DeserializeOwned + Send + 'static>(
    api: &Api,
    authorization: &str,
    path: &str,
    of_this_one: impl Future<Output = T>,
) -> Told<T> {
    send_all(api, authorization, Method::GET, path, of_this_one).await
}

/// Sends a request with any method to all live nodes at once, and collects their answers.
pub(super) async fn send_all<T: DeserializeOwned + Send + 'static>(
    api: &Api,
    authorization: &str,
    method: Method,
    path: &str,
    of_this_one: impl Future<Output = T>,
) -> Told<T> {
    let everybody: Vec<NodeId> = api.cluster.catalog().nodes().map(|node| node.id()).collect();
    let paths = everybody.into_iter().map(|node| (node, path.to_owned())).collect();
    send_each(api, authorization, method, paths, of_this_one).await
}

/// Sends a `GET` request to each of these nodes at once, each with its own path.
pub(super) async fn ask_each<T: DeserializeOwned + Send + 'static>(
    api: &Api,
    authorization: &str,
    paths: BTreeMap<NodeId, String>,
    of_this_one: impl Future<Output = T>,
) -> Told<T> {
    send_each(api, authorization, Method::GET, paths, of_this_one).await
}

/// Sends a `POST` request to another node, and passes on the octets of its answer as they come. The last
/// item says why there are no more, if the answer broke off. The channel closes when it is over.
pub(super) fn stream(
    api: &Api,
    authorization: &str,
    node: NodeId,
    path: &'static str,
    body: Vec<u8>,
) -> mpsc::Receiver<Result<Bytes, String>> {
    let (to, octets) = mpsc::channel(STREAMED);
    let address = api.cluster.catalog().node(node).map(|node| node.addresses.peer.clone()).unwrap_or_default();
    let (nodes, authorization) = (api.nodes.clone(), authorization.to_owned());
    tokio::spawn(async move {
        if let Err(why) = nodes.pass_on(&address, path, &authorization, body, &to).await {
            // If nobody listens any more, nobody wants to know.
            let _ = to.send(Err(why)).await;
        }
    });
    octets
}

async fn send_each<T: DeserializeOwned + Send + 'static>(
    api: &Api,
    authorization: &str,
    method: Method,
    paths: BTreeMap<NodeId, String>,
    of_this_one: impl Future<Output = T>,
) -> Told<T> {
    let mut others = Vec::new();
    let mut told = Told::<T>::new();
    let mut here = None;
    {
        let catalog = api.cluster.catalog();
        let live = api.cluster.live();
        for (node, path) in paths {
            let Some(known) = catalog.node(node) else { continue };
            if known.name == api.cluster.name() {
                here = Some(node);
            } else if live.iter().any(|process| process.node == node) {
                let (peer, http) = (known.addresses.peer.clone(), known.addresses.http.clone());
                others.push((Place { node, peer, http }, path));
            } else {
                told.insert(node, Err(DOWN.to_owned()));
            }
        }
    }
    let mut asking = JoinSet::new();
    for (place, path) in others {
        let (nodes, authorization, method) = (api.nodes.clone(), authorization.to_owned(), method.clone());
        asking.spawn(async move {
            let answer = timeout(PATIENCE, nodes.ask(&place, method, path, authorization)).await;
            (place.node, answer.unwrap_or_else(|_| Err(late(PATIENCE))))
        });
    }
    if let Some(here) = here {
        told.insert(here, Ok(of_this_one.await));
    }
    while let Some(answer) = asking.join_next().await {
        if let Ok((node, answer)) = answer {
            told.insert(node, answer);
        }
    }
    told
}

fn silent(error: &dyn std::fmt::Display) -> String {
    format!("did not answer ({error})")
}

fn late(patience: Duration) -> String {
    format!("did not answer within {} s", patience.as_secs())
}

impl Nodes {
    pub(super) fn new(trust: Trust) -> Self {
        let earlier = ureq::Agent::config_builder().timeout_global(Some(PATIENCE)).max_redirects(0).build();
        Self { trust, channels: Mutex::default(), earlier: earlier.new_agent() }
    }

    async fn ask<T: DeserializeOwned + Send + 'static>(
        &self,
        place: &Place,
        method: Method,
        path: String,
        authorization: String,
    ) -> Result<T, String> {
        let answer = self.send(&place.peer, method.clone(), &path, &authorization, Vec::new()).await?;
        if answer.headers().contains_key(OF_GRPC) {
            return self.ask_earlier(&place.http, method, path, authorization).await;
        }
        let status = answer.status();
        let body = to_bytes(answer.into_body(), usize::MAX).await;
        let body = body.map_err(|error| silent(&error))?;
        match status.is_success() {
            true => serde_json::from_slice(&body).map_err(|error| silent(&error)),
            false => Err(silent(&format_args!("status {status}"))),
        }
    }

    /// Sends a request over the connection to a node. The body of the answer is still to come.
    async fn send(
        &self,
        address: &str,
        method: Method,
        path: &str,
        authorization: &str,
        body: Vec<u8>,
    ) -> Result<Response, String> {
        let request = Request::builder().method(method).uri(path).header(header::AUTHORIZATION, authorization);
        let request = request.header(header::CONTENT_TYPE, "application/json");
        let request = request.body(tonic::body::Body::new(Body::from(body))).map_err(|error| silent(&error))?;
        let answer = self.channel(address)?.oneshot(request).await.map_err(|error| silent(&error))?;
        Ok(answer.map(Body::new))
    }

    /// Passes on the answer to a `POST` request, until it is over or nobody listens any more.
    async fn pass_on(
        &self,
        address: &str,
        path: &str,
        authorization: &str,
        body: Vec<u8>,
        to: &mpsc::Sender<Result<Bytes, String>>,
    ) -> Result<(), String> {
        let answer = timeout(PATIENCE, self.send(address, Method::POST, path, authorization, body)).await;
        let answer = answer.map_err(|_| late(PATIENCE))??;
        if answer.headers().contains_key(OF_GRPC) {
            return Err("runs an earlier version that does not support this: upgrade it".to_owned());
        }
        if !answer.status().is_success() {
            return Err(silent(&format_args!("status {}", answer.status())));
        }
        let mut pieces = answer.into_body().into_data_stream();
        while let Some(piece) = timeout(IDLE_TIMEOUT, pieces.next()).await.map_err(|_| late(IDLE_TIMEOUT))? {
            if to.send(Ok(piece.map_err(|error| silent(&error))?)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    /// How long a node takes to answer; `None` if it does not do so within `patience`.
    pub(super) async fn delay(&self, address: &str, patience: Duration) -> Option<Duration> {
        // Every version answers this, if only that it does not know the path.
        let ask = async || self.send(address, Method::GET, "/", "", Vec::new()).await.ok().map(drop);
        let twice = async {
            // The first request may have to connect.
            ask().await?;
            let asked = Instant::now();
            ask().await.map(|()| asked.elapsed())
        };
        timeout(patience, twice).await.ok().flatten()
    }

    /// A connection is made when it is first used, and again when it broke.
    fn channel(&self, address: &str) -> Result<Channel, String> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| silent(&error))?;
        let channel = endpoint
            .connect_timeout(PATIENCE)
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(4 * WINDOW)
            .connect_with_connector_lazy(dialer(&self.trust));
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    async fn ask_earlier<T: DeserializeOwned + Send + 'static>(
        &self,
        address: &str,
        method: Method,
        path: String,
        authorization: String,
    ) -> Result<T, String> {
        let (agent, uri) = (self.earlier.clone(), format!("http://{address}{path}"));
        let asked = tokio::task::spawn_blocking(move || {
            let request = Request::builder().method(method).uri(uri).header("authorization", authorization);
            let request = request.body(()).map_err(|error| silent(&error))?;
            let mut answer = agent.run(request).map_err(|error| silent(&error))?;
            answer.body_mut().with_config().limit(u64::MAX).read_json().map_err(|error| silent(&error))
        });
        asked.await.map_err(|error| silent(&error))?
    }
}

/// Marks a request that has arrived on the listener for other nodes.
#[derive(Clone, Copy, Debug)]
pub(super) struct FromPeer;

/// Whether a request for a route below [`PREFIX`] comes from another node. Nodes of release 0.1.0 use
/// two of these routes at the HTTP address, so that is accepted until all of them are upgraded.
pub(super) fn is_from_node(api: &Api, route: &str, parts: &Parts) -> bool {
    parts.extensions.get::<FromPeer>().is_some()
        || parts.method.is_safe()
            && [links::LOCAL, queues::LOCAL].contains(&route)
            && api.cluster.catalog().version() == 0
}

/// What the other nodes ask, as routes that their gRPC services can be added to.
pub(super) fn routes(api: Router) -> Routes {
    let others = async move |mut request: Request| {
        let from = request.extensions().get::<Option<Peer>>().copied().flatten();
        let Some(Peer { address, is_trusted }) = from.filter(|_| request.uri().path().starts_with(PREFIX)) else {
            return Status::unimplemented("").into_http();
        };
        let caller = Caller { is_encrypted: is_trusted, is_node: is_trusted, ..Caller::plain(address) };
        request.extensions_mut().insert(ConnectInfo(caller));
        request.extensions_mut().insert(FromPeer);
        api.oneshot(request).await.into_response()
    };
    Router::new().fallback(others).into()
}

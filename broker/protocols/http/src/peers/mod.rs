//! Requests to other nodes, for responses about the whole cluster. Each node reports on itself below
//! [`PREFIX`]. The node that handles a request merges the reports, and names the nodes that did not answer.
//!
//! The requests carry the user's credentials, so they use the replication port, which is encrypted if the
//! cluster has a secret. Only nodes of earlier versions are asked at their HTTP address.

mod channels;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use warren_catalog::Capability;
use warren_http_client::IDLE_TIMEOUT;
use warren_service::{Cluster, PeerError};
use warren_trust::Trust;
use warren_types::NodeId;

use self::channels::Channels;

/// Paths with this prefix are for the other nodes.
pub(crate) const PREFIX: &str = "/api/local/";

/// The path at which a node reports the links that it runs.
pub(crate) const LINKS: &str = "/api/local/links";
/// The path at which a node reports the queues that it leads.
pub(crate) const QUEUES: &str = "/api/local/queues";

/// How long to wait for another node's response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// How many chunks of a streamed response may wait.
const BUFFERED_CHUNKS: usize = 16;

/// The header that every response of a gRPC server has, and no other response.
const GRPC_HEADER: &str = "grpc-status";

/// The response of each node.
pub(crate) type Responses<T> = BTreeMap<NodeId, Result<T, PeerError>>;

/// What a request does on the other node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It changes nothing, so it is repeated once if its connection turns out to be broken.
    Reads,
    /// It is never repeated, because it may have arrived.
    Changes,
}

/// A request to another node.
struct Call {
    method: Method,
    path: String,
    authorization: String,
    body: Bytes,
    effect: Effect,
}

impl Call {
    fn without_body(method: Method, path: String, authorization: &str) -> Self {
        let effect = if method.is_safe() { Effect::Reads } else { Effect::Changes };
        Self { method, path, authorization: authorization.to_owned(), body: Bytes::new(), effect }
    }
}

/// The ways to reach the other nodes.
#[derive(Debug)]
struct Connections {
    channels: Channels,
    /// The client for nodes of earlier versions.
    earlier: ureq::Agent,
}

/// The addresses of a node.
struct Target {
    peer: String,
    http: String,
}

/// The requests to some nodes.
#[derive(Default)]
struct Requests {
    /// This node, if it is one of them.
    here: Option<NodeId>,
    down: Vec<NodeId>,
    /// The bodies of the responses of all others.
    pending: JoinSet<(NodeId, Result<Bytes, PeerError>)>,
}

/// The client for the other nodes of the cluster.
pub(crate) struct Peers {
    cluster: Arc<dyn Cluster>,
    connections: Arc<Connections>,
}

impl Peers {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, trust: Trust) -> Self {
        Self { cluster, connections: Arc::new(Connections::new(trust)) }
    }

    /// Sends a `GET` request for this path to all live nodes concurrently. `local` is this node's
    /// response.
    pub(crate) async fn get_all<T: DeserializeOwned + Send + 'static>(
        &self,
        authorization: &str,
        path: &str,
        local: impl Future<Output = T>,
    ) -> Responses<T> {
        self.send_all(authorization, Method::GET, path, local).await
    }

    /// Sends a request with any method to all live nodes concurrently, and collects their answers.
    pub(crate) async fn send_all<T: DeserializeOwned + Send + 'static>(
        &self,
        authorization: &str,
        method: Method,
        path: &str,
        local: impl Future<Output = T>,
    ) -> Responses<T> {
        let all: Vec<NodeId> = self.cluster.catalog().nodes().map(|node| node.id()).collect();
        let paths = all.into_iter().map(|node| (node, path.to_owned())).collect();
        self.send_each(authorization, method, paths, local).await
    }

    /// Sends a `GET` request to each of these nodes concurrently, each with its own path.
    pub(crate) async fn get_each<T: DeserializeOwned + Send + 'static>(
        &self,
        authorization: &str,
        paths: BTreeMap<NodeId, String>,
        local: impl Future<Output = T>,
    ) -> Responses<T> {
        self.send_each(authorization, Method::GET, paths, local).await
    }

    /// Sends a `POST` request to another node, and streams its response. If the response
    /// breaks off, the last item is the error.
    pub(crate) fn stream(
        &self,
        authorization: &str,
        node: NodeId,
        path: &'static str,
        body: Vec<u8>,
        effect: Effect,
    ) -> mpsc::Receiver<Result<Bytes, PeerError>> {
        let (to, chunks) = mpsc::channel(BUFFERED_CHUNKS);
        let address = self.cluster.catalog().node(node).map(|node| node.addresses.peer.clone()).unwrap_or_default();
        let nodes = Arc::clone(&self.connections);
        let call = Call {
            method: Method::POST,
            path: path.to_owned(),
            authorization: authorization.to_owned(),
            body: body.into(),
            effect,
        };
        tokio::spawn(warren_tasks::inherited(async move {
            if let Err(error) = nodes.forward(&address, &call, &to).await {
                // This fails only if the receiver has gone.
                let _ = to.send(Err(error)).await;
            }
        }));
        chunks
    }

    async fn send_each<T: DeserializeOwned + Send + 'static>(
        &self,
        authorization: &str,
        method: Method,
        paths: BTreeMap<NodeId, String>,
        local: impl Future<Output = T>,
    ) -> Responses<T> {
        let Requests { here, down, mut pending } = self.start_requests(authorization, &method, paths);
        let mut responses = Responses::new();
        responses.extend(down.into_iter().map(|node| (node, Err(PeerError::Down))));
        if let Some(here) = here {
            responses.insert(here, Ok(local.await));
        }
        while let Some(response) = pending.join_next().await {
            if let Ok((node, body)) = response {
                responses.insert(node, body.and_then(|body| serde_json::from_slice(&body).map_err(|it| failed(&it))));
            }
        }
        responses
    }

    /// The part of [`Self::send_each`] that is not compiled again for each type of response.
    fn start_requests(&self, authorization: &str, method: &Method, paths: BTreeMap<NodeId, String>) -> Requests {
        let mut requests = Requests::default();
        let catalog = self.cluster.catalog();
        let live = self.cluster.live();
        for (node, path) in paths {
            let Some(known) = catalog.node(node) else { continue };
            if known.name == self.cluster.name() {
                requests.here = Some(node);
            } else if live.iter().any(|process| process.node == node) {
                let target = Target { peer: known.addresses.peer.clone(), http: known.addresses.http.clone() };
                let nodes = Arc::clone(&self.connections);
                let call = Call::without_body(method.clone(), path, authorization);
                requests.pending.spawn(warren_tasks::inherited(async move {
                    let response = timeout(TIMEOUT, nodes.request(&target, call)).await;
                    (node, response.unwrap_or(Err(PeerError::Timeout(TIMEOUT))))
                }));
            } else {
                requests.down.push(node);
            }
        }
        requests
    }

    /// The round-trip time to a node; `None` if it does not answer within `limit`.
    pub(crate) async fn latency(&self, address: &str, limit: Duration) -> Option<Duration> {
        // Every version answers this, if only that it does not know the path.
        let call = Call::without_body(Method::GET, "/".to_owned(), "");
        let ask = async || self.connections.send(address, &call).await.ok().map(drop);
        let twice = async {
            // The first request may have to connect.
            ask().await?;
            let asked = Instant::now();
            ask().await.map(|()| asked.elapsed())
        };
        timeout(limit, twice).await.ok().flatten()
    }
}

/// Replaces the error of a response's body, whose text is a dump of nested causes.
const BROKEN_OFF: &str = "the connection broke off";

fn failed(error: &dyn std::fmt::Display) -> PeerError {
    PeerError::Failed(error.to_string())
}

impl Connections {
    fn new(trust: Trust) -> Self {
        let earlier = ureq::Agent::config_builder().timeout_global(Some(TIMEOUT)).max_redirects(0).proxy(None).build();
        Self { channels: Channels::new(trust), earlier: earlier.new_agent() }
    }

    async fn request(&self, target: &Target, call: Call) -> Result<Bytes, PeerError> {
        let response = self.send(&target.peer, &call).await?;
        if response.headers().contains_key(GRPC_HEADER) {
            return self.request_over_http(&target.http, call).await;
        }
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await;
        let body = body.map_err(|_| failed(&BROKEN_OFF))?;
        match status.is_success() {
            true => Ok(body),
            false => Err(failed(&format_args!("status {status}"))),
        }
    }

    /// Sends a request over the connection to a node. The body of the response is still to come.
    async fn send(&self, address: &str, call: &Call) -> Result<Response, PeerError> {
        match self.send_once(address, call).await {
            Err(_) if call.effect == Effect::Reads => self.send_once(address, call).await,
            response => response,
        }
    }

    async fn send_once(&self, address: &str, call: &Call) -> Result<Response, PeerError> {
        let request = Request::builder().method(&call.method).uri(&call.path);
        let request = request.header(header::AUTHORIZATION, &call.authorization);
        let request = request.header(header::CONTENT_TYPE, "application/json");
        let request =
            request.body(tonic::body::Body::new(Body::from(call.body.clone()))).map_err(|error| failed(&error))?;
        let response = self.channels.send(address, request).await.map_err(|error| failed(&error))?;
        Ok(response.map(Body::new))
    }

    /// Forwards the response to a request, until it ends or the receiver has gone.
    async fn forward(
        &self,
        address: &str,
        call: &Call,
        to: &mpsc::Sender<Result<Bytes, PeerError>>,
    ) -> Result<(), PeerError> {
        let response = timeout(TIMEOUT, self.send(address, call)).await;
        let response = response.map_err(|_| PeerError::Timeout(TIMEOUT))??;
        if response.headers().contains_key(GRPC_HEADER) || response.status() == StatusCode::NOT_FOUND {
            return Err(PeerError::Unsupported);
        }
        if !response.status().is_success() {
            return Err(failed(&format_args!("status {}", response.status())));
        }
        let mut chunks = response.into_body().into_data_stream();
        while let Some(chunk) =
            timeout(IDLE_TIMEOUT, chunks.next()).await.map_err(|_| PeerError::Timeout(IDLE_TIMEOUT))?
        {
            if to.send(Ok(chunk.map_err(|_| failed(&BROKEN_OFF))?)).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn request_over_http(&self, address: &str, call: Call) -> Result<Bytes, PeerError> {
        let Call { method, path, authorization, .. } = call;
        let agent = self.earlier.clone();
        let uri = format!("http://{address}{path}");
        let asked = warren_tasks::spawn_blocking(move || {
            let request = Request::builder().method(method).uri(uri).header("authorization", authorization);
            let request = request.body(()).map_err(|error| failed(&error))?;
            let mut response = agent.run(request).map_err(|error| failed(&error))?;
            let body = response.body_mut().with_config().limit(u64::MAX).read_to_vec();
            body.map(Bytes::from).map_err(|error| failed(&error))
        });
        asked.await.map_err(|error| failed(&error))?
    }
}

/// Marks a request that has arrived on the listener for other nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FromPeer;

/// Whether a request for a route below [`PREFIX`] comes from another node. Nodes of release 0.1.0 use
/// two of these routes at the HTTP address, so that is accepted until all of them are upgraded.
pub(crate) fn is_from_node(cluster: &dyn Cluster, route: &str, parts: &Parts) -> bool {
    parts.extensions.get::<FromPeer>().is_some()
        || parts.method.is_safe()
            && [LINKS, QUEUES].contains(&route)
            && !cluster.catalog().supports(Capability::PeerApi)
}

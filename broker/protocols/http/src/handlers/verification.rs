//! Routes that verify the replicas of queues.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use warren_definitions::fields::{Field, Kind, optional};
use warren_http_client::model::VerifyRequest;
use warren_service::{BoxFuture, PeerError};
use warren_types::NodeId;
use warren_verification::{Reply, Request};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::peers::{Effect, Peers};
use crate::request::parse_json;
use crate::state::Api;

/// The path at which a node reads one of its replicas.
pub(crate) const LOCAL: &str = "/api/local/verify";

/// Fields of the body.
pub(crate) const SCOPE: &[Field] = &[
    optional("vhost", Kind::Text, "the virtual host; default: / if queues are named, otherwise all"),
    optional("queues", Kind::List, "the queues' names; default: all"),
];

/// How often a response that is still being computed sends a newline, so that no idle timeout ends it.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Sends the service's requests to other nodes with the user's credentials.
struct Forwarder {
    peers: Arc<Peers>,
    authorization: String,
}

impl warren_verification::Peers for Forwarder {
    fn inspect(&self, node: NodeId, request: &Request) -> BoxFuture<'static, Result<Reply, PeerError>> {
        // Numbers can always be written as JSON.
        let body = serde_json::to_vec(request).unwrap_or_default();
        let mut chunks = self.peers.stream(&self.authorization, node, LOCAL, body, Effect::Reads);
        Box::pin(async move {
            let mut reply = Vec::new();
            while let Some(chunk) = chunks.recv().await {
                reply.extend_from_slice(&chunk?);
            }
            serde_json::from_slice(&reply).map_err(|error| PeerError::Failed(error.to_string()))
        })
    }
}

/// Responds with an array that grows by one element per verified queue.
pub(crate) async fn verify(user: User, api: Api, bytes: Bytes) -> ApiResult {
    let request = if bytes.is_empty() { VerifyRequest::default() } else { parse_json(&bytes)? };
    let queues = api.verification.select(&request).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
    let peers = Forwarder { peers: Arc::clone(&api.peers), authorization: user.authorization };
    Ok(streamed(|to| async move {
        to.send(Bytes::from_static(b"[")).await.ok()?;
        let mut separator = &b""[..];
        for queue in queues {
            let Some(row) = api.verification.verify(queue, &peers).await else { continue };
            to.send([separator, &serde_json::to_vec(&row).ok()?].concat().into()).await.ok()?;
            separator = b",";
        }
        to.send(Bytes::from_static(b"]")).await.ok()
    }))
}

pub(crate) async fn local(api: Api, bytes: Bytes) -> ApiResult {
    let reply = api.verification.inspect(parse_json(&bytes)?);
    Ok(streamed(|to| async move { to.send(serde_json::to_vec(&reply.await).ok()?.into()).await.ok() }))
}

/// A JSON response whose head is sent immediately. `write` must send whole values, and is cancelled if the client
/// disconnects.
fn streamed<F>(write: impl FnOnce(mpsc::Sender<Bytes>) -> F) -> Response
where
    F: Future<Output = Option<()>> + Send + 'static,
{
    let (to, chunks) = mpsc::channel(1);
    let writing = write(to.clone());
    tokio::spawn(warren_tasks::inherited(async move {
        let keep_alive = async {
            while tokio::time::timeout(KEEP_ALIVE, to.closed()).await.is_err() {
                // A full channel has data to send anyway.
                let _ = to.try_send(Bytes::from_static(b"\n"));
            }
        };
        tokio::select! {
            _ = writing => {}
            () = keep_alive => {}
        }
    }));
    let body = Body::from_stream(ReceiverStream::new(chunks).map(Ok::<_, Infallible>));
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

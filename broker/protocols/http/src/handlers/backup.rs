//! Routes that take backups and restore messages.

use std::collections::BTreeMap;
use std::convert::Infallible;

use axum::Json;
use axum::body::Body;
use axum::extract::Path;
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use warren_backup::{Chunks, RestoreRequest, RestoredRanges, Scope, Share};
use warren_definitions::fields::{Field, Kind, optional, required};
use warren_http_client::model::Restored;
use warren_service::{BoxFuture, PeerError};
use warren_types::{NodeId, QueueId};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::peers::{Effect, Peers};
use crate::request::{Query, parse_json};
use crate::state::Api;

/// The path at which a node reads the queues that it leads.
pub(crate) const LOCAL: &str = "/api/local/backup";

/// The path at which a queue's leader reports the messages that were already restored.
pub(crate) const RESTORED: &str = "/api/local/brought";

/// Query parameters of a backup.
pub(crate) const SCOPE: &[Field] =
    &[optional("vhost", Kind::Text, "only this virtual host"), optional("queue", Kind::Text, "only this queue")];

/// Query parameters of a restore.
pub(crate) const SOURCE: &[Field] = &[
    required("cluster", Kind::Number, "the id of the cluster that the backup was taken from"),
    required("queue", Kind::Number, "the queue's id in that cluster"),
    optional("copy", Kind::Flag, "remove the messages' requests for notifications"),
];

/// Sends the service's requests to other nodes with the user's credentials.
struct Forwarder<'a> {
    peers: &'a Peers,
    authorization: &'a str,
}

impl warren_backup::Peers for Forwarder<'_> {
    fn read_share(&self, node: NodeId, share: &Share) -> Chunks {
        // Numbers can always be written as JSON.
        let body = serde_json::to_vec(share).unwrap_or_default();
        Box::pin(ReceiverStream::new(self.peers.stream(self.authorization, node, LOCAL, body, Effect::Reads)))
    }

    fn restored<'a>(
        &'a self,
        node: NodeId,
        request: &'a RestoreRequest,
    ) -> BoxFuture<'a, Result<RestoredRanges, PeerError>> {
        let RestoreRequest { vhost, name, cluster, queue } = request;
        let names =
            form_urlencoded::Serializer::new(String::new()).extend_pairs([("vhost", vhost), ("name", name)]).finish();
        let paths = BTreeMap::from([(node, format!("{RESTORED}?{names}&cluster={cluster}&queue={}", queue.0))]);
        Box::pin(async move {
            let mut responses = self.peers.get_each(self.authorization, paths, async { None }).await;
            responses.remove(&node).unwrap_or(Err(PeerError::Down))
        })
    }
}

pub(crate) async fn save(user: User, api: Api, uri: Uri) -> ApiResult {
    let query = Query::parse(uri.query());
    let scope = Scope { vhost: query.text("vhost"), queue: query.text("queue") };
    let peers = Forwarder { peers: &api.peers, authorization: &user.authorization };
    let records = api.backups.save(scope, &user.name, &peers).await?;
    Ok(Response::new(Body::from_stream(ReceiverStream::new(records).map(Ok::<_, Infallible>))))
}

pub(crate) async fn local(api: Api, bytes: Bytes) -> ApiResult {
    Ok(Response::new(Body::from_stream(api.backups.read_share(parse_json(&bytes)?))))
}

fn restore_request(query: &Query, vhost: String, name: String) -> ApiResult<RestoreRequest> {
    let number = |key: &str| match query.number(key) {
        Ok(Some(number)) => Ok(number),
        _ => Err(ApiError::bad_request(format!("`{key}` must be a number"))),
    };
    Ok(RestoreRequest { vhost, name, cluster: number("cluster")?, queue: QueueId(number("queue")?) })
}

pub(crate) async fn restored(api: Api, uri: Uri) -> ApiResult<Json<RestoredRanges>> {
    let query = Query::parse(uri.query());
    let text = |name| query.raw(name).unwrap_or_default().to_owned();
    let request = restore_request(&query, text("vhost"), text("name"))?;
    Ok(Json(api.backups.restored(&request).await?))
}

pub(crate) async fn restore(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    uri: Uri,
    body: Body,
) -> ApiResult<Json<Restored>> {
    let query = Query::parse(uri.query());
    let request = restore_request(&query, vhost, name)?;
    let peers = Forwarder { peers: &api.peers, authorization: &user.authorization };
    let mut restore = api.backups.restore(&request, &peers).await?;
    if query.flag("copy") {
        restore.omit_notifications();
    }
    let mut chunks = body.into_data_stream();
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| ApiError::bad_request(format!("the body cannot be read: {error}")))?;
        if !restore.feed(&chunk).await? {
            break;
        }
    }
    let stream = restore.stream_with_state();
    let mut restored = restore.finish().await?;
    if let Some(stream) = stream {
        restored.is_index_pending = !api.clients.index_positions(stream, None).await;
    }
    Ok(Json(restored))
}

//! Routes for standby sites.

use std::sync::Arc;

use axum::Json;
use bytes::Bytes;
use warren_definitions::fields::{Field, Kind, optional, required};
use warren_http_client::model::{StandbyLag, StandbyView};
use warren_service::{BoxFuture, PeerError};
use warren_standby::{Report, TakeOver};
use warren_types::NodeId;

use crate::auth::User;
use crate::error::ApiResult;
use crate::peers::Effect;
use crate::request::parse_json;
use crate::state::Api;

/// The path at which a node reports its progress.
pub(crate) const LOCAL: &str = "/api/local/standby";
/// The path at which a node reads the changes of the queues that it leads.
pub(crate) const LOCAL_CHANGES: &str = "/api/local/standby/changes";

pub(crate) const FOLLOW: &[Field] = &[
    required("nodes", Kind::Texts, "the HTTP addresses of the active site's nodes"),
    required("username", Kind::Text, "an administrator of the active site"),
    required("password", Kind::Text, "that user's password"),
    optional("authorities", Kind::Text, "a file on every node with the CA certificates of both sites"),
    optional("discard", Kind::Flag, "whether this site's existing queues may be deleted"),
    optional("own_policies", Kind::Flag, "whether each site keeps its own policies"),
];
pub(crate) const FORCE: &[Field] =
    &[optional("force", Kind::Flag, "take over without the other site; messages that only it has are lost")];

/// Sends the service's requests to other nodes with the user's credentials.
struct Forwarder {
    api: Api,
    authorization: String,
}

impl Forwarder {
    fn new(api: &Api, user: &User) -> Arc<Self> {
        Arc::new(Self { api: api.clone(), authorization: user.authorization.clone() })
    }
}

impl warren_standby::Peers for Forwarder {
    fn changes(&self, node: NodeId, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, PeerError>> {
        let mut chunks = self.api.peers.stream(&self.authorization, node, LOCAL_CHANGES, request, Effect::Reads);
        Box::pin(async move {
            let mut response = Vec::new();
            while let Some(chunk) = chunks.recv().await {
                response.extend_from_slice(&chunk?);
            }
            Ok(response)
        })
    }

    fn reports(&self) -> BoxFuture<'_, Vec<Report>> {
        Box::pin(async {
            let responses = self.api.peers.get_all(&self.authorization, LOCAL, async { self.api.standby.report() });
            responses.await.into_values().flatten().collect()
        })
    }
}

pub(crate) async fn show(user: User, api: Api) -> Json<StandbyView> {
    Json(api.standby.status(&*Forwarder::new(&api, &user)).await)
}

pub(crate) async fn local(api: Api) -> Json<Report> {
    Json(api.standby.report())
}

pub(crate) async fn follow(user: User, api: Api, body: Bytes) -> ApiResult<Json<()>> {
    Ok(Json(api.standby.follow(parse_json(&body)?, &user.name).await?))
}

pub(crate) async fn detach(user: User, api: Api) -> ApiResult<Json<()>> {
    Ok(Json(api.standby.detach(&user.name).await?))
}

pub(crate) async fn step_down(user: User, api: Api, body: Bytes) -> ApiResult<Json<()>> {
    Ok(Json(api.standby.step_down(parse_json(&body)?, &user.name).await?))
}

pub(crate) async fn resume(user: User, api: Api) -> ApiResult<Json<()>> {
    Ok(Json(api.standby.resume(&user.name).await?))
}

pub(crate) async fn take_over(user: User, api: Api, body: Bytes) -> ApiResult<Json<Option<StandbyLag>>> {
    let request = if body.is_empty() { TakeOver::default() } else { parse_json(&body)? };
    Ok(Json(api.standby.take_over(request, &user.name, Forwarder::new(&api, &user)).await?))
}

pub(crate) async fn give_back(api: Api) -> ApiResult<Json<()>> {
    Ok(Json(api.standby.give_back().await?))
}

pub(crate) async fn definitions(api: Api, body: Bytes) -> ApiResult<Vec<u8>> {
    Ok(api.standby.definitions(&body)?)
}

pub(crate) async fn changes(user: User, api: Api, body: Bytes) -> ApiResult<Vec<u8>> {
    Ok(api.standby.changes(&body, Forwarder::new(&api, &user)).await?)
}

pub(crate) async fn local_changes(api: Api, body: Bytes) -> ApiResult<Vec<u8>> {
    Ok(api.standby.local_changes(&body).await?)
}

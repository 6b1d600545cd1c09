//! The routes that only the control socket has: the node's status, its maintenance mode, and its life cycle.

use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::routing::{get, post, put};
use axum::{Extension, Json, Router};
use tokio::sync::mpsc;
use warren_broker::process::descriptors;
use warren_http_client::model::{NodeStatus, Operated, control_paths};
use warren_service::globals;

use super::{OperationRequest, RuntimeSettings, lifecycle, maintenance};
use crate::auth::access::{ADMINISTRATOR, guard};
use crate::error::ApiResult;
use crate::state::Api;

/// The parts of the node that exist before its API does.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) node: String,
    pub(super) data: PathBuf,
    pub(super) operations: mpsc::Sender<OperationRequest>,
}

impl Local {
    /// The fields of the status that describe the process.
    pub(super) fn status(&self) -> NodeStatus {
        NodeStatus {
            name: self.node.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            pid_namespace: std::fs::read_link("/proc/self/ns/pid").ok(),
            data: self.data.clone(),
            is_starting: true,
            ..NodeStatus::default()
        }
    }
}

type Node = Extension<Arc<Local>>;

/// These routes in front of the whole API.
pub(super) fn router(api: Api, local: Arc<Local>, settings: Arc<dyn RuntimeSettings>) -> Router {
    let guarded = api.clone();
    // The guard writes the audit log.
    let audited = from_fn(move |request: Request, next: Next| guard(guarded.clone(), "", ADMINISTRATOR, request, next));
    Router::new()
        .route(control_paths::STATUS, get(status))
        .route(control_paths::STOP, post(async |Extension(local): Node| lifecycle::stop(&local).await))
        .route(control_paths::LIFECYCLE, post(operate))
        .route(control_paths::MAINTENANCE, put(drain).delete(revive))
        .route(control_paths::SETTINGS, super::settings::route(settings))
        .route(control_paths::PEEK, get(crate::handlers::messages::peek))
        .route(control_paths::EVENTS, get(super::events::stream))
        .route_layer(audited)
        .layer(Extension(local))
        .with_state(api.clone())
        .fallback_service(crate::routes::router(api))
}

/// Health checks use this route, so it waits for no other node and no queue.
async fn status(api: Api, Extension(local): Node) -> Json<NodeStatus> {
    let stats = api.cluster.stats();
    let nodes = api.cluster.nodes();
    let cluster = globals::cluster_name(&*api.cluster);
    let not_serving = api.cluster.health().err().map(|reason| reason.to_string());
    let listeners = api.cluster.listeners().into_iter().map(|(protocol, at)| (protocol.to_owned(), at)).collect();
    let (vhosts, queues) = {
        let catalog = api.cluster.catalog();
        catalog.vhosts().fold((0, 0), |(vhosts, queues), (_, vhost)| (vhosts + 1, queues + vhost.queues.len() as u64))
    };
    Json(NodeStatus {
        rabbitmq_version: api.cluster.rabbitmq_version().to_owned(),
        cluster,
        is_starting: api.control.is_starting(),
        awaits_peers: not_serving.is_some() && !api.cluster.is_stopping() && api.control.awaits_peers(),
        not_serving,
        is_under_maintenance: api.clients.is_under_maintenance(),
        uptime: stats.uptime.as_secs(),
        resources: stats.resources,
        open_files: descriptors::open().unwrap_or_default() as u64,
        file_limit: descriptors::limit() as u64,
        connections: stats.connections,
        vhosts,
        queues,
        listeners,
        nodes,
        ..local.status()
    })
}

async fn operate(Extension(local): Node, request: Request) -> ApiResult<Json<Operated>> {
    lifecycle::operate(&local, request).await
}

async fn drain(api: Api, Extension(local): Node) -> ApiResult<StatusCode> {
    maintenance::begin(&api, &local.data).await.map(|()| StatusCode::NO_CONTENT)
}

async fn revive(api: Api, Extension(local): Node) -> ApiResult<StatusCode> {
    maintenance::end(&api, &local.data).await.map(|()| StatusCode::NO_CONTENT)
}

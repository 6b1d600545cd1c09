//! Serves the API on the node's listeners.

use std::sync::Arc;

use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Router, ServiceExt};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::service::Routes;
use tower::ServiceExt as _;
use tower::util::MapRequest;
use warren_trust::{Peer, Trust};

use crate::error::ApiError;
use crate::handlers::{health, page};
use crate::listener::proxies::Proxies;
use crate::listener::{Caller, Encryption, admit, browsers, connections};
use crate::peers::{FromPeer, PREFIX};
use crate::routes;
use crate::state::{Api, Services, Settings};

/// The connection limit while the node starts.
const WHILE_STARTING: usize = 8;

/// The connection limit of the metrics listener.
const SCRAPERS: usize = 8;

/// Answers requests while the node reads its data directory, until the task is dropped. Only
/// `/health/live` succeeds. `waits` holds the reason while the node cannot read the directory.
///
/// # Errors
/// If the listener fails.
pub async fn starting(
    node: String,
    waits: watch::Receiver<Option<String>>,
    listener: TcpListener,
    encryption: Option<Encryption>,
) -> std::io::Result<()> {
    let not_yet = async move || {
        let reason = match &*waits.borrow() {
            None => format!("{node} is starting: reading its data directory"),
            Some(why) => format!("{node} cannot read its data directory yet: {why}"),
        };
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
    };
    // A client that reused the connection would keep getting this answer after the start.
    let close = async |mut response: Response| {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    };
    let router = Router::new()
        .route("/health/live", get(health::live))
        // The page shows the progress, and continues when the node has started.
        .route("/", get(page::show_alone))
        .merge(page::files())
        .fallback(not_yet)
        .layer(from_fn(admit))
        .layer(axum::middleware::map_response(close));
    let service = router.into_make_service_with_connect_info::<Caller>();
    axum::serve(connections(listener, WHILE_STARTING, encryption), service).await
}

/// The optional listeners of the API.
#[derive(Debug, Default)]
pub struct Additional {
    /// Listeners at which other machines must always use TLS.
    pub secured: Vec<TcpListener>,
    /// A listener for scrapers only.
    pub metrics: Option<TcpListener>,
    /// A listener for scrapers with its own certificate, at which other machines must use TLS.
    pub secured_metrics: Option<(TcpListener, Arc<warren_tls::Server>)>,
}

/// The API of a running node. Clones share their state.
#[derive(Clone)]
pub struct Server(Api);

impl Server {
    /// Creates the API. `trust` authenticates the other nodes of the cluster.
    #[must_use]
    pub fn new(services: Services, settings: Settings, trust: Trust) -> Self {
        Self(Api::new(services, settings, trust))
    }

    pub(crate) const fn api(&self) -> &Api {
        &self.0
    }

    /// Serves clients until the task is dropped. The listeners of the API share `max_connections`.
    ///
    /// # Errors
    /// If a listener fails.
    pub async fn serve(
        self,
        listener: TcpListener,
        additional: Additional,
        max_connections: usize,
        encryption: Option<Encryption>,
    ) -> std::io::Result<()> {
        let api = self.0;
        let mut served = JoinSet::new();
        let mut start =
            |listener, router, (from, to): (String, &'static str), limit, encryption: Option<Encryption>| {
                let router = Proxies::new(&api.settings.trusted_proxies, encryption.as_ref()).in_front_of(router);
                let connections = connections(listener, limit, encryption);
                let router = connections.keep_room(router);
                let rewrite = move |request| routes::normalize_path(browsers::rebase(request, &from, to));
                let service = MapRequest::new(router, rewrite);
                let service = ServiceExt::<Request>::into_make_service_with_connect_info::<Caller>(service);
                served
                    .spawn(warren_tasks::supervised("http-listener", axum::serve(connections, service).into_future()));
            };
        let limit = max_connections.div_ceil(1 + additional.secured.len());
        let strict = encryption.clone().map(|encryption| Encryption { admits_plain: false, ..encryption });
        let secured = additional.secured.into_iter().map(|listener| (listener, strict.clone()));
        for (listener, encryption) in secured.chain([(listener, encryption.clone())]) {
            start(listener, routes::router(api.clone()), (api.settings.path_prefix.clone(), ""), limit, encryption);
        }
        let metrics = additional.metrics.map(|listener| (listener, encryption));
        let secured = additional.secured_metrics;
        let secured = secured.map(|(listener, server)| (listener, Some(Encryption { server, admits_plain: false })));
        for (listener, encryption) in metrics.into_iter().chain(secured) {
            let path = (api.settings.metrics_path.clone(), "/metrics");
            start(listener, routes::metrics(api.clone()), path, SCRAPERS, encryption);
        }
        first_failure(served).await
    }

    /// The internal routes for other nodes, to which the node's gRPC services can be added.
    #[must_use]
    pub fn for_nodes(&self) -> Routes {
        let api = routes::router(self.0.clone());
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
}

/// Waits until a listener ends. A runtime that shuts down may cancel the listeners before this task, which is no failure.
async fn first_failure(mut listeners: JoinSet<std::io::Result<()>>) -> std::io::Result<()> {
    match listeners.join_next().await {
        Some(Ok(result)) => result,
        Some(Err(error)) if error.is_panic() => Err(error.into()),
        Some(Err(_)) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_listeners_error_is_a_failure() {
        let mut cancelled = JoinSet::new();
        cancelled.spawn(std::future::pending()).abort();
        assert!(first_failure(cancelled).await.is_ok());

        let mut failed = JoinSet::new();
        failed.spawn(async { Err(std::io::Error::other("the socket is closed")) });
        assert!(first_failure(failed).await.is_err());
    }
}

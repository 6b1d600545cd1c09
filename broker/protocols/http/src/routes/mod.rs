//! The route table of the API. Each route names its method, path, access rule, summary and handler.

mod clients;
mod cluster;
mod health;
mod links;
mod mqtt;
mod operations;
mod resources;
mod standby;
mod streams;
mod users;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::{Html, Json, Response};
use axum::routing::get;

use crate::auth::sessions;
use crate::dialect;
use crate::handlers::{metrics, page};
use crate::listener::body_limit::MAX_BODY_BYTES;
use crate::listener::{admit, body_memory, browsers};
use crate::routes::operations::{Allowed, Operations, nowhere};
use crate::state::Api;

/// All operations of the API.
fn table() -> Operations {
    let groups = [
        health::add,
        users::add,
        clients::add,
        resources::add,
        streams::add,
        mqtt::add,
        cluster::add,
        links::add,
        standby::add,
    ];
    groups.into_iter().fold(Operations::new(), |operations, add| add(operations))
}

/// The router of the whole API.
pub(crate) fn router(api: Api) -> Router {
    let (router, allowed, document, page) = table().done(&api);
    router
        .route("/api", get(async || (StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, "/api/index.html")])))
        .route("/api/index.html", get(async || Html(page)))
        .route("/api/openapi.json", get(async || Json(document)))
        .route("/", get(page::show))
        .merge(page::files())
        .fallback(nowhere)
        .layer(from_fn_with_state(api.clone(), dialect::translate))
        .layer(from_fn(sessions::keep))
        // A route layer, because it needs to know which route matched.
        .route_layer(from_fn(move |request, next| Allowed::advertise(allowed.clone(), request, next)))
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn_with_state(api.clients.input().publishes.clone(), body_memory::reserve))
        .layer(from_fn(admit))
        .layer(map_response(head))
        .layer(from_fn_with_state(api.clone(), browsers::answer))
        .with_state(api)
}

/// The router of the metrics listener, with the paths of RabbitMQ's Prometheus plugin.
pub(crate) fn metrics(api: Api) -> Router {
    Router::new()
        .route("/metrics", get(metrics::show))
        .route("/metrics/per-object", get(metrics::per_object))
        .route("/metrics/detailed", get(metrics::detailed))
        .fallback(nowhere)
        .layer(from_fn(admit))
        .with_state(api)
}

/// Adds the headers that every response has.
async fn head(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    headers.insert(header::VARY, HeaderValue::from_static("accept, accept-encoding, origin"));
    headers.insert(header::SERVER, HeaderValue::from_static("Warren"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let policy = HeaderValue::from_static("default-src 'self'; frame-ancestors 'none'");
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(policy);
    response
}

/// Normalizes a path before routing: removes slashes at its end, and replaces the empty name of the
/// default exchange with RabbitMQ's `amq.default`.
pub(crate) fn normalize_path(mut request: Request) -> Request {
    let path = request.uri().path();
    let trimmed = path.trim_end_matches('/');
    if path.len() < 2 || trimmed.len() == path.len() && !path.contains("//") {
        return request;
    }
    let path = if trimmed.is_empty() { "/".to_owned() } else { trimmed.replace("//", "/amq.default/") };
    let whole = request.uri().query().map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(whole).ok().or(parts.path_and_query);
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    request
}

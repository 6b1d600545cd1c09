//! The answers of release 0.1.0, for programs that were written against it. Some of its routes are
//! RabbitMQ's, too, with other status codes, other rights, or a list for an object. Handlers answer as
//! RabbitMQ does, and this translates.

use axum::Json;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use warren_config::Dialect;
use warren_http_client::model::WARREN_JSON;

use crate::error::ApiError;
use crate::request::Query;
use crate::state::Api;

/// The methods and the paths below `/api/` that 0.1.0 had. `*` stands for a name.
const ROUTES: [(&str, &str); 30] = [
    ("GET", "nodes"),
    ("DELETE", "nodes/*"),
    ("GET PUT DELETE", "nodes/*/drain"),
    ("GET", "queues"),
    ("GET POST", "queues/rebalance"),
    ("POST", "queues/*/*/actions"),
    ("GET POST", "policies"),
    ("GET", "policies/explain"),
    ("POST", "policies/diff"),
    ("PUT", "policies/primary"),
    ("GET", "parameters"),
    ("GET", "parameters/*"),
    ("GET", "parameters/*/*"),
    ("GET PUT DELETE", "parameters/*/*/*"),
    ("GET", "shovels"),
    ("PUT DELETE", "shovels/vhost/*/*"),
    ("DELETE", "shovels/vhost/*/*/restart"),
    ("GET", "federation-links"),
    ("GET", "local/links"),
    ("GET", "sites"),
    ("PUT DELETE", "sites/drain"),
    ("PUT DELETE", "sites/*/lost"),
    ("GET", "users"),
    ("PUT DELETE", "users/*"),
    ("GET", "vhosts"),
    ("PUT DELETE", "vhosts/*"),
    ("PUT DELETE", "vhost-limits/*"),
    ("PUT DELETE", "user-limits/*"),
    ("PUT DELETE", "topic-permissions/*/*"),
    ("PUT DELETE", "permissions/*/*"),
];

/// Marks a request that is answered as 0.1.0 did.
#[derive(Clone, Copy)]
pub(crate) struct FirstDialect;

fn header_contains(headers: &HeaderMap, name: HeaderName, part: &str) -> bool {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.is_some_and(|value| value.to_ascii_lowercase().contains(part))
}

/// Whether the client asks for responses in Warren's own form.
pub(crate) fn wants_warrens(headers: &HeaderMap) -> bool {
    header_contains(headers, header::ACCEPT, WARREN_JSON)
}

/// Whether the client expects an object where RabbitMQ has a list. The commands of 0.1.0 and scripts
/// with Python's own HTTP client do in either dialect. No tool for RabbitMQ that requests these lists
/// has their user agents.
pub(crate) fn wants_objects(headers: &HeaderMap) -> bool {
    let is_legacy_agent =
        ["ureq/", "python-urllib/"].iter().any(|name| header_contains(headers, header::USER_AGENT, name));
    wants_warrens(headers) || is_legacy_agent && !header_contains(headers, header::ACCEPT, "application/json")
}

/// The route of 0.1.0 that is asked for, unless the request shows that its program is a later one.
fn route(request: &Request) -> Option<&'static str> {
    let headers = request.headers();
    let query = Query::parse(request.uri().query());
    let is_later = wants_warrens(headers)
        || !header_contains(headers, header::AUTHORIZATION, "basic ")
        || header_contains(headers, header::USER_AGENT, "rabbit")
        || ["columns", "page", "sort"].iter().any(|name| query.raw(name).is_some());
    let path = request.uri().path().strip_prefix("/api/").filter(|_| !is_later)?;
    let fits = |(methods, route): &(&str, &str)| {
        methods.split(' ').any(|method| request.method() == method)
            && route.split('/').count() == path.split('/').count()
            && route.split('/').zip(path.split('/')).all(|(wanted, part)| wanted == "*" || wanted == part)
    };
    ROUTES.into_iter().find(fits).map(|(_, route)| route)
}

/// Answers as 0.1.0 did, on a node of that dialect.
pub(crate) async fn translate(api: Api, mut request: Request, next: Next) -> Response {
    let route = if api.settings.dialect == Dialect::First { route(&request) } else { None };
    let Some(route) = route else { return next.run(request).await };
    let method = request.method().clone();
    request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(WARREN_JSON));
    request.extensions_mut().insert(FirstDialect);
    let mut response = next.run(request).await;
    let error = response.extensions_mut().remove::<ApiError>();
    let asks_for_login = response.headers().contains_key(header::WWW_AUTHENTICATE);
    let is_permission = route.ends_with("permissions/*/*");
    match (response.status(), error) {
        (StatusCode::CREATED | StatusCode::NO_CONTENT, _) if !route.ends_with("actions") => Json(()).into_response(),
        (StatusCode::NOT_FOUND, _) if is_permission && method == Method::DELETE => Json(()).into_response(),
        (StatusCode::NOT_FOUND, _) if route == "parameters/*/*" => Json([(); 0]).into_response(),
        (status @ StatusCode::UNAUTHORIZED, Some(error)) if asks_for_login => error.reworded(status, "not_authorised"),
        (StatusCode::UNAUTHORIZED, Some(error)) => error.reworded(StatusCode::FORBIDDEN, "forbidden"),
        (status, Some(error)) if status == StatusCode::NOT_FOUND || error.is_of_unknown_name() => {
            error.reworded(StatusCode::NOT_FOUND, "not_found")
        }
        _ => response,
    }
}

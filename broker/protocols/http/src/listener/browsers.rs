//! The configured conventions for browsers and reverse proxies: other paths, cross-origin requests and response headers.

use axum::extract::{Request, State};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};

use crate::state::Api;

/// The beginnings of the headers that other sites may not send. With the page's header they could use its session, and
/// with those of proxies they could claim another address. Browsers would read `*` as all headers.
const RESERVED_HEADERS: [&str; 3] = ["x-warren-", "x-forwarded-", "*"];

/// The headers that a preflight request names, except the reserved ones.
fn allowed_headers(request: &HeaderMap) -> HeaderValue {
    let lines = request.get_all(header::ACCESS_CONTROL_REQUEST_HEADERS).iter().filter_map(|line| line.to_str().ok());
    let names = lines.flat_map(|line| line.split(',')).filter_map(|name| HeaderName::try_from(name.trim()).ok());
    let allowed = names.filter(|name| !RESERVED_HEADERS.iter().any(|start| name.as_str().starts_with(start)));
    let allowed: Vec<String> = allowed.map(|name| name.as_str().to_owned()).collect();
    HeaderValue::try_from(allowed.join(", ")).unwrap_or_else(|_| HeaderValue::from_static(""))
}

/// Replaces the leading segments `from` of a request's path with `to`.
pub(crate) fn rebase(mut request: Request, from: &str, to: &str) -> Request {
    let whole = request.uri().path_and_query().map_or("", PathAndQuery::as_str);
    let rest = whole.strip_prefix(from).filter(|rest| from != to && (rest.is_empty() || rest.starts_with(['/', '?'])));
    let Some(path) = rest.map(|rest| format!("{to}{rest}")).filter(|path| path.starts_with('/')) else {
        return request;
    };
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(path).ok().or(parts.path_and_query);
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    request
}

/// Answers preflight requests, and adds the configured headers to all responses.
pub(crate) async fn answer(State(api): State<Api>, request: Request, next: Next) -> Response {
    let settings = &api.settings;
    let is_listed = |origin: &[u8]| settings.cors_origins.iter().any(|listed| listed.as_bytes() == origin);
    let origin =
        request.headers().get(header::ORIGIN).filter(|it| is_listed(it.as_bytes()) || is_listed(b"*")).cloned();
    let is_preflight =
        request.method() == Method::OPTIONS && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let mut response = if origin.is_some() && is_preflight {
        let allowed = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD, PUT, POST, DELETE")),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed_headers(request.headers())),
            (header::ACCESS_CONTROL_MAX_AGE, settings.cors_max_age.as_secs().into()),
            (header::VARY, HeaderValue::from_static("origin, access-control-request-headers")),
        ];
        (StatusCode::OK, allowed).into_response()
    } else if request.uri().path() == settings.path_prefix {
        // The page's links are relative.
        Redirect::temporary(&format!("{}/", settings.path_prefix)).into_response()
    } else {
        next.run(request).await
    };
    let headers = response.headers_mut();
    if let Some(origin) = origin {
        // With `*`, any site could otherwise use the password that a browser has cached.
        if is_listed(origin.as_bytes()) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
    for (name, value) in &settings.headers {
        // The configuration has validated both.
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            headers.insert(name, value);
        }
    }
    response
}

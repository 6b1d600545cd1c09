//! Serves the management page: the files below `page/`, which are part of the program. The page
//! uses the API like every other client; `sessions.rs` keeps its users logged in.

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::listener::is_secure;
use crate::state::Api;

include!(concat!(env!("OUT_DIR"), "/page.rs"));

const LASTING: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");

/// The page itself, which loads the other files.
const INDEX: &str = "/page/index.html";

/// A file of the page.
#[derive(Debug)]
pub(crate) struct File {
    path: &'static str,
    media: &'static str,
    /// Changes with the content (`ETag`).
    tag: &'static str,
    plain: &'static [u8],
    /// The same, compressed with gzip.
    zipped: &'static [u8],
}

/// The routes of the page's files, without the one at `/`. Each is there by its name, and below the
/// page's version: what a browser has from there never changes.
pub(crate) fn files<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, file| {
        let versioned = file.path.replacen("/page/", "/page/{version}/", 1);
        let lasting = async move |Path(version): Path<String>, headers: HeaderMap| {
            let mut response = answer(file, &headers);
            // During an upgrade, nodes have different versions of the page.
            if version == VERSION {
                response.headers_mut().insert(header::CACHE_CONTROL, LASTING);
            }
            response
        };
        let router = router.route(file.path, get(async move |headers: HeaderMap| answer(file, &headers)));
        router.route(&versioned, get(lasting))
    })
}

/// The page at `/`. It may ask the other nodes whether they are there, for when this one is gone.
pub(crate) async fn show(api: Api, headers: HeaderMap) -> Response {
    index(&headers, &others(&api, &headers))
}

/// The page at `/` while the node starts.
pub(crate) async fn show_alone(headers: HeaderMap) -> Response {
    index(&headers, "")
}

fn index(headers: &HeaderMap, others: &str) -> Response {
    let Some(file) = FILES.iter().find(|file| file.path == INDEX) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let mut response = answer(file, headers);
    let policy = format!(
        "default-src 'self'; connect-src 'self'{others}; object-src 'none'; base-uri 'none'; form-action 'self'; \
         frame-ancestors 'none'"
    );
    // Addresses of nodes that have other characters are left out below.
    if let Ok(policy) = HeaderValue::from_str(&policy) {
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    response
}

/// The origins of the other nodes. If they have the same address as this one, then also by the name
/// under which the browser knows it.
fn others(api: &Api, headers: &HeaderMap) -> String {
    let catalog = api.cluster.catalog();
    let here = catalog.node_named(api.cluster.name()).map(|node| node.addresses.http.clone()).unwrap_or_default();
    let host =
        |address: &str| address.rsplit_once(':').filter(|_| !address.ends_with(']')).map(|(host, _)| host.to_owned());
    let called = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let called = called.map(|called| host(called).unwrap_or_else(|| called.to_owned()));
    let scheme = if is_secure(headers) { "https" } else { "http" };
    let mut origins = String::new();
    for address in catalog.nodes().map(|node| &node.addresses.http).filter(|address| **address != here) {
        let by_name = called.as_ref().filter(|_| host(address) == host(&here)).zip(address.rsplit_once(':'));
        let by_name = by_name.map(|(called, (_, port))| format!("{called}:{port}"));
        for origin in [Some(address.clone()), by_name].into_iter().flatten() {
            if origin.chars().all(|c| c.is_ascii_alphanumeric() || ".:-[]".contains(c)) {
                origins.push_str(&format!(" {scheme}://{origin}"));
            }
        }
    }
    origins
}

fn answer(file: &File, headers: &HeaderMap) -> Response {
    let has = |name: HeaderName, part: &str| {
        headers.get_all(name).iter().any(|value| value.to_str().is_ok_and(|value| value.contains(part)))
    };
    let tag = (header::ETAG, file.tag);
    if has(header::IF_NONE_MATCH, file.tag) {
        return (StatusCode::NOT_MODIFIED, [tag]).into_response();
    }
    let media = (header::CONTENT_TYPE, file.media);
    match has(header::ACCEPT_ENCODING, "gzip") {
        true => ([tag, media, (header::CONTENT_ENCODING, "gzip")], file.zipped).into_response(),
        false => ([tag, media], file.plain).into_response(),
    }
}

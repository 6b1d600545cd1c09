//! The part of the S3 protocol that nodes use, over HTTP with path-style addresses. Signatures are not verified.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_RANGE, ETAG, RANGE};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::bucket::{Bucket, Failure};
use super::rfc3339;

/// The name of the only bucket.
pub(super) const NAME: &str = "drill";
/// The ID of the only access key.
pub(super) const ACCESS_KEY: &str = "chaos-drill";
const CHECKSUM: &str = "x-amz-checksum-sha256";
const MAX_BODY: usize = 256 << 20;
/// The most keys per page of a listing. It is lower than in S3, so that short runs need several pages.
const PAGE: usize = 100;

/// An error closes the connection without a response.
type Reply = io::Result<Response<Full<Bytes>>>;

/// Serves the bucket until the future is dropped.
pub(super) async fn serve(listener: TcpListener, bucket: Arc<Mutex<Bucket>>) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let bucket = Arc::clone(&bucket);
        let _ = stream.set_nodelay(true);
        let service = service_fn(move |request| handle(request, Arc::clone(&bucket)));
        connections.spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        while connections.try_join_next().is_some() {}
    }
}

async fn handle(request: Request<Incoming>, bucket: Arc<Mutex<Bucket>>) -> Reply {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, MAX_BODY).collect().await.map_err(io::Error::other)?.to_bytes();
    let delay = match bucket.lock().admit() {
        Ok(delay) => delay,
        Err(failure) => return fail(failure),
    };
    // In its own task, a delayed write takes effect even after its sender has crashed.
    let task = tokio::spawn(async move {
        tokio::time::sleep(delay).await;
        tokio::task::spawn_blocking(move || respond(&head, &body, &mut bucket.lock())).await?
    });
    task.await?
}

fn respond(head: &Parts, body: &[u8], bucket: &mut Bucket) -> Reply {
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    if !header(AUTHORIZATION).is_some_and(|value| value.contains(&format!("Credential={ACCESS_KEY}/"))) {
        return error(StatusCode::FORBIDDEN, "InvalidAccessKeyId");
    }
    let path = head.uri.path().trim_start_matches('/');
    let (name, key) = path.split_once('/').unwrap_or((path, ""));
    let query: BTreeMap<String, String> =
        form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()).into_owned().collect();
    match (&head.method, key) {
        _ if name != NAME => error(StatusCode::NOT_FOUND, "NoSuchBucket"),
        _ if bucket.is_read_only && !head.method.is_safe() => fail(Failure::Error),
        (&Method::GET, "") => reply(StatusCode::OK, list(bucket, &query)),
        (&Method::POST, "") if query.contains_key("delete") => {
            let request = String::from_utf8_lossy(body);
            let mut deleted = String::new();
            for (key, _) in request.split("<Key>").filter_map(|part| part.split_once("</Key>")) {
                bucket.delete(key)?;
                let _ = write!(deleted, "<Deleted><Key>{key}</Key></Deleted>");
            }
            reply(StatusCode::OK, format!("<DeleteResult>{deleted}</DeleteResult>"))
        }
        _ if !is_plain(key) => error(StatusCode::BAD_REQUEST, "InvalidArgument"),
        (&Method::PUT, _) if bucket.requires_checksums && !head.headers.contains_key(CHECKSUM) => {
            error(StatusCode::BAD_REQUEST, "InvalidRequest")
        }
        (&Method::PUT, _) => bucket.put(key, body)?.map_or_else(|| reply(StatusCode::OK, String::new()), fail),
        (&Method::GET | &Method::HEAD, _) => get(bucket, key, header(RANGE)),
        (&Method::DELETE, _) => bucket.delete(key).and_then(|()| reply(StatusCode::NO_CONTENT, String::new())),
        _ => error(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
    }
}

/// Whether a key is a path within a directory, and needs no escaping in URLs or XML.
fn is_plain(key: &str) -> bool {
    key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_.".contains(&byte))
        && key.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

fn get(bucket: &mut Bucket, key: &str, requested: Option<&str>) -> Reply {
    let Some(size) = bucket.size(key) else { return error(StatusCode::NOT_FOUND, "NoSuchKey") };
    let Some(range) = requested.map_or(Some(0..size), |header| parse_range(header, size)) else {
        return error(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidRange");
    };
    let Some(bytes) = bucket.get(key, range.clone())? else { return error(StatusCode::NOT_FOUND, "NoSuchKey") };
    let mut response = Response::builder();
    if requested.is_some() {
        let part = format!("bytes {}-{}/{size}", range.start, range.end - 1);
        response = response.status(StatusCode::PARTIAL_CONTENT).header(CONTENT_RANGE, part);
    }
    response.body(bytes.into()).map_err(io::Error::other)
}

fn parse_range(header: &str, size: usize) -> Option<Range<usize>> {
    let range = match header.strip_prefix("bytes=")?.split_once('-')? {
        ("", length) => size.saturating_sub(length.parse().ok()?)..size,
        (first, "") => first.parse().ok()?..size,
        (first, last) => first.parse().ok()?..size.min(last.parse::<usize>().ok()?.saturating_add(1)),
    };
    (!range.is_empty()).then_some(range)
}

/// One page of `ListObjectsV2`. The continuation token is the last key that the page covers.
fn list(bucket: &Bucket, query: &BTreeMap<String, String>) -> String {
    let [prefix, delimiter, after, token] = ["prefix", "delimiter", "start-after", "continuation-token"]
        .map(|name| query.get(name).map_or("", String::as_str));
    let mut left = query.get("max-keys").and_then(|it| it.parse().ok()).unwrap_or(PAGE).clamp(1, PAGE);
    let mut items = String::new();
    let mut last_key = "";
    let mut last_group = None;
    for (key, object) in bucket.list(prefix, after.max(token)) {
        let end = key[prefix.len()..].find(delimiter).filter(|_| !delimiter.is_empty());
        let group = end.map(|end| &key[..prefix.len() + end + delimiter.len()]);
        if group.is_none() || group != last_group {
            if left == 0 {
                let _ = write!(items, "<NextContinuationToken>{last_key}</NextContinuationToken>");
                break;
            }
            left -= 1;
            let size = object.size;
            let time = rfc3339(object.written_at);
            let _ = match group {
                Some(group) => write!(items, "<CommonPrefixes><Prefix>{group}</Prefix></CommonPrefixes>"),
                None => write!(
                    items,
                    "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>"
                ),
            };
        }
        last_key = key;
        last_group = group;
    }
    format!("<ListBucketResult>{items}</ListBucketResult>")
}

fn reply(status: StatusCode, body: String) -> Reply {
    // The client requires a tag in the response to a write, but nodes do not use it.
    Response::builder().status(status).header(ETAG, "\"0\"").body(body.into()).map_err(io::Error::other)
}

fn error(status: StatusCode, code: &str) -> Reply {
    reply(status, format!("<Error><Code>{code}</Code></Error>"))
}

fn fail(failure: Failure) -> Reply {
    match failure {
        Failure::Error => error(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
        Failure::Disconnect => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn ranges_end_at_the_object_and_keys_stay_in_the_directory() {
        let ranges = ["bytes=2-4", "bytes=2-99", "bytes=7-", "bytes=-4", "bytes=10-", "2-4"];
        assert_eq!(
            ranges.map(|it| parse_range(it, 10)),
            [Some(2..5), Some(2..10), Some(7..10), Some(6..10), None, None]
        );
        assert!(is_plain("a/0-1.x") && !["", "/a", "a/../b", "a<b"].into_iter().any(is_plain));
    }

    #[test]
    fn a_listing_continues_after_the_last_group_of_its_page() {
        let directory = tempfile::tempdir().unwrap();
        let mut bucket = Bucket::new(directory.path().to_owned());
        for key in ["a/1/x", "a/1/y", "a/2/x", "b/1"] {
            bucket.put(key, b"").unwrap();
        }
        let page = |token| {
            let query = [("prefix", "a/"), ("delimiter", "/"), ("max-keys", "1"), ("continuation-token", token)];
            list(&bucket, &query.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
        };
        assert!(page("").contains("<Prefix>a/1/</Prefix></CommonPrefixes><NextContinuationToken>a/1/y<"));
        assert!(page("a/1/y").ends_with("<Prefix>a/2/</Prefix></CommonPrefixes></ListBucketResult>"));
    }
}

//! Limits the size of request bodies and the time that a client may take to send them.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::time::{Sleep, sleep};
use tokio_stream::Stream;

use crate::error::ApiError;

/// The longest accepted body: enough for definitions with some hundred thousand queues.
pub(crate) const MAX_BODY_BYTES: usize = 64 << 20;

/// The only route that reads its body before authentication, and the limit of that body.
pub(super) const LOGIN: &str = "/api/login";
const MAX_LOGIN_BODY: usize = 64 << 10;
/// This route streams a whole queue from an administrator, as fast as the queue accepts it. It has no limits.
pub(super) const RESTORE: &str = "/api/queues/{vhost}/{name}/restore";

/// A body must arrive within this time, plus [`TIME_PER_BYTE`] for each byte that has arrived.
const TIMEOUT: Duration = Duration::from_secs(20);
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// Runs a request, and responds with 413 or 408 if its body is too large or too slow.
pub(crate) async fn enforce(request: Request, next: Next) -> Response {
    let limit = match request.extensions().get::<MatchedPath>().map(MatchedPath::as_str) {
        Some(RESTORE) => None,
        Some(LOGIN) => Some(MAX_LOGIN_BODY),
        _ => Some(MAX_BODY_BYTES),
    };
    let Some(limit) = limit.filter(|_| !request.body().is_end_stream()) else { return next.run(request).await };
    // The lower bound is the `Content-Length`, if the request has one.
    if request.body().size_hint().lower() > limit as u64 {
        return reject(too_large(limit));
    }
    let violation = Arc::new(OnceLock::new());
    let request = request.map(|body| {
        let chunks = body.into_data_stream();
        let violation = Arc::clone(&violation);
        Body::from_stream(Limited { chunks, limit, received: 0, deadline: None, violation })
    });
    let response = next.run(request).await;
    // Each extractor has its own response to a body that cannot be read.
    violation.get().cloned().map_or(response, reject)
}

fn too_large(limit: usize) -> ApiError {
    let reason = format!("the request body exceeds the limit of {limit} bytes");
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "payload_too_large", reason)
}

pub(super) fn too_slow() -> ApiError {
    ApiError::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", "the request body did not arrive in time")
}

/// The rest of the body is not read, so the connection cannot be reused.
pub(super) fn reject(error: ApiError) -> Response {
    ([(header::CONNECTION, HeaderValue::from_static("close"))], error).into_response()
}

/// A body that fails when it violates a limit.
struct Limited {
    chunks: BodyDataStream,
    limit: usize,
    received: usize,
    /// Set at the first read, so that the time for authentication does not count.
    deadline: Option<Pin<Box<Sleep>>>,
    violation: Arc<OnceLock<ApiError>>,
}

impl Stream for Limited {
    type Item = io::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let deadline = this.deadline.get_or_insert_with(|| Box::pin(sleep(TIMEOUT)));
        let violation = match Pin::new(&mut this.chunks).poll_next(context) {
            Poll::Ready(Some(Ok(chunk))) if chunk.len() > this.limit - this.received => too_large(this.limit),
            Poll::Ready(Some(Ok(chunk))) => {
                this.received += chunk.len();
                let extended = deadline.deadline() + TIME_PER_BYTE * u32::try_from(chunk.len()).unwrap_or(u32::MAX);
                deadline.as_mut().reset(extended);
                return Poll::Ready(Some(Ok(chunk)));
            }
            Poll::Ready(end) => return Poll::Ready(end.map(|result| result.map_err(io::Error::other))),
            Poll::Pending => {
                ready!(deadline.as_mut().poll(context));
                too_slow()
            }
        };
        Poll::Ready(Some(Err(io::Error::other(this.violation.get_or_init(|| violation).reason().to_owned()))))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use axum::Router;
    use axum::middleware::from_fn;
    use axum::routing::post;
    use tokio::time::Instant;
    use tokio_stream::StreamExt;
    use tower::ServiceExt;

    use super::*;

    /// Sends a chunked body, with a pause before each chunk.
    async fn send(path: &str, chunks: usize, size: usize, pause: Duration) -> u16 {
        async fn read(body: Body) -> StatusCode {
            let mut chunks = body.into_data_stream();
            if chunks.all(|chunk| chunk.is_ok()).await { StatusCode::OK } else { StatusCode::BAD_REQUEST }
        }
        let routes = [LOGIN, RESTORE, "/other"].into_iter();
        let router: Router = routes.fold(Router::new(), |router, route| router.route(route, post(read)));
        let chunks = tokio_stream::iter(vec![Bytes::from(vec![0; size]); chunks]).then(move |chunk| async move {
            sleep(pause).await;
            Ok::<_, io::Error>(chunk)
        });
        let request = Request::builder().method("POST").uri(path).body(Body::from_stream(chunks)).unwrap();
        router.layer(from_fn(enforce)).oneshot(request).await.unwrap().status().as_u16()
    }

    #[tokio::test(start_paused = true)]
    async fn chunked_bodies_are_limited_by_route() {
        for (path, chunks, size, status) in [
            ("/other", 64, 1 << 20, 200),
            ("/other", 65, 1 << 20, 413),
            (LOGIN, 64, 1 << 10, 200),
            (LOGIN, 65, 1 << 10, 413),
            ("/api/queues/v/q/restore", 65, 1 << 20, 200),
        ] {
            assert_eq!(send(path, chunks, size, Duration::ZERO).await, status, "{chunks} chunks to {path}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_or_trickling_body_times_out_and_a_slow_upload_does_not() {
        for pause in [3600, 1].map(Duration::from_secs) {
            let start = Instant::now();
            assert_eq!(send(LOGIN, 1000, 1, pause).await, 408);
            assert!(start.elapsed() < TIMEOUT + Duration::from_secs(1));
        }
        assert_eq!(send("/other", 100, 2000, Duration::from_secs(1)).await, 200);
    }
}

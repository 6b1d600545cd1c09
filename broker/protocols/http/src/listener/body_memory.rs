//! Reserves the memory for a large request body before it is read, and holds it until the response.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::StreamExt;
use warren_client_layer::intake::{ALLOWANCE, STALL_TIMEOUT, is_stalled};
use warren_memory::{Pool, Reservation};

use super::body_limit::{LOGIN, MAX_BODY_BYTES, RESTORE, reject, too_slow};
use crate::error::ApiError;

/// A handler holds the body, the parsed JSON and the decoded payload.
const COPIES: usize = 3;
/// The longest wait for memory.
const MAX_WAIT: Duration = Duration::from_secs(45);

#[derive(Default)]
struct Outcome {
    reservation: OnceLock<Reservation>,
    failure: OnceLock<ApiError>,
}

/// Runs a request. The memory is reserved when the handler reads the body, and so only after the authentication.
pub(crate) async fn reserve(State(pool): State<Pool>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let length = request.headers().get(axum::http::header::CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    let is_small = request.body().is_end_stream() || length.is_some_and(|length| length <= ALLOWANCE);
    if is_small || matches!(route, Some(LOGIN | RESTORE)) {
        return next.run(request).await;
    }
    let outcome = Arc::<Outcome>::default();
    let request = request.map(|body| {
        let reader = Reader {
            chunks: body.into_data_stream(),
            pool,
            length,
            received: 0,
            checked: 0,
            check_at: Instant::now() + STALL_TIMEOUT,
            outcome: Arc::clone(&outcome),
        };
        Body::from_stream(futures_util::stream::try_unfold(reader, Reader::step))
    });
    let response = next.run(request).await;
    outcome.failure.get().cloned().map_or(response, reject)
}

struct Reader {
    chunks: BodyDataStream,
    pool: Pool,
    /// The `Content-Length`.
    length: Option<usize>,
    received: usize,
    /// The bytes that had been received at the last check for a stall.
    checked: usize,
    check_at: Instant,
    outcome: Arc<Outcome>,
}

impl Reader {
    async fn step(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.outcome.reservation.get().is_none() && self.length.unwrap_or(self.received) > ALLOWANCE {
            let bytes = COPIES * self.length.map_or(MAX_BODY_BYTES, |length| length.min(MAX_BODY_BYTES));
            let Ok(reservation) = timeout(MAX_WAIT, self.pool.reserve(bytes)).await else {
                return Err(self.fail(ApiError::unavailable("the node has no memory for the request body: try again")));
            };
            _ = self.outcome.reservation.set(reservation);
            self.check_at = Instant::now() + STALL_TIMEOUT;
        }
        loop {
            if let Ok(chunk) = timeout_at(self.check_at, self.chunks.next()).await {
                let chunk = chunk.transpose().map_err(io::Error::other)?;
                self.received += chunk.as_ref().map_or(0, Bytes::len);
                return Ok(chunk.map(|chunk| (chunk, self)));
            }
            let delays_others = self.outcome.reservation.get().is_some() && self.pool.waiters() > 0;
            if delays_others && is_stalled(self.length.unwrap_or(self.received), self.received - self.checked) {
                return Err(self.fail(too_slow()));
            }
            self.checked = self.received;
            self.check_at = Instant::now() + STALL_TIMEOUT;
        }
    }

    fn fail(&self, error: ApiError) -> io::Error {
        io::Error::other(self.outcome.failure.get_or_init(|| error).reason().to_owned())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use axum::Router;
    use axum::middleware::from_fn_with_state;
    use axum::routing::post;
    use tower::ServiceExt;

    use super::*;

    async fn send(pool: Pool, length: usize, body: Body) -> u16 {
        let router: Router = Router::new().route("/", post(|_: Bytes| async {}));
        let request = Request::post("/").header("content-length", length).body(body).unwrap();
        router.layer(from_fn_with_state(pool, reserve)).oneshot(request).await.unwrap().status().as_u16()
    }

    #[tokio::test(start_paused = true)]
    async fn only_large_bodies_wait_for_memory() {
        let pool = Pool::new(1);
        let _full = pool.charge(1);
        assert_eq!(send(pool.clone(), ALLOWANCE, vec![0; ALLOWANCE].into()).await, 200);
        assert_eq!(send(pool.clone(), 1 << 20, vec![0; 1 << 20].into()).await, 503);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_body_fails_once_another_waits() {
        let pool = Pool::new(1);
        let nothing = Body::from_stream(tokio_stream::pending::<io::Result<Bytes>>());
        let stalled = tokio::spawn(send(pool.clone(), 1 << 20, nothing));
        tokio::time::sleep(5 * STALL_TIMEOUT / 2).await;
        assert_eq!(pool.used(), COPIES << 20);
        assert_eq!(send(pool.clone(), 1 << 20, vec![0; 1 << 20].into()).await, 200);
        assert_eq!(stalled.await.unwrap(), 408);
        assert_eq!(pool.used(), 0);
    }
}

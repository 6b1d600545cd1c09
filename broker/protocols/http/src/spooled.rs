//! JSON responses that contain message bodies. They wait in the spool, because a client may read them slowly or never.

use std::convert::Infallible;

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use warren_broker::storage::spool::Spooled;

use crate::error::{ApiError, ApiResult};
use crate::state::Api;

/// An encoded JSON value.
pub(crate) struct SpooledJson(Spooled);

impl SpooledJson {
    pub(crate) fn new(api: &Api, value: &impl Serialize) -> ApiResult<Self> {
        let spool = &api.clients.settings().spool;
        if spool.is_exhausted() {
            return Err(ApiError::unavailable("the response fits neither in memory nor on disk"));
        }
        let json = serde_json::to_vec(value).map_err(|error| ApiError::unavailable(error.to_string()))?;
        Ok(Self(spool.store(&json[..])))
    }

    /// A response with an array of values.
    pub(crate) fn array(values: Vec<Self>) -> Response {
        let punctuation = "[]".len() + values.len().saturating_sub(1);
        let length = punctuation + values.iter().map(|value| value.0.remaining()).sum::<usize>();
        let elements = values
            .into_iter()
            .enumerate()
            .flat_map(|(index, value)| (index > 0).then(|| Bytes::from(",")).into_iter().chain(value.0.into_parts()));
        response(length, [Bytes::from("[")].into_iter().chain(elements).chain([Bytes::from("]")]))
    }
}

impl IntoResponse for SpooledJson {
    fn into_response(self) -> Response {
        response(self.0.remaining(), self.0.into_parts())
    }
}

fn response(length: usize, parts: impl Iterator<Item = Bytes> + Send + 'static) -> Response {
    let body = Body::from_stream(futures_util::stream::iter(parts.map(Ok::<_, Infallible>)));
    ([(CONTENT_TYPE, "application/json")], [(CONTENT_LENGTH, length)], body).into_response()
}

//! Passes the operator's requests to stop, start, reset or join the node on to the owner of the process.

use axum::Json;
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use tokio::sync::oneshot;
use warren_http_client::model::{Operated, Operation};

use super::routes::Local;
use crate::error::{ApiError, ApiResult};

/// An operation that waits for its result.
#[derive(Debug)]
pub struct OperationRequest {
    /// The requested operation.
    pub operation: Operation,
    /// Receives the result, or the reason for a refusal.
    pub reply: oneshot::Sender<Result<Operated, String>>,
}

pub(super) async fn stop(local: &Local) -> ApiResult<StatusCode> {
    submit(local, Operation::Stop).await.map(|_| StatusCode::NO_CONTENT)
}

pub(super) async fn operate(local: &Local, request: Request) -> ApiResult<Json<Operated>> {
    let body = axum::body::Bytes::from_request(request, &()).await;
    let body = body.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let operation = serde_json::from_slice(&body).map_err(|error| ApiError::bad_request(error.to_string()))?;
    submit(local, operation).await.map(Json)
}

async fn submit(local: &Local, operation: Operation) -> ApiResult<Operated> {
    let exiting = || ApiError::unavailable("the node is shutting down");
    let (reply, replied) = oneshot::channel();
    local.operations.send(OperationRequest { operation, reply }).await.map_err(|_| exiting())?;
    replied.await.map_err(|_| exiting())?.map_err(ApiError::conflict)
}

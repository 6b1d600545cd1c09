//! Routes that report on archiving, and read a past state from the bucket for `warren restore --at`.

use std::convert::Infallible;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use warren_backup::ArchiveError;
use warren_definitions::fields::{Field, Kind, optional};
use warren_http_client::model::{ArchivePlan, ArchiveView};

use crate::error::{ApiError, ApiResult};
use crate::request::{Query, parse_json};
use crate::state::Api;

pub(crate) const PLAN: &str = "/api/archive/plan";
pub(crate) const CONTENTS: &str = "/api/archive/contents";
pub(crate) const MESSAGES: &str = "/api/archive/messages";

/// How often a response that is still being computed sends a space, so that its connection does not time out.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Query parameters of a plan.
pub(crate) const POINT: &[Field] = &[
    optional("at", Kind::Number, "the time in milliseconds since 1970; by default the restorable point"),
    optional("cluster", Kind::Text, "the cluster's ID, if the bucket has several"),
];

impl From<ArchiveError> for ApiError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::NoBucket | ArchiveError::NotRestorable(_) => Self::bad_request(error.to_string()),
            ArchiveError::Bucket(_) => Self::unavailable(error.to_string()),
        }
    }
}

pub(crate) async fn show(api: Api) -> Json<ArchiveView> {
    Json(api.backups.archive_view())
}

pub(crate) async fn plan(api: Api, uri: Uri) -> ApiResult<Json<ArchivePlan>> {
    let query = Query::parse(uri.query());
    let time = query.number("at").map_err(|_| ApiError::bad_request("`at` must be a number"))?;
    Ok(Json(api.backups.archive_plan(query.text("cluster"), time).await?))
}

/// Reading a large queue takes long, so the response begins immediately, and its body is a `Result`.
pub(crate) async fn contents(api: Api, bytes: Bytes) -> ApiResult {
    let request = parse_json(&bytes)?;
    let (to, chunks) = mpsc::channel(1);
    tokio::spawn(warren_tasks::inherited(async move {
        let until_abandoned = async {
            while to.send(Bytes::from_static(b" ")).await.is_ok() {
                tokio::time::sleep(KEEP_ALIVE).await;
            }
        };
        let contents = tokio::select! {
            contents = api.backups.archive_contents(&request) => contents.map_err(|error| error.to_string()),
            () = until_abandoned => return,
        };
        // This fails only if the client has gone.
        let _ = to.send(serde_json::to_vec(&contents).unwrap_or_default().into()).await;
    }));
    Ok(Response::new(Body::from_stream(ReceiverStream::new(chunks).map(Ok::<_, Infallible>))))
}

pub(crate) async fn messages(api: Api, bytes: Bytes) -> ApiResult {
    Ok(Response::new(api.backups.archive_part(&parse_json(&bytes)?).await?.into()))
}

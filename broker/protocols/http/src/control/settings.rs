//! The routes that show and change the settings of the running node.

use std::io;
use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::routing::{MethodRouter, get};
use warren_http_client::model::{NodeSettings, SettingChange};
use warren_service::BoxFuture;

use crate::error::{ApiError, ApiResult};
use crate::request::parse_json;
use crate::state::Api;

/// The settings of a node that its local operator can change without a restart.
pub trait RuntimeSettings: Send + Sync {
    /// The settings in force.
    ///
    /// # Errors
    /// The configuration has no text form.
    fn show(&self) -> io::Result<NodeSettings>;

    /// Completes when a change is in force. After an error, nothing has changed.
    fn change(&self, change: SettingChange) -> BoxFuture<'_, io::Result<()>>;
}

pub(super) fn route(settings: Arc<dyn RuntimeSettings>) -> MethodRouter<Api> {
    let shown = Arc::clone(&settings);
    get(move || async move { shown.show().map(Json).map_err(conflict) }).post(move |bytes| change(settings, bytes))
}

async fn change(settings: Arc<dyn RuntimeSettings>, bytes: Bytes) -> ApiResult<StatusCode> {
    settings.change(parse_json(&bytes)?).await.map_err(conflict)?;
    Ok(StatusCode::NO_CONTENT)
}

fn conflict(error: io::Error) -> ApiError {
    ApiError::conflict(error.to_string())
}

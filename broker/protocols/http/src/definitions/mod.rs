//! Definitions: everything in a broker except its messages, as one JSON file. Files of RabbitMQ 3
//! and 4 can be imported.
//!
//! - `export.rs` writes them; `import.rs` tries them on a copy of the catalog before it changes the
//!   cluster
//! - `meaning.rs`: RabbitMQ's settings that have another meaning in Warren; `place.rs`: lines and
//!   columns in a file

mod export;
mod import;
mod meaning;
mod place;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, Multipart, Path, Request, State as Shared};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
pub(crate) use import::current;
use serde_json::Value;
use warren_broker::events;
use warren_catalog::State;
use warren_http_client::model::Imported;

use crate::access::User;
use crate::dialect::wants_warrens;
use crate::fields::{Field, Kind, Query, may};
use crate::listing::document;
use crate::{Api, ApiError, Cluster, overview, parameters};

pub(crate) use import::Draft;

/// Query parameters of an export.
pub(crate) const DOWNLOAD: &[Field] = &[may("download", Kind::Text, "a file name for the browser's download")];

/// Query parameters of an import.
pub(crate) const HOW: &[Field] = &[
    may("check", Kind::Flag, "validate only; change nothing"),
    may("skip_mistakes", Kind::Flag, "import the valid entries; by default one error rejects the whole file"),
];

fn exported(api: &Api, only: Option<&str>, uri: &Uri) -> Response {
    let name = parameters::cluster_name(api);
    let all = export::export(&api.cluster.catalog(), &name, &overview::version(api), only);
    let mut answer = document(all.to_string().into_bytes());
    let query = Query::parse(uri.query());
    // Characters that would end the quoted text in the header are left out.
    let file = query.text("download").map(|name| name.replace(|c: char| c.is_control() || c == '"', ""));
    if let Some(Ok(saved)) = file.map(|name| HeaderValue::from_str(&format!("attachment; filename=\"{name}\""))) {
        answer.headers_mut().insert(header::CONTENT_DISPOSITION, saved);
    }
    answer
}

/// The definitions of the whole cluster.
pub(crate) fn all(catalog: &State, name: &str, version: &str) -> Value {
    export::export(catalog, name, version, None)
}

pub(crate) async fn export(Shared(api): Shared<Api>, uri: Uri) -> Response {
    exported(&api, None, &uri)
}

pub(crate) async fn export_vhost(
    Shared(api): Shared<Api>,
    Path(vhost): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    if api.cluster.catalog().vhost(&vhost).is_err() {
        return Err(ApiError::bad_request("vhost_not_found"));
    }
    Ok(exported(&api, Some(&vhost), &uri))
}

/// The file in a request: its body, or the field `file` of a form.
pub(crate) struct Sent(String);

impl FromRequest<Api> for Sent {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Api) -> Result<Self, ApiError> {
        let unreadable =
            |error: &dyn std::fmt::Display| ApiError::bad_request(format!("the body cannot be read: {error}"));
        let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let octets = if kind.starts_with("application/json") {
            Bytes::from_request(request, api).await.map_err(|error| unreadable(&error))?
        } else if kind.starts_with("multipart/form-data") {
            let mut form = Multipart::from_request(request, api).await.map_err(|error| unreadable(&error))?;
            loop {
                let field = form.next_field().await.map_err(|error| unreadable(&error))?;
                let field = field.ok_or_else(|| ApiError::bad_request("the form has no field `file`"))?;
                if field.name() == Some("file") {
                    break field.bytes().await.map_err(|error| unreadable(&error))?;
                }
            }
        } else {
            let reason = "definitions must be sent as application/json, or as the field `file` of multipart/form-data";
            return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", reason));
        };
        let text = String::from_utf8(octets.into()).map_err(|error| unreadable(&error))?;
        Ok(Self(text))
    }
}

async fn imported(
    (api, by): (&Api, &str),
    only: Option<&str>,
    uri: &Uri,
    headers: &HeaderMap,
    text: String,
) -> Result<Response, ApiError> {
    let query = Query::parse(uri.query());
    let draft = Draft::new(&*api.cluster, text, only).await?;
    if query.flag("check") {
        return Ok(Json(draft.told()).into_response());
    }
    if let (Some(first), false) = (draft.told().mistakes.first(), query.flag("skip_mistakes")) {
        let all: Vec<String> = draft.told().mistakes.iter().map(ToString::to_string).collect();
        let more = if all.len() == 1 { first.to_string() } else { all.join("\n") };
        return Err(ApiError::bad_request(more));
    }
    let told: Imported = draft.import(&*api.cluster, by).await?;
    Ok(if wants_warrens(headers) { Json(told).into_response() } else { StatusCode::NO_CONTENT.into_response() })
}

pub(crate) async fn import(
    user: User,
    Shared(api): Shared<Api>,
    uri: Uri,
    headers: HeaderMap,
    Sent(text): Sent,
) -> Result<Response, ApiError> {
    imported((&api, &user.name), None, &uri, &headers, text).await
}

pub(crate) async fn import_vhost(
    user: User,
    Shared(api): Shared<Api>,
    Path(vhost): Path<String>,
    uri: Uri,
    headers: HeaderMap,
    Sent(text): Sent,
) -> Result<Response, ApiError> {
    if api.cluster.catalog().vhost(&vhost).is_err() {
        return Err(ApiError::not_found("vhost_not_found"));
    }
    imported((&api, &user.name), Some(&vhost), &uri, &headers, text).await
}

/// Imports a file, as a node does at its first start.
///
/// # Errors
/// All mistakes in the file, each with its line; then nothing was changed. Or the cluster did not
/// answer.
pub async fn load(cluster: &dyn Cluster, text: String) -> Result<Imported, String> {
    let draft = Draft::new(cluster, text, None).await.map_err(|error| error.reason().to_owned())?;
    let mistakes: Vec<String> = draft.told().mistakes.iter().map(ToString::to_string).collect();
    if !mistakes.is_empty() {
        return Err(mistakes.join("\n"));
    }
    draft.import(cluster, events::BROKER).await.map_err(|error| error.to_string())
}

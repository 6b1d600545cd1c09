//! Routes that export and import definitions.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, Multipart, Path, Request};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use warren_definitions::Import;
use warren_definitions::fields::{Field, Kind, optional};
use warren_http_client::model::Remark;
use warren_service::globals;

use crate::auth::User;
use crate::dialect::wants_warrens;
use crate::error::{ApiError, ApiResult};
use crate::listing::document;
use crate::request::Query;
use crate::state::Api;

/// Query parameters of an export.
pub(crate) const DOWNLOAD: &[Field] = &[optional("download", Kind::Text, "a file name for the browser's download")];

/// Query parameters of an import.
pub(crate) const HOW: &[Field] = &[
    optional("check", Kind::Flag, "validate only; change nothing"),
    optional("skip_mistakes", Kind::Flag, "import the valid entries; by default one error rejects the whole file"),
];

fn exported(api: &Api, only: Option<&str>, uri: &Uri) -> Response {
    let name = globals::cluster_name(&*api.cluster);
    let all = {
        let catalog = api.cluster.catalog();
        let mut all = warren_definitions::export(&catalog, &name, api.cluster.rabbitmq_version(), only);
        warren_definitions::attach_warnings(&catalog, &mut all);
        warren_definitions::attach_native_policies(&catalog, &mut all);
        all
    };
    let mut answer = document(all.to_string().into_bytes());
    let query = Query::parse(uri.query());
    // Characters that would end the quoted text in the header are left out.
    let file = query.text("download").map(|name| name.replace(|c: char| c.is_control() || c == '"', ""));
    if let Some(Ok(saved)) = file.map(|name| HeaderValue::from_str(&format!("attachment; filename=\"{name}\""))) {
        answer.headers_mut().insert(header::CONTENT_DISPOSITION, saved);
    }
    answer
}

pub(crate) async fn export(api: Api, uri: Uri) -> Response {
    exported(&api, None, &uri)
}

pub(crate) async fn export_vhost(api: Api, Path(vhost): Path<String>, uri: Uri) -> ApiResult {
    if api.cluster.catalog().vhost(&vhost).is_err() {
        return Err(ApiError::bad_request("vhost_not_found"));
    }
    Ok(exported(&api, Some(&vhost), &uri))
}

/// The file in a request: its body, or the field `file` of a form.
pub(crate) struct Upload(String);

impl FromRequest<Api> for Upload {
    type Rejection = ApiError;

    async fn from_request(request: Request, api: &Api) -> ApiResult<Self> {
        let unreadable =
            |error: &dyn std::fmt::Display| ApiError::bad_request(format!("the body cannot be read: {error}"));
        let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let bytes = if kind.starts_with("application/json") {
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
        let text = String::from_utf8(bytes.into()).map_err(|error| unreadable(&error))?;
        Ok(Self(text))
    }
}

async fn imported(
    (api, by): (&Api, &str),
    only: Option<&str>,
    uri: &Uri,
    headers: &HeaderMap,
    text: String,
) -> ApiResult {
    let query = Query::parse(uri.query());
    let import = Import::prepare(&*api.cluster, text, only).await?;
    if query.flag("check") {
        return Ok(Json(import.report()).into_response());
    }
    if !query.flag("skip_mistakes") {
        import.check()?;
    }
    let report = import.apply(&*api.cluster, by).await?;
    for warning in &report.warnings {
        tracing::warn!(user = by, "imported definitions: {warning}");
    }
    Ok(match wants_warrens(headers) {
        true => Json(report).into_response(),
        false => (StatusCode::NO_CONTENT, warning_headers(&report.warnings)).into_response(),
    })
}

/// RabbitMQ's response has no body, so warnings go into `Warning` headers (RFC 7234). Proxies limit a response's
/// headers to as little as 4 KiB.
fn warning_headers(warnings: &[Remark]) -> HeaderMap {
    const MAX_HEADERS: usize = 10;
    const MAX_CHARS: usize = 250;
    let mut texts: Vec<String> = warnings.iter().take(MAX_HEADERS).map(ToString::to_string).collect();
    if warnings.len() > MAX_HEADERS {
        texts.push(format!("{} more warnings are in the log", warnings.len() - MAX_HEADERS));
    }
    let printable = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
    let values = texts.iter().filter_map(|text| {
        let text: String = text.chars().take(MAX_CHARS).map(printable).collect();
        HeaderValue::from_str(&format!("299 - \"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))).ok()
    });
    values.map(|value| (header::WARNING, value)).collect()
}

pub(crate) async fn import(user: User, api: Api, uri: Uri, headers: HeaderMap, Upload(text): Upload) -> ApiResult {
    imported((&api, &user.name), None, &uri, &headers, text).await
}

pub(crate) async fn import_vhost(
    user: User,
    api: Api,
    Path(vhost): Path<String>,
    uri: Uri,
    headers: HeaderMap,
    Upload(text): Upload,
) -> ApiResult {
    if api.cluster.catalog().vhost(&vhost).is_err() {
        return Err(ApiError::not_found("vhost_not_found"));
    }
    imported((&api, &user.name), Some(&vhost), &uri, &headers, text).await
}

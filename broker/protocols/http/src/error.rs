//! Error responses: an HTTP status, one word for programs, and a sentence for people.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use warren_broker::local_publish::Blocked;
use warren_broker::operations::OperationError;
use warren_broker::ports::ProposalError;
use warren_catalog::Refusal;

use warren_http_client::model::ErrorBody;

/// Why a request was refused or failed.
#[derive(Clone, Debug)]
pub(super) struct ApiError {
    status: StatusCode,
    error: &'static str,
    reason: String,
    /// A better explanation, where `reason` is RabbitMQ's.
    detail: Option<String>,
    /// Whether the response asks the client to log in (`WWW-Authenticate`).
    wants_login: bool,
    /// How long the client should wait (`Retry-After`).
    retry_after: Option<Duration>,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { status, error, detail: explain(&reason), reason, wants_login: false, retry_after: None }
    }

    pub(super) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// Something that the request needs does not exist.
    pub(super) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", reason)
    }

    /// The object that the request is about does not exist.
    pub(super) fn missing(reason: impl Into<String>) -> Self {
        // Tools for RabbitMQ compare this reason.
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found").detailed(reason)
    }

    /// The request cannot be served at the moment.
    pub(super) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
    }

    /// The client is not authenticated.
    pub(super) fn login(reason: impl Into<String>) -> Self {
        let error = Self::new(StatusCode::UNAUTHORIZED, "not_authorized", reason);
        Self { wants_login: true, ..error }
    }

    /// The client has asked too often.
    pub(super) fn too_many(reason: impl Into<String>, wait: Duration) -> Self {
        let error = Self::new(StatusCode::TOO_MANY_REQUESTS, "too_many", reason);
        Self { retry_after: Some(wait), ..error }
    }

    /// Adds an explanation that says more than RabbitMQ's reason.
    pub(super) fn detailed(self, detail: impl Into<String>) -> Self {
        Self { detail: Some(detail.into()), ..self }
    }

    pub(super) fn reason(&self) -> &str {
        self.detail.as_ref().unwrap_or(&self.reason)
    }

    pub(super) fn rabbitmq_reason(&self) -> &str {
        &self.reason
    }

    /// Whether this is RabbitMQ's bad request for a user or virtual host that does not exist.
    pub(super) fn is_of_unknown_name(&self) -> bool {
        self.reason.ends_with("_not_found") || self.reason.starts_with("no_such_user")
    }

    /// The response with another status and word, and with the best reason.
    pub(super) fn reworded(self, status: StatusCode, error: &'static str) -> Response {
        Self { status, error, reason: self.reason().to_owned(), detail: None, ..self }.into_response()
    }
}

/// Puts into words those of RabbitMQ's reasons that are Erlang atoms.
fn explain(reason: &str) -> Option<String> {
    let (atom, subject) = reason.split_once(": ").unwrap_or((reason, ""));
    Some(match atom {
        "vhost_not_found" => "the virtual host does not exist".to_owned(),
        "vhost_or_user_not_found" => "the virtual host or the user does not exist".to_owned(),
        "no_such_vhost" => format!("virtual host '{subject}' does not exist"),
        "no_such_user" => format!("user '{subject}' does not exist"),
        "not_json" | "failed_to_parse_json" => format!("invalid JSON: {subject}"),
        "payload_not_string" => "`payload` must be a string".to_owned(),
        "tags_not_present" => "`tags` is missing".to_owned(),
        "both_password_and_password_hash_are_provided" => "set either `password` or `password_hash`".to_owned(),
        _ => return None,
    })
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = ErrorBody { error: self.error.to_owned(), reason: self.reason.clone(), detail: self.detail.clone() };
        let mut response = (self.status, Json(body)).into_response();
        if self.wants_login {
            let challenge = HeaderValue::from_static("Basic realm=\"RabbitMQ Management\"");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(wait) = self.retry_after {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(wait.as_secs() + 1));
        }
        // For `dialect`.
        response.extensions_mut().insert(self);
        response
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let reason = refusal.to_string();
        match refusal {
            Refusal::NotFound(_)
            | Refusal::UnknownParameter(_)
            | Refusal::UnknownUser(_)
            | Refusal::UnknownVhost(_) => Self::not_found(reason),
            Refusal::Reserved(_) | Refusal::DefaultExchange | Refusal::SystemExchange(_) => {
                super::access::refusal("Access refused.")
            }
            Refusal::Stale(_) | Refusal::Node(_) => Self::new(StatusCode::CONFLICT, "refused", reason),
            _ => Self::bad_request(reason),
        }
    }
}

impl From<ProposalError> for ApiError {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::Refused(refusal) => refusal.into(),
            unavailable @ ProposalError::Unavailable(_) => Self::unavailable(unavailable.to_string()),
        }
    }
}

impl From<Blocked> for ApiError {
    fn from(blocked: Blocked) -> Self {
        Self::unavailable(blocked.to_string())
    }
}

impl From<OperationError> for ApiError {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Refused(refusal) => refusal.into(),
            OperationError::AccessRefused(text) => super::access::refusal("Access refused.").detailed(text),
            other => Self::bad_request(other.to_string()),
        }
    }
}

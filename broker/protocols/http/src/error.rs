//! Error responses: an HTTP status, one word for programs, and a sentence for people.

use std::time::Duration;

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use warren_broker::operations::alarm::Blocked;
use warren_broker::operations::{OperationError, TopicError};
use warren_broker::ports::ProposalError;
use warren_broker::transfer::local_channel::Gone;
use warren_catalog::Refusal;

use warren_backup::BackupError;
use warren_client_layer::ChannelError;
use warren_client_layer::streams::StreamError;
use warren_definitions::policies::ChangeError;
use warren_definitions::{ImportError, InputError};
use warren_http_client::model::ErrorBody;
use warren_mqtt_state::StateError;
use warren_records::SearchError;
use warren_service::NotServing;
use warren_standby::StandbyError;

use crate::consumer_groups::GroupError;

/// The result of a handler, or of one of its steps.
pub(crate) type ApiResult<T = Response> = Result<T, ApiError>;

/// Why a request was refused or failed.
#[derive(Clone, Debug)]
pub(crate) struct ApiError {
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
    pub(crate) fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { status, error, detail: explain(&reason), reason, wants_login: false, retry_after: None }
    }

    pub(crate) fn bad_request(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// Something that the request needs does not exist.
    pub(crate) fn not_found(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", reason)
    }

    /// The object that the request is about does not exist.
    pub(crate) fn missing(reason: impl Into<String>) -> Self {
        // Tools for RabbitMQ compare this reason.
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found").detailed(reason)
    }

    /// The request cannot be served at the moment.
    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", reason)
    }

    /// The request conflicts with the state of the cluster.
    pub(crate) fn conflict(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "refused", reason)
    }

    /// The client is not authenticated.
    pub(crate) fn login(reason: impl Into<String>) -> Self {
        let error = Self::new(StatusCode::UNAUTHORIZED, "not_authorized", reason);
        Self { wants_login: true, ..error }
    }

    /// The client has asked too often.
    pub(crate) fn too_many(reason: impl Into<String>, wait: Duration) -> Self {
        let error = Self::new(StatusCode::TOO_MANY_REQUESTS, "too_many", reason);
        Self { retry_after: Some(wait), ..error }
    }

    /// Adds an explanation that says more than RabbitMQ's reason.
    pub(crate) fn detailed(self, detail: impl Into<String>) -> Self {
        Self { detail: Some(detail.into()), ..self }
    }

    pub(crate) fn reason(&self) -> &str {
        self.detail.as_ref().unwrap_or(&self.reason)
    }

    pub(crate) fn rabbitmq_reason(&self) -> &str {
        &self.reason
    }

    /// Whether this is RabbitMQ's bad request for a user or virtual host that does not exist.
    pub(crate) fn is_of_unknown_name(&self) -> bool {
        self.reason.ends_with("_not_found") || self.reason.starts_with("no_such_user")
    }

    /// The response with another status and word, and with the best reason.
    pub(crate) fn reworded(self, status: StatusCode, error: &'static str) -> Response {
        Self { status, error, reason: self.reason().to_owned(), detail: None, ..self }.into_response()
    }
}

/// The error for an authenticated user who may not do something.
pub(crate) fn refusal(reason: &str) -> ApiError {
    ApiError::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
}

/// Puts into words those of RabbitMQ's reasons that are Erlang atoms.
fn explain(reason: &str) -> Option<String> {
    let (atom, subject) = reason.split_once(": ").unwrap_or((reason, ""));
    Some(match atom {
        "vhost_not_found" => "the virtual host does not exist".to_owned(),
        "vhost_or_user_not_found" => "the virtual host or the user does not exist".to_owned(),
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
    fn from(error: Refusal) -> Self {
        let reason = error.to_string();
        match error {
            Refusal::NotFound(_)
            | Refusal::UnknownParameter(_)
            | Refusal::UnknownUser(_)
            | Refusal::UnknownVhost(_) => Self::not_found(reason),
            Refusal::Reserved(_) | Refusal::DefaultExchange | Refusal::SystemExchange(_) => refusal("Access refused."),
            Refusal::Stale(_) | Refusal::Node(_) => Self::conflict(reason),
            _ => Self::bad_request(reason),
        }
    }
}

impl From<ProposalError> for ApiError {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::Refused(refusal) => refusal.into(),
            unavailable @ ProposalError::Unavailable(_) => {
                Self::unavailable(format!("{unavailable}; the change may still take effect"))
            }
        }
    }
}

impl From<Blocked> for ApiError {
    fn from(blocked: Blocked) -> Self {
        Self::unavailable(blocked.to_string())
    }
}

impl From<ChannelError> for ApiError {
    fn from(error: ChannelError) -> Self {
        match error {
            ChannelError::Operation(error) => error.into(),
            ChannelError::CatalogUnavailable(reason) => ProposalError::Unavailable(reason).into(),
            ChannelError::QueueTimeout => Self::unavailable("timed out waiting for the queue: it may have no leader"),
            ChannelError::QueueDeleted(_) => Gone.into(),
            other => Self::bad_request(other.to_string()),
        }
    }
}

impl From<Gone> for ApiError {
    fn from(gone: Gone) -> Self {
        Self::not_found(gone.to_string())
    }
}

impl From<OperationError> for ApiError {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Refused(refusal) => refusal.into(),
            OperationError::AccessRefused(text) => refusal("Access refused.").detailed(text),
            OperationError::BackendUnavailable(text) => Self::unavailable(text),
            other => Self::bad_request(other.to_string()),
        }
    }
}

impl From<TopicError> for ApiError {
    fn from(error: TopicError) -> Self {
        match error {
            TopicError::Operation(error) => error.into(),
            TopicError::NotFound(_) => Self::missing(error.to_string()),
            _ => Self::bad_request(error.to_string()),
        }
    }
}

impl From<GroupError> for ApiError {
    fn from(error: GroupError) -> Self {
        use GroupError as E;
        let reason = error.to_string();
        match error {
            E::NoOffsets(_) | E::UnknownTopic(_) | E::UnknownPartition { .. } | E::MissingPartition { .. } => {
                Self::not_found(reason)
            }
            E::Active { .. } => Self::conflict(reason),
            E::Stream(_, cause) => of_stream(cause, reason),
            E::PartitionWithoutTopic => Self::bad_request(reason),
        }
    }
}

impl From<SearchError> for ApiError {
    fn from(error: SearchError) -> Self {
        let reason = error.to_string();
        of_stream(error.cause, reason)
    }
}

/// The response for a failed operation on a stream. `reason` also names the stream.
fn of_stream(cause: StreamError, reason: String) -> ApiError {
    match cause {
        StreamError::NotFound(_) => ApiError::not_found(reason),
        StreamError::AccessRefused(text) => OperationError::AccessRefused(text).into(),
        StreamError::Unavailable | StreamError::Unsupported => ApiError::unavailable(reason),
        _ => ApiError::bad_request(reason),
    }
}

impl From<StateError> for ApiError {
    fn from(error: StateError) -> Self {
        let reason = error.to_string();
        match error {
            StateError::NotAuthorized(text) => OperationError::AccessRefused(text).into(),
            StateError::NotFound(_) => Self::not_found(reason),
            StateError::Invalid(_) | StateError::Limit(_) => Self::bad_request(reason),
            StateError::Unavailable(_) => Self::unavailable(reason),
        }
    }
}

impl From<NotServing> for ApiError {
    fn from(error: NotServing) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<InputError> for ApiError {
    fn from(error: InputError) -> Self {
        match error.rabbitmq_reason() {
            Some(reason) => Self::bad_request(reason).detailed(error.to_string()),
            None => Self::bad_request(error.to_string()),
        }
    }
}

impl From<ImportError> for ApiError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::NotJson(cause) => Self::bad_request(format!("failed_to_parse_json: {cause}")),
            ImportError::Invalid(_) => Self::bad_request(error.to_string()),
            ImportError::Proposal(error) => error.into(),
        }
    }
}

impl From<ChangeError> for ApiError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Input(error) => error.into(),
            ChangeError::Unsupported(_) => Self::bad_request(error.to_string()),
            ChangeError::Proposal(error) => error.into(),
        }
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        use BackupError as E;
        let reason = error.to_string();
        match error {
            E::UnknownVhost(_) | E::UnknownQueue { .. } => Self::missing(reason),
            E::Corrupt(_) | E::NotAMessage | E::StateRefused | E::NotUpgraded | E::KeysRefused | E::Truncated => {
                Self::bad_request(reason)
            }
            E::NoMajority
            | E::Node(..)
            | E::TooSlow
            | E::Plan(_)
            | E::NoLeader(_)
            | E::LeaderChanging(_)
            | E::LeaderUnreachable(..)
            | E::Blocked(_) => Self::unavailable(reason),
        }
    }
}

impl From<StandbyError> for ApiError {
    fn from(error: StandbyError) -> Self {
        use StandbyError as E;
        let reason = error.to_string();
        match error {
            E::Proposal(error) => error.into(),
            E::CredentialsInAddress | E::TooManyQueues(_) | E::Decode | E::EncodeRole(_) => Self::bad_request(reason),
            // The other site tries its next node after this status.
            E::NotServing(_)
            | E::NoLease
            | E::Timeout
            | E::Encode(_)
            | E::Thread(_)
            | E::RequestLost(_)
            | E::Interrupted(_) => Self::unavailable(reason),
            _ => Self::conflict(reason),
        }
    }
}

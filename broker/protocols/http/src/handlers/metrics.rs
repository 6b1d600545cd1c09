//! Routes for Prometheus.

use axum::Extension;
use axum::http::{StatusCode, Uri, header};
use axum::response::IntoResponse;
use warren_definitions::fields::{Field, Kind, optional};
use warren_metrics::{GroupTopics, Scope};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::consumer_groups;
use crate::request::Query;
use crate::state::Api;

/// The user of a scrape; `None` if it needed no login.
type Scraper = Option<Extension<User>>;

/// Query parameters of `/metrics/detailed`. Both may occur several times.
pub(crate) const DETAILED: &[Field] = &[
    optional("family", Kind::Text, "a metric family, such as queue_coarse_metrics; repeatable"),
    optional("vhost", Kind::Text, "only queues in this virtual host; repeatable"),
];

/// RabbitMQ's metrics, by default as sums, and Warren's metrics of the largest queues.
pub(crate) async fn show(user: Scraper, api: Api) -> ApiResult {
    render(&api, user, if api.settings.per_object_metrics { &Scope::Everything } else { &Scope::Sums }).await
}

/// RabbitMQ's metrics, with a sample for each object.
pub(crate) async fn per_object(user: Scraper, api: Api) -> ApiResult {
    render(&api, user, &Scope::Objects).await
}

/// The same for the requested families only.
pub(crate) async fn detailed(user: Scraper, api: Api, uri: Uri) -> ApiResult {
    let values = |name| Query::all(uri.query(), name).collect();
    render(&api, user, &Scope::Families(values("family"), values("vhost"))).await
}

async fn render(api: &Api, user: Scraper, scope: &Scope) -> ApiResult {
    let topics =
        if scope.has_own_metrics() { consumer_groups::topics(api, user.as_deref()).await } else { GroupTopics::new() };
    let archive = api.backups.archive_view();
    let text = api.metrics.render(scope, api.standby.local_lag(), &archive, &topics).await;
    let text = text.map_err(|error| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text).into_response())
}

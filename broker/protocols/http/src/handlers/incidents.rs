//! Routes for integrity incidents. Each node keeps its own.

use axum::Json;
use axum::extract::Path;
use axum::http::{Method, StatusCode};
use warren_broker::monitoring::incidents::Incident;
use warren_http_client::encode;
use warren_http_client::model::{IncidentRow, IncidentsView};
use warren_service::node_name;

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::peers::Responses;
use crate::state::Api;

/// The path at which a node reports its own incidents.
pub(crate) const LOCAL: &str = "/api/local/incidents";
/// The path at which a node acknowledges one of them.
pub(crate) const LOCAL_ONE: &str = "/api/local/incidents/{id}";

fn rows(api: &Api) -> Vec<IncidentRow> {
    let row = |Incident { id, kind, queue, name, text, count, first_at, last_at }| {
        let (vhost, name) = Option::unzip(name);
        let queue = name.or_else(|| queue.map(|queue| queue.to_string()));
        let node = api.cluster.name().to_owned();
        let kind = kind.as_str().to_owned();
        IncidentRow { id, node, kind, vhost, queue, text, count, first_at, last_at }
    };
    api.cluster.incidents().list().into_iter().map(row).collect()
}

fn unanswered<T>(api: &Api, responses: &Responses<T>) -> Vec<String> {
    let catalog = api.cluster.catalog();
    responses.iter().filter(|(_, response)| response.is_err()).map(|(node, _)| node_name(&catalog, *node)).collect()
}

pub(crate) async fn local(api: Api) -> Json<Vec<IncidentRow>> {
    Json(rows(&api))
}

/// `GET /api/incidents`.
pub(crate) async fn list(user: User, api: Api) -> Json<IncidentsView> {
    let responses = api.peers.get_all(&user.authorization, LOCAL, async { rows(&api) }).await;
    let unanswered = unanswered(&api, &responses);
    let mut incidents: Vec<IncidentRow> = responses.into_values().flatten().flatten().collect();
    incidents.sort_by_key(|incident| incident.first_at);
    Json(IncidentsView { incidents, unanswered })
}

pub(crate) async fn acknowledge_local(api: Api, Path(id): Path<String>) -> Json<bool> {
    Json(api.cluster.incidents().acknowledge(&id))
}

/// `DELETE /api/incidents/{id}`.
pub(crate) async fn acknowledge(user: User, api: Api, Path(id): Path<String>) -> ApiResult<StatusCode> {
    let path = format!("{LOCAL}/{}", encode(&id));
    let here = async { api.cluster.incidents().acknowledge(&id) };
    let responses = api.peers.send_all(&user.authorization, Method::DELETE, &path, here).await;
    if responses.values().flatten().any(|found| *found) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(match unanswered(&api, &responses).join(", ") {
        nodes if nodes.is_empty() => ApiError::not_found(format!("there is no unacknowledged incident '{id}'")),
        nodes => ApiError::unavailable(format!("incident '{id}' was not found; these nodes did not answer: {nodes}")),
    })
}

//! Routes for the timeline of cluster events.

use axum::Json;
use warren_metrics::timeline::{Event, merge};

use crate::auth::User;
use crate::state::Api;

/// The path at which a node reports its own events.
pub(crate) const LOCAL: &str = "/api/local/timeline";

pub(crate) async fn local(api: Api) -> Json<Vec<Event>> {
    Json(api.metrics.timeline.events())
}

/// `GET /api/timeline`: the events of all nodes, newest first.
pub(crate) async fn show(user: User, api: Api) -> Json<Vec<Event>> {
    let responses = api.peers.get_all(&user.authorization, LOCAL, async { api.metrics.timeline.events() }).await;
    Json(merge(responses.into_values().flatten().flatten().collect()))
}

//! MQTT's sessions, subscriptions and retained messages. As with connections, users see and delete their own sessions.
//! The `monitoring` tag shows all of them, and administrators delete any.

use axum::Json;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use serde::Deserialize;
use serde_json::json;
use warren_definitions::fields::{Field, Kind, optional, required};
use warren_http_client::model::{MqttDeleted, MqttRetained, MqttSession, MqttSubscription};
use warren_mqtt_state::Owners;
use warren_service::{PeerError, node_name};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::listing::Listing;
use crate::request::Query;
use crate::state::Api;

/// The path at which a node reports the subscriptions that only its connections know.
pub(crate) const LOCAL: &str = "/api/local/mqtt-subscriptions";

/// Query parameters of the list of retained messages.
pub(crate) const LIST: &[Field] = &[optional("filter", Kind::Text, "only the topics that match this topic filter")];
/// Query parameters of a deletion.
pub(crate) const DELETE: &[Field] = &[required("filter", Kind::Text, "the topic filter")];

type Named = Path<(String, String)>;

/// The virtual host and the client ID, as far as a list's path has them.
#[derive(Deserialize)]
pub(crate) struct Scope {
    vhost: Option<String>,
    name: Option<String>,
}

impl Scope {
    /// The virtual hosts in the scope that use MQTT and that the user sees.
    fn vhosts(&self, api: &Api, user: &User) -> Vec<String> {
        let catalog = api.cluster.catalog();
        let is_listed = |name: &&str| {
            let is_selected = self.vhost.as_deref().is_none_or(|vhost| vhost == *name);
            is_selected && catalog.mqtt_state_stream(name).is_some() && user.sees(&catalog, name)
        };
        catalog.vhosts().map(|(name, _)| name).filter(is_listed).map(str::to_owned).collect()
    }
}

fn owners(user: &User, includes_others: bool) -> Owners {
    if includes_others { Owners::ALL } else { Owners::only(user.principal()) }
}

fn filter(uri: &Uri) -> ApiResult<String> {
    let filter = Query::parse(uri.query()).raw("filter").map(str::to_owned);
    filter.ok_or_else(|| ApiError::bad_request("the query parameter 'filter' is required"))
}

pub(crate) async fn sessions(user: User, api: Api, Path(scope): Path<Scope>, list: Listing) -> ApiResult {
    let mut rows = Vec::new();
    for vhost in scope.vhosts(&api, &user) {
        rows.extend(
            api.mqtt.sessions(&vhost, None, &owners(&user, user.is_monitor())).await?.iter().map(|row| json!(row)),
        );
    }
    list.answer(rows)
}

pub(crate) async fn session(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<Json<MqttSession>> {
    let found = api.mqtt.sessions(&vhost, Some(&name), &owners(&user, user.is_monitor())).await?.pop();
    found.map(Json).ok_or_else(|| ApiError::missing(format!("no MQTT session '{name}' in vhost '{vhost}'")))
}

pub(crate) async fn delete_session(user: User, api: Api, Path((vhost, name)): Named) -> ApiResult<StatusCode> {
    api.mqtt.delete_session(&vhost, &name, &owners(&user, user.is_administrator())).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn direct(api: &Api, user: &User, scope: &Scope) -> Vec<MqttSubscription> {
    let owners = owners(user, user.is_monitor());
    let of_vhost = |vhost: String| api.mqtt.direct_subscriptions(&vhost, scope.name.as_deref(), &owners);
    scope.vhosts(api, user).into_iter().flat_map(of_vhost).collect()
}

pub(crate) async fn local(user: User, api: Api, uri: Uri) -> Json<Vec<MqttSubscription>> {
    let query = Query::parse(uri.query());
    let [vhost, name] = ["vhost", "name"].map(|key| query.raw(key).map(str::to_owned));
    Json(direct(&api, &user, &Scope { vhost, name }))
}

pub(crate) async fn subscriptions(user: User, api: Api, Path(scope): Path<Scope>, list: Listing) -> ApiResult {
    let vhosts = scope.vhosts(&api, &user);
    let mut rows = Vec::new();
    // This includes clusters with nodes of earlier releases, which lack the route.
    if vhosts.is_empty() {
        return list.answer(Vec::new());
    }
    for vhost in vhosts {
        rows.extend(
            api.mqtt.queued_subscriptions(&vhost, scope.name.as_deref(), &owners(&user, user.is_monitor())).await?,
        );
    }
    let fields = [("vhost", &scope.vhost), ("name", &scope.name)];
    let fields = fields.into_iter().filter_map(|(key, value)| Some((key, value.as_deref()?)));
    let path = format!("{LOCAL}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish());
    for (node, response) in api.peers.get_all(&user.authorization, &path, async { direct(&api, &user, &scope) }).await {
        match response {
            Ok(direct) => rows.extend(direct),
            Err(PeerError::Down) => {}
            Err(error) => {
                let node = node_name(&api.cluster.catalog(), node);
                return Err(ApiError::unavailable(format!(
                    "cannot list MQTT subscriptions: {node} {error}; try again"
                )));
            }
        }
    }
    rows.sort_unstable_by(|a, b| (&a.vhost, &a.client_id, &a.name).cmp(&(&b.vhost, &b.client_id, &b.name)));
    list.answer(rows.iter().map(|row| json!(row)).collect())
}

pub(crate) async fn delete_subscription(
    user: User,
    api: Api,
    Path((vhost, name)): Named,
    uri: Uri,
) -> ApiResult<StatusCode> {
    let owners = owners(&user, user.is_administrator());
    api.mqtt.delete_subscription(&user.access(&vhost), (&name, &filter(&uri)?), &owners).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn retained(user: User, api: Api, Path(scope): Path<Scope>, uri: Uri, list: Listing) -> ApiResult {
    let query = Query::parse(uri.query());
    let mut rows = Vec::new();
    for vhost in scope.vhosts(&api, &user) {
        rows.extend(api.mqtt.retained(&user.access(&vhost), query.text("filter")).await?.iter().map(|row| json!(row)));
    }
    list.answer(rows)
}

pub(crate) async fn message(user: User, api: Api, Path((vhost, topic)): Named) -> ApiResult<Json<MqttRetained>> {
    Ok(Json(api.mqtt.retained_message(&user.access(&vhost), &topic).await?))
}

pub(crate) async fn delete_retained(
    user: User,
    api: Api,
    Path(vhost): Path<String>,
    uri: Uri,
) -> ApiResult<Json<MqttDeleted>> {
    Ok(Json(MqttDeleted { deleted: api.mqtt.delete_retained(&user.access(&vhost), &filter(&uri)?).await? }))
}

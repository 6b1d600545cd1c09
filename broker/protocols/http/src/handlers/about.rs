//! Information about the broker itself, and legacy checks that tools still use.

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::IntoResponse;
use serde_json::{Value, json};
use warren_amqp::ShortStr;
use warren_broker::auth::hashes;
use warren_broker::operations::Published;
use warren_catalog::DeprecatedFeature;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Disposition, Publish};
use warren_definitions::fields::{Body, Field, Kind, required};

use crate::auth::access::log_in_to_page;
use crate::auth::authentication::log_in;
use crate::auth::{User, sessions};
use crate::error::{ApiError, ApiResult};
use crate::handlers::queues::change;
use crate::handlers::{messages, nodes};
use crate::listing::Listing;
use crate::request::Query;
use crate::state::Api;

/// Fields of the management page's login form.
pub(crate) const LOGIN: &[Field] =
    &[required("username", Kind::Text, "who"), required("password", Kind::Text, "its password")];

/// RabbitMQ's feature flags, which its tools look up by name. All of them are always enabled.
const FEATURES: [(&str, &str); 31] = [
    ("classic_mirrored_queue_version", "Support setting version for classic mirrored queues"),
    ("classic_queue_type_delivery_support", "Bug fix for classic queue deliveries using mixed versions"),
    ("delete_ra_cluster_mqtt_node", "MQTT needs no Raft cluster of its own"),
    ("detailed_queues_endpoint", "Add a detailed queues HTTP API endpoint"),
    ("direct_exchange_routing_v2", "Faster routing by direct exchanges"),
    ("drop_unroutable_metric", "Count unroutable publishes to be dropped in stats"),
    ("empty_basic_get_metric", "Count AMQP `basic.get` on empty queues in stats"),
    ("feature_flags_v2", "Feature flags subsystem V2"),
    ("implicit_default_bindings", "Default bindings are now implicit, instead of being stored in the database"),
    ("khepri_db", "Metadata is replicated with Raft"),
    ("listener_records_in_ets", "Store listener records in ETS instead of Mnesia"),
    ("maintenance_mode_status", "Maintenance mode status"),
    ("message_containers", "Message containers"),
    ("message_containers_deaths_v2", "Ordered history of dead-lettering"),
    ("mqtt_v5", "MQTT 5.0"),
    ("quorum_queue", "Support queues of type `quorum`"),
    ("quorum_queue_non_voters", "Support for quorum queue members that do not vote"),
    ("rabbit_exchange_type_local_random", "Exchanges of type `x-local-random`"),
    ("rabbit_mqtt_qos0_queue", "MQTT subscriptions with QoS 0 need no stored queue"),
    ("rabbitmq_4.0.0", "The protocol features of RabbitMQ 4.0"),
    ("rabbitmq_4.1.0", "The protocol features of RabbitMQ 4.1"),
    ("rabbitmq_4.2.0", "The protocol features of RabbitMQ 4.2"),
    ("restart_streams", "Support for restarting streams with optional preferred next leader argument"),
    ("stream_filtering", "Support for stream filtering"),
    ("stream_queue", "Support queues of type `stream`"),
    ("stream_sac_coordinator_unblock_group", "Bug fix to unblock a group of consumers in a super stream partition"),
    ("stream_single_active_consumer", "Single active consumer for streams"),
    ("stream_update_config_command", "A new internal command that is used to update streams"),
    ("tracking_records_in_ets", "Store tracking records in ETS instead of Mnesia"),
    ("user_limits", "Configure connection and channel limits for a user"),
    ("virtual_host_metadata", "Virtual host metadata (description, tags, etc)"),
];

pub(crate) async fn features(list: Listing) -> ApiResult {
    let row = |(name, says): (&str, &str)| {
        json!({
            "name": name, "state": "enabled", "desc": says, "doc_url": "", "provided_by": "rabbit", "stability": "stable",
        })
    };
    list.answer(FEATURES.into_iter().map(row).collect())
}

pub(crate) async fn enable_feature(Path(name): Path<String>) -> ApiResult<StatusCode> {
    match name == "all" || FEATURES.iter().any(|(known, _)| *known == name) {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(ApiError::bad_request("unsupported")),
    }
}

/// An empty list: Warren deprecates no feature of RabbitMQ, and the management page has no
/// extensions.
pub(crate) async fn nothing() -> Json<Vec<Value>> {
    Json(Vec::new())
}

/// Warren deprecates no feature itself, so only the denied ones are listed.
pub(crate) async fn denied_features(api: Api) -> Json<Vec<Value>> {
    let catalog = api.cluster.catalog();
    let row = |feature: DeprecatedFeature| {
        json!({
            "name": feature.name(), "deprecation_phase": "permitted_by_default", "state": "denied", "desc": "", "doc_url": "",
            "provided_by": "rabbit",
        })
    };
    Json(DeprecatedFeature::ALL.into_iter().filter(|feature| catalog.denies(*feature)).map(row).collect())
}

/// Tells the management page to log in with a password, not with OAuth.
pub(crate) async fn auth() -> Json<Value> {
    Json(json!({"enable_uaa": false, "oauth_enabled": false, "uaa_client_id": "", "uaa_location": ""}))
}

/// Checks a login. The management page gets a session; for others each request brings its own login.
pub(crate) async fn login(api: Api, parts: Parts, form: Bytes) -> ApiResult {
    let form = Query::parse(std::str::from_utf8(&form).ok());
    let user = form.text("username").unwrap_or_default();
    let password = form.text("password").unwrap_or_default();
    if sessions::is_page(&parts.headers) {
        let identity = log_in_to_page(&parts, &api, user, password.to_owned()).await?;
        return sessions::begin(&api, &parts.headers, &identity, password).await;
    }
    log_in(&parts, &api, user, password.to_owned()).await?;
    Ok(Json("ok").into_response())
}

pub(crate) async fn version(api: Api) -> Json<String> {
    Json(api.cluster.rabbitmq_version().to_owned())
}

pub(crate) async fn hash_password(api: Api, Path(password): Path<String>) -> ApiResult<Json<Value>> {
    let for_scram = warren_broker::auth::scram::is_enabled(&*api.cluster);
    let own = warren_broker::auth::passwords::hash(password, for_scram)
        .await
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    Ok(Json(json!({"ok": hashes::show(&own).0})))
}

/// Always empty, because logins are not counted. Refused ones are in the log.
pub(crate) async fn attempts(api: Api, Path(node): Path<String>) -> ApiResult<Json<Vec<Value>>> {
    known(&api, &node)?;
    Ok(Json(Vec::new()))
}

pub(crate) async fn forget_attempts(api: Api, Path(node): Path<String>) -> ApiResult<StatusCode> {
    known(&api, &node)?;
    Ok(StatusCode::NO_CONTENT)
}

fn known(api: &Api, node: &str) -> ApiResult<()> {
    match nodes::find(&api.cluster.catalog(), node) {
        Some(_) => Ok(()),
        None => Err(ApiError::missing(format!("no node '{node}' in the cluster"))),
    }
}

/// Resets all rates.
pub(crate) async fn reset(api: Api) -> StatusCode {
    api.rates.clear();
    StatusCode::NO_CONTENT
}

/// The queue that the old check publishes to and fetches from. It is not deleted afterwards.
const ALIVE: &str = "aliveness-test";

/// Publishes a message to a queue and fetches it again.
pub(crate) async fn aliveness(user: User, api: Api, Path(vhost): Path<String>) -> ApiResult {
    let durable = {
        let catalog = api.cluster.catalog();
        let existing = catalog.queue_named(&vhost, ALIVE).map(|(_, queue)| queue.durable);
        existing.unwrap_or_else(|_| catalog.denies(DeprecatedFeature::TransientNonexclQueues))
    };
    let body = Body::of([("durable".to_owned(), Value::Bool(durable))].into_iter().collect(), &[])?;
    change::make(&api, &user, &vhost, ALIVE, &body).await?;
    user.resolve(|| messages::queue(&api, &user, &vhost, ALIVE)).await?;
    let message = Publish {
        routing_key: ShortStr::from_static(ALIVE),
        properties: warren_amqp::PropertiesBuilder::default().encode(),
        body: Bytes::from_static(b"test_message"),
        mandatory: true,
        ..Publish::default()
    };
    let is_confirmed = messages::send(&api, &user, &vhost, message).await? == Published::Confirmed;
    let mut channel = messages::channel(&api, &user, &vhost);
    let is_readable = match channel.get(ALIVE).await {
        Ok(_) => true,
        Err(ChannelError::QueueDeleted(_)) => false,
        Err(error) => return Err(error.into()),
    };
    channel.settle_all(Disposition::Ack).await?;
    Ok(match is_confirmed && is_readable {
        true => Json(json!({"status": "ok"})).into_response(),
        false => {
            let reason = json!({"status": "failed", "reason": "the test message could not be published and consumed"});
            (StatusCode::SERVICE_UNAVAILABLE, Json(reason)).into_response()
        }
    })
}

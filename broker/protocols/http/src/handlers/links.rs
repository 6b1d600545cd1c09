//! Shovels and federation, cluster-wide. Every node reports the links that it runs at [`LOCAL`];
//! the node that handles a request merges these reports.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::body::Bytes;
use axum::extract::Path;
use axum::http::{Method, StatusCode};
use serde_json::Value;
use warren_amqp::uri::Uri;
use warren_http_client::model::LinkRow;
use warren_links::{From, Kind, LinkKey, LinkPlan, SHOVEL, Snapshot, To};

use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::handlers::health::date;
use crate::handlers::ids;
use crate::handlers::parameters;
use crate::listing::Listing;
use crate::peers;
use crate::peers::Responses;
use crate::request::Query;
use crate::state::Api;

/// The path at which a node reports the links that it runs.
pub(crate) const LOCAL: &str = peers::LINKS;

pub(crate) async fn local(user: User, api: Api) -> Json<Vec<LinkRow>> {
    let mut rows = run_here(&api);
    let catalog = api.cluster.catalog();
    rows.retain(|row| user.sees(&catalog, &row.vhost));
    Json(rows)
}

fn run_here(api: &Api) -> Vec<LinkRow> {
    api.links.all().iter().map(|(plan, state)| link(api.cluster.name(), plan, state)).collect()
}

fn link(node: &str, plan: &LinkPlan, state: &Snapshot) -> LinkRow {
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let key = &plan.key;
    LinkRow {
        kind: key.kind.name().to_owned(),
        name: key.name.clone(),
        vhost: key.vhost.clone(),
        upstream: Some(key.upstream.clone()).filter(|upstream| !upstream.is_empty()),
        origin: plan.origin.name().to_owned(),
        owner: plan.authority.principal().user().map(str::to_owned),
        node: node.to_owned(),
        state: state.condition.word().to_owned(),
        why: match &state.condition {
            warren_links::Condition::Blocked(reason) => reason.clone(),
            _ => String::new(),
        },
        since: seconds(state.since),
        ends: ends(plan).into_iter().chain(state.buffer.clone().map(|name| ("src_queue".to_owned(), name))).collect(),
        moved: state.moved,
        bytes: state.bytes,
        rate: state.rate,
        lag: state.lag,
        unconfirmed: state.unconfirmed,
        refused: state.refused,
        unroutable: plan.counts_unroutable().then(|| state.unroutable.to_string()),
        failures: state.failures,
        last_error: state.last_error.as_ref().map(|(error, _)| error.clone()),
        last_error_at: state.last_error.as_ref().map(|(_, at)| seconds(*at)),
    }
}

/// The source and the target of a link, with the names of RabbitMQ's shovel status.
fn ends(plan: &LinkPlan) -> BTreeMap<String, String> {
    let mut ends = BTreeMap::new();
    let mut insert = |key: &str, value: &str| ends.insert(key.to_owned(), value.to_owned());
    // URIs are written without their passwords.
    let joined = |uris: &[Uri]| uris.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    insert("src_uri", &joined(&plan.source.uris));
    insert("dest_uri", &joined(&plan.target.uris));
    match (&plan.source.address, &plan.source.from) {
        (Some(address), _) => drop(insert("src_address", address)),
        (None, From::Queue(queue)) => drop(insert("src_queue", &queue.name)),
        (None, From::Exchange { name, key }) => {
            insert("src_exchange", name);
            insert("src_exchange_key", key);
        }
        (None, From::Federated(warren_links::Federated { exchange, queue, .. })) => {
            insert("src_exchange", exchange);
            insert("src_queue", &queue.name);
        }
    }
    match (&plan.target.address, &plan.target.to) {
        (Some(address), _) => drop(insert("dest_address", address)),
        (None, To::Queue(queue)) => drop(insert("dest_queue", &queue.name)),
        (None, To::Exchange { name, key }) => {
            name.as_ref().map(|name| insert("dest_exchange", name));
            key.as_ref().map(|key| insert("dest_exchange_key", key));
        }
    }
    ends
}

/// A link with Warren's own fields and RabbitMQ's.
fn to_json(row: &LinkRow) -> Value {
    // Text and numbers can always be written as JSON.
    let mut json = serde_json::to_value(row).unwrap_or_default();
    let end = |key: &str| row.ends.get(key).map_or(Value::Null, |text| text.as_str().into());
    json["timestamp"] = date(row.since).into();
    if row.kind == Kind::Shovel.name() {
        for (protocol, address) in [("src_protocol", "src_address"), ("dest_protocol", "dest_address")] {
            json[protocol] = if row.ends.contains_key(address) { "amqp10" } else { "amqp091" }.into();
        }
        return json;
    }
    let what = if row.kind == Kind::ExchangeFederation.name() { "exchange" } else { "queue" };
    json["type"] = what.into();
    json[what] = row.name.as_str().into();
    json[format!("upstream_{what}")] = end(&format!("src_{what}"));
    json["uri"] = end("src_uri");
    json["status"] = rabbitmq_status(&row.state).into();
    if let Some(error) = &row.last_error {
        json["error"] = error.as_str().into();
    }
    json["id"] = id_of(row).into();
    json
}

/// Maps the state of a federation link to RabbitMQ's fewer states.
fn rabbitmq_status(state: &str) -> &'static str {
    match state {
        "running" | "idle" | "blocked" => "running",
        // The link has failed and waits to reconnect.
        "waiting" => "error",
        _ => "starting",
    }
}

/// RabbitMQ's short name for a link of federation.
fn id_of(row: &LinkRow) -> String {
    let id = [&row.vhost, &row.name, row.upstream.as_ref().unwrap_or(&row.kind)];
    let id = ids::hash(id.into_iter().flat_map(|text| text.bytes().chain([0])));
    format!("{id:08x}")
}

/// The links of these kinds in one virtual host, or in all that the user may see.
async fn some(api: &Api, user: &User, vhost: Option<&str>, is_wanted: fn(&str) -> bool) -> ApiResult<Vec<Value>> {
    let rows = everywhere(api, &user.authorization, is_wanted).await;
    let catalog = api.cluster.catalog();
    let seen =
        rows.iter().filter(|row| vhost.is_none_or(|vhost| vhost == row.vhost) && user.sees(&catalog, &row.vhost));
    Ok(seen.map(to_json).collect())
}

fn is_shovel(kind: &str) -> bool {
    kind == Kind::Shovel.name()
}

/// Whether it is a shovel or a link of federation, not one between sites.
pub(crate) fn is_for_others(kind: &str) -> bool {
    is_shovel(kind) || is_federation(kind)
}

fn is_federation(kind: &str) -> bool {
    kind == Kind::ExchangeFederation.name() || kind == Kind::QueueFederation.name()
}

pub(crate) async fn shovels(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, None, is_shovel).await?)
}

pub(crate) async fn shovels_of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, Some(&vhost), is_shovel).await?)
}

/// Returns a list with one row, as RabbitMQ does.
pub(crate) async fn shovel(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    list: Listing,
) -> ApiResult {
    let mut rows = some(&api, &user, Some(&vhost), is_shovel).await?;
    rows.retain(|row| row["name"] == name.as_str());
    if rows.is_empty() {
        return Err(ApiError::missing(format!("no running shovel '{name}' in vhost '{vhost}'")));
    }
    list.answer(rows)
}

pub(crate) async fn federation(user: User, api: Api, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, None, is_federation).await?)
}

pub(crate) async fn federation_of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    list.answer(some(&api, &user, Some(&vhost), is_federation).await?)
}

fn is_down(row: &Value) -> bool {
    row["status"] != "running"
}

async fn down(api: &Api, user: &User, vhost: Option<&str>, list: &Listing) -> ApiResult {
    let mut rows = some(api, user, vhost, is_federation).await?;
    rows.retain(is_down);
    list.answer(rows)
}

pub(crate) async fn federation_down(user: User, api: Api, list: Listing) -> ApiResult {
    down(&api, &user, None, &list).await
}

pub(crate) async fn federation_down_of_vhost(
    user: User,
    api: Api,
    Path(vhost): Path<String>,
    list: Listing,
) -> ApiResult {
    down(&api, &user, Some(&vhost), &list).await
}

pub(crate) async fn everywhere(api: &Api, authorization: &str, wanted: impl Fn(&str) -> bool) -> Vec<LinkRow> {
    let responses: Responses<Vec<LinkRow>> = api.peers.get_all(authorization, LOCAL, async { run_here(api) }).await;
    let mut rows: Vec<LinkRow> = responses.into_values().filter_map(Result::ok).flatten().collect();
    rows.retain(|row| wanted(&row.kind));
    rows.sort_by(|a, b| (&a.vhost, &a.name, &a.upstream).cmp(&(&b.vhost, &b.name, &b.upstream)));
    rows
}

/// RabbitMQ's request to create a shovel, which is a runtime parameter.
pub(crate) async fn put_shovel(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult<StatusCode> {
    parameters::set(user, api, Path((SHOVEL.to_owned(), vhost, name)), bytes).await
}

pub(crate) async fn delete_shovel(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
) -> ApiResult<StatusCode> {
    parameters::clear(user, api, Path((SHOVEL.to_owned(), vhost, name))).await
}

/// Restarts a link if it runs on this node: it reconnects.
pub(crate) async fn restart_here(api: Api, uri: axum::http::Uri) -> Json<bool> {
    let query = Query::parse(uri.query());
    let text = |name: &str| query.raw(name).unwrap_or_default().to_owned();
    let kinds = [Kind::Shovel, Kind::ExchangeFederation, Kind::QueueFederation];
    let Some(kind) = kinds.into_iter().find(|kind| kind.name() == text("kind")) else { return Json(false) };
    let key = LinkKey { kind, vhost: text("vhost"), name: text("name"), upstream: text("upstream") };
    Json(api.links.restart(&key))
}

/// Restarts a link at the node that runs it.
async fn restart(api: &Api, user: &User, key: &LinkKey) -> ApiResult<StatusCode> {
    let pairs = [("kind", key.kind.name()), ("vhost", &key.vhost), ("name", &key.name), ("upstream", &key.upstream)];
    let path = form_urlencoded::Serializer::new(format!("{LOCAL}?")).extend_pairs(pairs).finish();
    let here = async { api.links.restart(key) };
    let responses = api.peers.send_all(&user.authorization, Method::DELETE, &path, here).await;
    match responses.into_values().any(|restarted| restarted == Ok(true)) {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(ApiError::missing(format!("the {key} is not running on any node"))),
    }
}

pub(crate) async fn restart_shovel(
    user: User,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
) -> ApiResult<StatusCode> {
    restart(&api, &user, &LinkKey { kind: Kind::Shovel, vhost, name, upstream: String::new() }).await
}

/// The link's `id` identifies it, so its node does not matter.
pub(crate) async fn restart_federation(
    user: User,
    api: Api,
    Path((vhost, id, _)): Path<(String, String, String)>,
) -> ApiResult<StatusCode> {
    let rows = everywhere(&api, &user.authorization, is_federation).await;
    let row = rows.into_iter().find(|row| row.vhost == vhost && id_of(row) == id);
    let row = row.ok_or_else(|| ApiError::missing(format!("no running link '{id}' in vhost '{vhost}'")))?;
    let is_exchange = row.kind == Kind::ExchangeFederation.name();
    let kind = if is_exchange { Kind::ExchangeFederation } else { Kind::QueueFederation };
    let key = LinkKey { kind, vhost, name: row.name, upstream: row.upstream.unwrap_or_default() };
    restart(&api, &user, &key).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_links::Condition;

    use super::*;

    #[test]
    fn a_federation_link_that_waits_to_reconnect_is_down() -> Result<(), serde_json::Error> {
        for (condition, expected) in [
            (Condition::Waiting, true),
            (Condition::Starting, true),
            (Condition::Terminated, true),
            (Condition::Running, false),
            (Condition::Idle, false),
            (Condition::Blocked(String::new()), false),
        ] {
            let row: LinkRow = serde_json::from_value(json!({
                "kind": Kind::QueueFederation.name(), "name": "q", "vhost": "/", "type": "static", "node": "a",
                "state": condition.word(), "why": "", "since": 0, "moved": 0, "bytes": 0, "rate": 0.0,
                "unconfirmed": 0, "refused": 0, "failures": 1,
            }))?;
            assert_eq!(is_down(&to_json(&row)), expected, "{condition:?}");
        }
        Ok(())
    }
}

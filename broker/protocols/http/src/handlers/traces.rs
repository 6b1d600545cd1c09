//! Finds out where a message has been: collects what all nodes recorded about messages with one
//! `message-id`, in queues whose policy traces them. Queue leaders know connections by node and
//! number only, so their names are requested from these nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use axum::Json;
use axum::extract::Path;
use axum::http::Uri;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use warren_broker::monitoring::traces::TraceRecord;
use warren_catalog::State;
use warren_replication::message::SettleReason;
use warren_shard::step::TraceEvent;
use warren_types::NodeId;

use crate::auth::User;
use crate::error::ApiResult;
use crate::request::Query;
use crate::state::Api;

/// The path at which a node reports what it recorded.
pub(crate) const LOCAL: &str = "/api/local/traces";
/// The path at which a node reports names and users of its connections.
pub(crate) const NAMES: &str = "/api/local/connection-names";

/// A recorded event, and the connection that it is about.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Milliseconds since 1970, by the clock of the queue's leader.
    at: u64,
    said: Map<String, Value>,
    connection: Option<(NodeId, u64)>,
}

/// This node's trace events for a message in a virtual host.
pub(crate) async fn local(user: User, api: Api, uri: Uri) -> Json<Vec<Row>> {
    let query = Query::parse(uri.query());
    let vhost = query.text("vhost").unwrap_or_default();
    let id = query.text("id").unwrap_or_default();
    Json(if user.sees(&api.cluster.catalog(), vhost) { noted(&api, vhost, id) } else { Vec::new() })
}

fn noted(api: &Api, vhost: &str, id: &str) -> Vec<Row> {
    let notes = api.queues.traces(id.as_bytes());
    let catalog = api.cluster.catalog();
    notes.iter().filter_map(|noted| row(&catalog, api.cluster.name(), vhost, noted)).collect()
}

fn row(catalog: &State, leader: &str, vhost: &str, noted: &TraceRecord) -> Option<Row> {
    let queue = catalog.queue(noted.queue).filter(|queue| queue.vhost == vhost)?;
    let name = |node: NodeId| catalog.node(node).map_or_else(String::new, |node| node.name.clone());
    let mut connection = None;
    let (event, more) = match &noted.trace.event {
        TraceEvent::Received(from) => {
            connection = Some((from.process.node, from.connection));
            ("received", json!({"channel": from.channel, "node": name(from.process.node)}))
        }
        TraceEvent::Kept(assignment) => {
            let nodes: Vec<String> = assignment.isr.iter().map(|member| name(member.node)).collect();
            ("kept", json!({ "nodes": nodes }))
        }
        TraceEvent::Delivered { to, redelivered } => {
            connection = Some((to.process.node, to.connection));
            let node = name(to.process.node);
            ("delivered", json!({"channel": to.channel, "node": node, "redelivered": redelivered}))
        }
        TraceEvent::Returned => ("returned", json!({})),
        TraceEvent::Leaves(reason) => (left(*reason), json!({})),
        TraceEvent::MovesOn(reason) => ("moves on", json!({"reason": reason.as_str()})),
    };
    let mut said = Map::from_iter([
        ("event".to_owned(), event.into()),
        ("queue".to_owned(), queue.name.as_str().into()),
        ("leader".to_owned(), leader.into()),
    ]);
    if let Value::Object(more) = more {
        said.extend(more);
    }
    let at = noted.at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    Some(Row { at: u64::try_from(at).unwrap_or(u64::MAX), said, connection })
}

/// How a message left its queue.
fn left(reason: SettleReason) -> &'static str {
    match reason {
        SettleReason::Acked => "acknowledged",
        SettleReason::Rejected => "rejected",
        SettleReason::Expired => "expired",
        SettleReason::Dropped => "dropped",
        SettleReason::Purged => "purged",
        SettleReason::DeadLettered => "moved on",
    }
}

/// A connection's number, name and user.
type Name = (u64, String, String);

/// Names and users of connections of this node, by their numbers.
pub(crate) async fn names(user: User, api: Api, uri: Uri) -> Json<Vec<Name>> {
    let query = Query::parse(uri.query());
    let numbers = query.text("numbers").unwrap_or_default().split(',').filter_map(|number| number.parse().ok());
    Json(named(&api, &user, numbers))
}

/// As in lists of connections, only monitoring users see those of other users.
fn named(api: &Api, user: &User, numbers: impl Iterator<Item = u64>) -> Vec<Name> {
    let name = |number| api.clients.registry().name_and_user(number).map(|(name, user)| (number, name, user));
    numbers.filter_map(name).filter(|(_, _, of)| user.is_monitor() || *of == user.name).collect()
}

/// All recorded events of a message, sorted by time.
pub(crate) async fn of_message(
    user: User,
    api: Api,
    Path((vhost, id)): Path<(String, String)>,
) -> ApiResult<Json<Value>> {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs([("vhost", &vhost), ("id", &id)]).finish();
    let here = async { noted(&api, &vhost, &id) };
    let responses = api.peers.get_all(&user.authorization, &format!("{LOCAL}?{query}"), here).await;
    let mut rows = Vec::new();
    let mut silent = Vec::new();
    for (node, responses) in responses {
        match responses {
            Ok(responses) => rows.extend(responses),
            Err(why) => {
                let catalog = api.cluster.catalog();
                let name = catalog.node(node).map_or("", |node| node.name.as_str());
                silent.push(format!("{name} {why}"));
            }
        }
    }
    rows.sort_by_key(|row| row.at);
    let names = names_of(&api, &user, &rows).await;
    let shown = rows.into_iter().map(|Row { at, mut said, connection }| {
        said.insert("at".to_owned(), at.into());
        if let Some((name, user)) = connection.and_then(|connection| names.get(&connection)) {
            said.insert("connection".to_owned(), name.as_str().into());
            said.insert("user".to_owned(), user.as_str().into());
        }
        Value::Object(said)
    });
    let is_traced = {
        let catalog = api.cluster.catalog();
        catalog.queues().any(|(_, queue)| queue.vhost == vhost && catalog.policies().traces(queue))
    };
    Ok(Json(json!({
        "message_id": id, "vhost": vhost, "events": shown.collect::<Vec<_>>(), "silent": silent, "traced": is_traced,
    })))
}

/// Names and users of the connections in these rows, as far as their nodes know them.
async fn names_of(api: &Api, user: &User, rows: &[Row]) -> BTreeMap<(NodeId, u64), (String, String)> {
    let mut numbers: BTreeMap<NodeId, BTreeSet<u64>> = BTreeMap::new();
    for (node, number) in rows.iter().filter_map(|row| row.connection) {
        numbers.entry(node).or_default().insert(number);
    }
    let mine = numbers.get(&api.cluster.process().node).cloned().unwrap_or_default();
    let path = |numbers: BTreeSet<u64>| {
        let numbers: Vec<String> = numbers.iter().map(u64::to_string).collect();
        format!("{NAMES}?numbers={}", numbers.join(","))
    };
    let paths = numbers.into_iter().map(|(node, numbers)| (node, path(numbers))).collect();
    let responses = api.peers.get_each(&user.authorization, paths, async { named(api, user, mine.into_iter()) }).await;
    let all = responses
        .into_iter()
        .flat_map(|(node, responses)| responses.unwrap_or_default().into_iter().map(move |name| (node, name)));
    all.map(|(node, (number, name, user))| ((node, number), (name, user))).collect()
}

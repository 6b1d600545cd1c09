//! Connections, channels and consumers, cluster-wide. Each node collects reports from its own
//! connections, which count for themselves.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

use axum::Json;
use axum::extract::Path;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Map, Value, json};
use warren_broker::catalog::arguments::from_wire;
use warren_catalog::{Queue, State, Value as Argument};
use warren_client_layer::report::{ChannelReport, ConnectionInfo, ConnectionReport, ConsumerReport};
use warren_definitions::arguments::to_json;
use warren_definitions::fields;
use warren_definitions::fields::{Field, optional};
use warren_metrics::node_metrics::message_counts;
use warren_types::QueueId;

use crate::auth::User;
use crate::error::{ApiError, ApiResult, refusal};
use crate::handlers::queues::reports;
use crate::handlers::sessions;
use crate::handlers::stats::counted;
use crate::handlers::stream_clients::{consumer_rows, publisher_rows};
use crate::listing::{Listing, Part};
use crate::request::Query;
use crate::state::Api;

/// The path at which a node reports its clients.
pub(crate) const LOCAL: &str = "/api/local/clients";

/// How long leaders may take to name their active consumers. Another node may be waiting for this one.
const LEADERS: Duration = Duration::from_secs(1);

/// The kind of objects in a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Connections,
    Channels,
    Consumers,
    Sessions,
    StreamConnections,
    StreamPublishers,
    StreamConsumers,
}

/// The names of the kinds in requests to other nodes.
const KINDS: [(Kind, &str); 7] = [
    (Kind::Connections, "connections"),
    (Kind::Channels, "channels"),
    (Kind::Consumers, "consumers"),
    (Kind::Sessions, "sessions"),
    (Kind::StreamConnections, "stream-connections"),
    (Kind::StreamPublishers, "stream-publishers"),
    (Kind::StreamConsumers, "stream-consumers"),
];

/// Which clients are listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Of {
    All,
    Vhost(String),
    User(String),
    /// The connection with this name.
    Connection(String),
    /// The channel with this name, with its consumers.
    Channel(String),
    /// Those that consume from this queue.
    Queue(QueueId),
}

/// A list of connections, channels or consumers, of which each node has a part. Asking for no more
/// than is shown keeps it fast with thousands of clients.
#[derive(Clone, Debug)]
struct Selection {
    kind: Kind,
    of: Of,
    list: Listing,
}

impl Selection {
    fn new(kind: Kind, of: Of, list: &Listing) -> Self {
        let mut list = list.clone();
        // The same order at every node.
        let usual = match kind {
            Kind::Consumers => "channel_details.name",
            Kind::StreamPublishers | Kind::StreamConsumers => "connection_details.name",
            Kind::Sessions => "channel_number",
            _ => "name",
        };
        list.sort.get_or_insert_with(|| usual.to_owned());
        Self { kind, of, list }
    }

    /// The path at which other nodes report their part.
    fn path(&self) -> String {
        let kind = KINDS.iter().find(|(kind, _)| *kind == self.kind).map_or("", |(_, name)| name);
        let (of, whose) = match &self.of {
            Of::All => ("all", String::new()),
            Of::Vhost(vhost) => ("vhost", vhost.clone()),
            Of::User(user) => ("user", user.clone()),
            Of::Connection(name) => ("connection", name.clone()),
            Of::Channel(name) => ("channel", name.clone()),
            Of::Queue(queue) => ("queue", queue.0.to_string()),
        };
        let mut query = form_urlencoded::Serializer::new(format!("{LOCAL}?"));
        query.append_pair("kind", kind).append_pair("of", of).append_pair("whose", &whose);
        self.list.write_query(&mut query);
        query.finish()
    }

    /// Reads the query of [`Selection::path`].
    fn read(query: &Query) -> ApiResult<Self> {
        let unknown = || ApiError::bad_request("invalid query for an internal route");
        let (kind, _) = KINDS.into_iter().find(|(_, name)| query.text("kind") == Some(name)).ok_or_else(unknown)?;
        let whose = || query.raw("whose").unwrap_or_default().to_owned();
        let of = match query.text("of") {
            Some("all") => Of::All,
            Some("vhost") => Of::Vhost(whose()),
            Some("user") => Of::User(whose()),
            Some("connection") => Of::Connection(whose()),
            Some("channel") => Of::Channel(whose()),
            Some("queue") => Of::Queue(QueueId(whose().parse().map_err(|_| unknown())?)),
            _ => return Err(unknown()),
        };
        Ok(Self { kind, of, list: Listing::of(query)? })
    }

    /// Whether anything of this connection may be listed.
    fn is_for(&self, client: &ConnectionInfo) -> bool {
        match &self.of {
            Of::All | Of::Queue(_) => true,
            Of::Vhost(vhost) => client.vhost == *vhost,
            Of::User(user) => client.user == *user,
            Of::Connection(name) => client.name == *name,
            Of::Channel(name) => name.strip_prefix(&client.name).is_some_and(|rest| rest.starts_with(" (")),
        }
    }

    /// Whether this consumer may be listed.
    fn consumes(&self, report: &ConsumerReport) -> bool {
        !matches!(self.of, Of::Queue(queue) if queue != report.queue)
    }
}

/// The part of a list that this node has, as far as the user may see it.
pub(crate) async fn local(user: User, api: Api, uri: Uri) -> ApiResult<Json<Part>> {
    let wanted = Selection::read(&Query::parse(uri.query()))?;
    Ok(Json(run_here(&api, &user, &wanted).await))
}

async fn run_here(api: &Api, user: &User, wanted: &Selection) -> Part {
    let may_see = |client: &ConnectionInfo| user.is_monitor() || client.user == user.name;
    let reports = api.clients.registry().reports(&|client| may_see(client) && wanted.is_for(client));
    let mut reports = reports.await;
    match wanted.kind {
        Kind::StreamPublishers => {
            return wanted.list.part(reports.iter().flat_map(|it| publisher_rows(api, it)).collect());
        }
        Kind::StreamConsumers => return wanted.list.part(consumer_rows(api, &reports).await),
        Kind::Sessions => {
            return wanted
                .list
                .part(reports.iter().flat_map(|it| it.sessions.iter().flatten()).map(sessions::row).collect());
        }
        Kind::StreamConnections => reports.retain(|report| report.streams.is_some()),
        Kind::Connections | Kind::Channels | Kind::Consumers => {}
    }
    let active = active(api, user, wanted, &reports).await;
    let now = Instant::now();
    let rows = {
        let catalog = api.cluster.catalog();
        let rows = reports.iter().flat_map(|report| rows(api, &catalog, report, wanted, &active, now));
        rows.map(Value::Object).collect()
    };
    wanted.list.part(rows)
}

/// Queues with a single active consumer, and its number if it is on this node.
type Active = BTreeMap<QueueId, Option<u64>>;

/// Asks the leaders which of the wanted consumers are the single active ones.
async fn active(api: &Api, user: &User, wanted: &Selection, reports: &[ConnectionReport]) -> Active {
    if wanted.kind != Kind::Consumers && !matches!(wanted.of, Of::Channel(_)) {
        return Active::new();
    }
    let mut active: Active = {
        let catalog = api.cluster.catalog();
        let is_single = |queue: &Queue| queue.arguments.get("x-single-active-consumer") == Some(&Argument::Bool(true));
        let consumers = reports.iter().flat_map(|report| &report.channels).flat_map(|channel| &channel.consumers);
        let queues = consumers.filter(|consumer| wanted.consumes(consumer)).map(|consumer| consumer.queue);
        queues.filter(|queue| catalog.queue(*queue).is_some_and(is_single)).map(|queue| (queue, None)).collect()
    };
    if active.is_empty() {
        return active;
    }
    let ids: Vec<QueueId> = active.keys().copied().collect();
    let responses = tokio::time::timeout(LEADERS, reports::ask_led(api, &user.authorization, Some(&ids))).await;
    let me = api.cluster.process().node.0;
    for (queue, led) in responses.unwrap_or_default().values().flatten().flatten() {
        let here = led.sole_consumer.as_ref().filter(|sole| sole.node == me);
        active.entry(QueueId(*queue)).and_modify(|number| *number = here.map(|sole| sole.number));
    }
    active
}

/// Collects the parts of a list from all nodes.
async fn everywhere(api: &Api, user: &User, wanted: &Selection) -> Vec<Part> {
    let responses = api.peers.get_all(&user.authorization, &wanted.path(), run_here(api, user, wanted)).await;
    responses.into_values().filter_map(Result::ok).collect()
}

/// The rows that a list has for one connection.
fn rows(
    api: &Api,
    catalog: &State,
    report: &ConnectionReport,
    wanted: &Selection,
    active: &Active,
    now: Instant,
) -> Vec<Map<String, Value>> {
    let info = &*report.info;
    if matches!(wanted.kind, Kind::Connections | Kind::StreamConnections) {
        return vec![connection_row(api, report, now)];
    }
    let consumers = |report: &ChannelReport| {
        let channel = channel_details(api, info, report);
        let consumers = report.consumers.iter().filter(|consumer| wanted.consumes(consumer));
        consumers.map(|report| consumer(catalog, info, &channel, report, active)).collect::<Vec<_>>()
    };
    if wanted.kind == Kind::Consumers {
        return report.channels.iter().flat_map(consumers).map(object).collect();
    }
    let channels = report.channels.iter().map(|report| (channel_name(info, report), report));
    let channels = channels.filter(|(name, _)| !matches!(&wanted.of, Of::Channel(wanted) if wanted != name));
    let row = |(name, report): (String, &ChannelReport)| {
        let mut row = channel_row(api, info, name, report, now);
        if let Of::Channel(_) = wanted.of {
            row.extend(object(json!({"consumer_details": consumers(report), "publishes": [], "deliveries": []})));
        }
        row
    };
    channels.map(row).collect()
}

fn connection_row(api: &Api, report: &ConnectionReport, now: Instant) -> Map<String, Value> {
    let info = &*report.info;
    let node = api.cluster.name();
    let rates = api.rates.of(&info.name, &[report.received, report.sent], now);
    let since = info.since.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let mut row = json!({
        "name": info.name, "vhost": info.vhost, "user": shown_user(info), "user_who_performed_action": shown_user(info),
        "node": node, "protocol": info.protocol.name, "connected_at": since, "client_properties": to_json(&from_wire(&info.properties)),
        "type": if info.addresses.is_some() { "network" } else { "direct" },
    });
    if let (Some((peer, local)), Value::Object(row)) = (info.addresses, &mut row) {
        let tls = info.tls.as_ref();
        let text = |text: Option<&String>| text.map_or(Value::Null, |text| text.as_str().into());
        row.extend(object(json!({
            "state": report.state, "auth_mechanism": info.mechanism, "channel_max": info.tuning.channel_max,
            "channels": report.channels.len(), "frame_max": info.tuning.frame_max, "timeout": info.tuning.heartbeat,
            "peer_host": peer.ip().to_canonical().to_string(), "peer_port": peer.port(),
            "host": local.ip().to_canonical().to_string(), "port": local.port(),
            "recv_oct": report.received, "recv_oct_details": {"rate": rates[0]},
            "send_oct": report.sent, "send_oct_details": {"rate": rates[1]}, "send_pend": report.pending,
            "ssl": tls.is_some(), "ssl_protocol": text(tls.map(|tls| &tls.protocol)),
            "ssl_cipher": text(tls.map(|tls| &tls.cipher)), "ssl_hash": null, "ssl_key_exchange": null,
            "peer_cert_subject": null, "peer_cert_issuer": null, "peer_cert_validity": null,
        })));
        if let Some(name) = info.properties.get("connection_name").and_then(|name| name.as_str().map(str::to_owned)) {
            row.insert("user_provided_name".to_owned(), name.into());
        }
        if let Some(id) = info.properties.get("container_id").filter(|_| info.protocol.name.ends_with("AMQP 1-0")) {
            row.insert("container_id".to_owned(), id.as_str().into());
        }
    }
    object(row)
}

/// The user's name, or `none`, as in RabbitMQ, if there is no user.
fn shown_user(info: &ConnectionInfo) -> &str {
    if info.user.is_empty() { "none" } else { &info.user }
}

fn object(value: Value) -> Map<String, Value> {
    if let Value::Object(object) = value { object } else { Map::new() }
}

fn channel_name(info: &ConnectionInfo, report: &ChannelReport) -> String {
    format!("{} ({})", info.name, report.number)
}

/// The client's address and port, as RabbitMQ shows them with channels.
pub(super) fn peer(info: &ConnectionInfo) -> (Value, Value) {
    info.addresses.map_or((Value::from("undefined"), Value::from(0)), |(peer, _)| {
        (peer.ip().to_canonical().to_string().into(), peer.port().into())
    })
}

fn channel_row(
    api: &Api,
    info: &ConnectionInfo,
    name: String,
    report: &ChannelReport,
    now: Instant,
) -> Map<String, Value> {
    let (host, port) = peer(info);
    let user = shown_user(info);
    let stats = counted(message_counts(&report.counters), |counts| api.rates.of(&name, counts, now));
    object(json!({
        "name": name, "number": report.number, "vhost": info.vhost, "user": user, "user_who_performed_action": user,
        "node": api.cluster.name(), "state": "running", "confirm": report.confirms,
        "transactional": report.is_transactional, "prefetch_count": report.prefetch,
        "global_prefetch_count": report.channel_prefetch, "consumer_count": report.consumers.len(),
        "messages_unacknowledged": report.unacked, "messages_unconfirmed": report.unconfirmed,
        "messages_uncommitted": report.uncommitted.0, "acks_uncommitted": report.uncommitted.1,
        "pending_raft_commands": 0, "connection_details": {"name": info.name, "peer_host": host, "peer_port": port},
        "message_stats": stats,
    }))
}

/// The channel of a consumer.
fn channel_details(api: &Api, info: &ConnectionInfo, report: &ChannelReport) -> Value {
    let (host, port) = peer(info);
    json!({
        "name": channel_name(info, report), "number": report.number, "node": api.cluster.name(),
        "user": shown_user(info), "connection_name": info.name, "peer_host": host, "peer_port": port,
    })
}

fn consumer(
    catalog: &State,
    info: &ConnectionInfo,
    channel: &Value,
    report: &ConsumerReport,
    active: &Active,
) -> Value {
    let (is_active, activity) = match active.get(&report.queue) {
        None => (true, "up"),
        Some(number) if *number == Some(report.number) => (true, "single_active"),
        Some(_) => (false, "waiting"),
    };
    let timeout = u64::try_from(report.timeout.as_millis()).unwrap_or(u64::MAX);
    let queue = catalog.queue(report.queue).map_or("", |queue| queue.name.as_str());
    json!({
        "consumer_tag": report.tag, "ack_required": report.acks, "exclusive": report.exclusive,
        "prefetch_count": report.prefetch, "arguments": to_json(&from_wire(&report.arguments)),
        "active": is_active, "activity_status": activity, "consumer_timeout": timeout,
        "queue": {"name": queue, "vhost": info.vhost}, "channel_details": channel, "client_name": client_name(info),
        "messages_unacknowledged": report.holdings.map_or(0, |held| held.count), "redelivered": report.redelivered,
        "oldest_delivery_age": report.holdings.map(|held| held.oldest.as_secs_f64()),
        "newest_delivery_age": report.holdings.map(|held| held.newest.as_secs_f64()),
        "stalled_for": report.holdings.map(|held| held.stalled.as_secs_f64()),
    })
}

/// The name that a client has given itself in its protocol, or else the name of its connection.
fn client_name(info: &ConnectionInfo) -> String {
    let given = |key: &str| info.properties.get(key)?.as_str().filter(|name| !name.is_empty()).map(str::to_owned);
    ["connection_name", "container_id", "client_id"].into_iter().find_map(given).unwrap_or_else(|| info.name.clone())
}

// Requests that read.

/// A list of the clients in a vhost, or of all.
pub(super) async fn answer(api: &Api, user: &User, kind: Kind, vhost: Option<String>, list: &Listing) -> ApiResult {
    let wanted = Selection::new(kind, vhost.map_or(Of::All, Of::Vhost), list);
    wanted.list.merge(everywhere(api, user, &wanted).await)
}

/// All rows of a list, with all columns.
pub(super) async fn all(api: &Api, user: &User, kind: Kind, of: Of) -> Vec<Value> {
    let wanted = Selection::new(kind, of, &Listing::default());
    everywhere(api, user, &wanted).await.into_iter().flat_map(Part::rows).collect()
}

/// The number of connections that the user may see, and of their channels.
pub(crate) async fn count(api: &Api, user: &User) -> (u64, u64) {
    let connections = all(api, user, Kind::Connections, Of::All).await;
    (connections.len() as u64, connections.iter().filter_map(|row| row["channels"].as_u64()).sum())
}

/// The consumers of a queue that the user may see.
pub(crate) async fn consumers_of(api: &Api, user: &User, queue: QueueId) -> Vec<Value> {
    all(api, user, Kind::Consumers, Of::Queue(queue)).await
}

pub(crate) async fn connections(user: User, api: Api, list: Listing) -> ApiResult {
    answer(&api, &user, Kind::Connections, None, &list).await
}

pub(crate) async fn connections_of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    answer(&api, &user, Kind::Connections, Some(vhost), &list).await
}

pub(crate) async fn channels(user: User, api: Api, list: Listing) -> ApiResult {
    answer(&api, &user, Kind::Channels, None, &list).await
}

pub(crate) async fn channels_of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    answer(&api, &user, Kind::Channels, Some(vhost), &list).await
}

pub(crate) async fn consumers(user: User, api: Api, list: Listing) -> ApiResult {
    answer(&api, &user, Kind::Consumers, None, &list).await
}

pub(crate) async fn consumers_of_vhost(user: User, api: Api, Path(vhost): Path<String>, list: Listing) -> ApiResult {
    answer(&api, &user, Kind::Consumers, Some(vhost), &list).await
}

/// The connection with this name, if the user may see it.
pub(super) async fn named(api: &Api, user: &User, name: String) -> ApiResult<Value> {
    let missing = ApiError::missing(format!("no connection '{name}'"));
    all(api, user, Kind::Connections, Of::Connection(name)).await.pop().ok_or(missing)
}

pub(crate) async fn connection(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    Ok(list.one(named(&api, &user, name).await?))
}

pub(crate) async fn channels_of_connection(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    let channels = all(&api, &user, Kind::Channels, Of::Connection(name.clone())).await;
    if channels.is_empty() {
        named(&api, &user, name).await?;
    }
    list.answer(channels)
}

pub(crate) async fn channel_named(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    let missing = ApiError::missing(format!("no channel '{name}'"));
    Ok(list.one(all(&api, &user, Kind::Channels, Of::Channel(name)).await.pop().ok_or(missing)?))
}

pub(crate) async fn connections_of_user(user: User, api: Api, Path(name): Path<String>, list: Listing) -> ApiResult {
    let keys = ["name", "node", "user", "vhost"];
    let short = |mut row: Value| {
        if let Value::Object(row) = &mut row {
            row.retain(|key, _| keys.contains(&key.as_str()));
        }
        row
    };
    list.answer(all(&api, &user, Kind::Connections, Of::User(name)).await.into_iter().map(short).collect())
}

// Requests that close connections.

/// The query parameter with the reason that is sent to clients.
pub(crate) const REASON: &[Field] =
    &[optional("reason", fields::Kind::Text, "the reason sent to the client; the header X-Reason is an alternative")];

/// Closes connections of this node by their name or user.
pub(crate) async fn close_here(user: User, api: Api, uri: Uri) -> Json<usize> {
    let query = Query::parse(uri.query());
    Json(close(&api, &user, &query))
}

fn close(api: &Api, user: &User, query: &Query) -> usize {
    let reason = query.text("reason").unwrap_or("Closed via management plugin").to_owned();
    let name = query.text("name");
    let whose = query.text("user");
    api.clients.registry().close(|connection, _| {
        let may_close = user.is_administrator() || connection.user == user.name;
        let is_selected = name == Some(&connection.name) || whose == Some(&connection.user);
        (may_close && is_selected).then(|| reason.clone())
    })
}

/// Closes connections on all nodes, selected by `name` or `user` as `key`, and returns how many.
async fn close_everywhere(api: &Api, user: &User, (headers, uri): (&HeaderMap, &Uri), key: &str, value: &str) -> usize {
    let query = Query::parse(uri.query());
    let reason = headers.get("x-reason").and_then(|reason| reason.to_str().ok()).or(query.text("reason"));
    let pairs = [(key, Some(value)), ("reason", reason)].into_iter().filter_map(|(key, value)| Some((key, value?)));
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let here = async { close(api, user, &Query::parse(Some(&query))) };
    let responses = api.peers.send_all(&user.authorization, Method::DELETE, &format!("{LOCAL}?{query}"), here).await;
    responses.into_values().filter_map(Result::ok).sum()
}

pub(crate) async fn close_connection(
    user: User,
    api: Api,
    Path(name): Path<String>,
    uri: Uri,
    headers: HeaderMap,
) -> ApiResult<StatusCode> {
    let found = named(&api, &user, name.clone()).await?;
    if found["user"] != user.name.as_str() && !user.is_administrator() {
        return Err(refusal("User not authorised to access object"));
    }
    close_everywhere(&api, &user, (&headers, &uri), "name", &name).await;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn close_connections_of_user(
    user: User,
    api: Api,
    Path(name): Path<String>,
    uri: Uri,
    headers: HeaderMap,
) -> StatusCode {
    close_everywhere(&api, &user, (&headers, &uri), "user", &name).await;
    StatusCode::NO_CONTENT
}

//! The connections, publishers and consumers of the stream protocol, with the routes and fields of RabbitMQ's stream
//! management plugin.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::{Map, Value, json};
use warren_client_layer::report::{ConnectionInfo, ConnectionReport};
use warren_client_layer::streams::{Fetch, Start, Stream, StreamError, Streams, Verb};
use warren_message::Producer;

use super::clients::{self, Kind, Of, all, answer};
use super::messages::PROTOCOL;
use crate::auth::User;
use crate::error::{ApiError, ApiResult};
use crate::listing::Listing;
use crate::state::Api;

/// How long the leaders may take to report the ends of their streams. Another node may be waiting for this one.
const LEADERS: Duration = Duration::from_secs(1);

/// A virtual host and a name in it.
type Named = Path<(String, String)>;
type Answering = Pin<Box<dyn Future<Output = ApiResult> + Send>>;

fn connection_details(api: &Api, info: &ConnectionInfo) -> Value {
    let (host, port) = clients::peer(info);
    json!({"name": info.name, "node": api.cluster.name(), "user": info.user, "peer_host": host, "peer_port": port})
}

/// The rows of a connection's publishers.
pub(super) fn publisher_rows(api: &Api, report: &ConnectionReport) -> Vec<Value> {
    let info = &*report.info;
    let now = Instant::now();
    let publishers = report.streams.iter().flat_map(|streams| &streams.publishers);
    let rows = publishers.map(|it| {
        let rates =
            api.rates.of(&format!("{} publisher {}", info.name, it.id), &[it.published, it.confirmed, it.errored], now);
        json!({
            "publisher_id": it.id, "reference": it.reference, "queue": {"name": it.stream, "vhost": info.vhost},
            "published": it.published, "published_details": {"rate": rates[0]},
            "confirmed": it.confirmed, "confirmed_details": {"rate": rates[1]},
            "errored": it.errored, "errored_details": {"rate": rates[2]},
            "connection_details": connection_details(api, info),
        })
    });
    rows.collect()
}

/// The next offset of each subscribed stream whose leader answers in time. A consumer without credit does not learn it.
async fn ends<'a>(api: &Api, reports: &'a [ConnectionReport]) -> BTreeMap<(&'a str, &'a str), u64> {
    let mut subscribed = BTreeSet::new();
    for report in reports {
        let subscriptions = report.streams.iter().flat_map(|streams| &streams.subscriptions);
        subscribed.extend(subscriptions.map(|it| (report.info.vhost.as_str(), it.stream.as_str())));
    }
    let streams = Streams::for_node(api.clients.clone(), &PROTOCOL, "");
    let mut fetches = Vec::new();
    for (vhost, name) in subscribed {
        let id = api.cluster.catalog().queue_named(vhost, name).map(|(id, _)| id);
        let stream = id.ok().and_then(|id| streams.open_by_id(id).ok());
        fetches.extend(stream.map(|it| ((vhost, name), it.fetch(Fetch { max_bytes: 0, ..Fetch::new(Start::Next) }))));
    }
    let deadline = tokio::time::Instant::now() + LEADERS;
    let mut ends = BTreeMap::new();
    for (key, fetch) in fetches {
        if let Ok(Ok(fetched)) = tokio::time::timeout_at(deadline, fetch).await {
            ends.insert(key, fetched.next.0);
        }
    }
    ends
}

/// The rows of these connections' subscriptions.
pub(super) async fn consumer_rows(api: &Api, reports: &[ConnectionReport]) -> Vec<Value> {
    let ends = ends(api, reports).await;
    let now = Instant::now();
    let mut rows = Vec::new();
    for ConnectionReport { info, streams, .. } in reports {
        for it in streams.iter().flat_map(|streams| &streams.subscriptions) {
            let end = ends.get(&(info.vhost.as_str(), it.stream.as_str()));
            let lag = end.map(|end| it.last_chunk.as_ref().map_or(0, |chunk| end.saturating_sub(chunk.end)));
            let activity = match (it.is_single, it.is_active) {
                (false, _) => "up",
                (true, true) => "single_active",
                (true, false) => "waiting",
            };
            let properties: Map<_, _> = it.properties.iter().map(|(key, value)| (key.clone(), json!(value))).collect();
            let rates = api.rates.of(&format!("{} subscription {}", info.name, it.id), &[it.consumed], now);
            rows.push(json!({
                "subscription_id": it.id, "queue": {"name": it.stream, "vhost": info.vhost}, "properties": properties,
                "consumed": it.consumed, "consumed_details": {"rate": rates[0]}, "credits": it.credit,
                "offset": it.last_chunk.as_ref().map_or(0, |chunk| chunk.start), "offset_lag": lag,
                "active": it.is_active, "activity_status": activity, "connection_details": connection_details(api, info),
            }));
        }
    }
    rows
}

/// The handler that lists the objects of one kind, in one virtual host or in all.
pub(crate) fn list(kind: Kind) -> impl Fn(User, Api, Option<Path<String>>, Listing) -> Answering + Copy {
    move |user, api, vhost, list| {
        Box::pin(async move { answer(&api, &user, kind, vhost.map(|vhost| vhost.0), &list).await })
    }
}

pub(crate) async fn publishers_of_stream(user: User, api: Api, Path((vhost, name)): Named, list: Listing) -> ApiResult {
    api.cluster.catalog().queue_named(&vhost, &name)?;
    let rows = all(&api, &user, Kind::StreamPublishers, Of::Vhost(vhost)).await;
    list.answer(rows.into_iter().filter(|row| row["queue"]["name"] == name.as_str()).collect())
}

/// The stream connection with this name, if the user may see it.
async fn named(api: &Api, user: &User, vhost: &str, name: &str) -> ApiResult<Value> {
    let found = all(api, user, Kind::StreamConnections, Of::Connection(name.to_owned())).await.pop();
    found.filter(|row| row["vhost"] == vhost).ok_or_else(|| ApiError::missing(format!("no stream connection '{name}'")))
}

pub(crate) async fn connection(user: User, api: Api, Path((vhost, name)): Named, list: Listing) -> ApiResult {
    Ok(list.one(named(&api, &user, &vhost, &name).await?))
}

/// The handler that lists a connection's publishers or consumers.
pub(crate) fn of_connection(kind: Kind) -> impl Fn(User, Api, Named, Listing) -> Answering + Copy {
    move |user, api, Path((vhost, name)), list| {
        Box::pin(async move {
            named(&api, &user, &vhost, &name).await?;
            list.answer(all(&api, &user, kind, Of::Connection(name)).await)
        })
    }
}

pub(crate) async fn close_connection(
    user: User,
    api: Api,
    Path((vhost, name)): Named,
    uri: Uri,
    headers: HeaderMap,
) -> ApiResult<StatusCode> {
    named(&api, &user, &vhost, &name).await?;
    clients::close_connection(user, api, Path(name), uri, headers).await
}

fn failed(error: StreamError) -> ApiError {
    match error {
        StreamError::NotFound(_) => ApiError::missing(error.to_string()),
        _ => ApiError::unavailable(error.to_string()),
    }
}

async fn open(api: &Api, vhost: &str, name: &str) -> ApiResult<Stream> {
    if !api.cluster.catalog().queue_named(vhost, name)?.1.is_stream() {
        return Err(ApiError::missing(format!("no stream '{name}'")));
    }
    Streams::for_node(api.clients.clone(), &PROTOCOL, vhost).open(name, Verb::Read).await.map_err(failed)
}

/// The offsets of the oldest and the newest committed message. The latter is one below the former in an empty stream.
pub(crate) async fn offsets(api: Api, Path((vhost, name)): Named) -> ApiResult<Json<Value>> {
    let bounds = open(&api, &vhost, &name).await?.look_up_bounds().await.map_err(failed)?;
    Ok(Json(json!({"first_offset": bounds.first.0, "committed_offset": bounds.end.0.cast_signed() - 1})))
}

/// The last offset that each consumer has stored, and the last publishing ID of each named publisher.
pub(crate) async fn tracking(api: Api, Path((vhost, name)): Named) -> ApiResult<Json<Value>> {
    let stream = open(&api, &vhost, &name).await?;
    let (positions, producers) =
        tokio::try_join!(stream.positions(Default::default()), stream.producers()).map_err(failed)?;
    let field = |name: &[u8], number: Option<u64>| Some((String::from_utf8_lossy(name).into_owned(), json!(number?)));
    let offsets: Map<_, _> =
        positions.iter().filter_map(|(name, it)| field(name, it.offset.0.checked_sub(1))).collect();
    let named = producers.iter().filter(|producer| Producer::number_of(&producer.name).is_none());
    let writers: Map<_, _> = named.filter_map(|producer| field(&producer.name, producer.last_sequence)).collect();
    Ok(Json(json!({"offsets": offsets, "writers": writers})))
}

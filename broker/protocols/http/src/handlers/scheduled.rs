//! Lists, cancels and reschedules the messages in delayed-message exchanges. These are
//! found by their `message-id`. Changes go the way of a client's publish (`warren_convert::view::schedule`).

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use warren_amqp::{FieldTable, PropertiesBuilder, ShortStr, Value};
use warren_broker::operations::Published;
use warren_broker::shard::ScheduledMessage;
use warren_catalog::Verb;
use warren_client_layer::channel::Publish;
use warren_convert::view::{delay, schedule};
use warren_definitions::fields::{Field, Kind, optional};
use warren_http_client::model::{Rescheduling, ScheduledPage, ScheduledRow};
use warren_service::PeerError;
use warren_types::{NodeId, QueueId};

use crate::auth::User;
use crate::error::{ApiError, ApiResult, refusal};
use crate::handlers::messages;
use crate::request::{Query, parse_json};
use crate::state::Api;

/// The path at which the leader of a delay queue lists its messages.
pub(crate) const LOCAL: &str = "/api/local/scheduled";

/// Fields of the query for a page.
pub(crate) const PAGE: &[Field] = &[
    optional("count", Kind::Number, "messages per page, up to 1000; default: 100"),
    optional("after", Kind::Text, "the `next` value of the previous page"),
];

/// Fields of the body that moves a message.
pub(crate) const MOVE: &[Field] = &[
    optional("delay", Kind::Number, "milliseconds from now"),
    optional("at", Kind::Number, "milliseconds since 1970, instead of `delay`"),
];

const DEFAULT_COUNT: usize = 100;
const MAX_COUNT: usize = 1_000;

type Named = Path<(String, String)>;
type Single = Path<(String, String, String)>;

/// Finds the delay queue of an exchange and its leader's node, for a user who may read from it.
fn room(api: &Api, user: &User, vhost: &str, exchange: &str) -> ApiResult<(QueueId, Option<NodeId>)> {
    let catalog = api.cluster.catalog();
    let found = catalog.exchange(vhost, exchange).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
    let room = found.delay_queue().ok_or_else(|| not_delayed(exchange))?;
    let access = user.access(vhost);
    access.check(&catalog, Verb::Read, &access.exchange(exchange)).map_err(|error| refusal(&error.to_string()))?;
    let leader = catalog.queue(room).and_then(|queue| queue.assignment.leader);
    Ok((room, leader.map(|leader| leader.node)))
}

fn not_delayed(exchange: &str) -> ApiError {
    ApiError::bad_request(format!("exchange '{exchange}' has no scheduled messages: its type is not x-delayed-message"))
}

/// A place in the order of due times: time and offset.
fn place(text: &str) -> Option<(u64, u64)> {
    let (due, offset) = text.split_once('-')?;
    Some((due.parse().ok()?, offset.parse().ok()?))
}

struct Page {
    after: (u64, u64),
    count: usize,
}

impl Page {
    fn read(uri: &Uri) -> ApiResult<Self> {
        let query = Query::parse(uri.query());
        let after = match query.text("after") {
            None => (0, 0),
            Some(text) => {
                place(text).ok_or_else(|| ApiError::bad_request("`after` must be the `next` value of a page"))?
            }
        };
        let count = query.number("count").map_err(|()| ApiError::bad_request("not_integer: `count`"))?;
        let count =
            count.map_or(DEFAULT_COUNT, |count| usize::try_from(count).unwrap_or(MAX_COUNT)).clamp(1, MAX_COUNT);
        Ok(Self { after, count })
    }
}

async fn here(api: &Api, room: QueueId, page: &Page) -> Option<ScheduledPage> {
    // An extra message shows whether there is another page.
    let mut found = api.queues.scheduled(room, page.after, page.count + 1).await?;
    let more = found.len() > page.count;
    found.truncate(page.count);
    let next = found.last().filter(|_| more).map(|last| format!("{}-{}", last.due, last.offset));
    Some(ScheduledPage { messages: found.into_iter().map(row).collect(), next })
}

fn row(message: ScheduledMessage) -> ScheduledRow {
    let ScheduledMessage { due, id, routing_key, bytes, .. } = message;
    ScheduledRow {
        id: id.map(|id| String::from_utf8_lossy(&id).into_owned()),
        due,
        routing_key: String::from_utf8_lossy(&routing_key).into_owned(),
        payload_bytes: bytes as u64,
    }
}

/// This node's answer to another one; `null` unless it leads the delay queue.
pub(crate) async fn local(user: User, api: Api, uri: Uri) -> ApiResult<Json<Option<ScheduledPage>>> {
    let query = Query::parse(uri.query());
    let vhost = query.raw("vhost").unwrap_or_default();
    let exchange = query.raw("exchange").unwrap_or_default();
    let (room, _) = user.resolve(|| room(&api, &user, vhost, exchange)).await?;
    Ok(Json(here(&api, room, &Page::read(&uri)?).await))
}

pub(crate) async fn list(
    user: User,
    api: Api,
    Path((vhost, exchange)): Named,
    uri: Uri,
) -> ApiResult<Json<ScheduledPage>> {
    let page = Page::read(&uri)?;
    let (room, leader) = user.resolve(|| room(&api, &user, &vhost, &exchange)).await?;
    let silent = |why: &str| {
        ApiError::unavailable(format!("cannot list the scheduled messages of exchange '{exchange}': {why}"))
    };
    let leader = leader.ok_or_else(|| silent("its delay queue has no leader"))?;
    let count = page.count.to_string();
    let after = format!("{}-{}", page.after.0, page.after.1);
    let fields = [("vhost", &vhost), ("exchange", &exchange), ("count", &count), ("after", &after)];
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    let paths = BTreeMap::from([(leader, format!("{LOCAL}?{query}"))]);
    let responses = api.peers.get_each(&user.authorization, paths, here(&api, room, &page)).await;
    match responses.into_values().next() {
        Some(Ok(Some(page))) => Ok(Json(page)),
        Some(Ok(None)) => Err(silent("the leader of its delay queue is changing or has a damaged log; try again")),
        Some(Err(why)) => Err(silent(&format!("its leader {why}"))),
        None => Err(silent(&format!("its leader {}", PeerError::Down))),
    }
}

pub(crate) async fn cancel(user: User, api: Api, Path((vhost, exchange, id)): Single) -> ApiResult<StatusCode> {
    change(&api, &user, &vhost, &exchange, &id, [(schedule::HEADER, Value::from("cancel"))].into()).await
}

pub(crate) async fn reschedule(
    user: User,
    api: Api,
    Path((vhost, exchange, id)): Single,
    bytes: axum::body::Bytes,
) -> ApiResult<StatusCode> {
    let now = u128::from(warren_membership::clock::wall());
    let pause = match parse_json::<Rescheduling>(&bytes)? {
        Rescheduling { delay: Some(delay), at: None } => delay,
        Rescheduling { delay: None, at: Some(at) } => at.saturating_sub(u64::try_from(now).unwrap_or(u64::MAX)),
        _ => return Err(ApiError::bad_request("expected either `delay` or `at`, in milliseconds")),
    };
    // A message that is due immediately takes the same path.
    let pause = u32::try_from(pause.max(1)).map_err(|_| {
        ApiError::bad_request(format!(
            "the new time is more than {} days away, which is the maximum delay",
            u32::MAX / 86_400_000
        ))
    })?;
    let headers = [(schedule::HEADER, Value::from("move")), (delay::HEADER, Value::I64(pause.into()))];
    change(&api, &user, &vhost, &exchange, &id, headers.into()).await
}

/// Publishes an order about the messages with this id, and waits until it is in effect.
async fn change(
    api: &Api,
    user: &User,
    vhost: &str,
    exchange: &str,
    id: &str,
    headers: FieldTable,
) -> ApiResult<StatusCode> {
    {
        let catalog = api.cluster.catalog();
        let found = catalog.exchange(vhost, exchange).map_err(|refusal| ApiError::missing(refusal.to_string()))?;
        if found.delay_queue().is_none() {
            return Err(not_delayed(exchange));
        }
    }
    let long = |_| ApiError::bad_request("a name is too long");
    let name = ShortStr::try_from(exchange.to_owned()).map_err(long)?;
    ShortStr::try_from(id.to_owned()).map_err(long)?;
    let properties =
        PropertiesBuilder { message_id: Some(id.to_owned().into()), headers: Some(headers), ..Default::default() };
    let publish = Publish { exchange: name, properties: properties.encode(), mandatory: true, ..Publish::default() };
    match messages::send(api, user, vhost, publish).await? {
        Published::Confirmed => Ok(StatusCode::NO_CONTENT),
        Published::Rejected => {
            Err(ApiError::unavailable(format!("the delay queue of exchange '{exchange}' is unavailable; try again")))
        }
        Published::Returned => Err(ApiError::not_found(format!(
            "no scheduled message '{id}' in exchange '{exchange}': it was delivered, cancelled or never published"
        ))),
    }
}

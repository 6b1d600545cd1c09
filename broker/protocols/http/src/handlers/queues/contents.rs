//! Browses, deletes and moves the messages of a queue. This module reads the requests, and passes one order to the leader
//! of each partition.

use std::collections::BTreeMap;

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::Uri;
use axum::{Extension, Json};
use warren_catalog::Capability;
use warren_definitions::fields::{Body, Field, Kind, optional, required};
use warren_http_client::model::{MessagePage, MessagesRemoved};
use warren_metrics::backlog::{message_id, parse_message_id};

use super::leader::{self, Browsing, Destination, Order, Outcome, States, Work};
use crate::auth::User;
use crate::auth::audit::Entry;
use crate::error::{ApiError, ApiResult};
use crate::request::Query;
use crate::spooled::SpooledJson;
use crate::state::Api;

/// Query parameters of a page of messages.
pub(crate) const PAGE: &[Field] = &[
    optional("count", Kind::Number, "the maximum number of messages, up to 1000; default: 20"),
    optional("after", Kind::Text, "`next` of the previous page, or the ID of a message"),
    optional("state", Kind::Text, "ready or unacked; default: all"),
    optional("selector", Kind::Text, "a JMS selector that the messages must match"),
    optional("truncate", Kind::Number, "the maximum number of bytes of each body; default: 50000"),
];

const IDS: Field = required("ids", Kind::List, "the IDs of up to 1000 messages");
/// Fields of the body that deletes messages.
pub(crate) const DELETE: &[Field] = &[IDS];
/// Fields of the body that moves messages.
pub(crate) const MOVE: &[Field] = &[IDS, required("to", Kind::Text, "the target queue, in the same virtual host")];

/// The most messages of one request.
const MAX_MESSAGES: usize = 1_000;

type Named = Path<(String, String)>;

pub(crate) async fn browse(user: User, api: Api, Path((vhost, queue)): Named, uri: Uri) -> ApiResult<SpooledJson> {
    let query = Query::parse(uri.query());
    let number = |name: &str, default: usize| match query.number(name) {
        Ok(given) => Ok(given.map_or(default, |given| usize::try_from(given).unwrap_or(usize::MAX))),
        Err(()) => Err(ApiError::bad_request(format!("not_integer: `{name}`"))),
    };
    let count = number("count", 20)?;
    let truncate = number("truncate", 50_000)?;
    if !(1..=MAX_MESSAGES).contains(&count) {
        return Err(ApiError::bad_request(format!("`count` must be between 1 and {MAX_MESSAGES}")));
    }
    let states = match query.text("state") {
        None | Some("all") => States::All,
        Some("ready") => States::Ready,
        Some("unacked") => States::Unacked,
        Some(other) => {
            return Err(ApiError::bad_request(format!("unknown state '{other}', expected ready or unacked")));
        }
    };
    let selector = query.text("selector").map(str::to_owned);
    leader::selector(selector.as_deref())?;
    let partitions = user.resolve(|| leader::authorize(&api, &user, &vhost, &queue, None)).await?;
    let after = query.text("after").map(|id| {
        parse_message_id(partitions[0], id)
            .ok_or_else(|| ApiError::bad_request(format!("'{id}' is no ID of this queue")))
    });
    let (first, mut from) =
        after.transpose()?.map_or((0, 0), |(partition, offset)| (partition, offset.saturating_add(1)));
    let mut page = MessagePage::default();
    for (partition, is_last) in partitions.iter().map(|it| (*it, Some(it) == partitions.last())).skip(first.into()) {
        let wanted = count - page.messages.len();
        let work = Work::Browse(Browsing {
            from: std::mem::take(&mut from),
            count: wanted,
            states,
            selector: selector.clone(),
            truncate,
        });
        let order = Order { vhost: vhost.clone(), queue: queue.clone(), partition, work };
        let Outcome::Page(part) = leader::send(&api, &user, order).await.map_err(ApiError::unavailable)? else {
            continue;
        };
        let is_full = part.messages.len() == wanted;
        page.messages.extend(part.messages);
        page.next = part.next.or_else(|| page.messages.last().filter(|_| is_full && !is_last).map(|it| it.id.clone()));
        if page.next.is_some() || is_full {
            break;
        }
    }
    SpooledJson::new(&api, &page)
}

pub(crate) async fn delete(
    user: User,
    Extension(audit): Extension<Entry>,
    api: Api,
    Path((vhost, queue)): Named,
    bytes: Bytes,
) -> ApiResult<Json<MessagesRemoved>> {
    remove(&api, &user, &audit, (vhost, queue), &Body::read(&bytes, DELETE)?, None).await
}

pub(crate) async fn transfer(
    user: User,
    Extension(audit): Extension<Entry>,
    api: Api,
    Path((vhost, queue)): Named,
    bytes: Bytes,
) -> ApiResult<Json<MessagesRemoved>> {
    let body = Body::read(&bytes, MOVE)?;
    remove(&api, &user, &audit, (vhost, queue), &body, Some(body.text_or_empty("to"))).await
}

async fn remove(
    api: &Api,
    user: &User,
    audit: &Entry,
    (vhost, queue): (String, String),
    body: &Body,
    to: Option<&str>,
) -> ApiResult<Json<MessagesRemoved>> {
    let ids = body.texts("ids").unwrap_or_default();
    if !(1..=MAX_MESSAGES).contains(&ids.len()) {
        return Err(ApiError::bad_request(format!("`ids` must have between 1 and {MAX_MESSAGES} IDs")));
    }
    let destination = to.map(|to| Destination::Queue(to.to_owned()));
    let partitions = user.resolve(|| leader::authorize(api, user, &vhost, &queue, destination.as_ref())).await?;
    if !api.cluster.catalog().supports(Capability::Pauses) {
        return Err(ApiError::bad_request("removing chosen messages requires all nodes to run this version of Warren"));
    }
    let mut result = MessagesRemoved::default();
    let mut chosen = BTreeMap::<_, Vec<u64>>::new();
    for id in ids {
        let place = parse_message_id(partitions[0], &id);
        match place.and_then(|(partition, offset)| Some((*partitions.get(usize::from(partition))?, offset))) {
            Some((partition, offset)) => chosen.entry(partition).or_default().push(offset),
            None => drop(result.failed.insert(id, format!("it is no ID of a message in queue '{queue}'"))),
        }
    }
    for (partition, offsets) in chosen {
        let work = Work::Remove { offsets: offsets.clone(), to: to.map(str::to_owned) };
        let outcome = match result.stopped {
            true => Err(MessagesRemoved::STOPPED.to_owned()),
            false => {
                leader::send(api, user, Order { vhost: vhost.clone(), queue: queue.clone(), partition, work }).await
            }
        };
        match outcome {
            Ok(Outcome::Removed(part)) => result.extend(part),
            Ok(_) => {}
            Err(why) => {
                result.failed.extend(offsets.iter().map(|offset| (message_id(partition, *offset), why.clone())));
                result.stopped = to.is_some();
            }
        }
    }
    let target = to.map(|to| format!(" to {}", warren_http_client::encode(to))).unwrap_or_default();
    // A message whose removal has failed may be gone nevertheless, so the log names it too. Invalid IDs are a user's text.
    let failed = result.failed.keys().filter(|id| parse_message_id(partitions[0], id).is_some());
    let failed = failed.map(String::as_str).collect::<Vec<_>>().join(" ");
    let failed = if failed.is_empty() { failed } else { format!("; failed [{failed}]") };
    audit.set_detail(format!("messages [{}]{target}{failed}", result.done.join(" ")));
    Ok(Json(result))
}

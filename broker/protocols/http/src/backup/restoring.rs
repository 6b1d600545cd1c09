//! Brings messages back to a queue. They go straight there, in their order, with the exchange and the
//! routing key by which they came. Each says its place in the queue that it was saved from, so that
//! repeating this after an interruption doubles nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, State as Shared};
use axum::http::Uri;
use bytes::BytesMut;
use tokio_stream::StreamExt;
use warren_broker::backup::{Record, Saved, decode, take};
use warren_broker::local_channel::{LocalChannel, Outcome};
use warren_broker::local_publish::check_alarms;
use warren_broker::ports::Broker;
use warren_catalog::State;
use warren_http_client::model::Restored;
use warren_membership::clock;
use warren_replication::message::{Message, marked};
use warren_replication::ranges::RangeSet;
use warren_replication::types::{Offset, QueueId, RemoteQueue};
use warren_shard::{delay, origin};

use crate::access::User;
use crate::fields::{Field, Kind, Query, must};
use crate::local::{DOWN, ask_each};
use crate::{Api, ApiError};

/// The path at which the leader of a queue says what was brought to it.
pub(crate) const BROUGHT: &str = "/api/local/brought";

/// Fields of the query that say where the messages were saved.
pub(crate) const FROM: &[Field] = &[
    must("cluster", Kind::Number, "the id of the cluster that the backup was taken from"),
    must("queue", Kind::Number, "the queue's id in that cluster"),
];

/// A batch has no more messages, and is over when it has this many octets. The next one waits until all
/// of it is confirmed.
const BATCH: usize = 1_000;
const BATCH_OCTETS: usize = 4 << 20;

/// The queue that is filled.
#[derive(Clone, Copy)]
struct Target {
    queue: QueueId,
    is_stream: bool,
    /// Whether it is the waiting room of a delayed-message exchange.
    is_room: bool,
}

/// Finds a queue. Waiting rooms are named as `warren queues` shows them.
pub(crate) fn named(catalog: &State, vhost: &str, name: &str) -> Option<QueueId> {
    let room = || catalog.exchange(vhost, name.split_once(':')?.1).ok()?.waiting_room;
    catalog.queue_named(vhost, name).map(|(id, _)| id).ok().or_else(room)
}

fn find(catalog: &State, vhost: &str, name: &str) -> Result<Target, ApiError> {
    let found = named(catalog, vhost, name);
    let missing = || ApiError::missing(format!("no queue '{name}' in vhost '{vhost}'"));
    let (queue, found) = found.and_then(|id| Some((id, catalog.queue(id)?))).ok_or_else(missing)?;
    Ok(Target { queue, is_stream: found.is_stream(), is_room: found.is_delay_queue() })
}

/// The queue that the messages were saved from, as leaders remember it.
fn home(query: &Query, vhost: &str, name: &str) -> Result<RemoteQueue, ApiError> {
    let number = |key: &str| match query.number(key) {
        Ok(Some(number)) => Ok(number),
        _ => Err(ApiError::bad_request(format!("`{key}` must be a number"))),
    };
    Ok(origin::queue(number("cluster")?, vhost, name, QueueId(number("queue")?)))
}

/// This node's answer to another one; `null` unless it leads the queue.
pub(crate) async fn brought(Shared(api): Shared<Api>, uri: Uri) -> Result<Json<Option<Vec<(u64, u64)>>>, ApiError> {
    let query = Query::parse(uri.query());
    let (vhost, name) = (query.said("vhost").unwrap_or_default(), query.said("name").unwrap_or_default());
    let (target, home) = (find(&api.cluster.catalog(), vhost, name)?, home(&query, vhost, name)?);
    Ok(Json(here(&api, target.queue, home).await))
}

async fn here(api: &Api, queue: QueueId, home: RemoteQueue) -> Option<Vec<(u64, u64)>> {
    let ranges = api.cluster.brought(queue, home).await?;
    Some(ranges.into_iter().map(|range| (range.start, range.end)).collect())
}

/// The places in `home` whose messages the queue has, or had.
async fn known(
    api: &Api,
    user: &User,
    uri: &Uri,
    (vhost, name): (&str, &str),
    (queue, home): (QueueId, RemoteQueue),
) -> Result<RangeSet, ApiError> {
    let silent = |why: &str| ApiError::unavailable(format!("queue '{name}' is unavailable: {why}"));
    let leader = api.cluster.catalog().queue(queue).and_then(|queue| queue.assignment.leader);
    let leader = leader.ok_or_else(|| silent("it has no leader"))?;
    let place =
        form_urlencoded::Serializer::new(String::new()).append_pair("vhost", vhost).append_pair("name", name).finish();
    let path = format!("{BROUGHT}?{place}&{}", uri.query().unwrap_or_default());
    let told = ask_each(api, &user.authorization, BTreeMap::from([(leader.node, path)]), here(api, queue, home)).await;
    match told.into_values().next() {
        Some(Ok(Some(ranges))) => Ok(ranges.into_iter().map(|(start, end)| start..end).collect()),
        Some(Ok(None)) => Err(silent("its leader is changing")),
        Some(Err(why)) => Err(silent(&format!("its leader {why}"))),
        None => Err(silent(&format!("its leader {DOWN}"))),
    }
}

pub(crate) async fn restore(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Path<(String, String)>,
    uri: Uri,
    body: Body,
) -> Result<Json<Restored>, ApiError> {
    let home = home(&Query::parse(uri.query()), &vhost, &name)?;
    let target = find(&api.cluster.catalog(), &vhost, &name)?;
    let known = known(&api, &user, &uri, (&vhost, &name), (target.queue, home)).await?;
    let mut restoring = Restoring {
        broker: api.cluster.clone(),
        channel: LocalChannel::restoring(api.cluster.clone()),
        target,
        home,
        known,
        batch: Vec::new(),
        octets: 0,
        told: Restored::default(),
    };
    let mut octets = body.into_data_stream();
    let mut buffer = BytesMut::new();
    while let Some(piece) = octets.next().await {
        let piece = piece.map_err(|error| ApiError::bad_request(format!("the body cannot be read: {error}")))?;
        buffer.extend_from_slice(&piece);
        loop {
            let record = take(&mut buffer).and_then(|record| record.map(decode).transpose());
            match record.map_err(|error| ApiError::bad_request(format!("a message cannot be read: {error}")))? {
                Some(Record::Message(saved)) => restoring.add(saved).await?,
                Some(_) => return Err(ApiError::bad_request("expected messages only")),
                None => break,
            }
            if restoring.told.refused.is_some() {
                return Ok(Json(restoring.told));
            }
        }
    }
    restoring.publish().await?;
    match buffer.is_empty() {
        true => Ok(Json(restoring.told)),
        false => Err(ApiError::bad_request("the last message is not complete")),
    }
}

struct Restoring {
    broker: Arc<dyn Broker>,
    channel: LocalChannel,
    target: Target,
    home: RemoteQueue,
    /// The places whose messages need not come again.
    known: RangeSet,
    batch: Vec<(Offset, Message)>,
    octets: usize,
    told: Restored,
}

impl Restoring {
    async fn add(&mut self, saved: Saved) -> Result<(), ApiError> {
        // Places count from 1.
        if self.known.contains(saved.offset.0.saturating_add(1)) {
            self.told.known += 1;
            return Ok(());
        }
        // Only messages without gaps between them keep their offsets.
        let follows = self.batch.last().is_none_or(|(last, _)| last.next() == saved.offset);
        let is_full = self.batch.len() >= BATCH || self.octets >= BATCH_OCTETS;
        if is_full || self.target.is_stream && !follows {
            self.publish().await?;
        }
        let offset = saved.offset;
        let message = self.addressed(saved);
        self.octets += message.weight();
        self.batch.push((offset, message));
        Ok(())
    }

    /// The message with its place, and with what is left of its delay.
    fn addressed(&self, Saved { offset, time, message }: Saved) -> Message {
        let message = if self.target.is_room { delayed(message, time) } else { message };
        let with_place = origin::mark(&self.home, &message.properties, offset, Offset(0));
        let properties = if message.is_marked() { marked(&with_place) } else { with_place };
        Message { properties, ..message }
    }

    /// Publishes the batch, and waits until all of it is confirmed.
    async fn publish(&mut self) -> Result<(), ApiError> {
        self.octets = 0;
        let (offsets, messages): (Vec<Offset>, Vec<Message>) = std::mem::take(&mut self.batch).into_iter().unzip();
        if offsets.is_empty() || self.told.refused.is_some() {
            return Ok(());
        }
        check_alarms(&*self.broker)?;
        let queue = self.target.queue;
        let messages = messages.into_iter().map(|message| (vec![queue], message)).collect();
        let outcomes = self.channel.publish_each(messages).await;
        let refused = outcomes.iter().position(|outcome| *outcome != Outcome::Kept);
        self.told.refused = refused.and_then(|nth| offsets.get(nth)).map(|offset| offset.0);
        self.told.restored += outcomes.iter().filter(|outcome| **outcome == Outcome::Kept).count() as u64;
        Ok(())
    }
}

/// The message with a delay that ends at this time, or at once if that is past.
fn delayed(message: Message, due: u64) -> Message {
    delay::set(message, due.saturating_sub(clock::wall()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};

    use super::*;

    #[test]
    fn a_delay_ends_when_it_would_have() {
        let headers = FieldTable::from([("x-delay", Value::from(1_000)), ("k", Value::from("v"))]);
        let properties = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..Default::default() }.encode();
        let now = clock::wall();
        let message = Message { properties, ..Message::default() };
        for (due, rest) in [(now + 60_000, 50_000..=60_000), (now - 1, 1..=1)] {
            let parsed = Properties::parse(&delayed(message.clone(), due).properties).unwrap();
            let headers = parsed.headers().unwrap();
            assert!(rest.contains(&delay::read(&headers).unwrap()), "{headers:?}");
            assert_eq!((parsed.priority(), headers.get("k")), (Some(3), Some(Value::from("v"))));
        }
    }
}

//! Publishes messages and fetches them from queues over HTTP.

use axum::body::Bytes;
use axum::extract::{Path, State as Shared};
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use serde_json::{Map, Value, json};
use warren_amqp::{Properties, PropertiesBuilder, ShortStr};
use warren_broker::arguments::{from_wire, to_wire};
use warren_broker::delivery;
use warren_broker::firehose::Traced;
use warren_broker::local_channel::{Gone, Got, LocalChannel, Outcome};
use warren_broker::local_publish::{self, Publish, PublishError, Published};
use warren_broker::operations::{OperationError, Operations, Routes};
use warren_broker::tally::Tally;
use warren_catalog::{Refusal, Verb};
use warren_definitions::arguments::{from_json, to_json};
use warren_definitions::fields::{Body, Field, Kind, optional, required};
use warren_replication::message::{Message, SettleReason};
use warren_replication::types::{Offset, QueueId};

use crate::auth::User;
use crate::auth::audit::Entry;
use crate::error::{ApiError, refusal};
use crate::handlers::exchanges::name_of;
use crate::request::in_time;
use crate::state::Api;

/// Fields of the body that publishes a message.
pub(crate) const PUBLISH: &[Field] = &[
    required("properties", Kind::Object, "such as content_type, delivery_mode, headers"),
    required("routing_key", Kind::Text, "the routing key"),
    required("payload", Kind::Any, "the body"),
    required("payload_encoding", Kind::Text, "string or base64"),
];

/// Fields of the body that fetches messages.
pub(crate) const GET: &[Field] = &[
    required("count", Kind::Number, "the maximum number of messages"),
    required("ackmode", Kind::Text, "ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false"),
    required("encoding", Kind::Text, "auto (text if it is valid UTF-8) or base64"),
    optional("truncate", Kind::Number, "the maximum number of bytes of each body"),
];

/// Limits on how many messages one request fetches, and on the bytes of their bodies.
const MOST_MESSAGES: usize = 10_000;
const MOST_OCTETS: usize = 64 << 20;

pub(crate) async fn publish(
    user: User,
    Shared(api): Shared<Api>,
    Path((vhost, path)): Path<(String, String)>,
    bytes: Bytes,
) -> Result<Json<Value>, ApiError> {
    let body = Body::read(&bytes, PUBLISH)?;
    let properties = properties(&body.object("properties"))?.encode();
    let payload = payload(&body)?;
    let short =
        |text: &str| ShortStr::try_from(text.to_owned()).map_err(|_| ApiError::bad_request("a name is too long"));
    let (exchange, routing_key) = (short(name_of(&path))?, short(body.text_or_empty("routing_key"))?);
    let Published { routed, outcome } =
        send(&api, &user, &vhost, Publish { exchange, routing_key, properties, body: payload }).await?;
    if outcome != Outcome::Kept {
        return Err(ApiError::unavailable("a queue rejected the message: it is full or was deleted"));
    }
    Ok(Json(json!({ "routed": routed })))
}

/// Publishes a message as the user. Every route that publishes goes through here.
pub(crate) async fn send(api: &Api, user: &User, vhost: &str, publish: Publish) -> Result<Published, ApiError> {
    let (access, limits) = (user.access(vhost), api.settings.message_limits);
    let published = local_publish::publish(api.cluster.clone(), &access, limits, traced(api, user, vhost), publish);
    in_time(published).await?.map_err(refused)
}

/// What the firehose's copies of messages say about their sender; `None` if this virtual host is
/// not traced.
fn traced(api: &Api, user: &User, vhost: &str) -> Option<Traced> {
    api.cluster.routing().is_traced(vhost).then(|| Traced {
        node: api.cluster.name().to_owned(),
        vhost: vhost.to_owned(),
        connection: format!("<{}.http>", api.cluster.name()),
        user: user.name.clone(),
    })
}

/// The error that an AMQP client would get, with its code.
pub(crate) fn refused(error: PublishError) -> ApiError {
    let error = match error {
        PublishError::Refused(error) => error,
        PublishError::Blocked(blocked) => return blocked.into(),
    };
    let reason = error.to_string();
    match error {
        OperationError::AccessRefused(_) => ApiError::bad_request(format!("403 ACCESS_REFUSED - {reason}")),
        OperationError::Refused(Refusal::NotFound(_)) => ApiError::not_found(format!("404 NOT_FOUND - {reason}")),
        OperationError::PreconditionFailed(_) => ApiError::bad_request(format!("406 PRECONDITION_FAILED - {reason}")),
        other => other.into(),
    }
}

fn payload(body: &Body) -> Result<Bytes, ApiError> {
    let payload = body.any("payload");
    let payload = payload.as_str().ok_or_else(|| ApiError::bad_request("payload_not_string"))?;
    match body.text_or_empty("payload_encoding") {
        "string" => Ok(payload.to_owned().into()),
        "base64" => match STANDARD.decode(payload) {
            Ok(octets) => Ok(octets.into()),
            Err(error) => Err(ApiError::bad_request(format!("not_base64: {error}"))),
        },
        other => Err(ApiError::bad_request(format!("unsupported_encoding: {other}, expected string or base64"))),
    }
}

/// Reads message properties by their names. Unknown ones are ignored.
fn properties(said: &Map<String, Value>) -> Result<PropertiesBuilder, ApiError> {
    let text = |key: &str| match said.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if text.len() <= u8::MAX.into() => Ok(Some(Bytes::from(text.clone()))),
        Some(Value::String(_)) => Err(ApiError::bad_request(format!("{key} is longer than 255 bytes"))),
        Some(_) => Err(ApiError::bad_request(format!("not_string: {key}"))),
    };
    let number = |key: &str| match said.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => value.as_u64().map(Some).ok_or_else(|| ApiError::bad_request(format!("not_int: {key}"))),
    };
    let small = |key: &str| {
        let small = number(key)?.map(u8::try_from).transpose();
        small.map_err(|_| ApiError::bad_request(format!("{key} must be at most 255")))
    };
    let headers = match said.get("headers") {
        None | Some(Value::Null) => None,
        Some(Value::Object(headers)) => {
            let headers = from_json(headers)?;
            Some(to_wire(&headers))
        }
        Some(_) => return Err(ApiError::bad_request("headers must be an object")),
    };
    Ok(PropertiesBuilder {
        content_type: text("content_type")?,
        content_encoding: text("content_encoding")?,
        headers,
        delivery_mode: small("delivery_mode")?,
        priority: small("priority")?,
        correlation_id: text("correlation_id")?,
        reply_to: text("reply_to")?,
        expiration: text("expiration")?,
        message_id: text("message_id")?,
        timestamp: number("timestamp")?,
        kind: text("type")?,
        user_id: text("user_id")?,
        app_id: text("app_id")?,
        cluster_id: text("cluster_id")?,
    })
}

/// What happens to messages after they were fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Afterwards {
    /// They return to their places in the queue.
    Back,
    /// They are removed, as if acknowledged.
    Acked,
    /// They are removed, as if rejected, which may dead-letter them.
    Rejected,
}

impl Afterwards {
    fn of(mode: &str) -> Result<Self, ApiError> {
        match mode {
            "ack_requeue_true" | "reject_requeue_true" => Ok(Self::Back),
            "ack_requeue_false" => Ok(Self::Acked),
            "reject_requeue_false" => Ok(Self::Rejected),
            other => {
                let known = "ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false";
                Err(ApiError::bad_request(format!("unknown ackmode '{other}', expected {known}")))
            }
        }
    }
}

/// The error for a queue that was deleted during a request.
pub(crate) fn gone(gone: Gone) -> ApiError {
    ApiError::not_found(gone.to_string())
}

/// Finds a queue, and checks that the user may fetch messages from it.
pub(crate) fn queue(api: &Api, user: &User, vhost: &str, name: &str) -> Result<QueueId, ApiError> {
    let catalog = api.cluster.catalog();
    if let Err(missing) = catalog.queue_named(vhost, name) {
        return Err(ApiError::not_found(format!("NOT_FOUND - {missing}")));
    }
    let access = user.access(vhost);
    if let Err(OperationError::AccessRefused(text)) = access.check(&catalog, Verb::Read, &access.queue(name)) {
        return Err(refusal(&format!("ACCESS_REFUSED - {text}")));
    }
    let operations = Operations { catalog: &catalog, access: &access, owner: User::owner(api) };
    operations.queue_to_take_from(name, "basic.get").map_err(|error| match error {
        OperationError::NotSupported(text) => ApiError::bad_request(format!("540 {text}")),
        other => other.into(),
    })
}

pub(crate) async fn get(
    user: User,
    Extension(audit): Extension<Entry>,
    Shared(api): Shared<Api>,
    Path((vhost, name)): Path<(String, String)>,
    bytes: Bytes,
) -> Result<Json<Vec<Value>>, ApiError> {
    let body = Body::read(&bytes, GET)?;
    let afterwards = Afterwards::of(body.text_or_empty("ackmode"))?;
    let as_text = match body.text_or_empty("encoding") {
        "auto" => true,
        "base64" => false,
        _ => return Err(ApiError::bad_request("Unsupported encoding. Please use auto or base64.")),
    };
    let count = usize::try_from(body.number("count").unwrap_or_default()).unwrap_or(0).min(MOST_MESSAGES);
    let truncate = body.number("truncate").and_then(|most| usize::try_from(most).ok()).unwrap_or(usize::MAX);
    let queue = queue(&api, &user, &vhost, &name)?;
    let mut channel = LocalChannel::open(api.cluster.clone());
    let (traced, routes) =
        (traced(&api, &user, &vhost), Routes::new(api.cluster.routing(), api.cluster.exchange_tallies()));
    let (mut taken, mut shown, mut octets) = (Vec::<Offset>::new(), Vec::new(), 0);
    let mut tally = Tally::default();
    while shown.len() < count && octets < MOST_OCTETS {
        let Some(mut got) = in_time(channel.get(queue)).await?.map_err(gone)? else {
            tally.got_nothing += 1;
            break;
        };
        delivery::prepare(&mut got.message, got.count, &mut BytesMut::new());
        tally.delivered += 1;
        tally.got += 1;
        tally.redelivered += u64::from(got.redelivered);
        taken.push(got.offset);
        octets += got.message.body.len().min(truncate);
        let copy = traced.as_ref().and_then(|traced| traced.delivered(1, &got.message, &name, got.redelivered));
        if let Some(copy) = copy {
            let queues = routes.of_copy(&vhost, &copy);
            in_time(channel.publish(&queues, copy)).await?;
        }
        shown.push(message(&got, as_text, truncate));
    }
    match afterwards {
        Afterwards::Back => tally.requeued = tally.got,
        Afterwards::Acked | Afterwards::Rejected => tally.acked = tally.got,
    }
    api.cluster.tallies().take(&mut tally);
    if afterwards == Afterwards::Back || taken.is_empty() {
        audit.set_read_only();
    }
    let done = match afterwards {
        _ if taken.is_empty() => Ok(()),
        Afterwards::Back => in_time(channel.give_back(queue, taken)).await?,
        Afterwards::Acked => in_time(channel.settle(queue, taken, SettleReason::Acked)).await?,
        Afterwards::Rejected => in_time(channel.settle(queue, taken, SettleReason::Rejected)).await?,
    };
    done.map_err(gone)?;
    Ok(Json(shown))
}

fn message(got: &Got, as_text: bool, truncate: usize) -> Value {
    let Message { exchange, routing_key, properties, body } = &got.message;
    let text = |octets: &Bytes| String::from_utf8_lossy(octets).into_owned();
    let payload = body.slice(..body.len().min(truncate));
    let (payload, encoding) = match std::str::from_utf8(&payload) {
        Ok(text) if as_text => (text.to_owned(), "string"),
        _ => (STANDARD.encode(&payload), "base64"),
    };
    json!({
        "payload_bytes": body.len(), "redelivered": got.redelivered, "exchange": text(exchange),
        "routing_key": text(routing_key), "message_count": got.left, "properties": said(properties),
        "payload": payload, "payload_encoding": encoding,
    })
}

/// A message's properties by their names; an empty list if there are none, as in RabbitMQ.
fn said(properties: &Bytes) -> Value {
    let Ok(parsed) = Properties::parse(properties) else { return json!([]) };
    let said = parsed.to_builder();
    let mut map = Map::new();
    let texts = [
        ("content_type", said.content_type),
        ("content_encoding", said.content_encoding),
        ("correlation_id", said.correlation_id),
        ("reply_to", said.reply_to),
        ("expiration", said.expiration),
        ("message_id", said.message_id),
        ("type", said.kind),
        ("user_id", said.user_id),
        ("app_id", said.app_id),
        ("cluster_id", said.cluster_id),
    ];
    for (key, value) in texts {
        if let Some(value) = value {
            map.insert(key.to_owned(), String::from_utf8_lossy(&value).into());
        }
    }
    let numbers = [
        ("delivery_mode", said.delivery_mode.map(u64::from)),
        ("priority", said.priority.map(u64::from)),
        ("timestamp", said.timestamp),
    ];
    map.extend(numbers.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.into()))));
    if let Some(headers) = said.headers {
        map.insert("headers".to_owned(), to_json(&from_wire(&headers)));
    }
    if map.is_empty() { json!([]) } else { Value::Object(map) }
}

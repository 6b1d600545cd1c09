//! Publishes messages and fetches them from queues over HTTP.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::Path;
use axum::http::Uri;
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use warren_amqp::{Properties, PropertiesBuilder, ShortStr};
use warren_broker::catalog::arguments::{from_wire, to_wire};
use warren_broker::operations::{OperationError, Operations, Published};
use warren_catalog::{Refusal, Verb};
use warren_client_layer::ChannelError;
use warren_client_layer::channel::{Disposition, Fetched, Publish};
use warren_client_layer::report::Protocol;
use warren_client_layer::request::{PublishError, RequestChannel};
use warren_definitions::arguments::{from_json, to_json};
use warren_definitions::fields::{Body, Field, Kind, optional, required};
use warren_message::Message;
use warren_types::QueueId;

use crate::auth::User;
use crate::auth::audit::Entry;
use crate::error::{ApiError, ApiResult, refusal};
use crate::handlers::exchanges::name_of;
use crate::request::Query;
use crate::spooled::SpooledJson;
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
const MAX_MESSAGES: usize = 10_000;
const MAX_BYTES: usize = 64 << 20;

/// How long a request waits for a queue.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// As in RabbitMQ, messages that pass through the API count as AMQP 0-9-1 in metrics.
pub(crate) const PROTOCOL: Protocol = Protocol { name: "HTTP", event_name: "http", metrics_label: "amqp091" };

/// Opens a channel of the client layer as the user.
pub(crate) fn channel(api: &Api, user: &User, vhost: &str) -> RequestChannel {
    let name = format!("<{}.http>", api.cluster.name());
    RequestChannel::open(api.clients.clone(), &PROTOCOL, name, user.access(vhost), QUEUE_TIMEOUT)
}

pub(crate) async fn publish(
    user: User,
    api: Api,
    Path((vhost, path)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult<Json<Value>> {
    let body = Body::read(&bytes, PUBLISH)?;
    let properties = properties(&body.object("properties"))?.encode();
    let payload = payload(&body)?;
    let short =
        |text: &str| ShortStr::try_from(text.to_owned()).map_err(|_| ApiError::bad_request("a name is too long"));
    let exchange = short(name_of(&path))?;
    let routing_key = short(body.text_or_empty("routing_key"))?;
    match send(&api, &user, &vhost, Publish { exchange, routing_key, properties, body: payload, mandatory: true })
        .await?
    {
        Published::Rejected => Err(ApiError::unavailable("a queue rejected the message: it is full")),
        published => Ok(Json(json!({ "routed": published == Published::Confirmed }))),
    }
}

/// Publishes a message as the user. Every route that publishes goes through here.
pub(crate) async fn send(api: &Api, user: &User, vhost: &str, publish: Publish) -> ApiResult<Published> {
    channel(api, user, vhost).publish(publish).await.map_err(|error| match error {
        PublishError::Channel(ChannelError::Operation(error)) => refused(error),
        PublishError::Channel(error) => error.into(),
        PublishError::Blocked(blocked) => blocked.into(),
        PublishError::Quota(exceeded) => ApiError::too_many(exceeded.to_string(), exceeded.retry_after()),
    })
}

/// The error that an AMQP client would get, with its code.
pub(crate) fn refused(error: OperationError) -> ApiError {
    let reason = error.to_string();
    match error {
        OperationError::AccessRefused(_) => ApiError::bad_request(format!("403 ACCESS_REFUSED - {reason}")),
        OperationError::Refused(Refusal::NotFound(_)) => ApiError::not_found(format!("404 NOT_FOUND - {reason}")),
        OperationError::PreconditionFailed(_) => ApiError::bad_request(format!("406 PRECONDITION_FAILED - {reason}")),
        other => other.into(),
    }
}

fn payload(body: &Body) -> ApiResult<Bytes> {
    let payload = body.any("payload");
    let payload = payload.as_str().ok_or_else(|| ApiError::bad_request("payload_not_string"))?;
    match body.text_or_empty("payload_encoding") {
        "string" => Ok(payload.to_owned().into()),
        "base64" => match STANDARD.decode(payload) {
            Ok(bytes) => Ok(bytes.into()),
            Err(error) => Err(ApiError::bad_request(format!("not_base64: {error}"))),
        },
        other => Err(ApiError::bad_request(format!("unsupported_encoding: {other}, expected string or base64"))),
    }
}

/// Reads message properties by their names. Unknown ones are ignored.
fn properties(fields: &Map<String, Value>) -> ApiResult<PropertiesBuilder> {
    let text = |key: &str| match fields.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) if text.len() <= u8::MAX.into() => Ok(Some(Bytes::from(text.clone()))),
        Some(Value::String(_)) => Err(ApiError::bad_request(format!("{key} is longer than 255 bytes"))),
        Some(_) => Err(ApiError::bad_request(format!("not_string: {key}"))),
    };
    let number = |key: &str| match fields.get(key) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => value.as_u64().map(Some).ok_or_else(|| ApiError::bad_request(format!("not_int: {key}"))),
    };
    let small = |key: &str| {
        let small = number(key)?.map(u8::try_from).transpose();
        small.map_err(|_| ApiError::bad_request(format!("{key} must be at most 255")))
    };
    let headers = match fields.get("headers") {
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

/// Parses `ackmode`, which determines what happens to the fetched messages.
fn disposition(mode: &str) -> ApiResult<Disposition> {
    match mode {
        "ack_requeue_true" | "reject_requeue_true" => Ok(Disposition::Requeue),
        "ack_requeue_false" => Ok(Disposition::Ack),
        "reject_requeue_false" => Ok(Disposition::Reject),
        other => {
            let known = "ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false";
            Err(ApiError::bad_request(format!("unknown ackmode '{other}', expected {known}")))
        }
    }
}

/// Finds a queue and checks that the user may fetch messages from it, with the errors of RabbitMQ's API.
pub(crate) fn queue(api: &Api, user: &User, vhost: &str, name: &str) -> ApiResult<QueueId> {
    let catalog = api.cluster.catalog();
    if let Err(missing) = catalog.queue_named(vhost, name) {
        return Err(ApiError::not_found(format!("NOT_FOUND - {missing}")));
    }
    let access = user.access(vhost);
    access.check(&catalog, Verb::Read, &access.queue(name)).map_err(|error| match error {
        OperationError::AccessRefused(text) => refusal(&format!("ACCESS_REFUSED - {text}")),
        other => other.into(),
    })?;
    let operations = Operations { catalog: &catalog, access: &access, owner: User::owner(api) };
    operations.queue_to_take_from(name, "basic.get").map_err(|error| match error {
        OperationError::NotSupported(text) => ApiError::bad_request(format!("540 {text}")),
        other => other.into(),
    })
}

pub(crate) async fn get(
    user: User,
    Extension(audit): Extension<Entry>,
    api: Api,
    Path((vhost, name)): Path<(String, String)>,
    bytes: Bytes,
) -> ApiResult {
    let body = Body::read(&bytes, GET)?;
    let disposition = disposition(body.text_or_empty("ackmode"))?;
    let as_text = match body.text_or_empty("encoding") {
        "auto" => true,
        "base64" => false,
        _ => return Err(ApiError::bad_request("Unsupported encoding. Please use auto or base64.")),
    };
    let count = usize::try_from(body.number("count").unwrap_or_default()).unwrap_or(0).min(MAX_MESSAGES);
    let truncate = body.number("truncate").and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    user.resolve(|| queue(&api, &user, &vhost, &name)).await?;
    let mut channel = channel(&api, &user, &vhost);
    let mut rows = Vec::new();
    let mut size = 0;
    while rows.len() < count
        && size < MAX_BYTES
        && let Some(fetched) = channel.get(&name).await?
    {
        size += fetched.message.properties.len() + fetched.message.body.len().min(truncate);
        rows.push(SpooledJson::new(&api, &row(&fetched, as_text, truncate))?);
    }
    if disposition == Disposition::Requeue || rows.is_empty() {
        audit.set_read_only();
    }
    channel.settle_all(disposition).await?;
    Ok(SpooledJson::array(rows))
}

/// See [`control_paths::PEEK`](warren_http_client::model::control_paths::PEEK).
pub(crate) async fn peek(user: User, api: Api, uri: Uri) -> ApiResult<SpooledJson> {
    let query = Query::parse(uri.query());
    let [vhost, name] = ["vhost", "queue"].map(|key| query.raw(key).unwrap_or_default());
    let position = query.text("position").and_then(|text| text.parse::<u32>().ok()).filter(|position| *position > 0);
    let position = position.ok_or_else(|| ApiError::bad_request("`position` must be a positive number"))?;
    let truncate = query.text("truncate").and_then(|text| text.parse().ok()).unwrap_or(usize::MAX);
    user.resolve(|| queue(&api, &user, vhost, name)).await?;
    let message = channel(&api, &user, vhost).peek(name, position).await?;
    SpooledJson::new(&api, &message.map_or(Value::Null, |message| shown(&message, truncate)))
}

/// A message for an operator, with up to `truncate` bytes of its body.
pub(crate) fn shown(message: &Message, truncate: usize) -> Value {
    // A text that is cut within a character would be shown as Base64.
    let length = match std::str::from_utf8(&message.body[..message.body.len().min(truncate)]) {
        Err(error) if error.error_len().is_none() && truncate < message.body.len() => error.valid_up_to(),
        _ => truncate,
    };
    message_json(message, true, length)
}

fn row(fetched: &Fetched, as_text: bool, truncate: usize) -> Value {
    let mut row = message_json(&fetched.message, as_text, truncate);
    row["redelivered"] = fetched.redelivered.into();
    row["message_count"] = fetched.remaining.into();
    row
}

fn message_json(message: &Message, as_text: bool, truncate: usize) -> Value {
    let Message { exchange, routing_key, properties, body, .. } = message;
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let payload = body.slice(..body.len().min(truncate));
    let (payload, encoding) = match std::str::from_utf8(&payload) {
        Ok(text) if as_text => (text.to_owned(), "string"),
        _ => (STANDARD.encode(&payload), "base64"),
    };
    json!({
        "payload_bytes": body.len(), "exchange": text(exchange), "routing_key": text(routing_key),
        "properties": properties_json(properties), "payload": payload, "payload_encoding": encoding,
    })
}

/// A message's properties by their names; an empty list if there are none, as in RabbitMQ.
fn properties_json(properties: &Bytes) -> Value {
    let Ok(parsed) = Properties::parse(properties) else { return json!([]) };
    let fields = parsed.to_builder();
    let mut map = Map::new();
    let texts = [
        ("content_type", fields.content_type),
        ("content_encoding", fields.content_encoding),
        ("correlation_id", fields.correlation_id),
        ("reply_to", fields.reply_to),
        ("expiration", fields.expiration),
        ("message_id", fields.message_id),
        ("type", fields.kind),
        ("user_id", fields.user_id),
        ("app_id", fields.app_id),
        ("cluster_id", fields.cluster_id),
    ];
    for (key, value) in texts {
        if let Some(value) = value {
            map.insert(key.to_owned(), String::from_utf8_lossy(&value).into());
        }
    }
    let numbers = [
        ("delivery_mode", fields.delivery_mode.map(u64::from)),
        ("priority", fields.priority.map(u64::from)),
        ("timestamp", fields.timestamp),
    ];
    map.extend(numbers.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.into()))));
    if let Some(headers) = fields.headers {
        map.insert("headers".to_owned(), to_json(&from_wire(&headers)));
    }
    if map.is_empty() { json!([]) } else { Value::Object(map) }
}

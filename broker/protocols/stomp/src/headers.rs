//! The headers that configure queues and consumers.

use std::borrow::Cow;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use md5::{Digest, Md5};
use rand::distr::{Alphanumeric, SampleString};
use tracing::warn;
use warren_broker::catalog::arguments::from_wire;
use warren_broker::operations::{SELECTOR, queue_name, queue_selector};
use warren_client_layer::channel::Declare;
use warren_client_layer::context::Context;
use warren_convert::stomp::{HeaderError, number};
use warren_fields::{FieldTable, Value};
use warren_stomp::{Command, Destination, Frame};

use crate::fault::Fault;

/// Converts a header's value to the type of its argument.
type Parser = fn(&[u8], &[u8]) -> Result<Value, HeaderError>;

/// The same set as in RabbitMQ. With any other, a declaration would conflict with a queue that was imported from there.
const QUEUE_ARGUMENTS: &[(&str, Parser)] = &[
    ("x-dead-letter-exchange", text),
    ("x-dead-letter-routing-key", text),
    ("x-expires", integer),
    ("x-max-age", text),
    ("x-max-length", integer),
    ("x-max-length-bytes", integer),
    ("x-max-priority", integer),
    ("x-message-ttl", integer),
    ("x-queue-type", text),
    ("x-stream-filter-size-bytes", integer),
    ("x-stream-max-segment-size-bytes", integer),
];

const CONSUMER_ARGUMENTS: &[(&str, Parser)] = &[
    ("x-priority", integer),
    ("x-stream-filter", list),
    ("x-stream-match-unfiltered", |_, value| Ok(Value::Bool(boolean(value) == Some(true)))),
    ("x-stream-offset", stream_offset),
];

/// The headers that are `true` or `false`.
const FLAGS: [&str; 6] = ["auto-delete", "durable", "exclusive", "persistent", "requeue", "x-stream-match-unfiltered"];

fn text(_: &[u8], value: &[u8]) -> Result<Value, HeaderError> {
    Ok(Value::LongStr(Bytes::copy_from_slice(value)))
}

fn integer(name: &[u8], value: &[u8]) -> Result<Value, HeaderError> {
    number(name, value).map(Value::I64)
}

fn list(name: &[u8], value: &[u8]) -> Result<Value, HeaderError> {
    value.split(|byte| *byte == b',').map(|item| text(name, item)).collect::<Result<_, _>>().map(Value::Array)
}

fn stream_offset(name: &[u8], value: &[u8]) -> Result<Value, HeaderError> {
    match (value.strip_prefix(b"offset="), value.strip_prefix(b"timestamp=")) {
        (Some(offset), _) => integer(name, offset),
        (_, Some(seconds)) => number(name, seconds).map(Value::Timestamp),
        _ => text(name, value),
    }
}

/// RabbitMQ ignores any other spelling. Reading `TRUE` as true would conflict with the queues that it has declared.
fn boolean(value: &[u8]) -> Option<bool> {
    match value {
        b"true" | b"True" => Some(true),
        b"false" | b"False" => Some(false),
        _ => None,
    }
}

/// The value of a header that is `true` or `false`.
pub(crate) fn flag(frame: &Frame, name: &str) -> Option<bool> {
    frame.header(name).and_then(boolean)
}

/// The value of `durable` in `SUBSCRIBE` or `UNSUBSCRIBE`, where older clients call it `persistent`.
pub(crate) fn is_durable(frame: &Frame) -> Option<bool> {
    flag(frame, "durable").or_else(|| flag(frame, "persistent"))
}

/// Logs the headers that have no effect because of their values. They are no error, because RabbitMQ accepts them.
pub(crate) fn log_ignored(ctx: &mut Context, frame: &Frame) {
    for name in FLAGS {
        if frame.header(name).is_some_and(|value| boolean(value).is_none()) && ctx.may_log() {
            warn!(header = name, "ignoring a STOMP header that is neither true nor false");
        }
    }
    if frame.command == Command::Subscribe && frame.header("selector").is_some_and(is_spel) && ctx.may_log() {
        warn!("ignoring a STOMP selector in Spring's expression language: only JMS selectors filter messages");
    }
}

/// Whether a selector is meant for Spring's simple broker, such as `headers.kind == 'a'`. Applications keep sending it
/// after they have moved to RabbitMQ, which has no selectors.
fn is_spel(selector: &[u8]) -> bool {
    let is_jms = || {
        let argument = (Bytes::from(SELECTOR), Value::LongStr(Bytes::copy_from_slice(selector)));
        queue_selector(&from_wire(&FieldTable::from_iter([argument]))).is_some()
    };
    selector.windows(8).any(|part| part == b"headers." || part == b"headers[") && !is_jms()
}

fn arguments(frame: &Frame, known: &[(&'static str, Parser)]) -> Result<FieldTable, HeaderError> {
    let present = known.iter().filter_map(|(name, parse)| Some((*name, parse(name.as_bytes(), frame.header(name)?))));
    present.map(|(name, value)| Ok((Bytes::from(name), value?))).collect()
}

/// The arguments of a subscription's consumer. The queue of a topic subscription applies the selector itself, so that
/// other messages do not accumulate in it.
pub(crate) fn consumer_arguments(frame: &Frame, destination: &Destination) -> Result<FieldTable, HeaderError> {
    let is_queue = matches!(destination, Destination::Queue(_) | Destination::ExistingQueue(_));
    Ok(arguments(frame, CONSUMER_ARGUMENTS)?.iter().chain(selector(frame).filter(|_| is_queue)).collect())
}

fn selector(frame: &Frame) -> Option<(Bytes, Value)> {
    let text = frame.header("selector").filter(|text| !text.trim_ascii().is_empty() && !is_spel(text))?;
    Some((Bytes::from(SELECTOR), Value::LongStr(Bytes::copy_from_slice(text))))
}

/// The destination of a frame. Clients of Artemis mark a plain name as a topic with a further header.
#[inline]
pub(crate) fn destination(frame: &Frame) -> Result<Cow<'_, [u8]>, Fault> {
    let missing = || Fault::new("Missing destination", "the header 'destination' is required");
    let destination = frame.header("destination").ok_or_else(missing)?;
    let kind = if frame.command == Command::Send { "destination-type" } else { "subscription-type" };
    let is_plain = !destination.starts_with(b"/") && !destination.windows(2).any(|it| it == b"::" || it == b":/");
    if !is_plain || frame.header(kind) != Some(b"MULTICAST") {
        return Ok(destination.into());
    }
    Ok([b"multicast://", destination].concat().into())
}

/// Whether a frame has any header that [`shared_queue`] reads.
pub(crate) fn configures_queue(frame: &Frame) -> bool {
    let arguments = QUEUE_ARGUMENTS.iter().map(|(name, _)| *name);
    arguments.chain(["durable", "exclusive", "auto-delete"]).any(|name| frame.header(name).is_some())
}

/// The declaration of a `/queue/` destination.
pub(crate) fn shared_queue(frame: &Frame, name: &str) -> Result<Declare, HeaderError> {
    let exclusive = flag(frame, "exclusive").unwrap_or(false);
    Ok(Declare {
        name: name.to_owned(),
        passive: false,
        durable: flag(frame, "durable").unwrap_or(!exclusive),
        exclusive,
        auto_delete: flag(frame, "auto-delete").unwrap_or(false),
        arguments: from_wire(&arguments(frame, QUEUE_ARGUMENTS)?),
    })
}

/// The declaration of the queue of a subscription to a topic or an exchange.
pub(crate) fn subscription_queue(frame: &Frame, destination: &Destination, key: &str) -> Result<Declare, Fault> {
    let durable = is_durable(frame).unwrap_or(false);
    let auto_delete = flag(frame, "auto-delete").unwrap_or(true);
    let (name, is_private) = match (frame.header("x-queue-name").filter(|name| !name.is_empty()), frame.header("id")) {
        (Some(name), _) => {
            let name = std::str::from_utf8(name).ok().filter(|name| name.len() <= 255);
            let name = name.ok_or_else(|| HeaderError::new(b"x-queue-name", "is not UTF-8 of at most 255 bytes"))?;
            (queue_name(name), matches!(destination, Destination::Exchange(..)) && !durable)
        }
        (None, Some(id)) if durable && !auto_delete => (durable_name(key.as_bytes(), id), false),
        (None, None) if durable => {
            return Err(Fault::new("Missing Header", "a durable subscription requires the header 'id'"));
        }
        // No later subscription can find this name, so the queue must not outlive the connection.
        (None, _) => (format!("stomp-subscription-{}", Alphanumeric.sample_string(&mut rand::rng(), 22)), true),
    };
    let exclusive = flag(frame, "exclusive").unwrap_or(is_private);
    let arguments = from_wire(&arguments(frame, QUEUE_ARGUMENTS)?.iter().chain(selector(frame)).collect());
    Ok(Declare { name, passive: false, durable: durable && !exclusive, exclusive, auto_delete, arguments })
}

/// The name that RabbitMQ gives to a durable subscription's queue, so that migrated subscriptions continue. It is the
/// MD5 hash of a pair of strings in Erlang's external term format.
fn durable_name(key: &[u8], id: &[u8]) -> String {
    const PAIR: [u8; 3] = [131, 104, 2];
    const EMPTY_STRING: u8 = 106;
    const STRING: u8 = 107;
    let mut term = PAIR.to_vec();
    for text in [key, id] {
        if text.is_empty() {
            term.push(EMPTY_STRING);
        } else {
            // A header is shorter than 64 KiB.
            term.push(STRING);
            term.extend((text.len() as u16).to_be_bytes());
            term.extend(text);
        }
    }
    format!("stomp-subscription-{}", BASE64_URL_SAFE_NO_PAD.encode(Md5::digest(term)))
}

//! Applies the annotations of the outcome `modified` to a stored message.

use bytes::{BufMut, Bytes, BytesMut};
use warren_amqp::{FieldTable, Properties, PropertiesBuilder};
use warren_amqp10::{Encode, Sections, Value, encode, section};
use warren_message::{Annotation, EXCUSED_ANNOTATION, Format, Message};

use super::publish::{DELIVERY_TIME, delivery_time};
use super::to_091::MAX_HEADERS;
use crate::amqp091::converted;
use crate::view::counts::{self, Counts};
use crate::view::mark;

/// The headers and annotations that instruct the broker or that it writes. A name that ends in `-` is a prefix.
const RESERVED: &str = "x-basic- x-cache-ttl x-cc x-check-after x-correlation-id x-death x-deduplication-header x-delay \
    x-delivery-count x-exchange x-first-death- x-group-id x-kafka- x-last-death- x-message-id x-mqtt- x-notify x-prepared \
    x-received-from x-recent-history- x-reply-to-topic x-routing-key x-scheduled x-shovelled x-shovelled- x-stream- x-warren-";

/// Whether only a publisher may set this annotation. A dead letter is routed without an authorization, so a consumer
/// could otherwise direct it to other queues.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    RESERVED
        .split(' ')
        .any(|reserved| if reserved.ends_with('-') { name.starts_with(reserved) } else { name == reserved })
}

/// See [`warren_message::Codec::redelivery_time`].
pub(crate) fn redelivery_time(annotations: &[Annotation]) -> Option<u64> {
    let (_, value) = annotations.iter().find(|(name, _)| name == DELIVERY_TIME)?;
    delivery_time(Value::take(&mut &value[..]).ok()?)
}

/// Adds or replaces message annotations, which are headers in AMQP 0-9-1. The hidden [`counts`] are only a header.
pub(crate) fn annotate(message: &mut Message, annotations: &[Annotation]) {
    let (excused, others): (Vec<_>, Vec<_>) = annotations.iter().partition(|(name, _)| name == EXCUSED_ANNOTATION);
    if !others.is_empty() {
        apply(message, &others);
    }
    if let Some((_, value)) = excused.first() {
        let excused = value.first_chunk().copied().map(u32::from_be_bytes);
        let counts = Counts { excused, ..Counts::of(&message.properties) }.to_annotation();
        apply(message, &[&counts]);
    }
}

fn apply(message: &mut Message, annotations: &[&Annotation]) {
    let decoded = annotations.iter().map(|(name, value)| (&name[..], Value::take(&mut &value[..]).unwrap_or_default()));
    let mut annotations: Vec<_> = decoded.collect();
    let has_counts = annotations.iter().any(|(name, _)| *name == counts::HEADER.as_bytes());
    if message.properties.is_empty() && (has_counts || message.envelope.format() == Format::MQTT) {
        message.properties = converted(message.clone()).properties;
    }
    if let Some(properties) = in_headers(&message.properties, &annotations) {
        message.properties = if has_counts { mark::set(&properties) } else { properties };
    }
    annotations.retain(|(name, _)| *name != counts::HEADER.as_bytes());
    if message.envelope.format() == Format::AMQP_10
        && !annotations.is_empty()
        && let Some(sections) = in_sections(&message.body, &annotations)
    {
        message.body = sections;
    }
}

/// `None` if there are no 0-9-1 properties, or if they would become too large.
fn in_headers(properties: &Bytes, annotations: &[(&[u8], Value<'_>)]) -> Option<Bytes> {
    let builder = Properties::parse(properties).ok()?.to_builder();
    let convertible =
        annotations.iter().filter_map(|annotation| super::table([*annotation].into_iter())?.iter().next());
    let old = builder.headers.clone().unwrap_or_default();
    let added = convertible.collect::<FieldTable>();
    let kept = old.iter().filter(|(name, _)| added.names().all(|added| added != name));
    let changed = PropertiesBuilder { headers: Some(kept.chain(added.iter()).collect()), ..builder }.encode();
    (changed.len() <= MAX_HEADERS).then(|| mark::carry_over(properties, changed))
}

pub(super) fn in_sections(message: &[u8], annotations: &[(&[u8], Value<'_>)]) -> Option<Bytes> {
    let sections = Sections::parse_head(message).ok()?;
    let mut out = BytesMut::new();
    encode::descriptor(&mut out, section::HEADER);
    Value::List(sections.header).encode(&mut out);
    encode::descriptor(&mut out, section::MESSAGE_ANNOTATIONS);
    let kept = sections.annotations.pairs().filter(|(key, _)| annotations.iter().all(|it| Some(it.0) != key.as_text()));
    let all = kept.chain(annotations.iter().map(|(name, value)| (Value::Symbol(name), *value)));
    encode::map(&mut out, |out| all.map(|(key, value)| encode::entry(out, key, &value)).sum());
    out.put_slice(sections.bare);
    Some(out.freeze())
}

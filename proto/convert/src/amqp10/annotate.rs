//! Applies the annotations of the outcome `modified` to a stored message.

use bytes::{BufMut, Bytes, BytesMut};
use warren_amqp::{Properties, PropertiesBuilder};
use warren_amqp10::{Encode, Sections, Value, encode, section};
use warren_message::{Annotation, Format, Message};

use super::to_091::MAX_HEADERS;
use crate::amqp091::{converted, mark};

/// Adds or replaces message annotations, which are headers in AMQP 0-9-1.
pub(crate) fn annotate(message: &mut Message, annotations: &[Annotation]) {
    let decoded = annotations.iter().map(|(name, value)| (&name[..], Value::take(&mut &value[..]).unwrap_or_default()));
    let annotations: Vec<_> = decoded.collect();
    if message.envelope.format() == Format::MQTT {
        message.properties = converted(message.clone()).properties;
    }
    if let Some(properties) = in_headers(&message.properties, &annotations) {
        message.properties = properties;
    }
    if message.envelope.format() == Format::AMQP_10
        && let Some(sections) = in_sections(&message.body, &annotations)
    {
        message.body = sections;
    }
}

/// `None` if there are no 0-9-1 properties, or if they would become too large.
fn in_headers(properties: &Bytes, annotations: &[(&[u8], Value<'_>)]) -> Option<Bytes> {
    let builder = Properties::parse(properties).ok()?.to_builder();
    let (old, added) = (builder.headers.clone().unwrap_or_default(), super::table(annotations.iter().copied())?);
    let kept = old.iter().filter(|(name, _)| added.names().all(|added| added != name));
    let changed = PropertiesBuilder { headers: Some(kept.chain(added.iter()).collect()), ..builder }.encode();
    (changed.len() <= MAX_HEADERS).then(|| mark::carry_over(properties, changed))
}

fn in_sections(message: &[u8], annotations: &[(&[u8], Value<'_>)]) -> Option<Bytes> {
    let (sections, mut out) = (Sections::parse_head(message).ok()?, BytesMut::new());
    encode::descriptor(&mut out, section::HEADER);
    Value::List(sections.header).encode(&mut out);
    encode::descriptor(&mut out, section::MESSAGE_ANNOTATIONS);
    let kept = sections.annotations.pairs().filter(|(key, _)| annotations.iter().all(|it| Some(it.0) != key.as_text()));
    let all = kept.chain(annotations.iter().map(|(name, value)| (Value::Symbol(name), *value)));
    encode::map(&mut out, |out| all.map(|(key, value)| encode::entry(out, key, &value)).sum());
    out.put_slice(sections.bare);
    Some(out.freeze())
}

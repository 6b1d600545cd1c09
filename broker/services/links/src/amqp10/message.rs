//! Converts messages between the protocols, and applies a link's marks to AMQP 1.0 messages.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use serde_json::{Map, Value as Json};
use warren_amqp::ShortStr;
use warren_amqp10::section::{self, header, property};
use warren_amqp10::{Encode, Encoded, Fields, Items, Sections, Value, encode};
use warren_message::{Envelope, Format, Message};

use crate::ends::Delivery;
use crate::error::PlanError;
use crate::headers::Marks;
use crate::plan::Origin;

const SHOVELLED_AT: &str = "x-opt-shovelled-timestamp";
/// The keys of `dest-properties`, in the order of the fields.
const PROPERTIES: [&str; 13] = [
    "message_id",
    "user_id",
    "to",
    "subject",
    "reply_to",
    "correlation_id",
    "content_type",
    "content_encoding",
    "absolute_expiry_time",
    "creation_time",
    "group_id",
    "group_sequence",
    "reply_to_group_id",
];

/// The fields that a shovel sets in each message for an AMQP 1.0 destination.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Additions {
    /// By index in the section.
    properties: BTreeMap<usize, Encoded>,
    application_properties: Fields,
    annotations: Fields,
}

impl Additions {
    /// Reads `dest-properties`, `dest-application-properties` and `dest-message-annotations`.
    pub(crate) fn read(
        properties: &Map<String, Json>,
        application_properties: &Map<String, Json>,
        annotations: &Map<String, Json>,
    ) -> Result<Self, PlanError> {
        // Brokers must close a link on an unknown annotation without this prefix.
        if let Some(name) = annotations.keys().find(|name| !name.starts_with("x-")) {
            return Err(PlanError::Entry("dest-message-annotations", name.clone(), "a name that begins with x-"));
        }
        Ok(Self {
            properties: properties
                .iter()
                .map(|(name, value)| standard_property(name, value))
                .collect::<Result<_, _>>()?,
            application_properties: fields("dest-application-properties", application_properties)?,
            annotations: fields("dest-message-annotations", annotations)?,
        })
    }

    /// Adds the annotations of `dest-add-forward-headers`, with RabbitMQ's names.
    pub(crate) fn name_shovel(&mut self, cluster: &str, origin: Origin, name: &str) {
        for (key, text) in
            [("x-opt-shovelled-by", cluster), ("x-opt-shovel-type", origin.name()), ("x-opt-shovel-name", name)]
        {
            if self.annotations.get(key).is_none() {
                self.annotations.0.push((key.to_owned(), Encoded::new(text)));
            }
        }
    }

    /// Whether an annotation or an application property has this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.annotations.get(name).or(self.application_properties.get(name)).is_some()
    }

    pub(crate) fn user_id(&self) -> Option<&[u8]> {
        if let Value::Binary(user) = self.properties.get(&property::USER_ID)?.value() { Some(user) } else { None }
    }
}

fn standard_property(name: &str, json: &Json) -> Result<(usize, Encoded), PlanError> {
    let invalid = |expected| PlanError::Entry("dest-properties", name.to_owned(), expected);
    let index = PROPERTIES.iter().position(|known| *known == name);
    let index = index.ok_or_else(|| invalid("the name of a property, such as content_type"))?;
    let text = || json.as_str().map(str::as_bytes).ok_or_else(|| invalid("a string"));
    let value = match index {
        property::USER_ID => Value::Binary(text()?),
        property::CONTENT_TYPE | property::CONTENT_ENCODING => Value::Symbol(text()?),
        property::ABSOLUTE_EXPIRY_TIME | property::CREATION_TIME => {
            Value::Timestamp(json.as_i64().ok_or_else(|| invalid("milliseconds since 1970"))?)
        }
        property::GROUP_SEQUENCE => {
            Value::U32(json.as_u64().and_then(|it| it.try_into().ok()).ok_or_else(|| invalid("an unsigned integer"))?)
        }
        _ => Value::String(text()?),
    };
    Ok((index, Encoded::new(&value)))
}

fn fields(key: &'static str, given: &Map<String, Json>) -> Result<Fields, PlanError> {
    given.iter().try_fold(Fields::default(), |fields, (name, json)| {
        let value = match json {
            Json::Bool(truth) => Some(Value::Bool(*truth)),
            Json::Number(number) => number.as_i64().map(Value::I64).or(number.as_f64().map(Value::F64)),
            Json::String(text) => Some(Value::String(text.as_bytes())),
            _ => None,
        };
        let value = value.ok_or_else(|| PlanError::Entry(key, name.clone(), "a string, a number or a boolean"))?;
        Ok(fields.with(name, &value))
    })
}

/// The AMQP 0-9-1 form of a delivery. Its exchange and routing key are those of its annotations, or empty.
pub(crate) fn to_091(delivery: Delivery) -> Delivery {
    let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode();
    let message = warren_convert::amqp091::converted(Message { envelope, body: delivery.body, ..Message::default() });
    let short = |text: &Bytes| ShortStr::truncated(&String::from_utf8_lossy(text));
    Delivery {
        tag: delivery.tag,
        exchange: short(&message.exchange),
        routing_key: short(&message.routing_key),
        properties: message.properties,
        body: message.body,
        offset: delivery.offset,
        checksum: delivery.checksum,
        ..Delivery::default()
    }
}

/// The sections of an AMQP 0-9-1 delivery.
pub(super) fn from_091(delivery: Delivery, scratch: &mut BytesMut) -> Bytes {
    let Delivery { exchange, routing_key, properties, body, .. } = delivery;
    let message = Message::bare(exchange.into_bytes(), routing_key.into_bytes(), properties, body);
    warren_convert::amqp10::encode_from_091(&message, scratch);
    scratch.split().freeze()
}

/// Splits a message into new leading sections and its unchanged rest. The delivery annotations and the delivery count
/// are removed, because they concern only the source. The bare message changes only if the marks require it.
pub(super) fn marked(message: &Bytes, marks: &Marks, out: &mut BytesMut) -> (Bytes, Bytes) {
    // An invalid message is passed on unchanged, for the target to judge.
    let Some(sections) = Sections::parse(message).ok().filter(|sections| sections.validate().is_ok()) else {
        return (Bytes::new(), message.clone());
    };
    let additions = &marks.additions;
    let drops = |name: &[u8]| marks.drops(if name == b"x-cc" { b"CC" } else { name });

    encode::descriptor(out, section::HEADER);
    encode::list(out, |out| sections.header.take(header::FIRST_ACQUIRER).map(|field| field.encode(out)).count());
    let mut annotations = Fields::default();
    if marks.timestamp {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64);
        annotations = additions.annotations.clone();
        annotations.0.retain(|(name, _)| name != SHOVELLED_AT);
        annotations = annotations.with(SHOVELLED_AT, &Value::I64(now));
    }
    let annotations = if marks.timestamp { &annotations } else { &additions.annotations };
    merge(out, section::MESSAGE_ANNOTATIONS, sections.annotations, annotations, drops);

    let drops_user = marks.drop_user && sections.properties.field(property::USER_ID) != Value::Null;
    let is_unchanged = additions.properties.is_empty()
        && additions.application_properties.0.is_empty()
        && !drops_user
        && !sections.application_properties.fields().any(|(name, _)| drops(name));
    if is_unchanged {
        return (out.split().freeze(), message.slice_ref(sections.bare));
    }
    let field = |index| match additions.properties.get(&index) {
        Some(added) => added.value(),
        None if drops_user && index == property::USER_ID => Value::Null,
        None => sections.properties.field(index),
    };
    encode::descriptor(out, section::PROPERTIES);
    encode::list(out, |out| (0..PROPERTIES.len()).map(|index| field(index).encode(out)).count());
    merge(
        out,
        section::APPLICATION_PROPERTIES,
        sections.application_properties,
        &additions.application_properties,
        drops,
    );
    // A footer is dropped, because its signatures and hashes would not match the changed message.
    (out.split().freeze(), message.slice_ref(sections.body))
}

/// Writes a section with the entries of both maps, unless there are none.
fn merge(out: &mut BytesMut, code: u64, own: Items<'_>, added: &Fields, drops: impl Fn(&[u8]) -> bool) {
    let is_gone = |name: &[u8]| drops(name) || added.0.iter().any(|(key, _)| key.as_bytes() == name);
    let kept = own.pairs().filter(|(key, _)| !key.as_text().is_some_and(is_gone));
    let key = if code == section::MESSAGE_ANNOTATIONS { Value::Symbol } else { Value::String };
    let entries = kept.chain(added.0.iter().map(|(name, value)| (key(name.as_bytes()), value.value())));
    let start = out.len();
    encode::descriptor(out, code);
    if encode::map(out, |out| entries.map(|(key, value)| encode::entry(out, key, &value)).sum()) == 0 {
        out.truncate(start);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;
    use warren_amqp::{FieldTable, PropertiesBuilder};

    use super::*;

    fn message() -> Bytes {
        let headers =
            [("CC", "other".into()), ("x-notify", "q".into()), ("x-kept", 1.into()), ("colour", "red".into())];
        let headers = Some(FieldTable::from(headers));
        let user_id = Some("admin".into());
        let properties = PropertiesBuilder { headers, user_id, delivery_mode: Some(2), ..Default::default() }.encode();
        from_091(Delivery { properties, body: "body".into(), ..Delivery::default() }, &mut BytesMut::new())
    }

    fn apply(marks: &Marks) -> Vec<u8> {
        let (head, rest) = marked(&message(), marks, &mut BytesMut::new());
        [head, rest].concat()
    }

    #[test]
    fn the_bare_message_is_unchanged_by_default() {
        let original = message();
        let copy = apply(&Marks::default());
        let original = Sections::parse(&original).unwrap();
        let copy = Sections::parse(&copy).unwrap();
        assert_eq!((copy.bare, copy.annotations.remaining()), (original.bare, original.annotations.remaining()));
        assert_eq!(copy.header.collect::<Vec<_>>(), [Value::Bool(true), Value::Null, Value::Null]);
    }

    #[test]
    fn marks_remove_untrusted_fields_and_add_those_of_the_shovel() {
        let [properties, own] =
            [json!({"subject": "s"}), json!({"colour": 7})].map(|it| it.as_object().cloned().unwrap());
        let additions = Additions::read(&properties, &own, &Map::new()).unwrap();
        let confined = Marks { drop_user: true, drop_copies: true, drop_notify: true, ..Marks::default() };
        let copy = apply(&Marks { additions, timestamp: true, ..confined });
        let copy = Sections::parse(&copy).unwrap();
        let annotations = ["x-cc", "x-notify", "x-kept", SHOVELLED_AT].map(|name| copy.annotations.get(name).is_some());
        assert_eq!(annotations, [false, false, true, true]);
        let fields = [property::USER_ID, property::SUBJECT].map(|index| copy.properties.field(index));
        assert_eq!(fields, [Value::Null, Value::String(b"s")]);
        assert_eq!(copy.application_properties.collect::<Vec<_>>(), [Value::String(b"colour"), Value::I64(7)]);
        assert_eq!(copy.body_values().collect::<Vec<_>>(), [Value::Binary(b"body")]);
    }
}

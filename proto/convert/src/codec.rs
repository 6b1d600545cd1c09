//! The [`Codec`] that a node passes to its shards.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use warren_message::block::Row;
use warren_message::{Annotation, Codec, Envelope, Format, Malformed, Message, Origin, VisitKey};
use warren_selector::Selector;

use crate::view::origin;
use crate::{amqp10, amqp091, batch, kafka, keys, mqtt, select, stream};

/// The codec for the formats of all protocols.
pub const CODEC: &dyn Codec = &AllFormats;

#[derive(Debug)]
struct AllFormats;

impl Codec for AllFormats {
    fn bare_envelope(&self, properties: &Bytes) -> Envelope {
        amqp091::envelope(properties)
    }

    fn take_origin(&self, properties: &mut Bytes, is_position: bool, scratch: &mut BytesMut) -> Option<Origin> {
        if is_position { origin::take_position(properties) } else { origin::take_sequence(properties, scratch) }
    }

    fn header<'a>(&self, message: &Row<'a>, name: &str) -> Option<Cow<'a, [u8]>> {
        match Format::of(message.envelope) {
            Format::AMQP_091 => amqp091::header(message.properties, name),
            Format::AMQP_10 => amqp10::header(message.body, name),
            Format::MQTT => mqtt::header(message.body, name),
            _ => None,
        }
    }

    fn implied_priority(&self, message: &Message) -> u8 {
        let is_default = message.envelope.format() == Format::AMQP_10 && amqp10::omits_priority(message);
        if is_default { select::DEFAULT_PRIORITY } else { 0 }
    }

    fn has_priority(&self, message: &Message) -> bool {
        match message.envelope.format() == Format::AMQP_10 {
            true => !amqp10::omits_priority(message),
            false => warren_amqp::Properties::parse(&message.properties).is_ok_and(|it| it.priority().is_some()),
        }
    }

    fn payload_size(&self, message: &Message) -> u64 {
        let payload = match message.envelope.format() {
            Format::AMQP_10 => amqp10::bare_message(&message.body),
            Format::MQTT => mqtt::Publication::parse(&message.body).map(|publication| publication.payload),
            _ => None,
        };
        payload.unwrap_or(&message.body).len() as u64
    }

    fn annotate(&self, message: &mut Message, annotations: &[Annotation]) {
        amqp10::annotate(message, annotations);
    }

    fn redelivery_time(&self, annotations: &[Annotation]) -> Option<u64> {
        amqp10::redelivery_time(annotations)
    }

    fn matches(&self, selector: &Selector, message: &Message, now: u64, steps: &mut usize) -> bool {
        select::evaluate(selector, message, now, steps)
    }

    fn visit_keys(&self, message: &Message, visit: VisitKey<'_>) -> Result<(), Malformed> {
        keys::keys(message, visit)
    }

    fn retain_records(&self, message: &Message, keep: &dyn Fn(u32) -> bool) -> Result<Bytes, Malformed> {
        match message.envelope.format() {
            Format::STREAM_BATCH => stream::retain(message, keep),
            _ => kafka::retain(message, keep),
        }
    }

    fn split(&self, batch: &Message) -> Result<Vec<Message>, Malformed> {
        batch::messages(batch).map(|single| Ok(single?.1)).collect()
    }

    fn last_record(&self, message: &Message) -> u32 {
        batch::last_record(message)
    }
}

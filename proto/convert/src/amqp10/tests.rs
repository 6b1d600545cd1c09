use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_amqp10::{Sections, Value as Amqp10};
use warren_message::{Envelope, Format, Message};

use super::{Delivered, encode_for_delivery, encode_from_091};
use crate::Original;
use crate::amqp091::converted;

fn to_091(sections: impl Into<Bytes>) -> (PropertiesBuilder, Message) {
    let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode();
    let message = converted(Message { envelope, body: sections.into(), ..Message::default() });
    (Properties::parse(&message.properties).unwrap().to_builder(), message)
}

fn to_10(message: &Message) -> Bytes {
    let mut out = BytesMut::new();
    encode_from_091(message, &mut out);
    out.freeze()
}

/// A message with one annotation `x-a` and the body `b`.
fn annotated(value: &[u8]) -> Vec<u8> {
    let size = (value.len() as u32 + 9).to_be_bytes();
    [b"\0\x53\x72\xd1", &size[..], b"\0\0\0\x02\xa3\x03x-a", value, b"\0\x53\x75\xa0\x01b"].concat()
}

#[test]
fn a_091_message_survives_a_round_trip() {
    let nested = FieldTable::from([("list", Value::Array([Value::I8(-1), Value::Void].into_iter().collect()))]);
    let headers = [("a", Value::U16(7)), ("b", Value::text("é".repeat(200))), ("x-nested", nested.into())];
    let properties = PropertiesBuilder {
        content_type: Some("text/plain".into()),
        content_encoding: Some("gzip".into()),
        headers: Some(headers.into()),
        delivery_mode: Some(1),
        priority: Some(3),
        correlation_id: Some("c".into()),
        reply_to: Some("a queue/1".into()),
        expiration: Some("60000".into()),
        message_id: Some("urn:uuid:0123abcd-0000-4000-8000-00000000ffff".into()),
        timestamp: Some(1_700_000_000),
        kind: Some("order".into()),
        user_id: Some("guest".into()),
        app_id: Some("shop".into()),
        cluster_id: None,
    };
    let message = Message::bare("exchange".into(), "key".into(), properties.encode(), "body".into());
    assert_eq!(to_091(to_10(&message)).1, message);
}

#[test]
fn bodies_other_than_data_stay_encoded_and_other_bytes_stay_the_body() {
    let value = &b"\0\x53\x77\xa1\x02hi"[..];
    let (properties, message) = to_091(value);
    assert_eq!((properties.kind.unwrap(), &message.body[..]), ("amqp-1.0".into(), value));
    assert!(to_10(&message).ends_with(&[b"amqp-1.0", value].concat()));
    assert_eq!(to_091(&b"\0\x53\x75\xa0\x01a\0\xa3\x10amqp:data:binary\xa0\x01b"[..]).1.body, "ab");
    assert_eq!(to_091("plain text").1.body, "plain text");
}

#[test]
fn deep_and_huge_values_are_dropped() {
    let list =
        |inner: Vec<u8>, _| [&[0xd0][..], &(inner.len() as u32 + 4).to_be_bytes(), &[0, 0, 0, 1], &inner].concat();
    let nested = |depth| (0..depth).fold(vec![0x40], list);
    let long = [&b"\xb1\0\x02\0\0"[..], &[b'a'; 1 << 17]].concat();
    assert!(to_091(annotated(&nested(32))).0.headers.is_some());
    for value in [nested(33), nested(5000), long, b"\xf0\0\0\0\x05\xff\xff\xff\xff\x41".to_vec()] {
        let (properties, message) = to_091(annotated(&value));
        assert_eq!((properties.headers, &message.body[..]), (None, &b"b"[..]));
    }
}

fn stored(sections: Vec<u8>) -> Message {
    let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode();
    Message { envelope, routing_key: "key".into(), body: sections.into(), ..Message::default() }
}

fn delivered(message: Message, delivered: Delivered) -> Vec<u8> {
    let mut head = BytesMut::new();
    let rest = encode_for_delivery(message, delivered, &mut head);
    [&head[..], &rest].concat()
}

/// Properties with a subject and a group in wasteful encodings, a value, and a footer.
const BARE: &[u8] = b"\0\x80\0\0\0\0\0\0\0\x73\xc0\x13\x0b\x40\x40\x40\xb1\0\0\0\x01s\x40\x40\x40\x40\x40\x40\xa1\x01g\
    \0\x53\x77\x71\0\0\0\x07\0\x53\x78\xc1\x01\0";
/// A durable header with a TTL of 9, and a forged routing key.
const HEAD: &[u8] = b"\0\x53\x70\xc0\x05\x03\x41\x40\x52\x09\0\x53\x72\xc1\x13\x02\xa3\x0dx-routing-key\xa1\x01f";

#[test]
fn a_delivery_keeps_the_bare_message_and_replaces_the_annotations_of_the_broker() {
    let payload = delivered(
        stored([HEAD, BARE].concat()),
        Delivered { redelivered: true, count: 2, offset: Some(5), ..Delivered::default() },
    );
    let sections = Sections::parse(&payload).unwrap();
    assert_eq!(sections.bare, BARE);
    assert!(sections.header.eq([
        Amqp10::Bool(true),
        Amqp10::Null,
        Amqp10::U32(9),
        Amqp10::Bool(false),
        Amqp10::U32(2)
    ]));
    let annotations = sections.annotations.fields().map(|(_, value)| value);
    assert!(annotations.eq([Amqp10::String(b""), Amqp10::String(b"key"), Amqp10::I64(5)]));
    let payload = delivered(stored(b"plain text".to_vec()), Delivered::default());
    assert!(Sections::parse(&payload).unwrap().body_values().eq([Amqp10::Binary(b"plain text")]));
}

#[test]
fn a_dead_letter_keeps_its_bare_message_and_loses_its_time_to_live() {
    let message = stored([HEAD, BARE].concat());
    let death = FieldTable::from([("reason", Value::text("expired")), ("count", Value::I64(2))]);
    let headers = FieldTable::from([("x-death", Value::Array([Value::Table(death)].into_iter().collect()))]);
    let properties = PropertiesBuilder { headers: Some(headers), ..PropertiesBuilder::default() }.encode();
    let changed = Message { properties: properties.clone(), routing_key: "dead".into(), ..converted(message.clone()) };
    let dead = Original::of(&message).restore(changed);
    let envelope = dead.envelope.decode().unwrap();
    assert_eq!((envelope.ttl, envelope.group), (None, Some("g".into())));
    let for_091 = converted(dead.clone());
    assert_eq!((for_091.properties, for_091.routing_key), (properties, "dead".into()));
    let payload = delivered(dead, Delivered::default());
    let sections = Sections::parse(&payload).unwrap();
    assert_eq!((sections.validate(), sections.bare, sections.header.field(2)), (Ok(()), BARE, Amqp10::Null));
    let Some(Amqp10::Array(deaths)) = sections.annotations.get("x-opt-deaths") else { unreachable!() };
    let Amqp10::Map(death) = deaths.field(0) else { unreachable!() };
    assert_eq!((death.get("reason"), death.get("count")), (Some(Amqp10::Symbol(b"expired")), Some(Amqp10::U64(2))));
}

#[test]
fn consumers_cannot_set_the_headers_that_the_broker_acts_on() {
    use crate::view::{counts, delay, notify, origin, schedule};
    let headers =
        [counts::HEADER, delay::HEADER, notify::HEADER, notify::CHECK_AFTER, origin::HEADER, schedule::HEADER];
    assert!(headers.into_iter().chain([super::CC, warren_message::GROUP_HEADER]).all(super::is_reserved));
    assert!(!["x-reason", "x-delayed-by", "x-opt-reason"].into_iter().any(super::is_reserved));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_message_converts_to_valid_properties(damage in vec((0..60usize, any::<u8>()), 1..4)) {
        let mut sections = annotated(b"\xc1\x0f\x02\xa1\x01k\xe0\x09\x02\xc0\x02\x01\x41\x03\x01\x54\x07");
        sections.splice(..0, *b"\0\x53\x73\xc0\x07\x03\x53\x01\xa0\x01u\x40");
        for (position, byte) in damage {
            let position = position % sections.len();
            sections[position] = byte;
        }
        to_10(&to_091(sections).1);
    }
}
